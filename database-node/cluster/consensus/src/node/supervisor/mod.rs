//! The supervisor runs on the meta leader. It reconciles every group towards its desired state, and records when the
//! group has settled. All durable state is in the meta group. A new supervisor rebuilds the rest from node reports.
//!
//! - `forced_failover`: recovers groups that cannot elect a leader
//! - `promotion`: promotes another node before the leader of one-leader mode stops, fills its disk or is repaired
//! - `rebalancer`: plans and executes moves
//! - `scrubber`: checks all replicas periodically
//! - `transfers`: drives splits and merges
//! - `switch_hold`: a test hook that stops a mode switch at a phase

mod forced_failover;
mod promotion;
mod rebalancer;
mod scrubber;
mod switch_hold;
mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;

use super::{Node, Refusal};
use crate::group::Group;
use crate::ids::{EntryId, Epoch, Incarnation, NodeId, ReplicaId};
use crate::membership::{DesiredMembership, Members, Role};
use crate::meta::{Consent, GroupRecord, META, Meta, MetaCommand, Mode, TransferPhase};
use crate::timing::{Instant, Now};
use crate::wire::{Message, Peer, ReplicaReport, Report, ReportAck};
use forced_failover::StoppedSince;
use rebalancer::Rebalancer;
pub use rebalancer::{CapacityDraft, RebalanceProgress, ShardUsage};
use scrubber::Scrubber;
pub use switch_hold::SwitchHold;
use transfers::Transfers;

/// A node that has not reported for this long is unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
/// A node that has never reported to this supervisor appears in the overview after this long. A reachable node has
/// reported by then.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The supervisor, and the state that it needs from before this node became the meta leader.
#[derive(Default)]
pub(super) struct Supervision {
    /// Present while this node is the meta leader.
    supervisor: Option<Supervisor>,
    /// The pending unsafe recovery request.
    pending_recovery: Option<(u64, Consent)>,
    /// Set only by tests.
    switch_hold: Option<SwitchHold>,
}

impl Supervision {
    /// Records that a joining node waits for the meta entry at `index`.
    pub(super) fn add_joiner(&mut self, index: u64, joiner: Peer) {
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.joiners.insert(index, joiner);
        }
    }

    pub(super) fn take_joiner(&mut self, index: u64) -> Option<Peer> {
        self.supervisor.as_mut()?.joiners.remove(&index)
    }
}

/// The meta leader's volatile view of the cluster.
pub(super) struct Supervisor {
    /// The joining nodes whose `AddNode` is proposed, by log index.
    joiners: BTreeMap<u64, Peer>,
    since: Instant,
    /// When this supervisor first knew of each member.
    known: BTreeMap<NodeId, Instant>,
    nodes: BTreeMap<NodeId, LastReport>,
    replicas: BTreeMap<(GroupId, NodeId), ReplicaReport>,
    /// When this supervisor last granted each node a lease.
    lease_granted_at: BTreeMap<NodeId, Instant>,
    /// A pending forced failover request: its token, leader and consent.
    force_request: Option<(u64, Option<NodeId>, Consent)>,
    /// The proposed `Force` entry, until it is applied.
    forcing: Option<EntryId>,
    /// For each unconfirmed forced group, since when all its reachable superseded replicas have been halted.
    stopped_since: BTreeMap<GroupId, StoppedSince>,
    /// Recent proposals, to suppress duplicates.
    proposed: BTreeMap<Proposal, Instant>,
    rebalancer: Rebalancer,
    transfers: Transfers,
    scrubber: Scrubber,
}

#[derive(Debug, Clone, Copy)]
struct LastReport {
    /// When the last report arrived.
    at: Instant,
    /// Its send time by the sender's clock, and the sending process.
    sent_at: Instant,
    process: u64,
    meta_applied: u64,
    apply_version: u16,
    /// The report to acknowledge next, once a quorum has confirmed this supervisor.
    unacked: Option<UnackedReport>,
}

#[derive(Debug, Clone, Copy)]
struct UnackedReport {
    sent_at: Instant,
    received_at: Instant,
    needs_full_report: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Proposal {
    Settled(GroupId, Epoch),
    Arm,
    Failover,
    Confirm(GroupId),
    UnsafeRecovery,
    Replace(GroupId, ReplicaId),
    Version(NodeId),
    Promote,
    Transfer(u64, TransferPhase),
    Merge(GroupId),
    StartScrub,
    FinishScrub(u64),
}

/// A proposal that had no effect is repeated after this long.
const PROPOSAL_RETRY_INTERVAL: Duration = Duration::from_secs(2);

impl Supervisor {
    fn new(now: Instant) -> Self {
        Self {
            joiners: BTreeMap::new(),
            since: now,
            known: BTreeMap::new(),
            nodes: BTreeMap::new(),
            replicas: BTreeMap::new(),
            lease_granted_at: BTreeMap::new(),
            force_request: None,
            forcing: None,
            stopped_since: BTreeMap::new(),
            proposed: BTreeMap::new(),
            rebalancer: Rebalancer::default(),
            transfers: Transfers::default(),
            scrubber: Scrubber::default(),
        }
    }

    fn is_reachable(&self, node: NodeId, now: Instant) -> bool {
        self.nodes
            .get(&node)
            .is_some_and(|last_report| now.since(last_report.at) < UNREACHABLE_AFTER)
    }

    /// The latest report of a replica, if both its id and its incarnation match.
    fn replica(
        &self,
        group: GroupId,
        replica: ReplicaId,
        incarnation: Incarnation,
    ) -> Option<&ReplicaReport> {
        let report = self.replicas.get(&(group, replica.node()))?;
        (report.replica == replica && report.incarnation == incarnation).then_some(report)
    }

    /// The report of the group's leader with the highest term.
    fn leader(&self, group: GroupId, record: &GroupRecord) -> Option<&ReplicaReport> {
        let reports = self
            .replicas
            .range((group, NodeId::new(0))..=(group, NodeId::new(u32::MAX)));
        let leaders = reports.map(|(_, report)| report).filter(|report| {
            report.role == Role::Leader && report.incarnation == record.incarnation && report.halted.is_none()
        });
        leaders.max_by_key(|report| report.term)
    }

    /// Whether a group has reached its desired state: its leader reports the desired members and epoch, and every voter
    /// has applied that configuration.
    ///
    /// During a switch, the meta group needs only a majority if the other voters are unreachable. Every switch gives it
    /// a new epoch, so otherwise no switch could complete or abort while one is down. A voter that has applied the
    /// configuration can still be elected, even by a returning voter that has not. Outside a switch it waits for all
    /// voters, so that no node is removed whose address a returning voter needs.
    fn has_converged(&self, group: GroupId, record: &GroupRecord, meta: &Meta, now: Instant) -> bool {
        let Some(leader) = self.leader(group, record) else {
            return false;
        };
        let members = &leader.config.members;
        let is_satisfied =
            leader.config.epoch == record.epoch && *members == meta.target_members(record, members);
        let may_skip_unreachable =
            group == META && meta.switch().is_some() && now.since(self.since) >= UNREACHABLE_AFTER;
        let is_skipped = |node: NodeId| may_skip_unreachable && !self.is_reachable(node, now);
        let leads = record.replicas.get(&record.leader) == Some(&leader.replica) || is_skipped(record.leader);
        let has_applied = |replica: ReplicaId| {
            let report = self.replica(group, replica, record.incarnation);
            report.is_some_and(|report| {
                report.halted.is_none()
                    && report.config.changed_at >= leader.config.changed_at
                    && report.config.epoch >= record.epoch
            })
        };
        let (applied, others): (BTreeSet<_>, BTreeSet<_>) = record
            .voter_replicas()
            .into_iter()
            .partition(|replica| has_applied(*replica));
        let is_enough =
            applied.len() > others.len() && others.iter().all(|replica| is_skipped(replica.node()));
        is_satisfied && leads && is_enough
    }

    /// Whether a group has no quorum without `replica`, and without the others that have no usable state.
    fn is_needed(&self, group: GroupId, replica: ReplicaId, record: &GroupRecord) -> bool {
        let reports = self
            .replicas
            .range((group, NodeId::new(0))..=(group, NodeId::new(u32::MAX)));
        let current = reports
            .map(|(_, report)| report)
            .filter(|report| report.incarnation == record.incarnation);
        let known = current.max_by_key(|report| (report.config.changed_at, report.term));
        known.is_none_or(|report| {
            // A replica without state reports no members. If no other replica does, assume the desired ones.
            let desired = || Members::new(record.voter_replicas(), record.learner_replicas());
            let members = if report.config.members == Members::default() {
                &desired()
            } else {
                &report.config.members
            };
            let votes = members.voters.contains(&replica) || members.outgoing.contains(&replica);
            let is_running = |other: ReplicaId| {
                let report = self.replica(group, other, record.incarnation);
                other != replica
                    && report.is_some_and(|report| report.halted.is_none() && !report.is_installing)
            };
            votes && !members.has_quorum(is_running)
        })
    }

    /// Rate-limits a proposal: returns whether it may be made now, and records it if so.
    fn may_propose(&mut self, proposal: Proposal, now: Instant) -> bool {
        let is_recent = |at: &Instant| now.since(*at) < PROPOSAL_RETRY_INTERVAL;
        if self.proposed.get(&proposal).is_some_and(is_recent) {
            return false;
        }
        self.proposed.insert(proposal, now);
        true
    }
}

impl<L: OrderedStore> Node<L> {
    pub(super) fn update_supervisor(&mut self) {
        match (self.is_supervisor(), &self.supervision.supervisor) {
            (true, None) => self.supervision.supervisor = Some(Supervisor::new(self.ticker.last_tick())),
            (false, Some(_)) => {
                let force_request = self
                    .supervision
                    .supervisor
                    .take()
                    .and_then(|supervisor| supervisor.force_request);
                if let Some((token, ..)) = force_request {
                    self.refuse(token, Refusal::NotLeader { leader: None });
                }
            }
            _ => {}
        }
        if let (Some(supervisor), Some(checkpoint)) = (&mut self.supervision.supervisor, &self.meta) {
            let members = checkpoint.meta.nodes();
            supervisor.known.retain(|node, _| members.contains_key(node));
            for node in members.keys() {
                supervisor.known.entry(*node).or_insert(self.ticker.last_tick());
            }
        }
    }

    /// Whether a node has reported recently.
    pub(super) fn is_reachable(&self, now: Now, node: NodeId) -> bool {
        let supervisor = self.supervision.supervisor.as_ref();
        supervisor.is_some_and(|supervisor| supervisor.is_reachable(node, now.monotonic))
    }

    /// Whether the supervisor started too recently to have reports from all reachable nodes.
    pub(super) fn is_new_supervisor(&self, now: Now) -> bool {
        let supervisor = self.supervision.supervisor.as_ref();
        supervisor.is_some_and(|supervisor| now.monotonic.since(supervisor.since) < UNREACHABLE_AFTER)
    }

    /// For each node, the time since its last report and its replicas as of that report; `None` unless this node is the
    /// meta leader. A node that has never reported is left out until it certainly would have, and then shows how long
    /// it has been known.
    #[must_use]
    pub fn overview(&self) -> Option<BTreeMap<NodeId, (Duration, Vec<ReplicaReport>)>> {
        let supervisor = self.supervision.supervisor.as_ref()?;
        let since_contact = |node: &NodeId| match supervisor.nodes.get(node) {
            Some(last_report) => Some(self.ticker.last_tick().since(last_report.at)),
            None => {
                let known = supervisor.known.get(node)?;
                Some(self.ticker.last_tick().since(*known))
                    .filter(|since_contact| *since_contact >= FIRST_REPORT_TIMEOUT)
            }
        };
        let nodes = self.meta()?.nodes().keys();
        let mut overview: BTreeMap<NodeId, (Duration, Vec<ReplicaReport>)> = nodes
            .filter_map(|node| Some((*node, (since_contact(node)?, Vec::new()))))
            .collect();
        for ((_, node), replica) in &supervisor.replicas {
            if let Some((_, replicas)) = overview.get_mut(node) {
                replicas.push(replica.clone());
            }
        }
        Some(overview)
    }

    /// Drops the state of deleted groups.
    pub(super) fn prune_deleted_groups(&mut self) {
        if let (Some(supervisor), Some(checkpoint)) = (&mut self.supervision.supervisor, &self.meta) {
            let exists = |group: GroupId| !checkpoint.meta.is_deleted(group);
            supervisor.replicas.retain(|(group, _), _| exists(*group));
            supervisor.stopped_since.retain(|group, _| exists(*group));
            supervisor.rebalancer.segments.retain(|group, _| exists(*group));
            supervisor
                .rebalancer
                .rates
                .record_bytes
                .retain(|group, _| exists(*group));
            supervisor.proposed.retain(|proposal, _| match proposal {
                Proposal::Settled(group, _)
                | Proposal::Confirm(group)
                | Proposal::Merge(group)
                | Proposal::Replace(group, _) => exists(*group),
                Proposal::Arm
                | Proposal::Failover
                | Proposal::UnsafeRecovery
                | Proposal::Version(_)
                | Proposal::Transfer(..)
                | Proposal::StartScrub
                | Proposal::FinishScrub(_)
                | Proposal::Promote => true,
            });
        }
    }

    /// Clears the pending proposals after a forced failover, because they refer to old incarnations.
    pub(super) fn clear_proposals(&mut self) {
        if let Some(supervisor) = &mut self.supervision.supervisor {
            supervisor.proposed.clear();
            supervisor.forcing = None;
        }
    }

    pub(super) fn handle_report(&mut self, now: Now, from: NodeId, report: Report) {
        let meta = self.meta.as_ref().map(|checkpoint| &checkpoint.meta);
        let meta = meta.filter(|meta| meta.nodes().contains_key(&from));
        let (Some(meta), Some(supervisor)) = (meta, self.supervision.supervisor.as_mut()) else {
            return;
        };
        let before = supervisor.nodes.get(&from);
        let same_process = before.filter(|last_report| last_report.process == report.process);
        if same_process.is_some_and(|last_report| report.sent_at < last_report.sent_at) {
            return;
        }
        let unacked = UnackedReport {
            sent_at: report.sent_at,
            received_at: now.monotonic,
            // The report may be a delayed one from an earlier process, which overwrites newer state.
            needs_full_report: before.is_some() && same_process.is_none(),
        };
        let last_report = LastReport {
            at: now.monotonic,
            sent_at: report.sent_at,
            process: report.process,
            meta_applied: report.meta_applied,
            apply_version: report.apply_version,
            // Keep the oldest unacknowledged report. If newer ones replaced it, none might ever be acknowledged.
            unacked: same_process
                .and_then(|last_report| last_report.unacked)
                .or(Some(unacked)),
        };
        supervisor.nodes.insert(from, last_report);
        let exists = |report: &ReplicaReport| !meta.is_deleted(report.group);
        for replica in report.replicas.into_iter().filter(exists) {
            supervisor.replicas.insert((replica.group, from), replica);
        }
        self.ack_reports(now);
        self.expedite_lease(now, from);
    }

    /// The leader of one-leader mode acknowledges no writes without a lease. If it has no recent one, this requests the
    /// quorum's confirmation immediately instead of waiting for the next heartbeat.
    fn expedite_lease(&mut self, now: Now, node: NodeId) {
        let target_mode = self.meta().map(Meta::target_mode);
        let is_target_leader = matches!(target_mode, Some(Mode::OneLeader { leader }) if leader == node);
        let timing = &self.settings.timing;
        let recent = 2 * timing.report_ticks * timing.tick;
        let lease_granted_at = self
            .supervision
            .supervisor
            .as_ref()
            .and_then(|supervisor| supervisor.lease_granted_at.get(&node));
        let has_lease = lease_granted_at.is_some_and(|at| now.monotonic.since(*at) < recent);
        if let Some(group) = self
            .groups
            .get_mut(&META)
            .filter(|_| is_target_leader && !has_lease)
        {
            group.request_confirmation();
            self.dirty.mark(META);
        }
    }

    /// Acknowledges the reports that arrived before a quorum last confirmed this meta leader, which proves that no
    /// other meta leader existed then. This takes one round of heartbeats and does not depend on clocks.
    pub(super) fn ack_reports(&mut self, now: Now) {
        // The lease is timed by this node's clock, or by that of a later meta leader.
        let is_clock_trusted = self.is_clock_trusted_by_quorum(now);
        let (local, clocks) = (self.id(), &self.clocks);
        let (Some(group), Some(supervisor)) = (self.groups.get(&META), &mut self.supervision.supervisor)
        else {
            return;
        };
        let Some(confirmed_since) = group
            .quorum_confirmed_at(now.monotonic)
            .filter(|_| group.is_established_leader())
        else {
            return;
        };
        let (term, meta_committed) = (group.term(), group.committed());
        let Some(meta) = self.meta.as_ref().map(|checkpoint| &checkpoint.meta) else {
            return;
        };
        let mut acks = Vec::new();
        for (node, last_report) in &mut supervisor.nodes {
            let Some(unacked) = last_report
                .unacked
                .take_if(|report| report.received_at <= confirmed_since)
            else {
                continue;
            };
            let is_led_by = |mode: Mode| matches!(mode, Mode::OneLeader { leader } if leader == *node);
            let leads = is_led_by(meta.mode()) || is_led_by(meta.target_mode());
            // No lease is granted while a proposed forced failover may replace the leader.
            let is_peer_clock_trusted = local == Some(*node) || clocks.trusts(*node, now.monotonic);
            let has_lease =
                leads && is_clock_trusted && is_peer_clock_trusted && supervisor.forcing.is_none();
            if has_lease {
                supervisor.lease_granted_at.insert(*node, now.monotonic);
            }
            let ack = ReportAck {
                sent_at: unacked.sent_at,
                term,
                meta_committed,
                grants_lease: has_lease,
                needs_full_report: unacked.needs_full_report,
            };
            acks.push((*node, ack));
        }
        for (to, ack) in acks {
            if self.id() == Some(to) {
                self.handle_report_ack(to, ack);
            } else {
                self.send_to(Peer::Node(to), Message::ReportAck(ack));
            }
        }
    }

    /// Runs one reconcile pass over all groups.
    pub(super) fn supervise(&mut self, now: Now) {
        let checkpoint = self
            .meta
            .as_ref()
            .filter(|_| self.supervision.supervisor.is_some());
        let Some(meta) = checkpoint.map(|checkpoint| Arc::clone(&checkpoint.meta)) else {
            return;
        };
        // Act only once all entries of earlier terms are applied.
        if !self.groups.get(&META).is_some_and(Group::is_established_leader) {
            return;
        }
        let incarnation = self.incarnation(META);
        if meta.group(META).map(|record| record.incarnation) != incarnation {
            return self.complete_unsafe_recovery(now, &meta);
        }
        let hold = self.active_switch_hold(&meta);
        if hold != Some(SwitchHold::BeforeReconfiguration) {
            self.send_desired_memberships(now, &meta);
        }
        if hold.is_none() {
            self.propose_settled(now, &meta);
        }
        self.replace_halted(now, &meta);
        self.propose_apply_versions(now, &meta);
        self.promote_before_stop(now);
        self.promote_from_full_disk(now, &meta);
        self.promote_from_damage(now, &meta);
        self.arm_failover(now, &meta);
        self.fail_over(now, &meta);
        self.propose_requested_force(now, &meta);
        self.confirm_forced(now, &meta);
        self.advance_transfers(now, &meta);
        self.rebalance(now, &meta);
        self.record_usage(now, &meta);
        self.schedule_scrub(now, &meta);
    }

    fn send_desired_memberships(&mut self, now: Now, meta: &Meta) {
        let Some(supervisor) = &self.supervision.supervisor else {
            return;
        };
        let mut requests = Vec::new();
        for (id, record) in meta.groups() {
            let leader = supervisor.leader(*id, record);
            let is_settled =
                record.is_settled() && supervisor.has_converged(*id, record, meta, now.monotonic);
            if is_settled {
                continue;
            }
            let Some(leader) =
                leader.filter(|leader| supervisor.is_reachable(leader.replica.node(), now.monotonic))
            else {
                continue;
            };
            // A forced replica stays the sole voter until it is confirmed.
            if record.unconfirmed().is_some() {
                continue;
            }
            if meta
                .transfer_of(*id)
                .is_some_and(|transfer| transfer.phase == TransferPhase::HandingOver)
            {
                continue;
            }
            let Some(desired_leader) = record.replicas.get(&record.leader).copied() else {
                continue;
            };
            let Members { voters, learners, .. } = meta.target_members(record, &leader.config.members);
            let desired = DesiredMembership {
                epoch: record.epoch,
                voters,
                learners,
                leader: desired_leader,
            };
            requests.push((leader.replica.node(), *id, record.incarnation, desired));
        }
        for (to, group, incarnation, desired) in requests {
            if self.id() == Some(to) {
                self.handle_reconfigure(group, incarnation, desired);
            } else {
                self.send_to(
                    Peer::Node(to),
                    Message::Reconfigure {
                        group,
                        incarnation,
                        desired,
                    },
                );
            }
        }
    }

    fn propose_settled(&mut self, now: Now, meta: &Meta) {
        let Some(supervisor) = &mut self.supervision.supervisor else {
            return;
        };
        // Each epoch adds its own key, so expired ones must be pruned.
        supervisor
            .proposed
            .retain(|_, at| now.monotonic.since(*at) < PROPOSAL_RETRY_INTERVAL);
        let unsettled = meta.groups().iter().filter(|(_, record)| !record.is_settled());
        let unsettled: Vec<_> = unsettled.collect();
        let mut settled = Vec::new();
        for (id, record) in unsettled {
            if supervisor.has_converged(*id, record, meta, now.monotonic)
                && supervisor.may_propose(Proposal::Settled(*id, record.epoch), now.monotonic)
            {
                settled.push((*id, record.epoch));
            }
        }
        for (group, epoch) in settled {
            self.propose_change(MetaCommand::Settled { group, epoch });
        }
    }

    fn replace_halted(&mut self, now: Now, meta: &Meta) {
        let Some(supervisor) = &mut self.supervision.supervisor else {
            return;
        };
        let mut halted = Vec::new();
        let reports = supervisor.replicas.iter();
        for ((group, node), report) in reports.filter(|(_, report)| report.halted.is_some()) {
            let record = meta.group(*group);
            let is_current = record.is_some_and(|record| {
                record.replicas.get(node) == Some(&report.replica) && record.incarnation == report.incarnation
            });
            // A replica that may have the only copy of some data is left for the administrator to decide on.
            let is_needed = record.is_none_or(|record| supervisor.is_needed(*group, report.replica, record));
            if is_current && !is_needed {
                halted.push((*group, report.replica));
            }
        }
        halted.retain(|(group, replica)| {
            supervisor.may_propose(Proposal::Replace(*group, *replica), now.monotonic)
        });
        for (group, replica) in halted {
            self.propose_change(MetaCommand::ReplaceReplica { group, replica });
        }
    }

    fn propose_apply_versions(&mut self, now: Now, meta: &Meta) {
        let Some(supervisor) = &mut self.supervision.supervisor else {
            return;
        };
        let mut changed = Vec::new();
        for (node, record) in meta.nodes() {
            if let Some(last_report) = supervisor.nodes.get(node).copied()
                && last_report.apply_version != record.apply_version
                && supervisor.may_propose(Proposal::Version(*node), now.monotonic)
            {
                changed.push((*node, last_report.apply_version));
            }
        }
        for (node, apply_version) in changed {
            self.propose_change(MetaCommand::SetApplyVersion { node, apply_version });
        }
    }
}
