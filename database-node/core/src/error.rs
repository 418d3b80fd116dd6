//! The error type of all database operations, embedded or remote.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{ApiName, CollectionName, DatabaseName, DocumentId, Rejection, ViewName};

/// Why a database operation failed.
///
/// After [`Error::TimedOut`], [`Error::Disconnected`] or [`Error::UnknownOutcome`], a write may or may not have been
/// applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(remote = "Self")]
pub enum Error {
    /// The database processed the request and rejected it. Nothing was changed.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The database does not exist.
    #[error("there is no database {0:?}")]
    UnknownDatabase(DatabaseName),
    /// The database's schema has no such view.
    #[error(
        "the collection {collection:?} has no view {view}; open the database with a schema that defines it"
    )]
    UnknownView {
        /// The collection.
        collection: CollectionName,
        /// The view.
        view: ViewName,
    },
    /// No handler is registered for the API.
    #[error(
        "there is no API {0}; register its handler when the database is opened, or declare it as an endpoint"
    )]
    UnknownApi(ApiName),
    /// An argument is invalid. The string says why.
    #[error("{0}")]
    Invalid(String),
    /// A document does not match its collection's type.
    #[error(
        "the document {id:?} in the collection {collection:?} does not match the collection's type: {reason}"
    )]
    OtherType {
        /// The collection.
        collection: CollectionName,
        /// The document's ID.
        id: DocumentId,
        /// The mismatch.
        reason: String,
    },
    /// A write's document ID differs from the natural ID in its contents.
    #[error(
        "cannot write the document {id:?} in the collection {collection:?}, because its contents have the \
         natural id {natural:?}; keep the natural id unchanged, or insert the contents as {natural:?} and \
         delete {id:?}"
    )]
    OtherNaturalId {
        /// The collection.
        collection: CollectionName,
        /// The ID that the write addressed.
        id: DocumentId,
        /// The natural ID in the contents.
        natural: DocumentId,
    },
    /// A view failed to index a document, or cannot be read.
    #[error("the view {view} of the collection {collection:?} failed: {reason}")]
    View {
        /// The collection.
        collection: CollectionName,
        /// The view.
        view: ViewName,
        /// The cause.
        reason: String,
    },
    /// The changes after a feed cursor are past their retention, or the cursor is from another history of the database.
    #[error(
        "the changes after this cursor are not available: they are past the change retention, or the cursor is from \
         another database or from before a restore or a forced failover; read the documents again, and follow the \
         feed from now"
    )]
    CursorExpired,
    /// This many messages were dropped because the subscriber was too slow. If the client's connection or one between
    /// nodes was lost, the number is not exact.
    #[error("{0} messages may be missing, because the subscriber was too slow or a connection was lost")]
    Lagged(u64),
    /// The handler of a custom API failed.
    #[error("the API {api} failed: {reason}")]
    Api {
        /// The API.
        api: ApiName,
        /// The cause.
        reason: String,
    },
    /// The operation has side effects, which a snapshot does not allow. Nothing was changed.
    #[error("a snapshot is read-only, so {0} is not possible; use the database instead")]
    ReadOnlySnapshot(String),
    /// The snapshot has exceeded the server's snapshot lifetime. Nothing was changed.
    #[error(
        "the snapshot expired, because the server keeps snapshots for only {seconds} s (snapshotLifetime); \
         take a new one"
    )]
    SnapshotExpired {
        /// The snapshot lifetime.
        seconds: u64,
    },
    /// Too many requests are queued. Nothing was changed; retry after a backoff.
    #[error("too many requests are queued; retry shortly")]
    Busy,
    /// Credentials are missing or invalid. Nothing was changed.
    #[error("{0}")]
    Unauthenticated(String),
    /// The caller lacks permission. Nothing was changed.
    #[error("{0}")]
    Denied(String),
    /// The disk failed during a write, which may or may not have been applied.
    #[error("{0}")]
    UnknownOutcome(String),
    /// Stored data is corrupt. The string says where.
    #[error("{0}")]
    Corrupt(String),
    /// No response arrived before the deadline. A write may or may not have been applied.
    #[error(
        "the request timed out; a write may or may not have been applied, so read the data before you retry"
    )]
    TimedOut,
    /// The server cannot be reached. Nothing was changed.
    #[error("{0}")]
    Unreachable(String),
    /// The connection was lost before the response arrived. The operation may or may not have taken effect.
    #[error(
        "the connection was lost before the response arrived, so {0} may or may not have taken effect; check \
         before you retry"
    )]
    Disconnected(String),
    /// No node can currently serve the request at the requested consistency. Nothing was changed.
    #[error("{0}")]
    Unavailable(String),
    /// The database is closed. Nothing was changed.
    #[error("the database is closed")]
    Closed,
    /// The disk has too little free space for the write. Nothing was changed. Reads and deletes still work.
    #[error("{0}")]
    DiskFull(String),
    /// The storage engine failed, or another internal error occurred.
    #[error("{0}")]
    Storage(String),
    /// The response exceeds the size limit for forwarding between nodes. The request itself was executed.
    #[error(
        "the request was executed, but its response of {length} bytes exceeds the limit of {limit} bytes \
         between cluster nodes; request less data at once"
    )]
    AnswerTooLarge {
        /// The response's size in bytes.
        length: u64,
        /// The limit in bytes.
        limit: u64,
    },
    // A new variant goes above this line. Serde counts skipped variants when it encodes a tag, but not when it decodes one.
    /// The documents that were requested by ID are too large together. Nothing was changed.
    #[error("the documents exceed the response limit of {limit} bytes: request fewer at a time")]
    #[serde(skip)]
    DocumentsTooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// The idempotency key was first used with a different request. Nothing was changed.
    #[error(
        "this Idempotency-Key was already used with a different request, so nothing was written; resend the original \
         request unchanged, or use a new key"
    )]
    #[serde(skip)]
    KeyReused,
    /// The caller has reached an endpoint's rate limit. Nothing was changed.
    #[error("the caller has reached the endpoint's rate limit; retry in {seconds} s")]
    #[serde(skip)]
    RateLimited {
        /// The time until the next call is admitted.
        seconds: u64,
    },
    /// A declared schema or endpoint refused the request. The string has the details. Nothing was changed.
    #[error("{0}: {1}")]
    #[serde(skip)]
    Refused(Refusal, String),
}

/// The kinds of [`Error::Refused`]. Each has its own HTTP problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// An endpoint with `single: true` found no document.
    #[error("there is no such document")]
    MissingDocument,
    /// A required write step matched no document.
    #[error("nothing was written")]
    NoMatch,
    /// A query examined more documents than its budget allows.
    #[error("the query is over its scan budget")]
    OverBudget,
    /// A reference with `onDelete: Restrict` prevents a delete.
    #[error("the document is still referenced")]
    Referenced,
    /// The call names a schema version that the database does not serve.
    #[error("the schema version is not served")]
    UnknownVersion,
}

impl Refusal {
    const ALL: [Self; 5] = [
        Self::MissingDocument,
        Self::NoMatch,
        Self::OverBudget,
        Self::Referenced,
        Self::UnknownVersion,
    ];

    /// Creates an [`Error::Refused`] of this kind.
    pub fn error(self, detail: impl fmt::Display) -> Error {
        Error::Refused(self, detail.to_string())
    }
}

/// The encoding has no tags for the last four variants, because peers of 0.1.2 could not decode them. They travel as
/// [`Error::Invalid`] with their message, so those messages are part of the wire format.
impl Serialize for Error {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::DocumentsTooLarge { .. }
            | Self::KeyReused
            | Self::RateLimited { .. }
            | Self::Refused(..) => Self::serialize(&Self::invalid(self), serializer),
            _ => Self::serialize(self, serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Error {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let error = Self::deserialize(deserializer)?;
        let Self::Invalid(message) = &error else {
            return Ok(error);
        };
        if let Some((start, detail)) = message.split_once(": ")
            && let Some(refusal) = Refusal::ALL
                .into_iter()
                .find(|refusal| refusal.to_string() == start)
        {
            return Ok(refusal.error(detail));
        }
        let number = message.split(' ').find_map(|word| word.parse().ok()).unwrap_or(0);
        let typed = [
            Self::DocumentsTooLarge { limit: number },
            Self::KeyReused,
            Self::RateLimited { seconds: number },
        ];
        Ok(typed
            .into_iter()
            .find(|typed| typed.to_string() == *message)
            .unwrap_or(error))
    }
}

impl Error {
    /// Creates an [`Error::Invalid`].
    pub fn invalid(reason: impl fmt::Display) -> Self {
        Self::Invalid(reason.to_string())
    }

    /// The kind of an [`Error::Refused`].
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        match self {
            Self::Refused(refusal, _) => Some(*refusal),
            _ => None,
        }
    }

    /// The error for a response whose type does not match the request, which indicates a bug in the peer.
    #[must_use]
    pub fn unexpected_response() -> Self {
        Self::Storage("the response type does not match the request".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_without_a_tag_are_encoded_as_invalid() {
        for (error, message) in [
            (
                Error::DocumentsTooLarge { limit: 16 << 20 },
                "the documents exceed the response limit of 16777216 bytes: request fewer at a time",
            ),
            (
                Error::KeyReused,
                "this Idempotency-Key was already used with a different request, so nothing was written; resend the \
                 original request unchanged, or use a new key",
            ),
            (
                Error::RateLimited { seconds: 3 },
                "the caller has reached the endpoint's rate limit; retry in 3 s",
            ),
            (
                Refusal::MissingDocument.error("a: b"),
                "there is no such document: a: b",
            ),
            (Refusal::NoMatch.error("a"), "nothing was written: a"),
            (
                Refusal::OverBudget.error("a"),
                "the query is over its scan budget: a",
            ),
            (
                Refusal::Referenced.error("a"),
                "the document is still referenced: a",
            ),
            (
                Refusal::UnknownVersion.error("a"),
                "the schema version is not served: a",
            ),
            (
                Error::invalid("a: nothing was written: b"),
                "a: nothing was written: b",
            ),
            (Error::invalid("retry in 3 s"), "retry in 3 s"),
        ] {
            let encoded = serde_json::json!(error);
            assert_eq!(encoded, serde_json::json!({"Invalid": message}));
            assert_eq!(serde_json::from_value::<Error>(encoded).unwrap(), error);
        }
    }
}
