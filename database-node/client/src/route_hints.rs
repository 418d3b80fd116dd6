//! The cache of the hints by which requests are routed.

use std::collections::HashMap;
use std::time::Duration;

use pliantdb_core::protocol::{RouteHint, RouteQuery};
use pliantdb_core::{ApiName, CollectionName, DatabaseName, Request};
use web_time::Instant;

/// A schema change can outdate a hint.
const HINT_TTL: Duration = Duration::from_secs(30);
/// The cache starts over at this size.
const MAX_HINTS: usize = 4096;
/// A call with larger parameters is not sent a second time for a hint.
const MAX_SAMPLE_BYTES: usize = 16 << 10;

/// What a hint is about.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Subject {
    Endpoint(ApiName),
    Collection(CollectionName),
}

impl Subject {
    /// `shard_key` is the request's key without a hint. Only one with a colon can depend on `shardBy`.
    pub(crate) fn of(request: &Request, shard_key: Option<&[u8]>) -> Option<Self> {
        let collection = match request {
            Request::Call { api, .. } => {
                return (!api.as_str().starts_with("pliantdb.")).then(|| Self::Endpoint(api.clone()));
            }
            Request::Get { collection, .. } => collection,
            Request::Transact(changes) => &changes.first()?.collection,
            _ => return None,
        };
        shard_key?
            .contains(&b':')
            .then(|| Self::Collection(collection.clone()))
    }

    pub(crate) fn query(&self, request: &Request) -> Option<RouteQuery> {
        match (self, request) {
            (Self::Collection(collection), _) => Some(RouteQuery::Collection(collection.clone())),
            (Self::Endpoint(name), Request::Call { body, .. }) if body.as_str().len() <= MAX_SAMPLE_BYTES => {
                let (name, parameters) = (name.clone(), body.clone());
                Some(RouteQuery::Endpoint { name, parameters })
            }
            (Self::Endpoint(_), _) => None,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct RouteHints(HashMap<(DatabaseName, Subject), (Option<RouteHint>, Instant)>);

impl RouteHints {
    /// Returns the hint, and whether the caller must look it up. Later calls keep using the old one meanwhile.
    pub(crate) fn get(&mut self, database: &DatabaseName, subject: &Subject) -> (Option<RouteHint>, bool) {
        if self.0.len() > MAX_HINTS {
            self.0.clear();
        }
        let now = Instant::now();
        let (hint, expires_at) = self
            .0
            .entry((database.clone(), subject.clone()))
            .or_insert((None, now));
        let has_expired = *expires_at <= now;
        if has_expired {
            *expires_at = now + HINT_TTL;
        }
        (hint.clone(), has_expired)
    }

    pub(crate) fn set(&mut self, database: DatabaseName, subject: Subject, hint: RouteHint) {
        self.0
            .insert((database, subject), (Some(hint), Instant::now() + HINT_TTL));
    }
}
