//! The meta leader's observations about each shard.

use std::collections::BTreeMap;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;
use serde::{Deserialize, Serialize};

use super::view::View;
use crate::ids::NodeId;
use crate::meta::TransferPhase;
use crate::node::Node;
use crate::timing::Now;

/// The leader, size and load of a shard. Size and load are measured only while the planner is active.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct ShardUsage {
    /// The reachable node that reports leading the shard.
    pub leader: Option<NodeId>,
    /// The logical size.
    pub bytes: Option<u64>,
    /// The moving average of log entries per second.
    pub writes_per_second: Option<f64>,
    /// The number of segments. This field and the next are sent after the rest, where older releases ignore them.
    #[serde(skip)]
    pub segments: Option<u16>,
    /// The bytes that an unfinished repack has copied.
    #[serde(skip)]
    pub repacked_bytes: Option<u64>,
}

impl<L: OrderedStore> Node<L> {
    /// The usage of every shard; `None` unless this node leads the meta group.
    #[must_use]
    pub fn shard_usage(&self, now: Now) -> Option<BTreeMap<GroupId, ShardUsage>> {
        let (meta, supervisor) = (self.meta()?, self.supervision.supervisor.as_ref()?);
        let view = View::new(meta, supervisor, now);
        let is_measured = meta.is_planner_active();
        let usage = |group| {
            let load = supervisor.rebalancer.write_rates.get(&group);
            // A manual split returns before the tick at which the rebalancer divides the sizes.
            let settling = meta
                .transfer_of(group)
                .filter(|transfer| transfer.phase == TransferPhase::Settling);
            let divided = settling.map(|transfer| supervisor.rebalancer.divided_size(meta, transfer, group));
            ShardUsage {
                leader: view.leader(group).map(|leader| leader.replica.node()),
                bytes: divided.or(view.size(group)).filter(|_| is_measured),
                writes_per_second: load.filter(|_| is_measured).map(|(_, average)| *average),
                segments: view
                    .segments(group)
                    .and_then(|segments| segments.count().try_into().ok()),
                repacked_bytes: view.repacked_bytes(group),
            }
        };
        Some(view.shards().map(|(group, _)| (group, usage(group))).collect())
    }
}
