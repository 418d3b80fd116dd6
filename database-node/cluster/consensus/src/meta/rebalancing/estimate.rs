//! Estimates how long moves take, from the rates that their senders have measured.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::admin::rebalance::AUTOMATIC_MOVES;
use pliantdb_core::{DatabaseName, GroupId};
use pliantdb_storage::internal::shard::RECORD_COST_BYTES;
use serde::{Deserialize, Serialize};

use super::{Move, StepKind};
use crate::ids::NodeId;
use crate::meta::Meta;

/// The attribute that is equal for nodes on one running kernel. They compete for its processors, so they share one send rate.
pub const KERNEL: &str = "pliantdb.dev/kernel";
/// The bytes per second of a node that has too little data to measure its rate.
const UNCALIBRATED_RATE: u64 = 32 << 20;
/// The most bytes per second that one replica repacks. They pass through the thread that applies its clients' writes.
const MAX_REPACK_RATE: f64 = (32 << 20) as f64;
/// The part of its rate that a repack reaches, because the node yields to its clients.
const REPACK_EFFICIENCY: f64 = 0.75;
/// The mean size of a shard's records, until its leader has reported it.
const DEFAULT_RECORD_BYTES: u64 = 512;
/// By default, a node sends and receives at most this many moves at once.
pub(crate) const MOVES_PER_NODE: usize = 2;
/// The seconds that a split, or the membership changes of a move, are assumed to take.
const STEP_SECONDS: f64 = 1.0;

/// A plan pauses a database's splits and merges after this many.
pub(crate) const TRANSFERS_PER_BURST: usize = 16;

/// The length of that pause, in which a read of all shards should finish.
pub(crate) fn transfer_cooldown(shards: usize) -> Duration {
    Duration::from_millis(1_000 + 20 * shards as u64)
}

/// The repack rates of a whole machine and of one replica. Without the network, a byte costs about a third as much as in a move.
pub(crate) fn repack_rates(move_rate: f64) -> (f64, f64) {
    let of_replica = move_rate.min(MAX_REPACK_RATE);
    (3.0 * of_replica, of_replica)
}

/// The measurements from which durations are estimated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRates {
    /// The bytes per second at which each node expects to move its shards.
    pub(crate) senders: BTreeMap<NodeId, u64>,
    /// The mean size of each group's records.
    pub(crate) record_bytes: BTreeMap<GroupId, u64>,
}

impl MoveRates {
    /// What a repack of a group costs per byte, on average.
    pub(crate) fn repack_cost(&self, group: GroupId) -> f64 {
        let record_bytes = self.record_bytes.get(&group).unwrap_or(&DEFAULT_RECORD_BYTES);
        1.0 + RECORD_COST_BYTES as f64 / (*record_bytes).max(1) as f64
    }
}

impl Meta {
    /// A node without the attribute counts as its own machine.
    pub(crate) fn kernel(&self, node: NodeId) -> Result<&str, NodeId> {
        self.attribute(node, KERNEL).ok_or(node)
    }

    /// The machine of each replica of a group.
    pub(crate) fn kernels(&self, group: GroupId) -> impl Iterator<Item = Result<&str, NodeId>> {
        self.serving_nodes(group).map(|node| self.kernel(node))
    }

    /// The expected running time of moves in this order, which is that of their tightest bottleneck.
    #[must_use]
    pub fn duration<'a>(
        &self,
        rates: &MoveRates,
        moves: impl IntoIterator<Item = (Move, &'a DatabaseName)>,
    ) -> Duration {
        let limits = self.rebalancing.limits;
        let (mut shards, mut machines, mut targets) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let (mut steps, mut bytes, mut total) = (0.0, 0.0, 0.0);
        let mut transfers = BTreeMap::<&DatabaseName, (usize, Duration)>::new();
        for (change, database) in moves {
            if matches!(change.kind, StepKind::Split | StepKind::Merge) {
                let (count, paused) = transfers.entry(database).or_default();
                if *count > 0 && count.is_multiple_of(TRANSFERS_PER_BURST) {
                    let added = if change.kind == StepKind::Split { *count } else { 0 };
                    *paused += transfer_cooldown(self.shards_of(database).count() + added);
                }
                *count += 1;
            }
            let (sender, rate, sequence) = shards.entry(change.group).or_insert_with(|| {
                // A shard that a split has yet to create starts on the nodes of an existing one.
                let record = self
                    .group(change.group)
                    .or_else(|| Some(self.database(database)?.1));
                let leader = record.map_or(NodeId::FIRST, |record| record.leader);
                (
                    leader,
                    rates
                        .senders
                        .get(&leader)
                        .map_or(UNCALIBRATED_RATE, |rate| (*rate).max(1)),
                    0.0,
                )
            });
            if change.is_repack() {
                let (of_machine, of_replica) =
                    repack_rates(REPACK_EFFICIENCY * MAX_REPACK_RATE.min(*rate as f64));
                let cost = change.bytes as f64 * rates.repack_cost(change.group);
                let seconds = cost / of_replica;
                for kernel in self.kernels(change.group) {
                    *machines.entry(kernel).or_insert(0.0) += cost / of_machine;
                }
                targets.entry(Some(*sender)).or_insert(0.0);
                *sequence += seconds + STEP_SECONDS;
                (steps, total) = (steps + STEP_SECONDS, total + seconds);
                continue;
            }
            let seconds = change.bytes as f64 / (*rate).min(limits.bandwidth) as f64;
            *machines.entry(self.kernel(*sender)).or_insert(0.0) += seconds;
            *targets.entry(change.to).or_insert(0.0) += seconds / MOVES_PER_NODE as f64;
            *sequence += seconds + STEP_SECONDS;
            (steps, bytes, total) = (steps + STEP_SECONDS, bytes + change.bytes as f64, total + seconds);
            if change.from == Some(*sender) {
                *sender = change.to.unwrap_or(*sender);
            }
        }
        let slots = match limits.max_concurrent_moves {
            AUTOMATIC_MOVES => MOVES_PER_NODE * targets.len(),
            chosen => chosen as usize,
        };
        let parallel = slots.min(shards.len()).max(1) as f64;
        let bounds = machines
            .into_values()
            .chain(targets.into_values())
            .chain([total / parallel]);
        let copying = bounds.fold(bytes / limits.bandwidth as f64, f64::max);
        let seconds = shards
            .into_values()
            .map(|(.., sequence)| sequence)
            .fold(copying + steps / parallel, f64::max);
        let paused = transfers.into_values().map(|(_, paused)| paused).max();
        Duration::try_from_secs_f64(seconds + paused.unwrap_or_default().as_secs_f64())
            .unwrap_or(Duration::MAX)
    }
}
