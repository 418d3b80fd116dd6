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
use pliantdb_core::{Body, DatabaseName, Error};
use pliantdb_storage::internal::workers::{Capacity, FairSemaphore};
use tokio_util::sync::CancellationToken;

use self::shared::SharedResult;
pub(crate) use self::subscription::LiveSubscription;
use crate::limits::memory::{Account, LiveReservation, MemoryBudget};
use crate::telemetry::live_metrics::LiveMetrics;

const EVALUATIONS: Capacity = Capacity {
    shared: 16,
    reserve: 16,
    guaranteed: 4,
};

/// The database and the call's cache key, which contains the user if the result depends on it.
type Key = (DatabaseHandle, Vec<u8>);

/// A response body. It counts against the memory budget until the slowest subscriber has sent it.
pub(crate) struct LiveBody {
    pub(crate) body: Body,
    _memory: LiveReservation,
}

/// The live results of this process.
pub(crate) struct LiveResults {
    results: Mutex<HashMap<Key, Weak<SharedResult>>>,
    evaluations: FairSemaphore,
    memory: MemoryBudget,
    metrics: LiveMetrics,
    stopping: CancellationToken,
}

impl LiveResults {
    pub(crate) fn new(memory: MemoryBudget, metrics: LiveMetrics, stopping: CancellationToken) -> Self {
        Self {
            results: Mutex::default(),
            evaluations: FairSemaphore::new(EVALUATIONS),
            memory,
            metrics,
            stopping,
        }
    }

    /// The account whose windows limit the evaluations of a database.
    fn account(&self, database: &DatabaseName) -> Account {
        self.memory.responses(Some(database), database)
    }

    /// It does not wait, because only the end of a stream may free any memory.
    fn retain(&self, database: &DatabaseName, body: &Body) -> Result<Arc<LiveBody>, Error> {
        let bytes = body.as_str().len();
        let Some(memory) = self.memory.reserve_live(database, bytes) else {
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
    fn a_body_counts_against_its_database_until_its_last_use() {
        let memory = MemoryBudget::new(0, std::time::Duration::ZERO);
        let [one, other] = ["one", "other"].map(|name| name.parse::<DatabaseName>().unwrap());
        let live = LiveResults::new(memory, LiveMetrics::default(), CancellationToken::new());
        let body = Body::from_checked("1".repeat(13 << 20));
        let current = live.retain(&one, &body).unwrap();
        let sending = Arc::clone(&current);
        drop(current);
        assert!(matches!(live.retain(&one, &body), Err(Error::Unavailable(_))));
        assert!(live.retain(&other, &body).is_ok());
        drop(sending);
        assert!(live.retain(&one, &body).is_ok());
    }
}
