//! Merges the responses of shards into the response that a single shard would have given.

use std::collections::{BTreeMap, HashMap};

use pliantdb_core::{
    Document, Error, FeedStart, KeyListing, KeyPage, Listing, Order, Page, Query, Request, Response,
    RowCursor, Rows, Timestamp, ViewStatus,
};

use super::{ShardRead, ShardResponse};
use crate::engine::views::MAX_RESPONSE_BYTES;
use crate::layout::catalog::DatabaseId;
use crate::reads::feed;

#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "it is returned once per read, and never stored"
)]
pub enum Merged {
    Complete(Response),
    /// A valid page that is not full, because a shard's own page ended.
    Short(Response),
    /// Any one shard gives the response to this read.
    Unreduced(ShardRead),
}

/// What to request from each of `shards` shards. Ids are hashed, so twice the average share of a page nearly always fills it.
/// With one shard, this is the request for a full page.
#[must_use]
pub fn share(request: &Request, shards: usize) -> Request {
    let part = |total: usize, slack: usize| {
        (total / shards.max(1))
            .saturating_mul(2)
            .saturating_add(slack)
            .min(total)
    };
    let mut request = request.clone();
    match &mut request {
        Request::List { listing, .. } => {
            (listing.limit, listing.max_bytes) = (part(listing.limit, 4), part(listing.max_bytes, 4 << 10));
            // Only the merge knows which document comes first.
            listing.max_first = usize::MAX;
        }
        Request::ListKeys { listing, .. } => {
            (listing.limit, listing.max_bytes) = (part(listing.limit, 4), part(listing.max_bytes, 4 << 10));
        }
        Request::Query { query, .. } => query.limit = query.limit.map(|limit| part(limit, 4)),
        _ => {}
    }
    request
}

/// Merges responses from snapshots that were sealed at `at`.
///
/// # Errors
/// [`Error::unexpected_response`] if they do not match the request.
pub fn merge(
    request: &Request,
    responses: Vec<ShardResponse>,
    database: DatabaseId,
    at: Timestamp,
) -> Result<Merged, Error> {
    macro_rules! each {
        ($pattern:pat => $value:expr) => {
            responses
                .into_iter()
                .map(|response| match response {
                    $pattern => Ok($value),
                    _ => Err(Error::unexpected_response()),
                })
                .collect::<Result<Vec<_>, _>>()?
        };
    }
    use ShardResponse::Response as Plain;
    Ok(Merged::Complete(match request {
        Request::List { listing, .. } => {
            return Ok(documents(listing, each!(Plain(Response::Page(page)) => page)));
        }
        Request::ListKeys { listing, .. } => {
            return Ok(keys(listing, each!(Plain(Response::Keys(page)) => page)));
        }
        Request::Query { query, .. } => {
            return Ok(rows(
                query,
                &each!(ShardResponse::Rows(rows, cursors) => (rows, cursors)),
            ));
        }
        Request::Reduce(query) | Request::ReduceGrouped(query) => {
            let mut values = BTreeMap::<_, Vec<_>>::new();
            for group in each!(Plain(Response::Groups(groups)) => groups)
                .into_iter()
                .flatten()
            {
                values
                    .entry(group.key)
                    .or_default()
                    .extend(Some(group.value).filter(|value| !value.is_empty()));
            }
            let mut groups: Vec<_> = values.into_iter().collect();
            if query.order == Order::Descending {
                groups.reverse();
            }
            return Ok(Merged::Unreduced(ShardRead::Reduce {
                query: query.clone(),
                groups,
            }));
        }
        Request::Get { ids, .. } => {
            let found = each!(Plain(Response::Documents(found)) => found);
            let found: HashMap<_, &Document> = found
                .iter()
                .flatten()
                .map(|document| (&document.id, document))
                .collect();
            Response::Documents(
                ids.iter()
                    .filter_map(|id| found.get(id).copied().cloned())
                    .collect(),
            )
        }
        Request::Count { .. } => {
            Response::Count(each!(Plain(Response::Count(count)) => count).into_iter().sum())
        }
        Request::ViewStatus { .. } => {
            let statuses = each!(Plain(Response::ViewStatus(status)) => status);
            Response::ViewStatus(statuses.into_iter().fold(ViewStatus::Ready, view_status))
        }
        Request::Changes { from, limit, .. } => {
            let mut merged = BTreeMap::<_, BTreeMap<_, _>>::new();
            for (timestamp, changes) in each!(ShardResponse::Changes(transactions) => transactions)
                .into_iter()
                .flatten()
            {
                merged.entry(timestamp).or_default().extend(changes);
            }
            // Each shard returned its first `limit` transactions, so these are complete.
            let first = merged.into_iter().take((*limit).max(1));
            let transactions = first
                .map(|(timestamp, changes)| (timestamp, changes.into_iter().collect()))
                .collect();
            let now = if let FeedStart::After(cursor) = from {
                at.max(cursor.after())
            } else {
                at
            };
            Response::Changes(feed::page(database.get(), transactions, now, *limit))
        }
        _ => each!(Plain(response) => response)
            .pop()
            .ok_or_else(Error::unexpected_response)?,
    }))
}

/// The items of a merged page.
struct Window<T> {
    items: Vec<T>,
    has_more: bool,
    is_short: bool,
}

impl<T> Window<T> {
    /// Interleaves sorted pages, each with whether its shard has more, and takes items while `fits` accepts them.
    fn of(
        pages: Vec<(Vec<T>, bool)>,
        order: Order,
        key: impl Fn(&T) -> &[u8],
        mut fits: impl FnMut(usize, &T) -> bool,
        limit: usize,
    ) -> Self {
        let mut all = Vec::new();
        for (items, has_more) in pages {
            let count = items.len();
            all.extend(
                (1..)
                    .zip(items)
                    .map(|(number, item)| (item, has_more && number == count)),
            );
        }
        all.sort_by(|(one, _), (other, _)| match order {
            Order::Ascending => key(one).cmp(key(other)),
            Order::Descending => key(other).cmp(key(one)),
        });
        let mut items = Vec::new();
        for (item, is_last_known) in all {
            if items.len() >= limit || !fits(items.len(), &item) {
                return Self {
                    items,
                    has_more: true,
                    is_short: false,
                };
            }
            items.push(item);
            // That shard's next item may precede those of the others.
            if is_last_known {
                return Self {
                    is_short: items.len() < limit,
                    items,
                    has_more: true,
                };
            }
        }
        Self {
            items,
            has_more: false,
            is_short: false,
        }
    }

    /// The last item, if more follow it.
    fn cursor(&self) -> Option<&T> {
        self.items.last().filter(|_| self.has_more)
    }

    fn respond(self, response: impl FnOnce(Vec<T>) -> Response) -> Merged {
        if self.is_short {
            Merged::Short(response(self.items))
        } else {
            Merged::Complete(response(self.items))
        }
    }
}

/// Takes `size` bytes from a page's budget. The first item always fits.
fn spend(budget: &mut usize, taken: usize, size: usize) -> bool {
    let fits = taken == 0 || size <= *budget;
    *budget = budget.saturating_sub(size);
    fits
}

fn documents(listing: &Listing, pages: Vec<Page>) -> Merged {
    let size = |document: &Document| document.id.as_str().len() + document.body.as_str().len();
    let pages = pages
        .into_iter()
        .map(|page| (page.documents, page.next.is_some()))
        .collect();
    let mut budget = listing.max_bytes;
    let fits = |taken, document: &Document| spend(&mut budget, taken, size(document));
    let window = Window::of(
        pages,
        listing.order,
        |document: &Document| document.id.as_str().as_bytes(),
        fits,
        listing.limit,
    );
    if let Some(size) = window
        .items
        .first()
        .map(size)
        .filter(|size| *size > listing.max_first)
    {
        return Merged::Complete(Response::Page(Page {
            too_large: Some(size),
            ..Page::default()
        }));
    }
    let next = window.cursor().map(|last| last.id.clone());
    window.respond(|documents| {
        Response::Page(Page {
            documents,
            next,
            too_large: None,
        })
    })
}

fn keys(listing: &KeyListing, pages: Vec<KeyPage>) -> Merged {
    let pages = pages
        .into_iter()
        .map(|page| (page.keys, page.next.is_some()))
        .collect();
    let mut budget = listing.max_bytes;
    let window = Window::of(
        pages,
        listing.order,
        |(key, _)| key.as_str().as_bytes(),
        |taken, (key, value)| spend(&mut budget, taken, key.as_str().len() + value.as_str().len()),
        listing.limit,
    );
    let next = window.cursor().map(|(key, _)| key.clone());
    window.respond(|keys| Response::Keys(KeyPage { keys, next }))
}

fn rows(query: &Query, pages: &[(Rows, Vec<Vec<u8>>)]) -> Merged {
    let pages = pages.iter().map(|(rows, cursors)| {
        let items = cursors.iter().zip(rows.iter()).enumerate();
        (
            items
                .map(|(number, (cursor, row))| (cursor, row, rows.documents.get(number)))
                .collect(),
            rows.next.is_some(),
        )
    });
    let mut bytes = 0;
    let window = Window::of(
        pages.collect(),
        query.order,
        |(cursor, ..)| cursor.as_slice(),
        |_, (cursor, row, document)| {
            let fits = bytes < MAX_RESPONSE_BYTES;
            bytes +=
                cursor.len() + row.value.len() + document.map_or(0, |document| document.body.as_str().len());
            fits
        },
        query.limit.unwrap_or(usize::MAX),
    );
    let mut rows = Rows::default();
    rows.next = window.cursor().map(|(cursor, ..)| RowCursor((*cursor).clone()));
    window.respond(|items| {
        for (_, row, document) in items {
            rows.push(row.key, row.id, row.value);
            rows.documents.extend(document.cloned());
        }
        Response::Rows(rows)
    })
}

fn view_status(one: ViewStatus, other: ViewStatus) -> ViewStatus {
    match (one, other) {
        (failed @ ViewStatus::Failed(_), _) | (_, failed @ ViewStatus::Failed(_)) => failed,
        (ViewStatus::Ready, status) | (status, ViewStatus::Ready) => status,
        (
            ViewStatus::Building {
                documents,
                slots_done,
                slots,
                serves_previous,
            },
            ViewStatus::Building {
                documents: more_documents,
                slots_done: more_done,
                slots: more_slots,
                ..
            },
        ) => ViewStatus::Building {
            documents: documents + more_documents,
            slots_done: slots_done.saturating_add(more_done),
            slots: slots.saturating_add(more_slots),
            serves_previous,
        },
    }
}
