//! Forced failover: a group that cannot elect a leader continues from one replica, automatically or on an
//! administrator's request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;

use super::super::{Node, Refusal};
use super::{Proposal, Supervisor, UNREACHABLE_AFTER};
use crate::group::Group;
use crate::ids::{EntryId, Epoch, NodeId, ReplicaId};
use crate::membership::Role;
use crate::meta::{
    Consent, Failover, Force, Forced, GroupRecord, META, Meta, MetaCommand, Mode, TransferPhase,
};
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::{Instant, Now};

/// Groups on other nodes may have seen epochs that were lost with the meta group's majority, and would ignore requests
/// of lower ones. A recovery that cannot inspect every group skips this many.
const UNSEEN_EPOCHS: u64 = 1 << 20;

/// The reachable superseded replicas of a forced group, all of which have halted.
#[derive(Default)]
struct Stopped {
    /// The longest log among them, and its replica.
    longest: Option<(EntryId, ReplicaId)>,
    /// Their nodes.
    nodes: BTreeSet<NodeId>,
}

/// Since when no further superseded replica has been seen to halt.
pub(super) struct StoppedSince {
    epoch: Epoch,
    nodes: BTreeSet<NodeId>,
    at: Instant,
}

impl Supervisor {
    /// Whether a group can elect a leader with the reachable nodes.
    fn can_elect(&self, group: GroupId, record: &GroupRecord, now: Instant) -> bool {
        let reports = self
            .replicas
            .range((group, NodeId::new(0))..=(group, NodeId::new(u32::MAX)));
        let known = reports
            .map(|(_, report)| report)
            .filter(|report| report.incarnation == record.incarnation)
            .max_by_key(|report| (report.config.changed_at, report.term));
        let is_reachable = |replica: ReplicaId| {
            self.is_reachable(replica.node(), now)
                && self
                    .replica(group, replica, record.incarnation)
                    .is_some_and(|report| report.halted.is_none())
        };
        known.is_some_and(|report| report.config.members.has_quorum(is_reachable))
    }

    /// The reachable replica with the longest log.
    fn longest_log(
        &self,
        group: GroupId,
        record: &GroupRecord,
        now: Instant,
    ) -> Option<(ReplicaId, EntryId)> {
        // The source of a move counts too: it may have the only surviving copy.
        let reachable = self.nodes.keys().filter(|node| self.is_reachable(**node, now));
        let reports =
            reachable.filter_map(|node| self.replica(group, record.replica_on(*node)?, record.incarnation));
        let usable = reports
            .filter(|report| report.halted.is_none() && !report.is_installing && report.last.index > 0);
        let longest = usable.max_by_key(|report| (report.last, report.replica.node()));
        longest.map(|report| (report.replica, report.last))
    }

    /// A forced group's reachable superseded replicas; `None` until all of them have halted.
    fn stopped(&self, group: GroupId, record: &GroupRecord, meta: &Meta, now: Instant) -> Option<Stopped> {
        let reachable = record.superseded.values().filter(|replica| {
            let is_known = meta.nodes().contains_key(&replica.node());
            is_known && self.is_reachable(replica.node(), now)
        });
        let mut stopped = Stopped::default();
        for replica in reachable {
            let report = self.replicas.get(&(group, replica.node()));
            // A replica that its node no longer reports has no log.
            let Some(report) = report.filter(|report| report.replica == *replica) else {
                continue;
            };
            if report.halted.is_some() || !record.is_previous_incarnation(report.incarnation) {
                continue;
            }
            // The length of its log is known only after the snapshot is installed.
            if !report.is_superseded || report.is_installing {
                return None;
            }
            stopped.nodes.insert(replica.node());
            let is_retried = record.abandoned.contains(&report.incarnation);
            let end = report.fork.filter(|_| is_retried).unwrap_or(report.last);
            stopped.longest = stopped.longest.max((end.index > 0).then_some((end, *replica)));
        }
        Some(stopped)
    }

    /// The next command for a group whose forced failover is unconfirmed.
    fn next_forced_command(
        &mut self,
        group: GroupId,
        record: &GroupRecord,
        forced: Forced,
        meta: &Meta,
        now: Now,
        vote_suppression: Duration,
    ) -> Option<MetaCommand> {
        let now = now.monotonic;
        let Some(Stopped { longest, nodes }) = self.stopped(group, record, meta, now) else {
            self.stopped_since.remove(&group);
            return None;
        };
        let known = self.stopped_since.get(&group);
        let known = known.filter(|since| since.epoch == forced.epoch && nodes.is_subset(&since.nodes));
        let at = known.map_or(now, |since| since.at);
        let nodes = known.map_or(nodes, |since| since.nodes.clone());
        let epoch = forced.epoch;
        self.stopped_since
            .insert(group, StoppedSince { epoch, nodes, at });
        // The last replica to halt may have confirmed the old leader's lease until then (decision 8, rule 22).
        let is_lease_over = now.since(at) >= vote_suppression;
        let survivor = self.replica(group, forced.replica, record.incarnation);
        let is_reachable = self.is_reachable(forced.replica.node(), now);
        // A node reports every replica that it has opened.
        let reported = self.replicas.get(&(group, forced.replica.node()));
        let reported = reported.filter(|report| report.replica == forced.replica);
        let is_usable = reported.is_some_and(|report| report.halted.is_none());
        // See `align_survivors`. The donor may still be forced on another node, so the recipient waits and then follows it.
        let donor = meta
            .transfer_of(group)
            .filter(|transfer| transfer.recipient == group && transfer.phase != TransferPhase::Preparing)
            .and_then(|transfer| meta.group(transfer.donor))
            .and_then(|donor| donor.forced.filter(|forced| donor.settled < forced.epoch))
            .filter(|donor| meta.nodes().contains_key(&donor.replica.node()));
        let is_aligned = donor.is_some_and(|donor| donor.replica.node() == forced.replica.node());
        if donor.is_some_and(|donor| !donor.is_confirmed) || (is_aligned && !is_reachable) {
            return None;
        }
        if let Some(donor) = donor.filter(|_| !is_aligned)
            && !self.has_adopted(meta, group, forced.replica)
            && let Some(replica) = record.superseded.get(&donor.replica.node()).copied()
            && let Some(report) = self.replicas.get(&(group, replica.node()))
            && report.replica == replica
            && report.halted.is_none()
            && report.last.index > 0
        {
            let is_retried = record.abandoned.contains(&report.incarnation);
            return Some(MetaCommand::ForceAnother {
                group,
                epoch: forced.epoch,
                replica,
                fork: report.fork.filter(|_| is_retried).unwrap_or(report.last),
                lost_leader: None,
            });
        }
        let is_exceeded = match survivor.and_then(|report| report.fork).filter(|_| !is_aligned) {
            Some(fork) => longest.is_some_and(|(last, _)| last > fork),
            None => false,
        };
        if is_reachable && is_usable && !is_exceeded {
            let is_leading = survivor.is_some_and(|report| report.role == Role::Leader);
            let epoch = forced.epoch;
            return (is_leading && is_lease_over).then_some(MetaCommand::ConfirmForce { group, epoch });
        }
        let (fork, replica) = longest?;
        let epoch = forced.epoch;
        let lost_leader = match meta.mode() {
            Mode::OneLeader { leader } => Some(leader).filter(|leader| !self.is_reachable(*leader, now)),
            Mode::Quorum => None,
        };
        Some(MetaCommand::ForceAnother {
            group,
            epoch,
            replica,
            fork,
            lost_leader,
        })
    }
}

impl<L: OrderedStore> Node<L> {
    /// Arms automatic failover once the leader has applied the entry that requires it to hold a lease.
    pub(super) fn arm_failover(&mut self, now: Now, meta: &Meta) {
        let (Some(supervisor), Some((leader, _)), Some(needed)) = (
            &mut self.supervision.supervisor,
            meta.leased_leader(),
            meta.unarmed_since(),
        ) else {
            return;
        };
        let has_applied = supervisor
            .nodes
            .get(&leader)
            .is_some_and(|seen| seen.meta_applied >= needed);
        let is_settled = meta.switch().is_none() && meta.groups().values().all(GroupRecord::is_settled);
        if has_applied && is_settled && supervisor.may_propose(Proposal::Arm, now.monotonic) {
            self.propose_change(MetaCommand::ArmFailover { as_of: needed });
        }
    }

    /// Replaces a leader whose lease has expired.
    pub(super) fn fail_over(&mut self, now: Now, meta: &Meta) {
        // If a quorum disagrees with this node's clock, the lease may not have expired yet.
        let is_clock_trusted = self.is_clock_trusted_by_quorum(now);
        let Some(supervisor) = &mut self.supervision.supervisor else {
            return;
        };
        let (Mode::OneLeader { leader }, Failover::Automatic { delay }) = (meta.mode(), meta.failover())
        else {
            return;
        };
        let is_permitted = meta.unarmed_since().is_none() && meta.switch().is_none();
        if !is_clock_trusted || (!is_permitted && !has(SeededBug::LossyFailoverDuringSwitch)) {
            return;
        }
        // The previous meta leader may have granted a lease until this one took over.
        let lease_granted_at = supervisor
            .lease_granted_at
            .get(&leader)
            .copied()
            .unwrap_or_default()
            .max(supervisor.since);
        if now.monotonic.since(lease_granted_at) < delay || supervisor.is_reachable(leader, now.monotonic) {
            return;
        }
        let Ok(force) = plan_failover(supervisor, meta, now.monotonic, None, Consent::LeaseExpired) else {
            return;
        };
        if supervisor.may_propose(Proposal::Failover, now.monotonic) {
            let at = self.propose_change(MetaCommand::Force(force));
            self.set_pending_force(at);
        }
    }

    /// Confirms a forced failover once the forced replica leads, and all reachable superseded replicas have halted
    /// without a longer log. If the replica is unreachable or has a shorter log, the one with the longest log is forced
    /// instead. That is safe because the new incarnation has acknowledged nothing yet.
    pub(super) fn confirm_forced(&mut self, now: Now, meta: &Meta) {
        let vote_suppression = self.settings.timing.vote_suppression();
        let Some(supervisor) = &mut self.supervision.supervisor else {
            return;
        };
        if now.monotonic.since(supervisor.since) < UNREACHABLE_AFTER {
            return;
        }
        let mut proposals = Vec::new();
        for (id, record) in meta.groups() {
            let Some(forced) = record.unconfirmed() else {
                continue;
            };
            let Some(command) =
                supervisor.next_forced_command(*id, record, forced, meta, now, vote_suppression)
            else {
                continue;
            };
            if supervisor.may_propose(Proposal::Confirm(*id), now.monotonic) {
                proposals.push(command);
            }
        }
        for command in proposals {
            self.propose_change(command);
        }
    }

    fn set_pending_force(&mut self, at: Option<EntryId>) {
        if let (Some(supervisor), Some(at)) = (&mut self.supervision.supervisor, at) {
            supervisor.forcing = Some(at);
        }
    }

    /// Clears the pending `Force` entry once the log is applied up to it, even if it was rejected.
    pub(in crate::node) fn clear_pending_force(&mut self, at: EntryId) {
        if let Some(supervisor) = &mut self.supervision.supervisor
            && supervisor
                .forcing
                .is_some_and(|forcing| forcing.index <= at.index)
        {
            supervisor.forcing = None;
        }
    }

    pub(in crate::node) fn handle_force_failover(
        &mut self,
        token: u64,
        leader: Option<NodeId>,
        consent: Consent,
    ) {
        let is_known = |meta: &Meta| leader.is_none_or(|leader| meta.nodes().contains_key(&leader));
        if !self.meta().is_some_and(is_known) {
            let reason = "the requested leader is not a member of the cluster".to_owned();
            return self.refuse(token, Refusal::Invalid(reason));
        }
        let known_leader = self.leader(META);
        let Some(supervisor) = &mut self.supervision.supervisor else {
            return self.refuse(token, Refusal::NotLeader { leader: known_leader });
        };
        if supervisor.force_request.is_some() {
            return self.refuse(token, Refusal::Busy("another forced promotion is in progress"));
        }
        supervisor.force_request = Some((token, leader, consent));
    }

    /// Proposes a requested forced failover, once all reachable nodes have had time to report.
    pub(super) fn propose_requested_force(&mut self, now: Now, meta: &Meta) {
        let Some(supervisor) = &mut self.supervision.supervisor else {
            return;
        };
        if supervisor.force_request.is_none() || now.monotonic.since(supervisor.since) < UNREACHABLE_AFTER {
            return;
        }
        let Some((token, leader, consent)) = supervisor.force_request.take() else {
            return;
        };
        match plan_failover(supervisor, meta, now.monotonic, leader, consent) {
            Ok(force) => {
                let at = self.propose_for(token, MetaCommand::Force(force));
                self.set_pending_force(at);
            }
            Err(reason) => self.refuse(token, Refusal::Invalid(reason.to_owned())),
        }
    }

    /// Starts unsafe recovery: forces the local meta replica when the meta group cannot elect a leader.
    pub(in crate::node) fn handle_unsafe_recover(&mut self, now: Now, token: u64, consent: Consent) {
        let (Some(group), Some(node), Some(meta)) = (self.groups.get(&META), self.id(), self.meta()) else {
            return self.refuse(token, Refusal::UnknownGroup(META));
        };
        if group.leadership().is_some()
            || group.has_recent_leader_contact(now.monotonic, &self.settings.timing)
        {
            let reason = "the meta group has a leader, so unsafe recovery is not needed; use a normal or forced promotion".to_owned();
            return self.refuse(token, Refusal::Invalid(reason));
        }
        if consent == Consent::LeaseExpired {
            let reason =
                "unsafe recovery cannot rely on an expired lease; confirm that the other nodes are stopped, \
                 or accept a split brain"
                    .to_owned();
            return self.refuse(token, Refusal::Invalid(reason));
        }
        let Some(record) = meta.group(META) else {
            return self.refuse(token, Refusal::UnknownGroup(META));
        };
        let is_local = |id: &GroupId, record: &GroupRecord| {
            let replica = self
                .groups
                .get(id)
                .filter(|group| group.has_data())
                .map(Group::replica);
            replica.is_some_and(|replica| record.can_recover_from(replica))
        };
        let missing = meta.groups().iter().filter(|(id, record)| !is_local(id, record));
        let missing: Vec<String> = missing.map(|(id, _)| id.to_string()).collect();
        // In quorum mode no node need hold every database. The others are recovered from the surviving nodes afterwards.
        if !missing.is_empty() && meta.mode() != Mode::Quorum {
            let reason = format!(
                "this node has no usable replica of groups {}; recover from another node",
                missing.join(", ")
            );
            return self.refuse(token, Refusal::Invalid(reason));
        }
        let incarnation = record.incarnation.next(node);
        if let Some((earlier, _)) = self.supervision.pending_recovery.replace((token, consent)) {
            self.refuse(
                earlier,
                Refusal::Busy("a newer recovery request replaced this one"),
            );
        }
        self.apply.force(META, incarnation, None);
        self.dirty.mark(META);
    }

    /// Completes unsafe recovery. The local meta replica was forced, but the meta state still has the old incarnation.
    /// This records the new one, and forces every group that has data on this node. The requester may be gone if the
    /// process has restarted since.
    pub(super) fn complete_unsafe_recovery(&mut self, now: Now, meta: &Meta) {
        let Some(node) = self.id() else {
            return;
        };
        let may_propose =
            |supervisor: &mut Supervisor| supervisor.may_propose(Proposal::UnsafeRecovery, now.monotonic);
        if !self.supervision.supervisor.as_mut().is_some_and(may_propose) {
            return;
        }
        let mut survivors = BTreeMap::new();
        for (id, record) in meta.groups() {
            let local = self.groups.get(id).filter(|group| group.has_data());
            if let Some(group) = local.filter(|group| record.can_recover_from(group.replica())) {
                survivors.insert(*id, (group.replica(), group.last()));
            }
        }
        let max_seen_epoch = self.groups.values().map(|group| group.config().epoch).max();
        let mut max_seen_epoch = max_seen_epoch.unwrap_or_default();
        if survivors.len() < meta.groups().len() {
            max_seen_epoch = max_seen_epoch.max(meta.epoch()).skip(UNSEEN_EPOCHS);
        }
        let request = self.supervision.pending_recovery.take();
        let force = Force {
            as_of: meta.epoch(),
            max_seen_epoch,
            leader: Some(node),
            survivors,
            consent: request.map_or(Consent::AcceptSplitBrain, |(_, consent)| consent),
        };
        match request {
            Some((token, _)) => self.propose_for(token, MetaCommand::Force(force)),
            None => self.propose_change(MetaCommand::Force(force)),
        };
    }
}

/// Chooses the surviving replica of each group that cannot elect a leader, or explains why none can be forced. A group
/// without a reachable replica is left as it is, so that it does not block the others.
fn plan_failover(
    supervisor: &Supervisor,
    meta: &Meta,
    now: Instant,
    leader: Option<NodeId>,
    consent: Consent,
) -> Result<Force, &'static str> {
    let stuck = meta.groups().iter().filter(|(id, record)| {
        let can_elect = supervisor.can_elect(**id, record, now) && !has(SeededBug::LossyFailoverDuringSwitch);
        **id != META && !can_elect && record.unconfirmed().is_none()
    });
    let survivors = stuck.clone();
    let mut survivors: BTreeMap<_, _> = survivors
        .filter_map(|(id, record)| Some((*id, supervisor.longest_log(*id, record, now)?)))
        .collect();
    supervisor.align_survivors(meta, &mut survivors);
    if survivors.is_empty() {
        return Err(match stuck.count() {
            0 => {
                "every group has a leader or can elect one, so no forced failover is needed; promote without force"
            }
            _ => {
                "the groups without a leader have no usable replica on a reachable node; start a node that has one"
            }
        });
    }
    let leader = match (meta.mode(), leader) {
        (Mode::OneLeader { .. }, None) => node_with_most_survivors(meta, &survivors),
        (_, leader) => leader,
    };
    // The leader gets every database. Only an administrator may override a filter.
    if consent == Consent::LeaseExpired
        && leader.is_some_and(|leader| meta.one_leader_obstacle(leader).is_some())
    {
        return Err("a placement filter excludes every surviving node");
    }
    Ok(Force {
        as_of: meta.epoch(),
        max_seen_epoch: Epoch::default(),
        leader,
        survivors,
        consent,
    })
}

/// The node with the most surviving replicas, so that the fewest groups have to move. Nodes that a filter excludes come last.
fn node_with_most_survivors(
    meta: &Meta,
    survivors: &BTreeMap<GroupId, (ReplicaId, EntryId)>,
) -> Option<NodeId> {
    let nodes: BTreeSet<NodeId> = survivors.values().map(|(replica, _)| replica.node()).collect();
    let count = |node: &NodeId| {
        survivors
            .values()
            .filter(|(replica, _)| replica.node() == *node)
            .count()
    };
    nodes
        .into_iter()
        .max_by_key(|node| (meta.one_leader_obstacle(*node).is_none(), count(node)))
}
