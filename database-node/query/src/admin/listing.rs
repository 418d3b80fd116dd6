//! Reads the documents of a collection for a check.

use std::time::Instant;

use pliantdb_core::{CollectionName, Document, Error, Listing, Order, Request, Response};

use super::{Failure, Host};
use crate::execution::protocol::{Read, ReadKind};
use crate::limits::MAX_CHECKED;
use crate::schema::Schema;

const MAX_CHECKED_BYTES: usize = 64 << 20;
const PAGE_DOCUMENTS: usize = 1000;

/// When a check stops. It always reads one page.
#[derive(Clone, Copy)]
pub(super) enum Budget {
    /// After [`MAX_CHECKED`] documents or [`MAX_CHECKED_BYTES`].
    Documents,
    Until(Instant),
}

/// Passes the documents to `page` as `schema` would store them now. Returns whether those were all.
pub(super) fn visit(
    host: &dyn Host,
    schema: Option<&Schema>,
    (collection, order): (&CollectionName, Order),
    budget: Budget,
    page: &mut dyn FnMut(&[Document]) -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let (mut after, mut count, mut bytes) = (None, 0, 0);
    loop {
        let listing = Listing {
            after,
            order,
            limit: PAGE_DOCUMENTS,
            ..Listing::default()
        };
        let Response::Page(mut listed) = host.execute(Request::List {
            collection: collection.clone(),
            listing,
        })?
        else {
            return Err(Error::unexpected_response().into());
        };
        // A listing lacks the values that only the new version of an open migration has.
        if let Some(schema) = schema
            .filter(|schema| schema.open_migration(collection).is_some() && !listed.documents.is_empty())
        {
            let ids = listed.documents.into_iter().map(|document| document.id).collect();
            let partials = host.read(&Read {
                generation: schema.generation(),
                kind: ReadKind::Stored(collection.clone(), ids),
            })?;
            let rows = partials.into_iter().flat_map(|partial| partial.rows).flatten();
            listed.documents = rows.map(|row| row.document).collect();
        }
        page(&listed.documents)?;
        count += listed.documents.len() as u64;
        bytes += listed
            .documents
            .iter()
            .map(|document| document.body.as_str().len())
            .sum::<usize>();
        after = listed.next;
        let is_spent = match budget {
            Budget::Documents => count >= MAX_CHECKED || bytes >= MAX_CHECKED_BYTES,
            Budget::Until(deadline) => Instant::now() >= deadline,
        };
        if after.is_none() || is_spent {
            return Ok(after.is_none());
        }
    }
}
