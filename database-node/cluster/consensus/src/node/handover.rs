//! This node's part in a transfer of slots ([`crate::meta::Transfer`]).
//!
//! The donor's leader proposes the release. The recipient's leader proposes the adoption once its own node has applied the
//! release, so the two need no messages. A replica can apply the adoption only if its node has the released slots:
//!
//! - It refuses the entry unless it has them, or has the release in its log. Otherwise it is sent a snapshot later.
//! - It holds the committed entry back until the release is applied.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::{Clock, GroupId, Subslot};
use pliantdb_storage::internal::group::{Handover, HandoverCommand, Position, Released, Shard};
use pliantdb_storage::internal::shard::SegmentStatus;
use pliantdb_storage::internal::store::OrderedStore;

use super::Node;
use crate::applier::{RecoveredState, Task};
use crate::ids::EntryId;
use crate::meta::{META, TransferPhase};
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::{Instant, Now};
use crate::wire::payload::Payload;
use crate::wire::raft::{Body, RaftMessage};
use crate::wire::{Message, Peer, SlotReport};

/// How long replicas have to adopt through the log, before it is compacted so that the rest get a snapshot.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Handovers {
    shards: BTreeMap<GroupId, LocalShard>,
    /// By recipient.
    released: BTreeMap<GroupId, Released>,
    /// The tasks of each group from an adoption that must wait onwards.
    held: BTreeMap<GroupId, VecDeque<Task>>,
    /// The last handover that this node proposed for each group.
    proposed: BTreeMap<GroupId, EntryId>,
    /// The donors that have released their last slots in this process. No later entry of theirs has an effect.
    emptied: BTreeSet<GroupId>,
}

/// The applied slots of a local replica.
struct LocalShard {
    shard: Shard,
    /// The entry that last changed them in this process, or 0.
    changed_at: u64,
    since: Instant,
}

fn covers(shard: &Shard, slots: &Range<Subslot>) -> bool {
    shard.range().start <= slots.start && slots.end <= shard.range().end
}

impl Handovers {
    pub(super) fn recover(recovered: &RecoveredState, now: Instant) -> Self {
        let mut handovers = Self {
            released: recovered.released.clone(),
            ..Self::default()
        };
        for (id, shard) in &recovered.shards {
            handovers.set_shard(*id, shard.clone(), 0, now);
        }
        handovers
    }

    pub(super) fn set_shard(&mut self, id: GroupId, shard: Shard, changed_at: u64, since: Instant) {
        if self
            .released
            .get(&id)
            .is_some_and(|released| covers(&shard, &released.shard.range()))
        {
            self.released.remove(&id);
        }
        self.shards.insert(
            id,
            LocalShard {
                shard,
                changed_at,
                since,
            },
        );
    }

    /// Drops the tasks that a snapshot replaces.
    pub(super) fn discard_held(&mut self, id: GroupId) {
        self.held.remove(&id);
    }

    pub(super) fn remove(&mut self, id: GroupId) {
        self.shards.remove(&id);
        self.released.remove(&id);
        self.held.remove(&id);
        self.proposed.remove(&id);
        self.emptied.remove(&id);
    }

    pub(super) fn is_emptied(&self, id: GroupId) -> bool {
        self.emptied.contains(&id)
    }

    fn has_slots(&self, id: GroupId, slots: &Range<Subslot>) -> bool {
        self.shards
            .get(&id)
            .is_some_and(|local| covers(&local.shard, slots))
    }

    /// Whether the group's database has other shards.
    pub(super) fn is_partial(&self, id: GroupId) -> bool {
        self.shards.get(&id).is_some_and(|local| !local.shard.is_whole())
    }

    /// Restricts a leader's clock to the timestamps of its slots.
    pub(super) fn restrict(&self, id: GroupId, clock: Clock) -> Clock {
        match self.shards.get(&id) {
            Some(LocalShard { shard, .. }) if !has(SeededBug::SharedTimestamps) => {
                clock.for_subslots(shard.range(), shard.entry.slots)
            }
            _ => clock,
        }
    }
}

impl<L: OrderedStore> Node<L> {
    /// Proposes a release or an adoption, if this node leads a group whose turn it is.
    pub(super) fn propose_handover(&mut self, now: Now, id: GroupId) {
        let Some(transfer) = self
            .meta()
            .filter(|meta| meta.is_upgraded())
            .and_then(|meta| meta.transfer_of(id))
            .filter(|transfer| transfer.phase != TransferPhase::Preparing)
        else {
            return;
        };
        let handover = if id == transfer.recipient {
            self.handovers.released.get(&id).cloned().map(Handover::Adopt)
        } else {
            // Without a leader there, the released slots would be unavailable until an election.
            // A forced donor may repeat its release after the adoption, on a node without the recipient.
            let is_awaited =
                self.leader(transfer.recipient).is_some() || transfer.phase == TransferPhase::Settling;
            let segments = self.repacks.segments(id);
            let is_cut = segments.is_some_and(|segments| segments.can_release(transfer.slots.start));
            let is_due = is_awaited && is_cut && self.handovers.has_slots(id, &transfer.slots);
            is_due.then(|| Handover::Release {
                recipient: transfer.recipient,
                slots: transfer.slots.clone(),
            })
        };
        let Some(handover) = handover.filter(|_| self.is_meta_current() && self.may_act_as_leader(now, id))
        else {
            return;
        };
        let version = self.write_version();
        let (Some(group), Some(local)) = (self.groups.get_mut(&id), self.handovers.shards.get(&id)) else {
            return;
        };
        // An entry that had no effect is repeated on the next tick.
        if self
            .handovers
            .proposed
            .get(&id)
            .is_some_and(|at| at.term == group.term())
        {
            return;
        }
        let Some(clock) = group.leadership_mut().and_then(|leadership| leadership.clock()) else {
            return;
        };
        match &handover {
            // Entries that follow the release must already avoid the recipient's timestamps.
            Handover::Release { slots, .. } => {
                *clock = clock
                    .clone()
                    .for_subslots(local.shard.range().start..slots.start, local.shard.entry.slots);
            }
            Handover::Adopt(_) if has(SeededBug::AdoptWithOldClock) => {}
            Handover::Adopt(released) => clock.observe(released.timestamp),
        }
        let command = HandoverCommand {
            version,
            timestamp: clock.next(now.wall_ms),
            handover,
        };
        if let Some(at) = group.propose(&Payload::Handover(command)) {
            self.handovers.proposed.insert(id, at);
            self.dirty.mark(id);
        }
    }

    /// Whether a group must adopt slots that this node will never have, for example because its replica of the donor
    /// skipped the release with a snapshot.
    pub(super) fn cannot_propose_adoption(&self, id: GroupId) -> bool {
        let transfer = self.meta().and_then(|meta| meta.transfer_of(id));
        transfer.is_some_and(|transfer| {
            let has_slots = |group| self.handovers.has_slots(group, &transfer.slots);
            transfer.recipient == id
                && transfer.phase == TransferPhase::HandingOver
                && !self.handovers.released.contains_key(&id)
                && !transfer.groups().into_iter().any(has_slots)
        })
    }

    /// Whether this node's replica of the donor has yet to release the slots of a recipient. Installing the recipient's snapshot
    /// would then halt that replica, and cost the group a copy until it is replaced.
    pub(super) fn is_donor_behind(&self, recipient: GroupId) -> bool {
        let transfer = self.meta().and_then(|meta| meta.transfer_of(recipient));
        transfer.is_some_and(|transfer| {
            transfer.recipient == recipient
                && transfer.phase != TransferPhase::Preparing
                && self.handovers.has_slots(transfer.donor, &transfer.slots)
        })
    }

    /// Whether a message appends an adoption that this node could never apply.
    pub(super) fn lacks_adopted_slots(&self, message: &RaftMessage) -> bool {
        let (
            Body::Append {
                previous, entries, ..
            },
            Some(group),
        ) = (&message.body, self.groups.get(&message.group))
        else {
            return false;
        };
        let new = (previous.index + 1..)
            .zip(entries)
            .filter(|(index, _)| *index > group.committed());
        new.filter_map(|(_, entry)| Payload::decode_handover(&entry.payload))
            .any(|command| {
                let Handover::Adopt(released) = command.handover else {
                    return false;
                };
                let (index, term) = released.entry;
                let will_release = self
                    .groups
                    .get(&released.donor)
                    .is_some_and(|donor| donor.applied() < index && donor.log().term_at(index) == Some(term));
                !(will_release
                    || self.handovers.released.get(&message.group) == Some(&released)
                    || self.handovers.has_slots(message.group, &released.shard.range()))
            })
    }

    /// Passes a task that applies entries to the applier, unless it must wait for a release.
    pub(super) fn dispatch(&mut self, id: GroupId, task: Task) {
        if matches!(task, Task::HandOver { .. }) || self.handovers.held.contains_key(&id) {
            self.handovers.held.entry(id).or_default().push_back(task);
            self.dispatch_held();
        } else {
            self.run(task);
        }
    }

    pub(super) fn dispatch_held(&mut self) {
        for (id, mut tasks) in std::mem::take(&mut self.handovers.held) {
            while let Some(task) = tasks.pop_front_if(|task| !self.awaits_release(id, task)) {
                self.run(task);
            }
            if !tasks.is_empty() {
                self.handovers.held.insert(id, tasks);
            }
        }
    }

    fn awaits_release(&self, id: GroupId, task: &Task) -> bool {
        let Task::HandOver {
            command:
                HandoverCommand {
                    handover: Handover::Adopt(released),
                    ..
                },
            ..
        } = task
        else {
            return false;
        };
        // After a crash, the donor's state may have to be rebuilt from its log first.
        self.handovers.has_slots(released.donor, &released.shard.range())
            || (self.inventory.stateless().contains_key(&released.donor)
                && !self.handovers.released.contains_key(&id))
    }

    pub(super) fn handle_handed_over(
        &mut self,
        now: Now,
        id: GroupId,
        position: &Position,
        shard: Shard,
        released: Option<(GroupId, Released)>,
        segments: Arc<SegmentStatus>,
    ) {
        let is_adoption = released.is_none();
        if let Some((recipient, released)) = released {
            if self.groups.contains_key(&recipient) || self.inventory.stateless().contains_key(&recipient) {
                self.handovers.released.insert(recipient, released);
                self.dirty.mark(recipient);
            } else if self.inventory.begin_destroy(recipient) {
                // The recipient's replica has moved away, so the slots are garbage here.
                self.run(Task::Destroy { group: recipient });
            }
        }
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        if !is_adoption && shard.range().is_empty() {
            self.handovers.emptied.insert(id);
        }
        self.handovers.set_shard(id, shard, position.index, now.monotonic);
        // Raft sends nothing to a replica that waits for the snapshot that is withdrawn below.
        for replica in group.waiting_for_snapshot() {
            group.snapshot_failed(replica);
        }
        if let Some(clock) = group.leadership_mut().and_then(|leadership| leadership.clock()) {
            *clock = self.handovers.restrict(id, clock.clone());
        }
        // An older snapshot has slots that the receiver's node may have given to another group by now.
        self.withdraw(id);
        self.handle_applied(now, id, position, Vec::new(), segments);
        // Requests for the slots wait until the shard map changes.
        if is_adoption {
            self.report_slots(now);
        }
    }

    pub(super) fn tick_handovers(&mut self, now: Now) {
        let groups = &self.groups;
        self.handovers
            .proposed
            .retain(|id, at| groups.get(id).is_some_and(|group| group.applied() < at.index));
        let transfers = self
            .meta()
            .into_iter()
            .flat_map(|meta| meta.resharding().transfers.values());
        let ids: Vec<GroupId> = transfers
            .flat_map(crate::meta::Transfer::groups)
            .filter(|id| self.groups.contains_key(id))
            .collect();
        if ids.iter().any(|id| !self.are_slots_durable(*id)) {
            self.flush();
        }
        self.dirty.mark_all(ids);
        self.report_slots(now);
    }

    fn are_slots_durable(&self, id: GroupId) -> bool {
        self.handovers.shards.get(&id).is_none_or(|local| {
            local.changed_at <= self.apply.durable(id) || has(SeededBug::TransferEndsUnflushed)
        })
    }

    fn report_slots(&mut self, now: Now) {
        let transfers = self
            .meta()
            .into_iter()
            .flat_map(|meta| &meta.resharding().transfers);
        let groups =
            transfers.flat_map(|(number, transfer)| transfer.groups().map(|id| (*number, transfer, id)));
        let reports = groups.filter_map(|(number, transfer, id)| {
            let group = self.groups.get(&id).filter(|group| {
                group.halt().is_none()
                    && !group.is_installing()
                    && !group.is_stalled()
                    && self.handovers.shards.contains_key(&id)
            })?;
            Some(SlotReport {
                transfer: number,
                group: id,
                replica: group.replica(),
                incarnation: group.incarnation(),
                has_slots: self.handovers.has_slots(id, &transfer.slots),
                is_durable: self.are_slots_durable(id),
            })
        });
        let reports: Vec<SlotReport> = reports.collect();
        match self.leader(META).filter(|_| !reports.is_empty()) {
            Some(leader) if self.id() == Some(leader) => self.handle_slot_reports(now, reports),
            Some(leader) => self.send_to(Peer::Node(leader), Message::Slots(reports)),
            None => {}
        }
    }

    /// Whether a replica may still need the donor's log to get the released slots. The log stays even if the disk fills
    /// up, because the donor's snapshot would erase those slots from a node that may be the only survivor.
    pub(super) fn is_log_needed_for_handover(&self, id: GroupId) -> bool {
        self.meta()
            .and_then(|meta| meta.transfer_of(id))
            .is_some_and(|transfer| transfer.donor == id)
    }

    /// Whether the recipient's log must be compacted past the adoption, because a replica has not accepted that entry.
    pub(super) fn must_compact_adoption(&self, id: GroupId) -> bool {
        let transfer = self
            .meta()
            .and_then(|meta| meta.transfer_of(id))
            .filter(|transfer| transfer.recipient == id);
        transfer
            .zip(self.handovers.shards.get(&id))
            .is_some_and(|(transfer, local)| {
                covers(&local.shard, &transfer.slots)
                    && self.ticker.last_tick().since(local.since) >= ADOPTION_TIMEOUT
            })
    }
}
