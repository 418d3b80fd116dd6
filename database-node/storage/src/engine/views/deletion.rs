//! Deletes the documents that a view query selects.

use std::collections::BTreeSet;

use pliantdb_core::{
    Change, ChangeAction, Document, Error, Freshness, Precondition, Query, Rejection, Request, Response,
};

/// Number of documents deleted per transaction.
const DELETE_BATCH: usize = 500;

/// Executes a request. The flag says whether it may wait for a view build, instead of returning [`Rejection::ViewBuilding`].
type Execute<'e> = &'e dyn Fn(Request, bool) -> Result<Response, Error>;

/// Deletes the documents of the matching view entries, except those that are changed concurrently.
pub(crate) fn delete_matching(mut query: Query, execute: Execute<'_>) -> Result<Response, Error> {
    // A stale entry must not delete a document that no longer matches.
    query.freshness = Freshness::Current;
    let limit = query.limit;
    let (mut seen, mut rows_read, mut deleted) = (BTreeSet::new(), 0, 0);
    loop {
        query.limit = Some(limit.map_or(DELETE_BATCH, |limit| DELETE_BATCH.min(limit - rows_read)));
        let request = Request::Query {
            query: query.clone(),
            with_documents: true,
        };
        // Until something has been deleted, the caller can retry.
        let Response::Rows(rows) = execute(request, rows_read > 0)? else {
            return Err(Error::unexpected_response());
        };
        rows_read += rows.len();
        let documents: Vec<Document> = rows
            .documents
            .into_iter()
            .filter(|document| seen.insert(document.id.clone()))
            .collect();
        deleted += delete_unchanged(&query, &documents, execute)?;
        query.after = rows.next;
        if query.after.is_none() || limit.is_some_and(|limit| rows_read >= limit) {
            return Ok(Response::Count(deleted));
        }
    }
}

/// Deletes documents at the revisions that were read: in one transaction, or one by one if any has changed.
fn delete_unchanged(query: &Query, documents: &[Document], execute: Execute<'_>) -> Result<u64, Error> {
    let delete = |documents: &[Document]| {
        let changes = documents.iter().map(|document| Change {
            collection: query.collection.clone(),
            action: ChangeAction::Delete {
                id: document.id.clone(),
                precondition: Precondition::Revision(document.revision),
            },
        });
        match execute(Request::Transact(changes.collect()), true) {
            Ok(Response::Transacted(outcomes)) => Ok(outcomes.len() as u64),
            Err(Error::Rejected(
                Rejection::PreconditionFailed { .. } | Rejection::UnknownDocument { .. },
            )) => Ok(0),
            Ok(_) => Err(Error::unexpected_response()),
            Err(error) => Err(error),
        }
    };
    match delete(documents)? {
        0 if documents.len() > 1 => documents.chunks(1).map(delete).sum(),
        deleted => Ok(deleted),
    }
}
