//! Ties feed cursors to one history of a database.
//!
//! A restore or a forced failover drops commits that a consumer may have seen, while the database can keep its id. A client's
//! cursor therefore has a hash of the history in place of that id. Shards and nodes exchange only cursors with the id, so the
//! process that serves the client translates in both directions.

use std::path::Path;

use pliantdb_core::{Error, FeedCursor, FeedStart, Request, Response};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::directory::id::directory_id;
use crate::error::StorageError;
use crate::layout::catalog::DatabaseId;

/// The bits of a directory's or a cluster's id that distinguish its histories.
const ORIGIN_BITS: u128 = u32::MAX as u128;

/// One history of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeedHistory {
    database: u32,
    hash: u32,
    /// What a new cursor has in place of the id.
    issued: u32,
}

impl FeedHistory {
    /// `origin` is the id of the data directory or the cluster, which no restore keeps. `failovers` changes with each forced
    /// failover, and is 0 before the first.
    #[must_use]
    pub fn new(database: DatabaseId, origin: u128, failovers: u64) -> Self {
        let name = (origin & ORIGIN_BITS) << 32 | u128::from(database.get());
        let hash = xxh3_64_with_seed(&name.to_le_bytes(), failovers) as u32;
        Self {
            database: database.get(),
            hash,
            issued: hash,
        }
    }

    /// Derives a cluster id from `random`, so that the cursors of a standalone directory stay valid in the cluster that it bootstraps.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn continuing_cluster_id(directory: &Path, random: u128) -> Result<u128, StorageError> {
        Ok(random & !ORIGIN_BITS | directory_id(directory)? & ORIGIN_BITS)
    }

    /// Issues cursors that earlier releases accept. They name no history.
    #[must_use]
    pub fn for_earlier_releases(self) -> Self {
        Self {
            issued: self.database,
            ..self
        }
    }

    /// Whether a request has no cursor, one of this history, or one of an earlier release.
    #[must_use]
    pub fn accepts(self, request: &Request) -> bool {
        match request {
            Request::Changes {
                from: FeedStart::After(cursor),
                ..
            } => [self.hash, self.database].contains(&cursor.database()),
            _ => true,
        }
    }

    /// Translates the cursor in a client's request.
    ///
    /// # Errors
    /// [`Error::CursorExpired`] if it is from another history.
    pub fn import(self, mut request: Request) -> Result<Request, Error> {
        if !self.accepts(&request) {
            return Err(Error::CursorExpired);
        }
        if let Request::Changes {
            from: FeedStart::After(cursor),
            ..
        } = &mut request
        {
            *cursor = FeedCursor::new(self.database, cursor.after());
        }
        Ok(request)
    }

    /// Translates the cursor in a response to a client.
    #[must_use]
    pub fn export(self, mut response: Response) -> Response {
        if let Response::Changes(page) = &mut response {
            page.next = FeedCursor::new(self.issued, page.next.after());
        }
        response
    }
}
