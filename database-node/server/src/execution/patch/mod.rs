//! Atomic partial updates of a document.
//!
//! A patch is a compare-and-swap loop: read the document, merge, and write on the condition that the revision is
//! unchanged. The log only sees an ordinary conditional write, so views, the change feed and replicas need no knowledge
//! of patches. The loop runs on the database's leader, where patches of one document queue up instead of conflicting.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::{
    Body, Change, ChangeAction, CollectionName, DatabaseName, Document, DocumentId, Error, Precondition,
    Rejection, Request, Response, Revision, Timestamp,
};
use pliantdb_storage::internal::Found;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use super::keyed_locks::KeyedLocks;
use crate::limits::memory::SMALL;

/// How long a patch may wait for other writers of its document.
const RETRY_BUDGET: Duration = Duration::from_secs(10);

/// The permits that a document of the maximum size takes.
const LARGE_PERMITS: usize = 1024;

/// A JSON Merge Patch for one document. Nodes forward it, so the order of the fields is part of their protocol.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Patch {
    pub(crate) collection: CollectionName,
    pub(crate) id: DocumentId,
    pub(crate) body: Body,
    pub(crate) precondition: Precondition,
    /// The size in bytes beyond which the document must not grow.
    pub(crate) max_size: usize,
}

/// Applies patches.
pub(crate) struct Patcher {
    locks: KeyedLocks<(DatabaseName, CollectionName, DocumentId)>,
    /// A small patch can load a large document, which its request reserved no memory for. This limits the large
    /// documents in memory to a total of about [`Patch::max_size`].
    large: Semaphore,
}

impl Patcher {
    pub(crate) fn new() -> Self {
        Self {
            locks: KeyedLocks::new(),
            large: Semaphore::new(LARGE_PERMITS),
        }
    }

    /// Applies `patch`. `read` looks the document up with a size limit, and may return stale data. `write` commits a
    /// transaction, always under the same request id if the patch has one.
    ///
    /// # Errors
    /// [`Rejection::UnknownDocument`], [`Rejection::PreconditionFailed`], [`Error::Invalid`] if the result is too large,
    /// [`Error::Unavailable`] if other writers keep winning, and the errors of `read` and `write`.
    pub(crate) async fn apply<R, W>(
        &self,
        database: &DatabaseName,
        patch: Patch,
        read: impl Fn(usize) -> R,
        write: impl Fn(Request) -> W,
    ) -> Result<Response, Error>
    where
        R: Future<Output = Result<Found, Error>>,
        W: Future<Output = Result<Response, Error>>,
    {
        let patch = Arc::new(patch);
        let deadline = Instant::now() + RETRY_BUDGET;
        let key = (database.clone(), patch.collection.clone(), patch.id.clone());
        let locked = timeout_at(deadline, self.locks.lock(key)).await;
        let _lock = locked.map_err(|_| patch.contended())?;
        while Instant::now() < deadline {
            let (document, _memory) = self.load(&read, patch.max_size).await?;
            let revision = document.as_ref().map(|document| document.revision);
            let written = match patched(&patch, document).await {
                Ok(put) => write(put).await,
                Err(refusal) => match confirm(&patch, revision, refusal, &write).await {
                    Some(result) => return result,
                    None => continue,
                },
            };
            match written {
                Err(Error::Rejected(Rejection::PreconditionFailed { .. })) => {}
                // Schema checks refuse a write before it reaches the log.
                Err(
                    refusal @ (Error::Invalid(_)
                    | Error::Refused(..)
                    | Error::OtherType { .. }
                    | Error::OtherNaturalId { .. }
                    | Error::View { .. }),
                ) => {
                    if let Some(result) = confirm(&patch, revision, refusal, &write).await {
                        return result;
                    }
                }
                result => return result,
            }
        }
        Err(patch.contended())
    }

    async fn load<R: Future<Output = Result<Found, Error>>>(
        &self,
        read: &impl Fn(usize) -> R,
        max_size: usize,
    ) -> Result<(Option<Document>, Option<SemaphorePermit<'_>>), Error> {
        let (mut found, mut memory) = (read(SMALL).await?, None);
        if let Found::Larger(size) = found {
            let permits = size.saturating_mul(LARGE_PERMITS).div_ceil(max_size.max(1));
            let acquired = self.large.acquire_many(permits.min(LARGE_PERMITS) as u32).await;
            memory = Some(acquired.map_err(|_| Error::Closed)?);
            found = read(usize::MAX).await?;
        }
        match found {
            Found::Document(document) => Ok((Some(document), memory)),
            Found::Nothing | Found::Larger(_) => Ok((None, None)),
        }
    }
}

/// The conditional write that applies `patch` to `document`.
async fn patched(patch: &Arc<Patch>, document: Option<Document>) -> Result<Request, Error> {
    let document = patch.check(document)?;
    if document.body.as_str().len() + patch.body.as_str().len() <= SMALL {
        return patch.put(&document);
    }
    let patch = Arc::clone(patch);
    let merging = tokio::task::spawn_blocking(move || patch.put(&document));
    merging.await.map_err(|_| Error::Closed)?
}

/// Confirms through the log a refusal that was based on reading `revision`. Returns `None` if that read was stale.
///
/// The probe is a check that always fails and reports the current revision. If an earlier attempt committed under the same
/// request id, the log returns that attempt's result instead, even if the document has since been changed or deleted.
async fn confirm<W: Future<Output = Result<Response, Error>>>(
    patch: &Patch,
    revision: Option<Revision>,
    refusal: Error,
    write: &impl Fn(Request) -> W,
) -> Option<Result<Response, Error>> {
    let probe = patch.transaction(ChangeAction::Check {
        id: patch.id.clone(),
        precondition: Precondition::Revision(Revision::at(Timestamp::ZERO)),
    });
    match write(probe).await {
        Err(Error::Rejected(Rejection::PreconditionFailed { current, .. })) => {
            (current == revision).then_some(Err(refusal))
        }
        result => Some(result),
    }
}

impl Patch {
    /// Returns the document if it exists and meets the precondition.
    fn check(&self, document: Option<Document>) -> Result<Document, Rejection> {
        let (id, wanted) = (self.id.clone(), self.precondition);
        match (document, wanted) {
            (Some(document), Precondition::None | Precondition::Exists) => Ok(document),
            (Some(document), Precondition::Revision(revision)) if document.revision == revision => {
                Ok(document)
            }
            (None, Precondition::None | Precondition::Absent) => {
                let collection = self.collection.clone();
                Err(Rejection::UnknownDocument { collection, id })
            }
            (document, _) => {
                let current = document.map(|document| document.revision);
                Err(Rejection::PreconditionFailed { id, wanted, current })
            }
        }
    }

    fn put(&self, document: &Document) -> Result<Request, Error> {
        let merged = pliantdb_query::merge_patch(document.body.as_str(), self.body.as_str())
            .map_err(Error::invalid)?;
        // A document that is already over the limit may still be changed without growing.
        if merged.len() > self.max_size.max(document.body.as_str().len()) {
            return Err(Error::Invalid(format!(
                "the patched document {:?} would have {} bytes, but the limit is {} (maxBodySize); remove members or \
                 split the document",
                self.id,
                merged.len(),
                self.max_size
            )));
        }
        Ok(self.transaction(ChangeAction::Put {
            id: self.id.clone(),
            body: Body::try_from(merged).map_err(Error::invalid)?,
            precondition: Precondition::Revision(document.revision),
        }))
    }

    fn transaction(&self, action: ChangeAction) -> Request {
        let collection = self.collection.clone();
        Request::Transact(vec![Change { collection, action }])
    }

    fn contended(&self) -> Error {
        Error::Unavailable(format!(
            "the patch was not applied because other writers kept changing the document {:?} for {} s; retry later",
            self.id,
            RETRY_BUDGET.as_secs()
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use pliantdb_storage::Database;

    use super::*;

    fn body(json: &str) -> Body {
        Body::try_from(json.to_owned()).unwrap()
    }

    fn patch() -> Patch {
        Patch {
            collection: "c".parse().unwrap(),
            id: "a".parse().unwrap(),
            body: body(r#"{"patched":true}"#),
            precondition: Precondition::None,
            max_size: 1 << 20,
        }
    }

    /// Patches a document that another writer replaces after each of the first `conflicts` reads.
    async fn patch_with_conflicts(database: &Database, conflicts: u32) -> Result<Response, Error> {
        let Patch { collection, id, .. } = patch();
        let reads = Cell::new(0);
        let read = |max_bytes| {
            let found = database.get_within(&collection, &id, max_bytes).unwrap();
            reads.set(reads.get() + 1);
            if reads.get() <= conflicts {
                let other = body(&format!(r#"{{"other":{}}}"#, reads.get()));
                database.put(&collection, &id, other, Precondition::None).unwrap();
            }
            async {
                tokio::time::sleep(Duration::from_secs(1)).await;
                Ok(found)
            }
        };
        let write = |request| ready(database.execute(request));
        Patcher::new().apply(database.name(), patch(), read, write).await
    }

    #[tokio::test(start_paused = true)]
    async fn retries_after_stale_reads_until_the_deadline() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::open::<()>(directory.path()).unwrap();
        let Patch { collection, id, .. } = patch();
        let stored = || database.get(&collection, &id).unwrap().unwrap().body;

        // The first read finds no document, and the next two find outdated revisions.
        patch_with_conflicts(&database, 3).await.unwrap();
        assert_eq!(stored().as_str(), r#"{"other":3,"patched":true}"#);

        let starved = patch_with_conflicts(&database, u32::MAX).await;
        assert_eq!(starved, Err(patch().contended()));
        assert!(!stored().as_str().contains("patched"));
    }
}
