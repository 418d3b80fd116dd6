//! Drives splits and merges through their phases, and starts the merges that one-leader mode needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::{GroupId, Subslot};
use pliantdb_storage::internal::store::OrderedStore;

use super::rebalancer::DonorState;
use super::{Proposal, Supervisor};
use crate::group::Group;
use crate::ids::{EntryId, NodeId, ReplicaId};
use crate::meta::{META, Meta, MetaCommand, Mode, ReshardCommand, Transfer, TransferPhase};
use crate::node::Node;
use crate::timing::{Instant, Now};
use crate::wire::SlotReport;

/// A transfer whose replicas have not all caught up after this long is cancelled. Progress of its repack restarts the time.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);
/// The most entries by which a replica may lag when the handover starts.
const MAX_LAG: u64 = 4_096;

/// What the meta leader has observed of each transfer.
#[derive(Default)]
pub(super) struct Transfers {
    /// The bytes that the donor has repacked, and since when.
    progress: BTreeMap<u64, (u64, Instant)>,
    /// The index that every replica of the donor must apply before the handover.
    catch_up_to: BTreeMap<u64, u64>,
    reports: BTreeMap<(u64, GroupId, NodeId), SlotReport>,
}

impl Supervisor {
    /// The report of each replica that a group should have, if there is one.
    fn slot_reports<'s>(
        &'s self,
        meta: &'s Meta,
        id: u64,
        group: GroupId,
    ) -> impl Iterator<Item = Option<&'s SlotReport>> {
        meta.group(group).into_iter().flat_map(move |record| {
            meta.assigned_replicas(record).map(move |replica| {
                let report = self.transfers.reports.get(&(id, group, replica.node()));
                report.filter(|report| report.replica == replica && report.incarnation == record.incarnation)
            })
        })
    }

    /// Whether every replica is up and current, so that the handover is quick.
    fn is_prepared(&self, meta: &Meta, id: u64, transfer: &Transfer, now: Instant) -> bool {
        let has_caught_up = |group: GroupId| {
            let Some((record, leader)) = meta
                .group(group)
                .and_then(|record| Some((record, self.leader(group, record)?)))
            else {
                return false;
            };
            let is_current = |replica: ReplicaId| {
                let report = self
                    .replica(group, replica, record.incarnation)
                    .filter(|_| self.is_reachable(replica.node(), now));
                report.is_some_and(|report| report.applied > 1 && report.applied + MAX_LAG >= leader.applied)
            };
            meta.assigned_replicas(record).all(is_current)
                && self.slot_reports(meta, id, group).all(|report| report.is_some())
        };
        // A node that is chosen for unsafe recovery must know of the transfer.
        let is_known = self
            .nodes
            .iter()
            .all(|(node, report)| report.meta_applied >= id || !self.is_reachable(*node, now));
        is_known && meta.are_colocated(transfer.groups()) && transfer.groups().into_iter().all(has_caught_up)
    }

    /// Whether every replica of the donor will get the release through the log. One that skips it with a snapshot never has the
    /// released slots, so a forced failover to its node would lose them.
    ///
    /// Nodes keep the donor's log once they know of the transfer. It is therefore enough to reach what any had applied by then.
    /// They must also reach `cut_at`, so that no replica is still repacking during the handover.
    fn can_follow_release(&mut self, meta: &Meta, id: u64, donor: GroupId, cut_at: u64) -> bool {
        let applied = meta.group(donor).into_iter().flat_map(|record| {
            let reports = meta
                .assigned_replicas(record)
                .map(|replica| self.replica(donor, replica, record.incarnation));
            reports.map(|report| report.map_or(0, |report| report.applied))
        });
        let applied: BTreeSet<u64> = applied.collect();
        let target = self
            .transfers
            .catch_up_to
            .entry(id)
            .or_insert(applied.last().copied().unwrap_or(0).max(cut_at));
        applied.first() >= Some(target)
    }

    fn next_transfer_command(
        &mut self,
        meta: &Meta,
        id: u64,
        transfer: &Transfer,
        now: Now,
    ) -> Option<ReshardCommand> {
        let donor =
            (transfer.phase == TransferPhase::Preparing).then(|| self.donor_state(meta, id, transfer, now));
        let now = now.monotonic;
        let progress = self.transfers.progress.entry(id).or_insert((0, now));
        if let Some(DonorState::Repacking(bytes)) = donor
            && bytes != progress.0
        {
            *progress = (bytes, now);
        }
        let has_timed_out = now.since(progress.1) >= PREPARE_TIMEOUT;
        let cut_at = match donor {
            Some(DonorState::Ready(index)) if self.is_prepared(meta, id, transfer, now) => Some(index),
            _ => None,
        };
        if cut_at.is_none() {
            self.transfers.catch_up_to.remove(&id);
        }
        let is_final = |group, has_slots| {
            self.slot_reports(meta, id, group)
                .all(|report| report.is_some_and(|report| report.has_slots == has_slots && report.is_durable))
        };
        let is_due = match transfer.phase {
            TransferPhase::Preparing if has_timed_out || donor == Some(DonorState::Blocked) => {
                return Some(ReshardCommand::Cancel { id });
            }
            TransferPhase::Preparing => {
                cut_at.is_some_and(|index| self.can_follow_release(meta, id, transfer.donor, index))
            }
            TransferPhase::HandingOver => {
                let is_confirmed = |group| {
                    meta.group(group)
                        .is_some_and(|record| record.unconfirmed().is_none())
                };
                transfer.groups().into_iter().all(is_confirmed)
                    && self
                        .slot_reports(meta, id, transfer.recipient)
                        .flatten()
                        .any(|report| report.has_slots)
            }
            TransferPhase::Settling => is_final(transfer.donor, false) && is_final(transfer.recipient, true),
        };
        is_due.then(|| ReshardCommand::Advance {
            id,
            from: transfer.phase,
            as_of: meta.epoch_of(transfer),
        })
    }

    /// Whether a replica of a transfer's donor has reported that it lacks the slots.
    pub(super) fn has_released(&self, meta: &Meta, id: u64, donor: GroupId) -> bool {
        self.slot_reports(meta, id, donor)
            .flatten()
            .any(|report| !report.has_slots)
    }

    /// Whether a replica of a transfer's recipient has reported that it has the slots.
    pub(super) fn has_adopted(&self, meta: &Meta, group: GroupId, replica: ReplicaId) -> bool {
        let mut ids = meta.resharding().transfers.keys();
        ids.any(|id| {
            let report = self.transfers.reports.get(&(*id, group, replica.node()));
            report.is_some_and(|report| report.replica == replica && report.has_slots)
        })
    }

    /// Makes the recipient of a transfer survive on the node where its donor does, unless its own survivor has adopted the
    /// slots. They exist only on nodes that have applied the release.
    pub(super) fn align_survivors(
        &self,
        meta: &Meta,
        survivors: &mut BTreeMap<GroupId, (ReplicaId, EntryId)>,
    ) {
        for (id, transfer) in meta
            .resharding()
            .transfers
            .iter()
            .filter(|(_, transfer)| transfer.phase != TransferPhase::Preparing)
        {
            let aligned = || {
                let ((donor, _), (chosen, _)) = (
                    survivors.get(&transfer.donor)?,
                    survivors.get(&transfer.recipient)?,
                );
                let mut reports = self.slot_reports(meta, *id, transfer.recipient).flatten();
                let record = meta
                    .group(transfer.recipient)
                    .filter(|_| !reports.any(|report| report.replica == *chosen && report.has_slots))?;
                let report = self.replica(
                    transfer.recipient,
                    record.replica_on(donor.node())?,
                    record.incarnation,
                )?;
                (report.halted.is_none() && !report.is_installing && report.last.index > 0)
                    .then_some((report.replica, report.last))
            };
            survivors.extend(aligned().map(|survivor| (transfer.recipient, survivor)));
        }
    }
}

impl<L: OrderedStore> Node<L> {
    pub(in crate::node) fn handle_slot_reports(&mut self, now: Now, reports: Vec<SlotReport>) {
        let (Some(meta), Some(supervisor)) = (self.shared_meta(), &mut self.supervision.supervisor) else {
            return;
        };
        let keyed = reports
            .into_iter()
            .map(|report| ((report.transfer, report.group, report.replica.node()), report));
        supervisor.transfers.reports.extend(keyed);
        let is_recovering = meta.group(META).map(|record| record.incarnation) != self.incarnation(META);
        if self.groups.get(&META).is_some_and(Group::is_established_leader) && !is_recovering {
            self.advance_transfers(now, &meta);
        }
    }

    pub(super) fn advance_transfers(&mut self, now: Now, meta: &Meta) {
        let Some(supervisor) = self
            .supervision
            .supervisor
            .as_mut()
            .filter(|_| meta.is_upgraded())
        else {
            return;
        };
        let transfers = &meta.resharding().transfers;
        supervisor
            .transfers
            .progress
            .retain(|id, _| transfers.contains_key(id));
        supervisor
            .transfers
            .catch_up_to
            .retain(|id, _| transfers.contains_key(id));
        supervisor
            .transfers
            .reports
            .retain(|(id, ..), _| transfers.contains_key(id));
        let mut commands = Vec::new();
        for (id, transfer) in transfers {
            let command = supervisor.next_transfer_command(meta, *id, transfer, now);
            commands.extend(
                command.filter(|_| {
                    supervisor.may_propose(Proposal::Transfer(*id, transfer.phase), now.monotonic)
                }),
            );
        }
        if meta.target_mode() != Mode::Quorum {
            let mut paired = BTreeSet::new();
            for (group, ..) in meta
                .shards()
                .filter(|(_, _, shard)| shard.range().start > Subslot::ZERO)
            {
                let is_free = |recipient: &GroupId| {
                    !paired.contains(&group)
                        && !paired.contains(recipient)
                        && meta.can_merge(group, *recipient)
                };
                if let Some(recipient) = meta.previous_shard(group).filter(is_free) {
                    paired.extend([group, recipient]);
                    commands.extend(
                        supervisor
                            .may_propose(Proposal::Merge(group), now.monotonic)
                            .then_some(ReshardCommand::Merge { group }),
                    );
                }
            }
        }
        for command in commands {
            self.propose_change(MetaCommand::Reshard(command));
        }
    }
}
