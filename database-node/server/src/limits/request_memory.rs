//! Limits the total memory of requests in flight.

use std::sync::Arc;

use axum::body::Bytes;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// Reservations up to this size use their own pool, so that a few slow, large requests do not block small ones.
pub(crate) const SMALL: usize = 64 * 1024;

/// The unit in which memory is counted, in bytes.
const UNIT: usize = 1024;

/// A memory reservation, released on drop.
pub(crate) type Reserved = OwnedSemaphorePermit;

/// Memory for request and response bodies: an eighth of the process's limit for large ones and a sixteenth for small
/// ones. Reservations queue when a pool is exhausted.
#[derive(Debug)]
pub(crate) struct RequestMemory {
    small: Pool,
    large: Pool,
}

#[derive(Debug)]
struct Pool {
    free: Arc<Semaphore>,
    units: usize,
}

impl RequestMemory {
    /// For a process that may use `limit` bytes.
    pub(crate) fn new(limit: u64) -> Self {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        Self {
            small: Pool::new(limit / 16),
            large: Pool::new(limit / 8),
        }
    }

    /// Reserves `copies` times `bytes` bytes, capped at the size of the pool.
    pub(crate) async fn reserve(&self, bytes: usize, copies: usize) -> Result<Reserved, AcquireError> {
        let pool = if bytes <= SMALL { &self.small } else { &self.large };
        let units = bytes.saturating_mul(copies).div_ceil(UNIT).min(pool.units);
        Arc::clone(&pool.free)
            .acquire_many_owned(u32::try_from(units).unwrap_or(u32::MAX))
            .await
    }
}

impl Pool {
    fn new(bytes: usize) -> Self {
        let units = (bytes / UNIT).clamp(1, u32::MAX as usize);
        Self {
            free: Arc::new(Semaphore::new(units)),
            units,
        }
    }
}

/// Releases the part of a reservation that exceeds `bytes`.
pub(crate) fn shrink(mut reserved: Reserved, bytes: usize) -> Reserved {
    reserved.split(bytes.div_ceil(UNIT)).unwrap_or(reserved)
}

/// Wraps a response body so that its reservation is released once it has been sent. Any excess reservation is released
/// immediately, so that a slow client holds only what it needs.
pub(crate) fn with_reservation(bytes: Vec<u8>, reserved: Reserved) -> Bytes {
    let reserved = shrink(reserved, bytes.capacity());
    Bytes::from_owner(Held {
        bytes,
        _reserved: reserved,
    })
}

struct Held {
    bytes: Vec<u8>,
    _reserved: Reserved,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn response_releases_excess_reservation() {
        let memory = RequestMemory::new(32 << 20);
        let waits = |bytes| tokio::time::timeout(Duration::from_millis(10), memory.reserve(bytes, 1));
        let response = with_reservation(vec![1; 1 << 20], memory.reserve(4 << 20, 1).await.unwrap());
        drop(waits(3 << 20).await.expect("3 of 4 MiB are free"));
        assert!(waits(4 << 20).await.is_err(), "1 MiB is still reserved");
        drop(response);
        drop(waits(4 << 20).await.expect("the response was released"));
    }

    #[tokio::test]
    async fn reservations_never_exceed_the_pool() {
        let memory = RequestMemory::new(32 << 20);
        let waits = |bytes| tokio::time::timeout(Duration::from_millis(10), memory.reserve(bytes, 1));
        let first = memory.reserve(3 << 20, 1).await.unwrap();
        assert!(waits(2 << 20).await.is_err(), "4 MiB are not enough for both");
        drop(waits(SMALL).await.expect("small requests are not blocked"));
        let response = with_reservation(vec![1; 10], first);
        assert_eq!(&response[..], [1; 10]);
        drop(response);
        drop(waits(2 << 20).await.expect("the memory was released"));
        drop(
            waits(1 << 30)
                .await
                .expect("a reservation is capped at the pool size"),
        );
    }
}
