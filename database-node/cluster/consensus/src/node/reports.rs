//! Reports the status of the local replicas to the meta leader.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;

use super::Node;
use crate::group::{Group, Halt};
use crate::ids::{EntryId, NodeId, ReplicaId};
use crate::membership::Role;
use crate::meta::{META, Meta, Mode};
use crate::timing::{Instant, Now};
use crate::wire::{Message, Peer, ReplicaReport, Report, ReportAck};

/// Tracks sent and acknowledged reports, so that only changes are sent.
#[derive(Default)]
pub(super) struct Reporting {
    /// The meta leader and term that the reports go to.
    to: Option<(ReplicaId, u64)>,
    /// The replica states that it has acknowledged.
    acked: BTreeMap<GroupId, ReplicaReport>,
    /// The groups that may differ from their acknowledged state.
    changed: BTreeSet<GroupId>,
    /// Unacknowledged reports, by send time.
    sent: BTreeMap<Instant, Vec<ReplicaReport>>,
    /// The send time of the last report whose acknowledgement granted this node a lease.
    lease_granted_at: Option<Instant>,
    /// The meta commit index from the first acknowledgement. It covers all decisions made before this process started.
    startup_index: Option<u64>,
}

/// The maximum number of unacknowledged reports. Older ones are dropped.
const MAX_UNACKED: usize = 16;

impl Reporting {
    pub(super) fn mark_changed(&mut self, id: GroupId) {
        self.changed.insert(id);
    }

    pub(super) fn lease_granted_at(&self) -> Option<Instant> {
        self.lease_granted_at
    }

    pub(super) fn startup_index(&self) -> Option<u64> {
        self.startup_index
    }
}

impl<L: OrderedStore> Node<L> {
    /// Reports changes to the meta leader.
    pub(super) fn report(&mut self, now: Now) {
        let Some(group) = self.groups.get(&META) else {
            return;
        };
        let (Some(leader), term) = (group.leader(), group.term()) else {
            return;
        };
        if self.reporting.to != Some((leader, term)) {
            let (lease_granted_at, startup_index) =
                (self.reporting.lease_granted_at, self.reporting.startup_index);
            self.reporting = Reporting {
                to: Some((leader, term)),
                lease_granted_at,
                startup_index,
                changed: self.groups.keys().copied().collect(),
                ..Reporting::default()
            };
        }
        // All other groups still match their acknowledged state.
        let changed = self.reporting.changed.iter();
        let changed = changed.filter_map(|id| Some(report_of(*id, self.groups.get(id)?)));
        let is_new = |report: &ReplicaReport| self.reporting.acked.get(&report.group) != Some(report);
        let replicas: Vec<ReplicaReport> = changed.chain(self.stateless()).filter(is_new).collect();
        self.reporting.changed = replicas.iter().map(|report| report.group).collect();
        // If the acknowledgement is lost, and a rebuilt replica returns to its earlier state, that must be reported again.
        for report in &replicas {
            self.reporting.acked.remove(&report.group);
        }
        if self.reporting.sent.len() >= MAX_UNACKED {
            self.reporting.sent.pop_first();
        }
        self.reporting.sent.insert(now.monotonic, replicas.clone());
        let report = Report {
            sent_at: now.monotonic,
            process: self.settings.seed,
            meta_applied: self.meta.as_ref().map_or(0, |meta| meta.at.index),
            apply_version: self.announced_version(),
            replicas,
        };
        match (leader.node(), self.id()) {
            (to, Some(node)) if to == node => self.handle_report(now, node, report),
            (to, _) => self.send_to(Peer::Node(to), Message::Report(report)),
        }
    }

    /// Reports immediately if this node has just become the target leader of one-leader mode, because it gets its lease
    /// only in response to a report.
    pub(super) fn report_if_promoted(&mut self, now: Now, before: Mode) {
        let target_mode = self.meta().map(Meta::target_mode);
        let is_target_leader =
            matches!(target_mode, Some(Mode::OneLeader { leader }) if Some(leader) == self.id());
        if is_target_leader && target_mode != Some(before) {
            self.report(now);
        }
    }

    /// The current status of the local replicas.
    #[must_use]
    pub fn replicas(&self) -> Vec<ReplicaReport> {
        let groups = self.groups.iter().map(|(id, group)| report_of(*id, group));
        groups.chain(self.stateless()).collect()
    }

    /// The replicas that have a log but no state.
    fn stateless(&self) -> impl Iterator<Item = ReplicaReport> + '_ {
        let stateless = self.inventory.stateless().iter();
        stateless.map(|(id, record)| ReplicaReport {
            group: *id,
            replica: record.replica,
            incarnation: record.incarnation,
            term: record.term,
            role: Role::Follower,
            last: EntryId::default(),
            applied: 0,
            config: super::replicas::empty_config(record.incarnation),
            is_installing: false,
            fork: record.fork,
            is_superseded: false,
            halted: Some("the replica's state is missing".to_owned()),
        })
    }

    pub(super) fn handle_report_ack(&mut self, from: NodeId, ack: ReportAck) {
        let Some((leader, term)) = self.reporting.to else {
            return;
        };
        if leader.node() != from || term != ack.term {
            return;
        }
        if ack.needs_full_report {
            self.reporting.acked.clear();
            self.reporting.changed.extend(self.groups.keys());
        }
        if let Some(replicas) = self.reporting.sent.remove(&ack.sent_at) {
            // Reports can be reordered, so any replica that differs from this acknowledged state is reported again.
            self.reporting
                .changed
                .extend(replicas.iter().map(|report| report.group));
            let acked = replicas.into_iter().map(|report| (report.group, report));
            self.reporting.acked.extend(acked);
            self.reporting.startup_index.get_or_insert(ack.meta_committed);
            if ack.grants_lease && !self.clocks.is_drifting(from) {
                let lease_granted_at = self.reporting.lease_granted_at.unwrap_or_default();
                self.reporting.lease_granted_at = Some(lease_granted_at.max(ack.sent_at));
            }
            // Pending reads may be waiting for the lease.
            self.dirty.mark_all(self.clients.read_groups());
        }
    }
}

fn report_of<L: OrderedStore>(id: GroupId, group: &Group<L>) -> ReplicaReport {
    let is_superseded = group.halt() == Some(&Halt::Superseded);
    ReplicaReport {
        group: id,
        replica: group.replica(),
        incarnation: group.incarnation(),
        term: group.term(),
        role: group.role(),
        last: group.last(),
        applied: group.applied(),
        config: group.config().clone(),
        is_installing: group.is_installing() || group.is_stalled(),
        fork: group.record().fork,
        is_superseded,
        halted: group.halt().filter(|_| !is_superseded).map(ToString::to_string),
    }
}
