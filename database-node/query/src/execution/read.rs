//! Serves an endpoint that reads: finds a page, adds computed fields and includes, and writes the response.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{Body, Document, Error};

use crate::endpoint::{Endpoint, Include, Node, Operation};
use crate::error::missing_document;
use crate::execution::call::{Call, foreign_cursor};
use crate::execution::evaluation::Evaluation;
use crate::execution::overlay::Overlay;
use crate::execution::protocol::{Reader, Row, too_large};
use crate::execution::session::Session;
use crate::limits::{MAX_ITEMS, MAX_RELATED, MAX_RESULT_BYTES};
use crate::meter;
use crate::planning::query::Query;
use crate::planning::sort::Cursor;
use crate::schema::Schema;
use crate::schema::relation::Join;
use crate::values::json::{self, Doc, Value};
use crate::values::key::Key;
use crate::values::path::ID;

const SHORT_CALL_DOCUMENTS: usize = 128;

struct Page {
    items: Vec<String>,
    total: Option<u64>,
    /// The position of the last item, if more follow.
    last: Option<Cursor>,
}

impl Session<'_> {
    /// The items of documents, as JSON.
    pub(super) fn items(
        &self,
        node: &Node,
        docs: &[Doc<'_>],
        overlay: Option<&Overlay<'_>>,
    ) -> Result<Vec<String>, Error> {
        let mut size = 0;
        let mut included = self.computed(node, docs, overlay, &mut size)?;
        for include in &node.includes {
            included.push((&include.name, self.included(include, docs, overlay, &mut size)?));
        }
        let mut buffer = String::with_capacity(512);
        let item = |(position, doc): (usize, &Doc<'_>)| {
            let is_own = |name: &str| name != ID && included.iter().all(|(other, _)| *other != name);
            let own = node
                .projection
                .members(&doc.fields)
                .filter(|(name, _)| is_own(name));
            buffer.clear();
            buffer.extend(["{\"", ID, "\":"]);
            json::push_quoted(&mut buffer, doc.id);
            for (name, value) in own {
                json::push_member(&mut buffer, name, &value);
            }
            for (name, values) in &included {
                if let Some(value) = values.get(position) {
                    json::push_member(&mut buffer, name, value);
                }
            }
            buffer.push('}');
            buffer.clone()
        };
        Ok(docs.iter().enumerate().map(item).collect())
    }

    /// The name of each computed field, and its value for each document.
    fn computed<'n>(
        &self,
        node: &'n Node,
        docs: &[Doc<'_>],
        overlay: Option<&Overlay<'_>>,
        size: &mut usize,
    ) -> Result<Vec<(&'n str, Vec<String>)>, Error> {
        if node.computed.is_empty() {
            return Ok(Vec::new());
        }
        let (mut docs, mut columns) = (docs.to_vec(), Vec::new());
        Evaluation::new(self, &node.query, overlay)
            .attach(node.computed.iter().map(|(_, path)| path), &mut docs)?;
        for (name, path) in &node.computed {
            let getter = path.bind(self.arguments);
            let values = docs.iter().map(|doc| {
                let json = getter.json(doc);
                *size += json.len();
                (*size <= MAX_RESULT_BYTES).then_some(json).ok_or_else(too_large)
            });
            columns.push((name.as_str(), values.collect::<Result<_, _>>()?));
        }
        Ok(columns)
    }

    /// `offset` is `None` unless the endpoint declares `total`.
    fn documents(&self, node: &Node, call: &Call, offset: Option<usize>) -> Result<Page, Error> {
        let evaluation = || Evaluation::new(self, &node.query, None);
        let mut rows = evaluation().rows(call.after.as_ref(), offset.unwrap_or(0), call.limit + 1)?;
        let has_more = rows.len() > call.limit;
        rows.truncate(call.limit);
        let position = |last: &Row| match &last.position {
            Some(position) => Cursor::clone(position),
            None => node
                .query
                .bound_sort(self.arguments)
                .unwrap_or_default()
                .position(&Doc::of(&last.document)),
        };
        let total = |offset: usize| {
            let is_last_page = !has_more && call.after.is_none() && (offset == 0 || !rows.is_empty());
            if is_last_page {
                Ok((offset + rows.len()) as u64)
            } else {
                evaluation().total()
            }
        };
        Ok(Page {
            items: self.items(
                node,
                &rows.iter().map(|row| Doc::of(&row.document)).collect::<Vec<_>>(),
                None,
            )?,
            total: offset.map(total).transpose()?,
            last: rows.last().filter(|_| has_more).map(position),
        })
    }

    fn groups(
        &self,
        query: &Query,
        includes: &[Include],
        call: &Call,
        offset: Option<usize>,
    ) -> Result<Page, Error> {
        let groups = Evaluation::new(self, query, None).groups()?;
        let (total, after) = (
            offset.map(|_| groups.len() as u64),
            call.after.as_ref().and_then(|cursor| cursor.parts.first()),
        );
        let mut rest = groups
            .into_iter()
            .filter(|(order, _)| Some(order) > after)
            .skip(offset.unwrap_or(0));
        let (mut orders, mut items): (Vec<_>, Vec<_>) = rest.by_ref().take(call.limit).unzip();
        if !includes.is_empty() {
            items = self.with_includes(includes, &items)?;
        }
        Ok(Page {
            items,
            total,
            last: rest.next().and(orders.pop()).map(|order| Cursor {
                parts: vec![order],
                id: String::new(),
            }),
        })
    }

    /// Treats each group as a document whose fields are its columns.
    fn with_includes(&self, includes: &[Include], groups: &[String]) -> Result<Vec<String>, Error> {
        let id = |group: &String| {
            Some(
                Value::of(Doc::new("", group).fields.get(ID)?)
                    .into_id()?
                    .into_owned(),
            )
        };
        let (ids, mut size) = (groups.iter().map(id).collect::<Vec<_>>(), 0);
        let mut docs: Vec<_> = ids
            .iter()
            .zip(groups)
            .map(|(id, group)| Doc::new(id.as_deref().unwrap_or_default(), group))
            .collect();
        for include in includes {
            for (json, doc) in self
                .included(include, &docs, None, &mut size)?
                .into_iter()
                .zip(&mut docs)
            {
                doc.fields.set(&include.name, json);
            }
        }
        Ok(docs.iter().map(|doc| doc.fields.to_json()).collect())
    }

    /// The related items of each document, as JSON. One read per relation serves all documents.
    fn included(
        &self,
        include: &Include,
        docs: &[Doc<'_>],
        overlay: Option<&Overlay<'_>>,
        size: &mut usize,
    ) -> Result<Vec<String>, Error> {
        let Include { relation, node, .. } = include;
        let too_many = |limit: usize| {
            Error::Invalid(format!(
                "{} has more than {limit} documents; give the include a limit or a condition, or request a smaller page",
                node.query.name
            ))
        };
        let keys_of = |join: &Join| docs.iter().map(|doc| join.keys(doc)).collect::<Vec<_>>();
        let lookup = |query: &Query, keys: &[BTreeSet<Key>], limit| {
            if keys.iter().map(BTreeSet::len).sum::<usize>() > MAX_RELATED {
                return Err(too_many(MAX_RELATED));
            }
            Evaluation::new(self, query, overlay).joined(keys.iter().flatten().cloned().collect(), limit)
        };
        let keys = match relation.link.as_ref().zip(include.link.as_ref()) {
            None => keys_of(&relation.target),
            Some((join, query)) => {
                let keys = keys_of(join);
                let links = lookup(query, &keys, MAX_RELATED + 1)?;
                if links.values().any(|links| links.len() > MAX_RELATED) {
                    return Err(too_many(MAX_RELATED));
                }
                let targets = |keys: &BTreeSet<Key>| {
                    rows_of(&links, keys)
                        .flat_map(|link| relation.target.keys(&Doc::of(&link.document)))
                        .collect()
                };
                keys.iter().map(targets).collect()
            }
        };
        // Without a declared limit, a cut-off list would look complete.
        let limit = include.limit.unwrap_or(MAX_ITEMS + 1);
        let found = lookup(&node.query, &keys, limit)?;
        let first_rows = |keys| {
            let mut rows: Vec<_> = rows_of(&found, keys).collect();
            rows.sort_by(|one, other| one.order.cmp(&other.order));
            rows.dedup_by(|one, other| one.order == other.order);
            rows.truncate(limit);
            rows.shrink_to(limit);
            rows
        };
        let lists: Vec<Vec<&Row>> = keys.iter().map(first_rows).collect();
        if lists.iter().any(|list| list.len() > MAX_ITEMS) {
            return Err(too_many(MAX_ITEMS));
        }
        let mut distinct: Vec<&Document> = lists.iter().flatten().map(|row| &row.document).collect();
        distinct.sort_unstable_by(|one, other| one.id.cmp(&other.id));
        distinct.dedup_by(|one, other| one.id == other.id);
        let items = self.items(
            node,
            &distinct.iter().copied().map(Doc::of).collect::<Vec<_>>(),
            overlay,
        )?;
        let item_of = |row: &&Row| {
            items.get(
                distinct
                    .binary_search_by(|other| other.id.cmp(&row.document.id))
                    .ok()?,
            )
        };
        let value = |list: &Vec<&Row>| {
            let items: Vec<_> = list.iter().filter_map(item_of).collect();
            *size += items.iter().map(|item| item.len()).sum::<usize>();
            if *size > MAX_RESULT_BYTES {
                return Err(too_large());
            }
            Ok(if relation.is_to_one() {
                items.first().map_or("null", |item| item.as_str()).to_owned()
            } else {
                json::array(items)
            })
        };
        lists.iter().map(value).collect()
    }
}

fn rows_of<'a>(found: &'a BTreeMap<Key, Vec<Row>>, keys: &'a BTreeSet<Key>) -> impl Iterator<Item = &'a Row> {
    keys.iter().filter_map(|key| found.get(key)).flatten()
}

/// The response of an endpoint with `single`.
pub(crate) fn single(at: &str, item: Option<String>) -> Result<Body, Error> {
    match item {
        None => Err(missing_document(at)),
        Some(item) if item.len() > MAX_RESULT_BYTES => Err(too_large()),
        Some(item) => Ok(Body::from_checked(item)),
    }
}

pub(crate) fn page(
    items: impl IntoIterator<Item = impl AsRef<str>>,
    total: Option<u64>,
    next: Option<String>,
) -> Result<Body, Error> {
    let items: Vec<_> = items.into_iter().collect();
    let size = 1 + items.iter().map(|item| item.as_ref().len() + 1).sum::<usize>();
    if size > MAX_RESULT_BYTES {
        return Err(too_large());
    }
    let next = next.as_deref().map(json::quote);
    let next = next.as_deref().unwrap_or("null");
    let mut body = String::with_capacity(size + next.len() + 64);
    body.push_str("{\"items\":[");
    for (position, item) in items.iter().enumerate() {
        if position > 0 {
            body.push(',');
        }
        body.push_str(item.as_ref());
    }
    body.push(']');
    if let Some(total) = total {
        json::push_member(&mut body, "total", &total.to_string());
    }
    // `CursorSeal::has_next` expects the cursor last.
    json::push_member(&mut body, "next", next);
    body.push('}');
    Ok(Body::from_checked(body))
}

impl Schema {
    /// Runs a call that reads, and returns `{"items": […], "next": …}`, or the item of an endpoint with `single`.
    ///
    /// # Errors
    /// [`Error::Invalid`] or [`Error::Refused`] if a limit is exceeded, [`Schema::moved`], and the errors of `reader`.
    pub fn run_read(&self, call: &Call, reader: &dyn Reader) -> Result<Body, Error> {
        meter::limited(|| self.respond(call, reader))?
    }

    fn respond(&self, call: &Call, reader: &dyn Reader) -> Result<Body, Error> {
        let (endpoint, arguments) = (self.called(call)?, &call.arguments);
        if call.sealed_after.is_some() {
            return Err(Error::invalid(foreign_cursor()));
        }
        let session = Session {
            schema: self,
            reader,
            version: call.version,
            arguments,
        };
        let offset = endpoint.offset(call);
        let Page { items, total, last } = match &endpoint.operation {
            Operation::Documents(node) => session.documents(node, call, offset)?,
            Operation::Aggregate(query, includes) => session.groups(query, includes, call, offset)?,
            Operation::Write(..) | Operation::Function | Operation::Faulty(_) => {
                return Err(Error::unexpected_response());
            }
        };
        if endpoint.definition.single {
            let at = format!("endpoints.{}", endpoint.name);
            if last.is_some() && endpoint.definition.sort.is_empty() {
                return Err(Error::Invalid(format!(
                    "{at} is single, but matches several items; narrow its condition, or add sort to get the first"
                )));
            }
            return single(&at, items.into_iter().next());
        }
        page(
            items,
            total,
            last.map(|cursor| cursor.encode(endpoint.cursor_tag(arguments))),
        )
    }

    /// Whether a call usually reads so few documents that a thread switch would be a large part of its cost.
    #[must_use]
    pub fn is_short(&self, call: &Call) -> bool {
        let Ok(
            endpoint @ Endpoint {
                operation: Operation::Documents(_),
                is_extended: false,
                ..
            },
        ) = self.called(call)
        else {
            return false;
        };
        let queries = endpoint.queries();
        queries.iter().all(|query| query.is_bounded())
            && call.limit * queries.len() <= SHORT_CALL_DOCUMENTS
            && endpoint.inline_backoff.permits_attempt()
    }

    /// Whether a call may scan a collection, which is too expensive to repeat after a concurrent write.
    #[must_use]
    pub fn may_scan(&self, call: &Call) -> bool {
        self.called(call)
            .is_ok_and(|endpoint| endpoint.queries().iter().any(|query| query.budget.is_some()))
    }

    /// Reports that a short call read too many bytes. The endpoint's next calls then do not count as short.
    pub fn report_long(&self, call: &Call) {
        if let Ok(endpoint) = self.called(call) {
            endpoint.inline_backoff.start();
        }
    }

    /// Reports whether a short call succeeded without blocking. While most need the disk, few count as short.
    pub fn report_inline(&self, call: &Call, is_success: bool) {
        if let Ok(endpoint) = self.called(call) {
            endpoint.inline_backoff.record(is_success);
        }
    }
}
