//! The meta leader's part of rebalancing. It runs the planner and drives moves by proposing commands.
//!
//! Plans and moves live in the meta group. The state here is only observation, which a new leader rebuilds.
//!
//! - `view`: what the leader knows at one point in time
//! - `model`, `planning`, `resharding`: the planner's input and output
//! - `peaks`: the load that it plans for
//! - `executor`: when a move starts, is promoted and ends
//! - `repacks`: the same for repacks
//! - `cooldown`: pauses between splits and merges
//! - `full_disks`: leadership transfers away from full disks
//! - `usage_history`: the disk use and load over time
//! - `progress`, `pace`, `shard_usage`, `capacity_status`: the status for users

mod capacity_status;
mod cooldown;
mod executor;
mod full_disks;
mod model;
mod pace;
mod peaks;
mod planning;
mod progress;
mod repacks;
mod resharding;
mod shard_usage;
mod usage_history;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_core::admin::rebalance::{Blocked, MoveReason};
use pliantdb_storage::internal::store::OrderedStore;

pub use capacity_status::CapacityDraft;
use planning::Proposal;
pub use progress::RebalanceProgress;
pub(super) use repacks::DonorState;
pub use shard_usage::ShardUsage;
use view::View;

use super::{Supervisor, UNREACHABLE_AFTER};
use crate::ids::NodeId;
use crate::meta::{
    Meta, MetaCommand, Move, MoveRates, Plan, RebalanceCommand, ReshardCommand, Transfer, TransferPhase,
    width,
};
use crate::node::Node;
use crate::timing::{Instant, Now};
use crate::wire::{SegmentReport, UsageReport};

/// How often the planner runs while the meta group does not change.
const PLANNING_INTERVAL: Duration = Duration::from_secs(2);
/// How long the set of reachable nodes must be unchanged before a plan is made. Nodes often join in quick succession.
const STABLE_FOR: Duration = Duration::from_secs(5);
/// The time constant of the write rate's moving average.
const RATE_AVERAGE: Duration = Duration::from_secs(300);

/// How long a disk may still show a staged copy, or dropped read replicas, as used.
const SPACE_DELAY: Duration = Duration::from_secs(60);

/// How long after a split or merge a reported size may still be that of the old slots.
const STALE_SIZE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Rebalancer {
    usage: BTreeMap<NodeId, UsageReport>,
    sizes: BTreeMap<GroupId, u64>,
    pub(super) segments: BTreeMap<GroupId, SegmentReport>,
    pub(super) rates: MoveRates,
    pace: Option<pace::Pace>,
    cooldowns: cooldown::Cooldowns,
    /// Each group's last log index, and its average writes per second.
    write_rates: BTreeMap<GroupId, (u64, f64)>,
    peaks: peaks::PeakObserver,
    usage_history: usage_history::UsageObserver,
    /// When each group was last seen with newly transferred slots.
    resized: BTreeMap<GroupId, Instant>,
    /// The groups whose size is only their part of a size from before a split or merge.
    estimated: BTreeSet<GroupId>,
    /// The last sign of progress of each running move, and when it was seen.
    activity: BTreeMap<GroupId, (executor::Activity, Instant)>,
    /// The log index of the last proposal. Nothing more is decided until it is applied.
    proposed: u64,
    /// When the planner last ran, and at which log index.
    planned: Option<(Instant, u64)>,
    /// Whether an obstacle stopped that run. The next one then follows as soon as it clears.
    was_obstructed: bool,
    /// The reachable nodes, and since when they have been the same.
    reachable: (Vec<NodeId>, Instant),
    /// When a move was last seen running.
    last_move: Option<Instant>,
    /// The required moves that have not started.
    required: Vec<Move>,
    blocked_required: Vec<Blocked>,
    /// Whether one of those lacks space.
    awaits_space: bool,
    /// The nodes that had space reserved within [`SPACE_DELAY`], and when.
    staging: BTreeMap<NodeId, Instant>,
    /// When read replicas were last dropped.
    last_drop: Option<Instant>,
    blocked_placement: Vec<Blocked>,
    /// Whether the planner's last run found nothing to balance.
    is_balanced: bool,
}

/// One group's part of the slots that both groups of a transfer have.
fn slot_share(meta: &Meta, transfer: &Transfer, group: GroupId) -> f64 {
    let slots = |group| {
        meta.group(group)
            .and_then(|record| record.shard.as_ref())
            .map_or(0.0, |shard| f64::from(width(&shard.range(), shard.entry.slots)))
    };
    slots(group) / (slots(transfer.donor) + slots(transfer.recipient))
}

impl Rebalancer {
    /// Updates the observations that need history.
    fn observe(supervisor: &mut Supervisor, meta: &Meta, now: Now) {
        let view = View::new(meta, supervisor, now);
        let nodes = meta.nodes().keys().copied();
        let reachable: Vec<NodeId> = nodes.filter(|node| view.is_reachable(*node)).collect();
        let activity = meta
            .rebalancing()
            .moves
            .iter()
            .chain(&meta.rebalancing().suspended)
            .map(|(group, running)| {
                let activity = view.activity(running);
                let unchanged = supervisor
                    .rebalancer
                    .activity
                    .get(group)
                    .filter(|(before, _)| *before == activity);
                (*group, unchanged.copied().unwrap_or((activity, now.monotonic)))
            });
        let activity = activity.collect();
        let this = &mut supervisor.rebalancer;
        this.activity = activity;
        if !meta.rebalancing().moves.is_empty() {
            this.last_move = Some(now.monotonic);
        }
        this.observe_transfers(meta, now.monotonic);
        this.cooldowns.observe(meta, now.monotonic);
        if this.reachable.0 != reachable {
            this.reachable = (reachable, now.monotonic);
        }
    }

    /// Divides the size and the write rate of groups whose slots have changed.
    fn observe_transfers(&mut self, meta: &Meta, now: Instant) {
        for transfer in meta
            .resharding()
            .transfers
            .values()
            .filter(|transfer| transfer.phase == TransferPhase::Settling)
        {
            let load = |group| self.write_rates.get(&group).map_or(0.0, |(_, load)| *load);
            let total_load = load(transfer.donor) + load(transfer.recipient);
            let sizes = transfer
                .groups()
                .map(|group| (group, self.divided_size(meta, transfer, group)));
            self.sizes.extend(sizes);
            for group in transfer.groups() {
                self.write_rates
                    .entry(group)
                    .and_modify(|(_, load)| *load = total_load * slot_share(meta, transfer, group));
                self.estimated.insert(group);
                self.resized.insert(group, now);
            }
        }
        self.estimated.retain(|group| meta.group(*group).is_some());
        self.resized
            .retain(|group, at| now.since(*at) < STALE_SIZE && meta.group(*group).is_some());
    }

    fn divided_size(&self, meta: &Meta, transfer: &Transfer, group: GroupId) -> u64 {
        let bytes: u64 = transfer
            .groups()
            .iter()
            .filter_map(|group| self.sizes.get(group))
            .sum();
        (bytes as f64 * slot_share(meta, transfer, group)).round() as u64
    }

    fn sample_write_rates(supervisor: &mut Supervisor, meta: &Meta, elapsed: Duration) {
        let weight = (elapsed.as_secs_f64() / RATE_AVERAGE.as_secs_f64()).min(1.0);
        let load = meta.groups().iter().filter_map(|(group, record)| {
            let before = supervisor.rebalancer.write_rates.get(group).copied();
            let reported = supervisor.leader(*group, record).map(|leader| leader.last.index);
            let index = reported.or(before.map(|(index, _)| index))?;
            let (previous, average) = before.unwrap_or((index, 0.0));
            let writes = index.saturating_sub(previous) as f64;
            Some((
                *group,
                (
                    index,
                    average * (1.0 - weight) + writes / RATE_AVERAGE.as_secs_f64(),
                ),
            ))
        });
        supervisor.rebalancer.write_rates = load.collect();
        supervisor
            .rebalancer
            .sizes
            .retain(|group, _| !meta.is_deleted(*group));
        supervisor
            .rebalancer
            .usage
            .retain(|node, _| meta.nodes().contains_key(node));
    }

    /// Samples the load if that is due, and returns the command that records new peaks.
    fn observe_peaks(supervisor: &mut Supervisor, meta: &Meta, now: Now) -> Option<MetaCommand> {
        if !supervisor.rebalancer.peaks.is_due(now.monotonic) {
            return None;
        }
        let sample = View::new(meta, supervisor, now).sample_demand();
        let observer = &mut supervisor.rebalancer.peaks;
        observer.retain_nodes(|node| meta.nodes().contains_key(&node));
        observer.add_sample(now.monotonic, sample);
        let (peaks, now_ms) = (View::new(meta, supervisor, now).new_peaks(), now.wall_ms);
        (!peaks.is_empty()).then_some(MetaCommand::Rebalance(RebalanceCommand::RecordPeaks {
            now_ms,
            peaks,
        }))
    }

    /// Runs the planner, and returns a new plan or a removal of read replicas, if one is due.
    fn plan(supervisor: &mut Supervisor, meta: &Meta, now: Now) -> Option<MetaCommand> {
        let view = View::new(meta, supervisor, now);
        let staging = meta.nodes().keys().filter(|node| view.reserved_bytes(**node) > 0);
        let staging = Vec::from_iter(staging.map(|node| (*node, now.monotonic)));
        let this = &mut supervisor.rebalancer;
        this.staging.extend(staging);
        this.staging
            .retain(|_, at| now.monotonic.since(*at) < SPACE_DELAY);
        let required = View::new(meta, supervisor, now).required_moves();
        let this = &mut supervisor.rebalancer;
        (this.required, this.blocked_required) = (required.moves, required.blocked);
        (this.awaits_space, this.is_balanced, this.was_obstructed) = (required.awaits_space, false, false);
        if let Some(node) = required.node_to_clear {
            this.last_drop = Some(now.monotonic);
            return Some(MetaCommand::Rebalance(RebalanceCommand::DropReadReplicas {
                node,
            }));
        }
        let view = View::new(meta, supervisor, now);
        if view.planning_obstacle().is_some() {
            supervisor.rebalancer.was_obstructed = true;
            return None;
        }
        // A preparation that waits for a window must not hide a plan that balances.
        let is_valid = view.has_valid_plan();
        if is_valid && !meta.rebalancing().plan.as_ref().is_some_and(Plan::is_preparation) {
            return None;
        }
        let Proposal {
            moves,
            blocked,
            nodes,
            details,
        } = view.balancing_moves();
        let this = &mut supervisor.rebalancer;
        (this.blocked_placement, this.is_balanced) = (blocked, moves.is_empty());
        if is_valid
            && moves
                .iter()
                .all(|(step, _)| step.reason == MoveReason::FutureSplit)
        {
            return None;
        }
        let (as_of, now_ms) = (meta.epoch(), now.wall_ms);
        (!moves.is_empty() || meta.rebalancing().plan.is_some()).then(|| {
            MetaCommand::Reshard(if meta.supports_capacity() {
                ReshardCommand::ProposeWithDetails {
                    as_of,
                    now_ms,
                    moves,
                    nodes,
                    details,
                }
            } else {
                ReshardCommand::Propose {
                    as_of,
                    now_ms,
                    moves,
                    nodes,
                }
            })
        })
    }

    fn next_commands(supervisor: &mut Supervisor, meta: &Meta, now: Now, applied: u64) -> Vec<MetaCommand> {
        Self::observe(supervisor, meta, now);
        // A new leader has no report from every node yet, and would consider those nodes unreachable.
        let is_informed = supervisor.rebalancer.reachable.0.len() == meta.nodes().len()
            || now.monotonic.since(supervisor.since) >= UNREACHABLE_AFTER;
        if !is_informed || applied < supervisor.rebalancer.proposed {
            return Vec::new();
        }
        if let Some(command) = Self::observe_peaks(supervisor, meta, now) {
            return vec![command];
        }
        // Until the nodes have reported their progress, a new leader would credit it to the time since its election.
        if now.monotonic.since(supervisor.since) >= UNREACHABLE_AFTER {
            let pace = supervisor.rebalancer.pace.take();
            supervisor.rebalancer.pace = View::new(meta, supervisor, now).observe_pace(pace);
        }
        let view = View::new(meta, supervisor, now);
        let commands = view.advance_moves();
        if !commands.is_empty() {
            return commands.into_iter().map(MetaCommand::Rebalance).collect();
        }
        let (at, index) = supervisor.rebalancer.planned.unwrap_or((supervisor.since, 0));
        let elapsed = now.monotonic.since(at);
        let is_unblocked = supervisor.rebalancer.was_obstructed && view.planning_obstacle().is_none();
        if index != applied || elapsed >= PLANNING_INTERVAL || is_unblocked {
            supervisor.rebalancer.planned = Some((now.monotonic, applied));
            Self::sample_write_rates(supervisor, meta, elapsed);
            if let Some(proposal) = Self::plan(supervisor, meta, now) {
                return vec![proposal];
            }
        }
        View::new(meta, supervisor, now)
            .start_moves()
            .into_iter()
            .map(MetaCommand::Rebalance)
            .collect()
    }
}

impl<L: OrderedStore> Node<L> {
    pub(in crate::node) fn handle_usage_report(&mut self, from: NodeId, mut report: UsageReport) {
        let meta = self.shared_meta();
        // The two groups of a transfer are measured at different times, so the sum could count slots twice or not at all.
        let is_changing = |group| {
            let transfer = meta.as_ref().and_then(|meta| meta.transfer_of(group));
            transfer.is_some_and(|transfer| transfer.phase != TransferPhase::Preparing)
        };
        if let Some(supervisor) = &mut self.supervision.supervisor {
            let this = &mut supervisor.rebalancer;
            for (group, bytes) in std::mem::take(&mut report.sizes) {
                if !this.resized.contains_key(&group) && !is_changing(group) {
                    this.sizes.insert(group, bytes);
                    this.estimated.remove(&group);
                }
            }
            supervisor.rebalancer.usage.insert(from, report);
        }
    }

    pub(in crate::node) fn handle_move_rate(&mut self, from: NodeId, rate: u64) {
        if let Some(supervisor) = &mut self.supervision.supervisor {
            supervisor.rebalancer.rates.senders.insert(from, rate);
        }
    }

    pub(super) fn rebalance(&mut self, now: Now, meta: &Meta) {
        let applied = self.meta_applied();
        let is_active = meta.is_upgraded() && meta.is_planner_active();
        let Some(supervisor) = self.supervision.supervisor.as_mut().filter(|_| is_active) else {
            return;
        };
        for command in Rebalancer::next_commands(supervisor, meta, now, applied) {
            let at = self.propose_change(command);
            if let (Some(at), Some(supervisor)) = (at, &mut self.supervision.supervisor) {
                supervisor.rebalancer.proposed = at.index;
            }
        }
    }

    /// Explains why draining a node could not finish; `None` if it could.
    pub(in crate::node) fn drain_obstacle(&self, now: Now, node: NodeId) -> Option<String> {
        let mut meta = self.meta().filter(|meta| meta.is_planner_active())?.clone();
        let is_draining = true;
        meta.apply(&MetaCommand::SetDraining { node, is_draining }, 0)
            .ok()?;
        let supervisor = self.supervision.supervisor.as_ref()?;
        View::new(&meta, supervisor, now)
            .drain_obstacle(node)
            // The planner sees only the node's current replicas, but a rule may need the node for a pending move.
            .or_else(|| {
                Some(
                    meta.require_eligible_nodes(|policy| policy.eligible.is_some() && policy.allows(node))
                        .err()?
                        .to_string(),
                )
            })
    }

    /// The progress of rebalancing; `None` unless this node leads the meta group.
    #[must_use]
    pub fn rebalance_progress(&self, now: Now) -> Option<RebalanceProgress> {
        let (meta, supervisor) = (self.meta()?, self.supervision.supervisor.as_ref()?);
        Some(View::new(meta, supervisor, now).progress(self.meta_applied()))
    }
}
