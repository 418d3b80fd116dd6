//! Live endpoints: the subscribers of equal calls share one result, which is evaluated again when its collections change.
//!
//! - `subscription`: one subscriber, which is authorized again before every update
//! - `shared`: one result, and the channels between its subscribers and its evaluator
//! - `evaluator`: the task that keeps one result current

mod evaluator;
mod shared;
mod subscription;

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Body, Error};
use pliantdb_storage::internal::workers::{Capacity, FairSemaphore};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use self::shared::SharedResult;
pub(crate) use self::subscription::LiveSubscription;
use crate::telemetry::live_metrics::LiveMetrics;

const EVALUATIONS: Capacity = Capacity {
    shared: 16,
    reserve: 16,
    guaranteed: 4,
};
/// The results' share of the node's memory limit.
const MEMORY_DIVISOR: u64 = 16;
/// Enough to replace a result of the maximum size.
const MIN_MEMORY: u64 = 24 << 20;
/// Memory is counted in units of this many bytes.
const MEMORY_UNIT: usize = 1024;

/// The database and the call's cache key, which contains the user if the result depends on it.
type Key = (DatabaseHandle, Vec<u8>);

/// A response body. It counts against the memory limit until the slowest subscriber has sent it.
pub(crate) struct LiveBody {
    pub(crate) body: Body,
    _memory: OwnedSemaphorePermit,
}

/// The live results of this process.
pub(crate) struct LiveResults {
    results: Mutex<HashMap<Key, Weak<SharedResult>>>,
    evaluations: FairSemaphore,
    memory: Arc<Semaphore>,
    metrics: LiveMetrics,
    stopping: CancellationToken,
}

impl LiveResults {
    pub(crate) fn new(memory_limit: u64, metrics: LiveMetrics, stopping: CancellationToken) -> Self {
        let bytes = usize::try_from((memory_limit / MEMORY_DIVISOR).max(MIN_MEMORY)).unwrap_or(usize::MAX);
        Self {
            results: Mutex::default(),
            evaluations: FairSemaphore::new(EVALUATIONS),
            memory: Arc::new(Semaphore::new(bytes / MEMORY_UNIT)),
            metrics,
            stopping,
        }
    }

    /// It does not wait, because only the end of a stream may free any memory.
    fn retain(&self, body: &Body) -> Result<Arc<LiveBody>, Error> {
        let bytes = body.as_str().len();
        let units = u32::try_from(bytes.div_ceil(MEMORY_UNIT)).unwrap_or(u32::MAX);
        let Ok(memory) = Arc::clone(&self.memory).try_acquire_many_owned(units) else {
            self.metrics.refusals.inc();
            return Err(Error::Unavailable(format!(
                "this node has no memory left for a live result of {bytes} bytes; subscribe with a lower limit, or on another node"
            )));
        };
        Ok(Arc::new(LiveBody {
            // The copy has no spare capacity.
            body: Body::from_checked(body.as_str().to_owned()),
            _memory: memory,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_counts_against_the_memory_limit_until_its_last_use() {
        let live = LiveResults::new(0, LiveMetrics::default(), CancellationToken::new());
        let body = Body::from_checked("1".repeat(13 << 20));
        let current = live.retain(&body).unwrap();
        let sending = Arc::clone(&current);
        drop(current);
        assert!(matches!(live.retain(&body), Err(Error::Unavailable(_))));
        drop(sending);
        assert!(live.retain(&body).is_ok());
    }
}
