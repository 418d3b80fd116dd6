//! The stored responses, bounded in bytes. An entry exists from the start of its read, so that concurrent calls share it.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use pliantdb_core::sync::Mutex;
use pliantdb_core::{Body, DatabaseName, Error};
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use tokio::sync::OnceCell;

use super::{Fetched, etag};
use crate::limits::memory::Reservation;

/// The memory of an entry, apart from the call's key and the body.
const ENTRY_OVERHEAD: usize = 512;

/// The database and the call's key.
pub(super) type Key = (DatabaseName, Vec<u8>);

/// How the cache served a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheStatus {
    Hit,
    /// The call waited for another call's read.
    Collapsed,
    Miss,
    /// The stored response had expired or was invalidated.
    Stale,
    /// The caller asked for a read from the database.
    Bypass,
}

impl CacheStatus {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Hit => "hit",
            Self::Collapsed => "collapsed",
            Self::Miss => "miss",
            Self::Stale => "stale",
            Self::Bypass => "bypass",
        }
    }
}

pub(super) struct Entry {
    /// The response reflects every write that was acknowledged before this.
    started: Instant,
    /// The age counts from the call's arrival, which fixed its variable `now`.
    arrived: Instant,
    /// The response and its entity tag.
    result: OnceCell<Result<(Fetched, Arc<str>), Error>>,
    pub(super) memory: Arc<Mutex<Weak<Reservation>>>,
}

impl Entry {
    pub(super) fn age_at(&self, time: Instant) -> Duration {
        time.saturating_duration_since(self.arrived)
    }
}

/// The weight is stored, because it must not change while the entry is in the cache.
#[derive(Clone)]
struct BodyBytes;

impl Weighter<Key, (Arc<Entry>, usize)> for BodyBytes {
    fn weight(&self, (_, call): &Key, (_, body): &(Arc<Entry>, usize)) -> u64 {
        (ENTRY_OVERHEAD + call.len() + body) as u64
    }
}

pub(super) struct Entries(Mutex<Cache<Key, (Arc<Entry>, usize), BodyBytes>>);

impl Entries {
    pub(super) fn new(max_bytes: u64) -> Self {
        Self(Mutex::new(Cache::with_weighter(max_bytes, BodyBytes)))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.lock().weight()
    }

    /// Returns the entry if its read started after `changed` and within `max_age`. Otherwise replaces it with an empty one.
    pub(super) fn find(
        &self,
        key: &Key,
        changed: Instant,
        max_age: Duration,
        arrived: Instant,
        now: Instant,
    ) -> (Arc<Entry>, CacheStatus) {
        let mut cache = self.0.lock();
        let status = match cache.get(key) {
            // Every call that waited for it was cancelled.
            Some((entry, _)) if !entry.result.initialized() && Arc::strong_count(entry) == 1 => {
                CacheStatus::Miss
            }
            Some((entry, _)) if entry.started > changed && entry.age_at(now) < max_age => {
                let status = if entry.result.initialized() {
                    CacheStatus::Hit
                } else {
                    CacheStatus::Collapsed
                };
                return (Arc::clone(entry), status);
            }
            Some(_) => CacheStatus::Stale,
            None => CacheStatus::Miss,
        };
        let entry = Arc::new(Entry {
            started: now,
            arrived,
            result: OnceCell::new(),
            memory: Arc::default(),
        });
        cache.insert(key.clone(), (Arc::clone(&entry), 0));
        (entry, status)
    }

    /// Returns the entry's result, and runs `read` for it unless another call does. If that call is cancelled, a waiting one
    /// takes over. The waiting calls share an error, but later ones do not.
    pub(super) async fn fill(
        &self,
        key: &Key,
        entry: &Arc<Entry>,
        read: impl Future<Output = Result<Fetched, Error>>,
    ) -> Result<(Fetched, Arc<str>), Error> {
        let store = || async {
            let result = read.await.map(|Fetched { body, position }| {
                // The copy has no spare capacity.
                let body = Body::from_checked(body.as_str().to_owned());
                let etag = etag(&body);
                (Fetched { body, position }, etag)
            });
            let mut cache = self.0.lock();
            if cache
                .peek(key)
                .is_some_and(|(current, _)| Arc::ptr_eq(current, entry))
            {
                match &result {
                    Ok((fetched, _)) => {
                        cache.insert(key.clone(), (Arc::clone(entry), fetched.body.as_str().len()));
                    }
                    Err(_) => drop(cache.remove(key)),
                }
            }
            result
        };
        entry.result.get_or_init(store).await.clone()
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, poll};
    use tokio::sync::oneshot;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn key(number: u8) -> Key {
        (DatabaseName::default_database(), vec![number])
    }

    async fn respond(text: &str) -> Result<Fetched, Error> {
        Ok(Fetched {
            body: Body::of(text).map_err(Error::invalid)?,
            position: None,
        })
    }

    /// Calls at `seconds` after `start`, and returns the status and the text.
    fn call(
        entries: &Entries,
        number: u8,
        (start, changed, seconds): (Instant, u64, u64),
        text: &str,
    ) -> (CacheStatus, String) {
        let at = |seconds| start + Duration::from_secs(seconds);
        let (entry, status) = entries.find(&key(number), at(changed), MINUTE, at(seconds), at(seconds));
        let (fetched, _) = entries
            .fill(&key(number), &entry, respond(text))
            .now_or_never()
            .unwrap()
            .unwrap();
        (status, fetched.body.read().unwrap())
    }

    #[test]
    fn a_response_is_reused_until_it_expires_or_a_change_follows_its_read() {
        let (entries, start) = (Entries::new(1 << 20), Instant::now());
        for (changed, seconds, status, expected) in [
            (0, 1, CacheStatus::Miss, "1"),
            (0, 60, CacheStatus::Hit, "1"),
            (0, 61, CacheStatus::Stale, "61"),
            (60, 62, CacheStatus::Hit, "61"),
            (61, 63, CacheStatus::Stale, "63"),
        ] {
            let served = call(&entries, 1, (start, changed, seconds), &seconds.to_string());
            assert_eq!(served, (status, expected.to_owned()), "at {seconds}");
        }
    }

    #[test]
    fn size_stays_within_the_limit() {
        let (entries, times) = (Entries::new(100_000), (Instant::now(), 0, 1));
        for number in 0..200 {
            call(&entries, number, times, &"x".repeat(5000));
            assert!((5000..=100_000).contains(&entries.bytes()), "{}", entries.bytes());
        }
        let huge = "x".repeat(200_000);
        for _ in 0..2 {
            assert_eq!(
                call(&entries, 255, times, &huge),
                (CacheStatus::Miss, huge.clone())
            );
            assert!(entries.bytes() <= 100_000);
        }
    }

    #[tokio::test]
    async fn concurrent_misses_share_one_read_and_its_error() {
        let (entries, key, changed) = (Entries::new(1 << 20), key(1), Instant::now());
        let find = || entries.find(&key, changed, MINUTE, changed + MINUTE, changed + MINUTE);
        let ((first, _), (second, status)) = (find(), find());
        assert_eq!(status, CacheStatus::Collapsed);
        let (finish, finished) = oneshot::channel();
        let mut reading = Box::pin(entries.fill(&key, &first, finished.map(Result::unwrap)));
        let mut waiting = Box::pin(entries.fill(&key, &second, respond("second")));
        assert!(poll!(&mut reading).is_pending() && poll!(&mut waiting).is_pending());
        assert!(finish.send(Err(Error::Busy)).is_ok());
        assert_eq!(
            (reading.await.err(), waiting.await.err()),
            (Some(Error::Busy), Some(Error::Busy))
        );
        assert_eq!(find().1, CacheStatus::Miss);
    }

    #[tokio::test]
    async fn a_waiting_call_takes_over_a_cancelled_read() {
        let (entries, key, changed) = (Entries::new(1 << 20), key(1), Instant::now());
        let find = || entries.find(&key, changed, MINUTE, changed + MINUTE, changed + MINUTE);
        drop(find());
        let (entry, status) = find();
        assert_eq!(status, CacheStatus::Miss, "an abandoned entry is replaced");
        let mut reading = Box::pin(entries.fill(&key, &entry, std::future::pending()));
        let mut waiting = Box::pin(entries.fill(&key, &entry, respond("second")));
        assert!(poll!(&mut reading).is_pending() && poll!(&mut waiting).is_pending());
        drop(reading);
        assert_eq!(waiting.await.unwrap().0.body.as_str(), "\"second\"");
        assert_eq!(find().1, CacheStatus::Hit);
    }

    #[tokio::test]
    async fn a_slow_read_does_not_replace_a_later_one() {
        let (entries, start) = (Entries::new(1 << 20), Instant::now());
        let (slow, _) = entries.find(&key(1), start, MINUTE, start, start + Duration::from_secs(1));
        assert_eq!(call(&entries, 1, (start, 2, 3), "new").0, CacheStatus::Stale);
        entries.fill(&key(1), &slow, respond("old")).await.unwrap();
        assert_eq!(
            call(&entries, 1, (start, 2, 4), "unused"),
            (CacheStatus::Hit, "new".to_owned())
        );
    }
}
