//! Decides when a node may discard its damaged replicas, so that the last good copy of a shard is never lost.
//!
//! The node asks the group's other replicas in rounds, and acts only on the responses to its current round. A node that
//! grants a request ends its own round, and one that has begun to discard grants none. Two nodes can therefore never
//! discard on each other's permission, and no permission has to be stored.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::rebuild::Rebuild;
use crate::group::Group;
use crate::ids::NodeId;
use crate::meta::TransferPhase;
use crate::node::Node;
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::{Instant, Now};
use crate::wire::repair::{DamageLevel, Needed, PeerCopy, RepairMessage, RepairPhase};

/// A round lasts between once and twice this long. Rounds of a fixed length could keep ending each other.
const ROUND_MILLIS: u64 = 400;
/// A replica that still works is discarded only if this many others remain, or all that its group has.
const REMAINING_REPLICAS: usize = 2;

#[derive(Default)]
pub(super) struct Permissions {
    /// The id of the current round, while its responses count.
    round: Option<u128>,
    first_round: Option<u128>,
    next_round: Instant,
    copies: BTreeMap<GroupId, BTreeMap<NodeId, PeerCopy>>,
    /// A group of which too few replicas responded in the last complete round.
    short: Option<GroupId>,
}

impl<L: OrderedStore> Node<L> {
    fn overlaps_damaged_file(&self, id: GroupId) -> bool {
        let assessment = self.repairs.assessment.as_ref();
        assessment.is_some_and(|assessment| assessment.is_total || assessment.overlapping.contains(&id))
    }

    /// The sets of damaged replicas that must each be discarded at once.
    pub(super) fn discard_sets(&self) -> Vec<BTreeSet<GroupId>> {
        let is_kept = |id: &GroupId| {
            matches!(
                self.repairs.rebuilds.get(id),
                None | Some(Rebuild::Draining { .. })
            )
        };
        let damaged = self.repairs.levels().into_keys().filter(is_kept);
        let (overlapping, others): (BTreeSet<_>, _) = damaged.partition(|id| self.overlaps_damaged_file(*id));
        let sets = others.into_iter().map(|id| BTreeSet::from([id]));
        sets.chain([overlapping]).filter(|set| !set.is_empty()).collect()
    }

    /// The groups that need a good copy elsewhere. During a split or merge, either group may have the slots there.
    fn groups_at_stake(&self, set: &BTreeSet<GroupId>) -> BTreeSet<GroupId> {
        let transfers = set.iter().filter_map(|id| self.meta()?.transfer_of(*id));
        let partners = transfers.flat_map(crate::meta::Transfer::groups);
        let partners = partners.filter(|id| self.groups.contains_key(id));
        partners.chain(set.iter().copied()).collect()
    }

    fn all_groups_at_stake(&self) -> BTreeSet<GroupId> {
        self.groups_at_stake(&self.discard_sets().into_iter().flatten().collect())
    }

    pub(super) fn request_permission(&mut self, now: Now) {
        let groups = self.all_groups_at_stake();
        if groups.is_empty() {
            self.repairs.permissions = Permissions::default();
            return;
        }
        if now.monotonic < self.repairs.permissions.next_round
            || !self.supports_repair()
            || !self.is_meta_current()
        {
            return;
        }
        let short = match self.repairs.permissions.round {
            Some(_) => groups.iter().copied().find(|id| !self.has_enough_copies(*id)),
            None => self.repairs.permissions.short.filter(|id| groups.contains(id)),
        };
        let round = xxh3_128_with_seed(&self.ticker.count().to_be_bytes(), self.settings.seed);
        let length = Duration::from_millis(ROUND_MILLIS + round as u64 % ROUND_MILLIS);
        let repair = self.repairs.permissions.first_round.unwrap_or(round);
        self.repairs.permissions = Permissions {
            round: Some(round),
            first_round: Some(repair),
            next_round: now.monotonic.after(length),
            copies: BTreeMap::new(),
            short,
        };
        let mut requests: BTreeMap<NodeId, Vec<Needed>> = BTreeMap::new();
        let needed: Vec<Needed> = groups.into_iter().filter_map(|id| self.needed(id)).collect();
        for needed in needed {
            let holders = self.other_holders(needed.group);
            // The owner needs to know which databases are damaged, if they cannot be rebuilt.
            if holders.is_empty() && self.can_rebuild_from(needed) {
                self.repairs
                    .verifications
                    .request(needed.group, repair, now.monotonic);
            }
            for node in holders {
                requests.entry(node).or_default().push(needed);
            }
        }
        for (node, replicas) in requests {
            self.send_repair_message(
                node,
                RepairMessage::DiscardRequest {
                    round,
                    repair,
                    replicas,
                },
            );
        }
    }

    pub(super) fn handle_discard_request(
        &mut self,
        now: Now,
        from: NodeId,
        (round, repair): (u128, u128),
        replicas: &[Needed],
    ) {
        let mut copies = Vec::new();
        for needed in replicas {
            let id = needed.group;
            let has_copy = self.groups.get(&id).is_some_and(|group| {
                // A stalled replica is rebuilt first, unless its node may be waiting for the same permission.
                let counts = group.has_data() || (group.is_stalled() && self.overlaps_damaged_file(id));
                counts && group.incarnation() == needed.incarnation && group.last().index >= needed.applied
            });
            if has_copy && self.is_in_service(id) && !self.repairs.rebuilds.contains_key(&id) {
                let is_verified = self.can_rebuild_from(*needed)
                    && (self.repairs.verifications.request(id, repair, now.monotonic)
                        || has(SeededBug::DiscardUnverified));
                copies.push((
                    id,
                    if is_verified {
                        PeerCopy::Verified
                    } else {
                        PeerCopy::Unverified
                    },
                ));
            }
        }
        if !copies.is_empty() {
            self.repairs.permissions.round = None;
        }
        self.send_repair_message(from, RepairMessage::DiscardResponse { round, copies });
        self.verify_next(now);
    }

    pub(super) fn handle_discard_response(
        &mut self,
        now: Now,
        from: NodeId,
        round: u128,
        copies: Vec<(GroupId, PeerCopy)>,
    ) {
        if self.repairs.permissions.round != Some(round) {
            return;
        }
        for (id, copy) in copies {
            // It can be dropped at any time.
            if self.meta().is_some_and(|meta| meta.is_read_replica(id, from)) {
                continue;
            }
            self.repairs
                .permissions
                .copies
                .entry(id)
                .or_default()
                .insert(from, copy);
        }
        let permitted = self
            .discard_sets()
            .into_iter()
            .filter(|set| self.may_discard(set));
        self.use_permission(now, &permitted.flatten().collect());
    }

    fn has_enough_copies(&self, id: GroupId) -> bool {
        let is_working = self.groups.get(&id).is_some_and(Group::has_data);
        let needed = if is_working { REMAINING_REPLICAS } else { 1 };
        let copies = self.repairs.permissions.copies.get(&id);
        copies.is_some_and(|copies| copies.len() >= needed.min(self.other_holders(id).len()))
    }

    /// Whether a readable replica disagrees with another. Verified checksums do not show which of them is right.
    fn is_disputed(&self, id: GroupId) -> bool {
        let is_readable = |group: &Group<L>| group.has_data() && !group.is_unreadable();
        let own = self.meta().zip(self.id());
        own.is_some_and(|(meta, node)| meta.integrity().is_disputed(id, node))
            && self.groups.get(&id).is_some_and(is_readable)
    }

    fn may_discard(&self, set: &BTreeSet<GroupId>) -> bool {
        let is_permitted = |id: &GroupId| {
            let copies = self.repairs.permissions.copies.get(id);
            self.is_in_service(*id)
                && !self.is_disputed(*id)
                && self.has_enough_copies(*id)
                && copies.is_some_and(|copies| copies.values().any(|copy| *copy == PeerCopy::Verified))
        };
        let is_installing = |id: &GroupId| self.groups.get(id).is_some_and(Group::is_installing);
        // A split or merge ends soon, unless it waits for one of these replicas.
        let is_handing_over = |id: &GroupId| {
            let transfer = self.meta().and_then(|meta| meta.transfer_of(*id));
            transfer.is_some_and(|transfer| transfer.phase != TransferPhase::Preparing)
        };
        let are_working = set
            .iter()
            .all(|id| self.groups.get(id).is_some_and(Group::has_data));
        // A replica that has not been opened may have data that the assessment does not know of.
        let is_total = self
            .repairs
            .assessment
            .as_ref()
            .is_some_and(|assessment| assessment.is_total);
        self.groups_at_stake(set).iter().all(is_permitted)
            && !set.iter().any(is_installing)
            && !(are_working && set.iter().any(is_handing_over))
            && (!is_total || self.inventory.stateless().is_empty())
    }

    pub(super) fn repair_phase(&self) -> RepairPhase {
        let groups = self.all_groups_at_stake();
        let are_others_damaged = |id: &&GroupId| {
            let group = self.groups.get(id);
            self.other_holders(**id).iter().all(|node| {
                let level = group.and_then(|group| group.damage_on(*node));
                matches!(level, Some(DamageLevel::Unreadable | DamageLevel::Stalled))
            })
        };
        let has_no_intact_copy = |id: &&GroupId| {
            let is_unreadable = self
                .repairs
                .assessment
                .as_ref()
                .is_some_and(|found| found.unreadable.contains(id));
            let is_lost = is_unreadable || self.repairs.stalled.contains_key(id);
            is_lost && are_others_damaged(id)
        };
        if !self.supports_repair() {
            RepairPhase::AwaitsUpgrade
        } else if let Some(id) = self.rebuild_without_source() {
            if has_no_intact_copy(&&id) {
                RepairPhase::NoIntactCopy(id)
            } else {
                RepairPhase::AwaitsReplicas(id)
            }
        } else if groups.is_empty() {
            RepairPhase::Rebuilding
        } else if let Some(id) = groups.iter().find(has_no_intact_copy) {
            RepairPhase::NoIntactCopy(*id)
        } else if let Some(id) = groups.iter().find(are_others_damaged) {
            RepairPhase::SoleCopy(*id)
        } else if let Some(id) = groups.iter().find(|id| self.is_disputed(**id)) {
            RepairPhase::Disputed(*id)
        } else {
            let short = self.repairs.permissions.short;
            short.map_or(RepairPhase::Verifying, RepairPhase::AwaitsReplicas)
        }
    }
}
