//! Shards in the admin API, under `/admin/v1/cluster`.
//!
//! | Method | Path | Request | Response |
//! |---|---|---|---|
//! | `GET` | `…/shards` (`?database=NAME`) | | [`Shards`] |

use serde::{Deserialize, Serialize};

use crate::DatabaseName;

/// The shards of one database or of all.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Shards {
    /// Whether the meta leader responded. If not, leaders, sizes and loads are unknown.
    pub supervised: bool,
    /// The shards, ordered by database name and slot.
    pub shards: Vec<ShardStatus>,
}

/// Which nodes hold a shard, and its size and load.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShardStatus {
    /// The database.
    pub database: DatabaseName,
    /// The shard's first slot.
    pub first_slot: u16,
    /// Its last slot, inclusive.
    pub last_slot: u16,
    /// The node that leads it now; `None` if it has no reachable leader.
    pub leader: Option<String>,
    /// The nodes with voting replicas, including the leader.
    pub voters: Vec<String>,
    /// The nodes with non-voting replicas.
    pub learners: Vec<String>,
    /// Whether it has its desired members and leader.
    pub settled: bool,
    /// The number of forced failovers. Each may have lost unreplicated writes.
    pub forced: u32,
    /// The size of its keys and values before compression. `None` until it is measured, and in one-leader mode.
    pub bytes: Option<u64>,
    /// Log entries per second, as a five-minute moving average that restarts from zero with each meta leader. `None`
    /// in one-leader mode.
    pub writes_per_second: Option<f64>,
}
