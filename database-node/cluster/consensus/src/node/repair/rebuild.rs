//! Discards damaged replicas, and rebuilds their state from another replica's snapshot. Raft takes no part in this.

use std::collections::BTreeSet;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::group::Position;
use pliantdb_storage::internal::store::OrderedStore;

use crate::applier::Task;
use crate::group::Group;
use crate::ids::{EntryId, NodeId, ReplicaId};
use crate::node::{Event, Node};
use crate::timing::{Instant, Now};
use crate::wire::repair::{DamageLevel, Needed, RepairMessage};

/// How long a node waits for others to take over its leadership. After that, those groups are unavailable during the rebuild.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The same during a mode switch, which may be the promotion of its successor.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(60);
/// After this long without a permission, a draining replica counts as a copy for other nodes again.
const PERMISSION_TTL: Duration = Duration::from_secs(3);
/// After this long without an offer, the next replica gets the request.
const OFFER_TIMEOUT: Duration = Duration::from_millis(500);
/// How many snapshots a node requests or fetches at once.
const MAX_FETCHES: usize = 8;

pub(super) enum Rebuild {
    /// The replica still works, while the leadership moves away. The discard needs the permission of that moment.
    Draining {
        since: Instant,
        permitted_at: Instant,
    },
    Discarding,
    Fetching {
        requests: usize,
        requested_at: Option<Instant>,
    },
    /// The snapshot is installed, and the replica waits for its log writes.
    Reopening(Position),
}

impl<L: OrderedStore> Node<L> {
    pub(in crate::node) fn is_rebuilding(&self, id: GroupId) -> bool {
        matches!(self.repairs.rebuilds.get(&id), Some(Rebuild::Fetching { .. }))
    }

    /// Says for each group whether its snapshot must wait, because the damaged files in its range are about to be removed.
    pub(in crate::node) fn awaits_file_removal(&self) -> impl Fn(GroupId) -> bool {
        let is_discarded = |id: &GroupId| self.repairs.rebuilds.contains_key(id);
        let pending = self.repairs.assessment.as_ref();
        let pending = pending.filter(|assessment| assessment.overlapping.iter().all(is_discarded));
        move |id| {
            pending.is_some_and(|assessment| assessment.is_total || assessment.overlapping.contains(&id))
        }
    }

    /// Drains the replicas that may be discarded now, and discards them once they lead nothing.
    pub(super) fn use_permission(&mut self, now: Now, ids: &BTreeSet<GroupId>) {
        let permitted_at = now.monotonic;
        for id in ids {
            let since = match self.repairs.rebuilds.get(id) {
                Some(Rebuild::Draining { since, .. }) => *since,
                _ => permitted_at,
            };
            self.repairs
                .rebuilds
                .insert(*id, Rebuild::Draining { since, permitted_at });
        }
        self.announce_damage(now, false);
        self.discard_drained(now, ids);
    }

    pub(super) fn advance_rebuilds(&mut self, now: Now) {
        self.repairs.rebuilds.retain(|_, rebuild| match rebuild {
            Rebuild::Draining { permitted_at, .. } => now.monotonic.since(*permitted_at) < PERMISSION_TTL,
            _ => true,
        });
        self.request_snapshots(now);
    }

    fn discard_drained(&mut self, now: Now, permitted: &BTreeSet<GroupId>) {
        let is_switching = self.meta().is_some_and(|meta| meta.switch().is_some());
        let timeout = if is_switching {
            SWITCH_TIMEOUT
        } else {
            DRAIN_TIMEOUT
        };
        let (mut draining, mut is_busy, mut is_late) = (Vec::new(), false, false);
        for (id, rebuild) in &self.repairs.rebuilds {
            if let Rebuild::Draining { since, .. } = rebuild
                && permitted.contains(id)
            {
                draining.push(*id);
                is_busy |= self.leads(*id) || self.clients.has_pending_writes(*id);
                // No other node can be promoted without this replica.
                let is_stuck = |group: &Group<L>| group.is_stalled() && group.is_sole_voter();
                is_late |=
                    now.monotonic.since(*since) >= timeout || self.groups.get(id).is_some_and(is_stuck);
            }
        }
        let is_installing = |id: &GroupId| self.groups.get(id).is_some_and(Group::is_installing);
        if (is_busy && !is_late) || draining.iter().any(is_installing) {
            return;
        }
        for id in draining {
            self.stall(id, "the replica is being rebuilt".to_owned());
            self.forget_snapshots(id);
            self.repairs.rebuilds.insert(id, Rebuild::Discarding);
            self.run(Task::Abandon { group: id });
        }
    }

    pub(in crate::node) fn handle_abandoned(&mut self, id: GroupId) {
        self.run(Task::Discard { group: id });
        if let Some(assessment) = &mut self.repairs.assessment {
            assessment.unreadable.remove(&id);
        }
        let Some(group) = self.groups.get_mut(&id).filter(|group| group.is_stalled()) else {
            return;
        };
        group.rewind_applied(0);
        self.handovers.remove(id);
        self.repacks.remove(id);
        let rebuild = Rebuild::Fetching {
            requests: 0,
            requested_at: None,
        };
        self.repairs.rebuilds.insert(id, rebuild);
        self.dirty.mark(id);
    }

    /// A discarded replica whose sources have all ignored its requests.
    pub(super) fn rebuild_without_source(&self) -> Option<GroupId> {
        let is_ignored = |id: GroupId, requests: usize| {
            requests > 2 * self.other_holders(id).len() && !self.snapshots.is_fetching(id)
        };
        self.repairs.rebuilds.iter().find_map(|(id, rebuild)| {
            matches!(rebuild, Rebuild::Fetching { requests, .. } if is_ignored(*id, *requests)).then_some(*id)
        })
    }

    fn may_fetch_rebuild(&self, id: GroupId) -> bool {
        self.is_rebuilding(id)
            && self.groups.get(&id).is_some_and(|group| group.halt().is_none())
            && !self.snapshots.is_fetching(id)
            && !self.is_donor_behind(id)
    }

    fn request_snapshots(&mut self, now: Now) {
        let (mut due, mut running) = (Vec::new(), 0);
        for (id, rebuild) in &self.repairs.rebuilds {
            if let Rebuild::Fetching {
                requests,
                requested_at,
            } = rebuild
            {
                if self.snapshots.is_fetching(*id)
                    || requested_at.is_some_and(|at| now.monotonic.since(at) < OFFER_TIMEOUT)
                {
                    running += 1;
                } else {
                    due.push((*requests, *id));
                }
            }
        }
        // The groups that have no source must not hold up the others.
        due.sort_unstable();
        due.retain({
            let must_wait = self.awaits_file_removal();
            let node = &*self;
            move |(_, id)| !must_wait(*id) && node.may_fetch_rebuild(*id)
        });
        for (requests, id) in due.into_iter().take(MAX_FETCHES.saturating_sub(running)) {
            let (Some(group), Some(needed)) = (self.groups.get(&id), self.needed(id)) else {
                continue;
            };
            let mut sources = self.other_holders(id);
            sources.retain(|node| group.damage_on(*node) < Some(DamageLevel::Unreadable));
            let (turn, to) = (requests + id.get() as usize, group.replica());
            if let Some(source) = turn.checked_rem(sources.len()).and_then(|turn| sources.get(turn)) {
                self.send_repair_message(*source, RepairMessage::SnapshotRequest { needed, to });
            }
            let rebuild = Rebuild::Fetching {
                requests: requests + 1,
                requested_at: Some(now.monotonic),
            };
            self.repairs.rebuilds.insert(id, rebuild);
        }
    }

    pub(super) fn handle_rebuild_offer(
        &mut self,
        now: Now,
        (from, to): (NodeId, ReplicaId),
        offered: Needed,
        snapshot: u128,
    ) {
        let id = offered.group;
        let fits = self.needed(id).is_some_and(|needed| {
            needed.incarnation == offered.incarnation && needed.applied <= offered.applied
        });
        if fits && self.groups.get(&id).map(Group::replica) == Some(to) && self.may_fetch_rebuild(id) {
            self.fetch_for_rebuild(now, id, (from, to), snapshot);
        }
    }

    pub(in crate::node) fn handle_rebuilt_state(&mut self, id: GroupId, position: Position) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.begin_close();
            self.repairs.rebuilds.insert(id, Rebuild::Reopening(position));
            self.dirty.mark(id);
        }
    }

    /// Opens a rebuilt replica again, as a restart would, once its log is persisted.
    pub(in crate::node) fn process_rebuild(&mut self, now: Now, id: GroupId) {
        let (Some(Rebuild::Reopening(position)), Some(group)) =
            (self.repairs.rebuilds.get(&id), self.groups.get_mut(&id))
        else {
            return;
        };
        if !group.is_persisted() || group.halt().is_some() {
            return;
        }
        let config = match Self::position_config(position) {
            Ok(config) => config,
            Err(halt) => return group.stop(halt),
        };
        let (index, term, timestamp) = (position.index, position.term, position.timestamp);
        let (at, record) = (EntryId { index, term }, group.record().clone());
        self.groups.remove(&id);
        self.apply.removed(id);
        self.repairs.remove(id);
        self.repairs.history.add_rebuilt(id);
        self.announce_damage(now, false);
        self.lease_changes.mark_changed(id);
        if let Err(error) = self.open_replica(now, id, record, at, config) {
            return self.log_failed(&error);
        }
        self.event(Event::Installed {
            group: id,
            at,
            timestamp,
        });
        self.event(Event::Rebuilt(id));
        self.request_snapshots(now);
    }
}
