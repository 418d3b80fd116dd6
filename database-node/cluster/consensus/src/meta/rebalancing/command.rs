//! The meta commands of rebalancing.

use std::collections::BTreeMap;

use pliantdb_core::admin::rebalance::Approval;
use pliantdb_core::{DatabaseName, GroupId};
use pliantdb_planner::capacity::{Peaks, Sample};
use serde::{Deserialize, Serialize};

use super::{Move, Permit, PlannedNode};
use crate::ids::{Epoch, NodeId};
use crate::meta::Policy;

/// A change to [`super::Rebalancing`]. The order of variants and fields is the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RebalanceCommand {
    /// Changes the settings that are `Some`.
    Configure {
        /// Whether plans need a permit.
        approval: Option<Approval>,
        /// Bytes per second.
        bandwidth: Option<u64>,
        /// The maximum number of running moves.
        max_concurrent_moves: Option<u32>,
        /// How long a node may be unreachable before repair starts.
        repair_delay_seconds: Option<u64>,
    },
    /// Sets a database's policy. The database need not exist yet.
    SetPolicy {
        database: DatabaseName,
        policy: Policy,
        /// Whether this only re-evaluates the stored rule. It is ignored if the rule has changed since.
        is_refresh: bool,
    },
    /// Assigns attributes to a node.
    SetTopology {
        node: NodeId,
        /// Replaces the attributes assigned before.
        attributes: BTreeMap<String, String>,
    },
    /// Replaces or revokes the permit of the current plan.
    SetPermit {
        /// The plan's id.
        plan: u64,
        permit: Option<Permit>,
    },
    /// Stops the current plan until it gets a new permit.
    Cancel {
        /// The plan's id.
        plan: u64,
    },
    /// Supersedes the current plan, and makes these moves the next one unless there are none.
    Propose {
        /// The epoch that the planner saw.
        as_of: Epoch,
        /// The meta leader's wall clock.
        now_ms: u64,
        moves: Vec<Move>,
        /// The bytes on each node before and after.
        nodes: BTreeMap<NodeId, PlannedNode>,
    },
    /// Starts a move.
    Start {
        change: Move,
        /// The plan's id and the move's index in it; `None` for a move that needs no permit.
        step: Option<(u64, usize)>,
        /// The group's epoch as the meta leader saw it.
        as_of: Epoch,
        /// The meta leader's wall clock.
        now_ms: u64,
    },
    /// Makes a move's target a voter in place of its source.
    Promote {
        group: GroupId,
        /// The move's id.
        id: u64,
    },
    /// Ends a move, or rolls a suspended one back.
    End {
        group: GroupId,
        /// The move's id.
        id: u64,
        end: MoveEnd,
    },
    /// Sets the number of read replicas per shard, or with `None` leaves it to the planner. From apply version 13.
    SetReadReplicas {
        database: DatabaseName,
        count: Option<u16>,
    },
    /// Removes all read replicas from a node, without a permit. From apply version 13.
    DropReadReplicas { node: NodeId },
    /// Sets the day's peaks of some databases. From apply version 13.
    RecordPeaks {
        /// The meta leader's wall clock.
        now_ms: u64,
        peaks: BTreeMap<DatabaseName, Peaks>,
    },
    /// Extends the usage history, and sets the hot percentages of some databases. From apply version 14.
    RecordUsage {
        samples: Vec<Sample>,
        hot_percents: BTreeMap<DatabaseName, u8>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveEnd {
    /// The new voters and leader stay.
    Done,
    /// It is rolled back because its permit closed.
    Paused,
    /// It is rolled back because it made no progress.
    Failed,
    /// Its permit closed, and its learner stays. From apply version 8.
    Suspended,
}

impl RebalanceCommand {
    /// Whether only the meta leader may propose it.
    pub(crate) fn is_internal(&self) -> bool {
        matches!(
            self,
            Self::Propose { .. }
                | Self::Start { .. }
                | Self::Promote { .. }
                | Self::End { .. }
                | Self::DropReadReplicas { .. }
                | Self::RecordPeaks { .. }
                | Self::RecordUsage { .. }
        )
    }
}
