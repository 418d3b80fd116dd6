//! The response cache of endpoints that declare `cache`.
//!
//! A response is reused only if its read started less than the declared time ago, and after the last known change to its
//! collections. The first condition bounds staleness by itself, so invalidation may be late without breaking that promise.
//!
//! - `entries`: the stored responses
//! - `invalidation`: when each collection last changed
//! - `feed`: follows a database's changes and its schema

mod entries;
mod feed;
mod invalidation;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use base64::Engine as _;
use pliantdb_core::sync::{Mutex, RwLock};
use pliantdb_core::{Body, CollectionName, DatabaseName, Error, Position};
use tokio_util::sync::CancellationToken;

pub(crate) use self::entries::CacheStatus;
use self::entries::Entries;
use self::invalidation::ChangeTimes;
pub(crate) use self::invalidation::ChangeWatch;
use crate::backend::Databases;
use crate::limits::memory::Reservation;
use crate::telemetry::metrics::CacheMetrics;

/// The share of the node's memory limit.
const MEMORY_DIVISOR: u64 = 16;
/// How long a database is followed for a new watch, even if that is dropped.
const MIN_WATCH_TIME: Duration = Duration::from_secs(5);

/// What the cache needs to know about a call.
pub(crate) struct Cacheable {
    pub(crate) key: Vec<u8>,
    pub(crate) generation: u64,
    pub(crate) collections: Vec<CollectionName>,
    pub(crate) max_age: Duration,
}

/// An endpoint's result.
#[derive(Clone)]
pub(crate) struct Fetched {
    pub(crate) body: Body,
    pub(crate) position: Option<Position>,
}

/// The cache's part of a response.
pub(crate) struct CacheReport {
    pub(crate) status: CacheStatus,
    /// Depends only on the body, so all nodes agree on it.
    pub(crate) etag: Arc<str>,
    /// How much earlier the call arrived that started the read.
    pub(crate) age: Duration,
    pub(crate) max_age: Duration,
    /// The reservation of those who are sending a stored body. The cache's own limit does not cover a body that it has evicted.
    pub(crate) memory: Option<Arc<Mutex<Weak<Reservation>>>>,
}

pub(crate) struct ResponseCache {
    databases: Databases,
    entries: Entries,
    followed: RwLock<HashMap<DatabaseName, Arc<ChangeTimes>>>,
    metrics: CacheMetrics,
    stopping: CancellationToken,
}

impl ResponseCache {
    pub(crate) fn new(
        databases: Databases,
        memory_limit: u64,
        metrics: CacheMetrics,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            databases,
            entries: Entries::new(memory_limit / MEMORY_DIVISOR),
            followed: RwLock::default(),
            metrics,
            stopping,
        }
    }

    /// Returns a stored response, or else that of `read`, which must be linearizable.
    pub(crate) async fn get(
        &self,
        database: &DatabaseName,
        call: Cacheable,
        read: impl Future<Output = Result<Fetched, Error>>,
    ) -> Result<(Fetched, CacheReport), Error> {
        let (arrived, changes) = (
            Instant::now(),
            self.follow(database, call.generation, call.max_age),
        );
        changes.subscribed().await;
        let changed = changes.last_change(&call.collections);
        let key = (database.clone(), call.key);
        let (entry, status) = self
            .entries
            .find(&key, changed, call.max_age, arrived, Instant::now());
        self.metrics.count(status.label());
        let result = self.entries.fill(&key, &entry, read).await;
        if status != CacheStatus::Hit {
            self.metrics.set_bytes(self.entries.bytes());
        }
        let (fetched, etag) = result?;
        let age = entry.age_at(arrived);
        Ok((
            fetched,
            CacheReport {
                status,
                etag,
                age,
                max_age: call.max_age,
                memory: Some(Arc::clone(&entry.memory)),
            },
        ))
    }

    /// Reports a response that the caller wanted from the database.
    pub(crate) fn bypassed(&self, body: &Body, max_age: Duration) -> CacheReport {
        let status = CacheStatus::Bypass;
        self.metrics.count(status.label());
        CacheReport {
            status,
            etag: etag(body),
            age: Duration::ZERO,
            max_age,
            memory: None,
        }
    }

    /// Call it before a write, and keep the guard until the write has finished. `collections` returns `None` for all.
    pub(crate) fn invalidate_after<'a>(
        &'a self,
        database: &'a DatabaseName,
        collections: impl FnOnce() -> Option<Vec<CollectionName>>,
    ) -> Invalidation<'a> {
        // Most databases cache nothing. If this one starts to during the write, all its responses are invalidated.
        let is_followed = self.followed.read().contains_key(database);
        Invalidation {
            cache: self,
            database,
            collections: is_followed.then(collections).flatten(),
        }
    }

    /// Watches a database's changes while its schema has this generation.
    pub(crate) fn watch(&self, database: &DatabaseName, generation: u64) -> ChangeWatch {
        self.follow(database, generation, MIN_WATCH_TIME).watch()
    }

    /// Makes sure that a task follows the database for at least `max_age`.
    fn follow(&self, database: &DatabaseName, generation: u64, max_age: Duration) -> Arc<ChangeTimes> {
        let extend = |changes: &&Arc<ChangeTimes>| changes.extend(generation, max_age);
        if let Some(changes) = self.followed.read().get(database).filter(extend) {
            return Arc::clone(changes);
        }
        let mut followed = self.followed.write();
        if let Some(changes) = followed.get(database).filter(extend) {
            return Arc::clone(changes);
        }
        followed.retain(|_, changes| !changes.has_ended());
        let changes = Arc::new(ChangeTimes::new(generation, max_age));
        if let Some(replaced) = followed.insert(database.clone(), Arc::clone(&changes)) {
            replaced.end();
        }
        let following = feed::follow(
            self.databases.clone(),
            database.clone().into(),
            Arc::clone(&changes),
        );
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(following));
        changes
    }
}

/// Records a write through this node when it is dropped, so that the writer's next call does not race with the change feed.
/// It does so after an error too, because the write may have been applied.
pub(crate) struct Invalidation<'a> {
    cache: &'a ResponseCache,
    database: &'a DatabaseName,
    collections: Option<Vec<CollectionName>>,
}

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        match (self.cache.followed.read().get(self.database), &self.collections) {
            (Some(changes), Some(collections)) => changes.record(collections),
            (Some(changes), None) => changes.reset(),
            (None, _) => {}
        }
    }
}

/// A cryptographic hash, because a writer could otherwise craft a change that clients never fetch.
pub(super) fn etag(body: &Body) -> Arc<str> {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, body.as_str().as_bytes());
    let start = digest.as_ref().get(..18).unwrap_or_default();
    format!(
        "\"{}\"",
        base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(start)
    )
    .into()
}
