//! Repairs the local replicas whose state is damaged. A replica keeps its id, its log and its vote throughout.
//!
//! ```text
//!  a read or a compaction fails          an entry cannot be applied
//!              │                                     │
//!              ▼                                     ▼
//!          damaged ────────────────────────────▶ stalled
//!              │   another node has verified its     │
//!              │   copy, and permits the discard     │
//!              ▼                                     ▼
//!          draining ──▶ discarding ──▶ fetching ──▶ reopening ──▶ intact
//! ```
//!
//! - `announcements`: reports the damage to all nodes, so that healthier replicas lead
//! - `permission`: decides when a replica may be discarded
//! - `verification`: reads a local replica for another node's permission
//! - `rebuild`: the steps from draining to reopening
//! - `history`: records the repairs that have ended
//! - `scrub`: reads a local replica for the supervisor's scrub

mod announcements;
mod history;
mod permission;
mod rebuild;
mod scrub;
mod verification;

use std::collections::BTreeMap;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::group::Assessment;
use pliantdb_storage::internal::store::OrderedStore;

use super::{Node, Refusal};
use crate::group::{Group, Halt};
use crate::ids::NodeId;
use crate::meta::Meta;
use crate::timing::Now;
use crate::wire::repair::{CheckRequest, DamageLevel, Needed, RepairMessage};
use crate::wire::{Message, Peer};
use announcements::Announcements;
use history::History;
use permission::Permissions;
use rebuild::Rebuild;
use scrub::Checks;
use verification::Verifications;

#[derive(Default)]
pub(super) struct Repairs {
    assessment: Option<Assessment>,
    /// The stalled replicas, each with the reason.
    stalled: BTreeMap<GroupId, String>,
    rebuilds: BTreeMap<GroupId, Rebuild>,
    announcements: Announcements,
    permissions: Permissions,
    verifications: Verifications,
    history: History,
    checks: Checks,
    /// The number that the latest scrub had when this node last fetched a shard's snapshot.
    last_copy: u64,
}

impl Repairs {
    pub(super) fn new(assessment: Option<Assessment>, last_copy: u64) -> Self {
        Self {
            assessment,
            last_copy,
            ..Self::default()
        }
    }

    pub(super) fn remove(&mut self, id: GroupId) {
        self.stalled.remove(&id);
        self.rebuilds.remove(&id);
        self.verifications.forget(id);
        self.checks.abandon(id);
    }

    /// The level of each damaged local replica.
    fn levels(&self) -> BTreeMap<GroupId, DamageLevel> {
        let mut levels = BTreeMap::new();
        if let Some(assessment) = &self.assessment {
            levels.extend(
                assessment
                    .overlapping
                    .iter()
                    .map(|id| (*id, DamageLevel::Overlapping)),
            );
            levels.extend(
                assessment
                    .unreadable
                    .iter()
                    .map(|id| (*id, DamageLevel::Unreadable)),
            );
        }
        levels.extend(self.stalled.keys().map(|id| (*id, DamageLevel::Stalled)));
        levels.extend(self.rebuilds.keys().map(|id| (*id, DamageLevel::Rebuilding)));
        levels
    }
}

impl<L: OrderedStore> Node<L> {
    pub(super) fn supports_repair(&self) -> bool {
        self.meta().is_some_and(Meta::supports_integrity)
    }

    /// Whether each local replica is either intact, or is being rebuilt from a verified copy.
    pub fn has_good_copies(&self) -> bool {
        let Some((meta, node)) = self.meta().zip(self.id()).filter(|_| self.is_meta_current()) else {
            return false;
        };
        let is_good =
            |id: &GroupId| self.is_rebuilding(*id) || self.groups.get(id).is_some_and(Group::has_data);
        let mut assigned = meta
            .groups()
            .iter()
            .filter(|(_, record)| record.replicas.contains_key(&node));
        assigned.all(|(id, _)| is_good(id))
            && self.inventory.stateless().is_empty()
            && self.discard_sets().is_empty()
    }

    /// Whether a local replica belongs to its group's current incarnation, and no forced failover is pending.
    fn is_in_service(&self, id: GroupId) -> bool {
        let record = self.meta().and_then(|meta| meta.group(id));
        let is_current = record.is_some_and(|record| Some(record.incarnation) == self.incarnation(id));
        is_current && !self.is_unconfirmed(id) && !self.apply.is_forcing(id)
    }

    /// Handles the failure of a replica's state. The replica stalls if it can be rebuilt in place, and otherwise halts.
    pub(super) fn fail_state(&mut self, id: GroupId, reason: String) {
        let can_rebuild = self.supports_repair() && self.is_in_service(id);
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        self.dirty.mark(id);
        // Raft cannot take back a snapshot that it has accepted.
        if !can_rebuild || group.is_installing() {
            return group.stop(Halt::State(reason));
        }
        // Tasks that were queued before the discard may fail too.
        if self.is_rebuilding(id) {
            self.repairs.rebuilds.remove(&id);
        }
        self.stall(id, reason);
    }

    fn stall(&mut self, id: GroupId, reason: String) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.stall();
        }
        self.repairs.stalled.entry(id).or_insert(reason);
        self.repairs.verifications.forget(id);
        self.handovers.discard_held(id);
        self.apply.failed(id);
        self.refuse_all(id, &Refusal::OutcomeUnknown);
        self.dirty.mark(id);
    }

    /// Halts a stalled replica whose group has a forced failover, because that must continue from a replica with state.
    pub(super) fn halt_if_stalled(&mut self, id: GroupId) {
        if let Some((group, reason)) = self.groups.get_mut(&id).zip(self.repairs.stalled.get(&id)) {
            group.stop(Halt::State(reason.clone()));
            self.dirty.mark(id);
        }
    }

    pub(super) fn handle_assessment(&mut self, now: Now, assessment: Option<Assessment>) {
        let before = std::mem::replace(&mut self.repairs.assessment, assessment);
        // The damage may have kept removed replicas from being destroyed.
        if before.is_some_and(|before| before.is_total) && self.repairs.assessment.is_none() {
            self.repeat_destroys();
        }
        self.announce_damage(now, false);
        self.advance_rebuilds(now);
    }

    pub(super) fn handle_repair_message(&mut self, now: Now, from: NodeId, message: RepairMessage) {
        match message {
            RepairMessage::Damage(report) => self.handle_damage_report(now, from, report),
            // The local replicas may be of an obsolete incarnation.
            _ if !self.is_meta_current() => {}
            RepairMessage::DiscardRequest {
                round,
                repair,
                replicas,
            } => {
                self.handle_discard_request(now, from, (round, repair), &replicas);
            }
            RepairMessage::DiscardResponse { round, copies } => {
                self.handle_discard_response(now, from, round, copies);
            }
            RepairMessage::SnapshotRequest { needed, to } => {
                if to.node() == from && self.can_rebuild_from(needed) {
                    self.offer_for_rebuild(now, needed, to);
                }
            }
            RepairMessage::SnapshotOffer {
                group,
                to,
                incarnation,
                snapshot,
                index,
            } => {
                let offered = Needed {
                    group,
                    incarnation,
                    applied: index,
                };
                self.handle_rebuild_offer(now, (from, to), offered, snapshot);
            }
            RepairMessage::Repaired(repair) => self.record_repair(repair),
            RepairMessage::CheckRequest(request) => {
                let (CheckRequest { group, check, .. }, state) = (request, self.poll_check(now, request));
                self.send_repair_message(from, RepairMessage::CheckResponse { group, check, state });
            }
            RepairMessage::CheckResponse { group, check, state } => {
                self.handle_check_response(now, from, (group, check), state);
            }
        }
    }

    pub(super) fn send_repair_message(&mut self, to: NodeId, message: RepairMessage) {
        self.send_to(Peer::Node(to), Message::Repair(message));
    }

    pub(super) fn tick_repairs(&mut self, now: Now) {
        self.expire_damage_reports(now);
        self.verify_next(now);
        self.request_permission(now);
        self.advance_rebuilds(now);
        self.tick_checks(now);
        let is_due = self.ticker.is_due(self.settings.timing.report_ticks);
        self.announce_damage(now, is_due);
        if is_due {
            self.report_repairs();
        }
    }

    /// The state that a local replica needs to continue with its log.
    fn needed(&self, id: GroupId) -> Option<Needed> {
        let group = self.groups.get(&id)?;
        Some(Needed {
            group: id,
            incarnation: group.incarnation(),
            applied: group.log().truncated().index.max(1),
        })
    }

    /// Whether the local replica is undamaged as far as this node knows, and recent enough for another one's rebuild.
    fn can_rebuild_from(&self, needed: Needed) -> bool {
        let group = self.groups.get(&needed.group);
        self.is_in_service(needed.group)
            && group.is_some_and(|group| {
                let is_recent =
                    group.incarnation() == needed.incarnation && group.applied() >= needed.applied;
                is_recent && group.has_data() && !group.is_unreadable()
            })
    }

    /// The other nodes that should have a replica of a group.
    fn other_holders(&self, id: GroupId) -> Vec<NodeId> {
        let Some((meta, record)) = self.meta().and_then(|meta| Some((meta, meta.group(id)?))) else {
            return Vec::new();
        };
        let nodes = meta.assigned_replicas(record).map(|replica| replica.node());
        nodes.filter(|node| Some(*node) != self.id()).collect()
    }
}
