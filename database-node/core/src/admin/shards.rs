//! Shards in the admin API, under `/admin/v1/cluster`.
//!
//! | Method | Path | Request | Response |
//! |---|---|---|---|
//! | `GET` | `…/shards` (`?database=NAME`) | | [`Shards`] |
//! | `GET` | `…/databases/{name}/shards` | | [`ShardLimits`] |
//! | `PUT` | `…/databases/{name}/shards` | [`ShardLimits`] | [`ShardLimits`] |
//! | `POST` | `…/databases/{name}/shards/split` | [`Split`] | [`Shards`] |
//!
//! A split may have to repack its shard first. With `?wait=false`, an unfinished split responds with status 202 and its `at`;
//! `GET …/shards/split?at=SLOT` then responds alike until it has finished.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize};

use super::boundaries::Boundary;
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
    /// The first slot that it has all or part of.
    pub first_slot: u16,
    /// The last such slot, inclusive.
    pub last_slot: u16,
    /// The node that leads it now; `None` if it has no reachable leader.
    pub leader: Option<String>,
    /// The nodes with voting replicas, including the leader.
    pub voters: Vec<String>,
    /// The nodes with non-voting replicas.
    pub learners: Vec<String>,
    /// The learners that are read replicas.
    #[serde(default)]
    pub read_replicas: Vec<String>,
    /// Whether it has its desired members and leader.
    pub settled: bool,
    /// The number of forced failovers. Each may have lost unreplicated writes.
    pub forced: u32,
    /// The size of its keys and values before compression. `None` until it is measured, and in one-leader mode.
    pub bytes: Option<u64>,
    /// Log entries per second, as a five-minute moving average that restarts from zero with each meta leader. `None`
    /// in one-leader mode.
    pub writes_per_second: Option<f64>,
    /// Where it starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Boundary>,
    /// Where the next shard starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<Boundary>,
    /// The number of its segments, if known.
    pub segments: Option<u16>,
    /// The bytes that its unfinished repack has rewritten; `None` without one.
    pub bytes_repacked: Option<u64>,
}

impl ShardStatus {
    /// Its boundaries, whichever release reported it.
    #[must_use]
    pub fn range(&self) -> Range<Boundary> {
        let start = self.start.unwrap_or(Boundary(self.first_slot.into()));
        start..self.end.unwrap_or(Boundary(f64::from(self.last_slot) + 1.0))
    }
}

/// The limits on a database's shards and read replicas. A request changes those that it names, and its response repeats them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ShardLimits {
    /// From 1 to 256. The next plan splits a database that has fewer shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub minimum: Option<u16>,
    /// From the minimum to 256; null removes the limit. The next plans merge a database that has more shards.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "deserialize_some"
    )]
    pub max_shards: Option<Option<u16>>,
    /// Omitted in a response for [`ReadReplicaCount::Auto`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_replicas: Option<ReadReplicaCount>,
}

/// How many read replicas each shard of a database gets. In JSON it is `"Auto"` or a number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(expecting = "readReplicas must be \"Auto\" or a number from 0 to 65535")]
pub enum ReadReplicaCount {
    /// The planner decides.
    #[default]
    Auto,
    /// This many, as far as there are eligible nodes with space.
    #[serde(untagged)]
    Fixed(u16),
}

impl From<Option<u16>> for ReadReplicaCount {
    fn from(count: Option<u16>) -> Self {
        count.map_or(Self::Auto, Self::Fixed)
    }
}

impl From<ReadReplicaCount> for Option<u16> {
    fn from(count: ReadReplicaCount) -> Self {
        match count {
            ReadReplicaCount::Auto => None,
            ReadReplicaCount::Fixed(count) => Some(count),
        }
    }
}

impl FromStr for ReadReplicaCount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(Self::Auto);
        }
        let invalid = |_| format!("readReplicas is {text}; choose Auto or a number from 0 to 65535");
        text.parse().map(Self::Fixed).map_err(invalid)
    }
}

impl fmt::Display for ReadReplicaCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("Auto"),
            Self::Fixed(count) => count.fmt(f),
        }
    }
}

/// Distinguishes null from an omitted field.
fn deserialize_some<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// A request to split a shard now, without a permit. It raises the database's minimum to the new number of shards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Split {
    /// The start of the new shard, such as 4 or 3.25. Defaults to the middle of the widest shard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Boundary>,
}
