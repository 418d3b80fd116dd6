//! Reads a shard as it is now, and reports the timestamps at which the result is the same.
//!
//! The replica holds nothing for the reader. Results of several shards form a snapshot if they share a timestamp.

use pliantdb_core::{Error, Request, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Monitor, ShardRead, ShardResponse, TransactionId};
use crate::engine::point_in_time::PointInTime;
use crate::machine::seeded_bugs::{SeededBug, has};
use crate::machine::transactions::footprint::Traced;
use crate::reads::declared::limit::Limit;
use crate::store::Snapshot;

/// An inclusive range of timestamps. It is empty if a write came between the steps of the read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Validity {
    pub from: Timestamp,
    pub until: Timestamp,
}

#[derive(Debug)]
pub struct Observation {
    pub response: ShardResponse,
    pub validity: Validity,
    /// The prepared transactions that would change the result. Any of them may already have been acknowledged.
    pub pending: Vec<TransactionId>,
}

impl ShardRead {
    /// Whether it depends only on keys whose writes a replica tracks.
    #[must_use]
    pub(crate) fn is_observable(&self) -> bool {
        matches!(
            self,
            Self::Declared(_)
                | Self::Owners { .. }
                | Self::Request(Request::Get { .. } | Request::List { .. })
        )
    }
}

pub(crate) fn observe<S: Snapshot>(
    monitor: &Monitor,
    take: impl FnOnce() -> Result<(S, PointInTime), Error>,
    read: ShardRead,
    (max_bytes, limit): (usize, &Limit),
) -> Result<Observation, Error> {
    if !read.is_observable() {
        return Err(Error::invalid("this read needs a snapshot of the shard"));
    }
    // The snapshot has everything that the earlier status covers, and nothing that the later lookup of writes misses.
    let status = monitor.status();
    let (snapshot, point) = take()?;
    let traced = Traced::new(&snapshot);
    let response = point.read_shard(&traced, read, max_bytes, limit);
    if monitor.status().is_closed {
        return Err(Error::Closed);
    }
    let footprint = traced.into_footprint();
    let intents = status
        .locks
        .writing(&footprint, &point.state.segments)
        .filter(|_| !has(SeededBug::ObservationIgnoresIntents));
    let (pending, prepared): (_, Vec<_>) = intents.unzip();
    let validity = Validity {
        from: monitor.last_write_to(&footprint),
        until: prepared.into_iter().fold(status.closed(), Timestamp::min),
    };
    Ok(Observation {
        response: response?,
        validity,
        pending,
    })
}
