//! The backend through which a custom API handler's [`crate::Database`] reaches all shards.

use std::sync::Arc;

use pliantdb_core::{Body, CollectionName, Document, DocumentId, Error, Request, RequestId, Response};
use pliantdb_query::{Call, Partial, Read, Writes};

use crate::error::StorageError;
use crate::reads::feed_history::FeedHistory;
use crate::store::StoreError;

/// Reads from a snapshot of all shards. It blocks.
pub type RoutedSnapshot = Arc<dyn Fn(Request) -> Result<Response, Error> + Send + Sync>;

/// Executes requests on the whole database. Its methods block, and can fail with any [`Error`].
pub trait ShardRouter: Send + Sync {
    fn execute(&self, request: Request, id: Option<RequestId>) -> Result<Response, Error>;

    fn collections(&self) -> Result<Vec<CollectionName>, Error>;

    /// A snapshot that translates feed cursors itself.
    fn snapshot(&self) -> Result<RoutedSnapshot, Error>;

    /// The database's history when the router was created.
    fn feed_history(&self) -> FeedHistory;

    /// Runs the call of an endpoint that only reads.
    fn run_read(&self, call: &Call) -> Result<Body, Error>;

    /// Computes the transaction of a call, without committing it.
    fn plan(&self, call: &Call) -> Result<Writes, Error>;

    /// Executes one read of a schema command on a snapshot of all shards.
    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error>;
}

/// Reads documents by id with `execute`. Returns `None` if their bodies exceed `max_bytes` in total.
pub(crate) fn get_all(
    execute: impl FnOnce(Request) -> Result<Response, Error>,
    collection: &CollectionName,
    ids: &[DocumentId],
    max_bytes: usize,
) -> Result<Option<Vec<Document>>, Error> {
    let Response::Documents(found) = execute(Request::Get {
        collection: collection.clone(),
        ids: ids.to_vec(),
    })?
    else {
        return Err(Error::unexpected_response());
    };
    let bytes: usize = found.iter().map(|document| document.body.as_str().len()).sum();
    Ok((bytes <= max_bytes).then_some(found))
}

/// Converts the error of a routed read.
pub(crate) fn storage_error(error: Error) -> StorageError {
    match error {
        Error::UnknownDatabase(name) => StorageError::UnknownDatabase(name),
        Error::Busy | Error::Unavailable(_) => StorageError::Busy,
        Error::Closed => StorageError::Closed,
        error => StoreError::Engine(error.to_string()).into(),
    }
}
