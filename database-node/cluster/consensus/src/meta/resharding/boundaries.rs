//! Where shards may be cut, and which segments a plan wants. From apply version 11, a boundary may lie within a slot.

use std::ops::Range;

use pliantdb_core::{DatabaseName, GroupId, SlotCount, Subslot};
use pliantdb_storage::internal::shard::SegmentStatus;

use crate::meta::{Meta, MetaRejection, Plan, StepKind, Transfer, TransferPhase};

/// Shards divide the timestamps of each millisecond by width, so a smaller part of a database would let a clock run ahead.
const MAX_PARTS: u16 = 512;

/// The number of subslots in a range.
#[must_use]
pub fn width(range: &Range<Subslot>, slots: SlotCount) -> u16 {
    range.end.index(slots).saturating_sub(range.start.index(slots))
}

/// The fewest subslots that a shard may have.
#[must_use]
pub fn min_width(slots: SlotCount) -> u16 {
    slots.subslot_count().div_ceil(MAX_PARTS)
}

fn leaves_wide_parts(range: &Range<Subslot>, at: Subslot, slots: SlotCount) -> bool {
    width(&(range.start..at), slots).min(width(&(at..range.end), slots)) >= min_width(slots)
}

fn range_of(segments: &SegmentStatus) -> Option<Range<Subslot>> {
    Some(*segments.boundaries.first()?..*segments.boundaries.last()?)
}

impl Transfer {
    /// The boundaries to which a donor with these segments must repack before its release.
    ///
    /// The boundary can be missing in any phase, because a forced failover may have lost the repack. A manual split also replaces
    /// original segments, whose lazy views a handover would drop. A plan has its own step for that.
    pub(crate) fn wanted_segments(&self, segments: &SegmentStatus) -> Option<Vec<Subslot>> {
        let (Range { start, end }, at) = (range_of(segments)?, self.slots.start);
        let replaces_originals =
            segments.has_originals && self.step.is_none() && self.phase == TransferPhase::Preparing;
        let is_needed = replaces_originals || !segments.boundaries.contains(&at);
        (is_needed && start < at && end == self.slots.end).then(|| vec![start, at, end])
    }
}

impl Meta {
    /// Whether a shard can be cut there.
    pub(crate) fn can_cut(&self, range: &Range<Subslot>, at: Subslot, slots: SlotCount) -> bool {
        (at.is_whole() || self.has_segments()) && leaves_wide_parts(range, at, slots)
    }

    /// Where a split of a plan divides its shard. Before apply version 13, that is always the middle.
    #[must_use]
    pub fn step_cut(&self, plan: u64, step: usize) -> Option<Subslot> {
        let shard = self.step_shard(plan, step)?;
        match self.plan_details(plan) {
            Some(details) => details.cuts.get(&shard.recipient?).copied(),
            None => {
                let slots = self.layout(&shard.database)?.slots();
                self.split_point(&shard.range(slots), slots)
            }
        }
    }

    /// Where a shard is halved; `None` if it is too narrow.
    ///
    /// Several whole slots are divided between two of them, so a plan keeps its meaning across the upgrade to version 11.
    #[must_use]
    pub fn split_point(&self, range: &Range<Subslot>, slots: SlotCount) -> Option<Subslot> {
        let Range { start, end } = *range;
        let middle = slots.subslot(start.index(slots).midpoint(end.index(slots)));
        let at = if start.is_whole() && end.is_whole() && middle.floor() > start {
            middle.floor()
        } else {
            middle
        };
        self.can_cut(range, at, slots).then_some(at)
    }

    /// The group whose shard a manual split divides.
    pub(crate) fn shard_to_split(
        &self,
        database: &DatabaseName,
        at: Subslot,
    ) -> Result<GroupId, MetaRejection> {
        let unknown = || MetaRejection::UnknownDatabase(database.clone());
        let slots = self.layout(database).ok_or_else(unknown)?.slots();
        let (first, last) = (slots.subslot(1), slots.subslot(slots.subslot_count() - 1));
        let mut ranges = self
            .shards_of(database)
            .map(|(group, _, shard)| (group, shard.range()));
        let fix = match ranges.find(|(_, range)| range.start < at && at < range.end) {
            None => format!(
                "a slot of database {database} from {first} to {last} that is not the first of its shard"
            ),
            Some(_) if !slots.has_boundary(at) => format!("a multiple of {first} for database {database}"),
            Some((group, range)) if leaves_wide_parts(&range, at, slots) => return Ok(group),
            Some(_) => format!(
                "one that leaves both shards at least {} slots",
                slots.subslot(min_width(slots))
            ),
        };
        Err(MetaRejection::Invalid(format!(
            "the slot to split at is {at}; choose {fix}"
        )))
    }

    /// The cuts that a repack makes within its shard, in order: one for each later split of its slots, and the spare ones.
    #[must_use]
    pub fn step_boundaries(&self, plan: &Plan, index: usize) -> Vec<Subslot> {
        let repacked = self.step_shard(plan.id, index);
        let Some((repacked, layout)) =
            repacked.and_then(|shard| Some((shard, self.layout(&shard.database)?)))
        else {
            return Vec::new();
        };
        let slots = layout.slots();
        let later = plan.steps.iter().enumerate().skip(index);
        let mut cuts: Vec<Subslot> = later
            .filter(|(_, step)| step.change.kind == StepKind::Split && step.database == repacked.database)
            .filter_map(|(index, _)| self.step_cut(plan.id, index))
            .filter(|at| repacked.range(slots).contains(at))
            .collect();
        let details = self.plan_details(plan.id).zip(plan.steps.get(index));
        cuts.extend(
            details
                .and_then(|(details, step)| details.spare_cuts.get(&step.change.group))
                .into_iter()
                .flatten(),
        );
        cuts.sort_unstable();
        cuts
    }

    /// The boundaries that a group's running or suspended repack step wants, including both ends.
    pub(crate) fn planned_segments(&self, group: GroupId) -> Option<Vec<Subslot>> {
        let rebalancing = &self.rebalancing;
        let started = rebalancing
            .moves
            .get(&group)
            .or(rebalancing.suspended.get(&group));
        let started = started.filter(|started| started.change.is_repack())?;
        let Range { start, end } = self.group(group)?.shard.as_ref()?.range();
        let cuts = self.step_boundaries(rebalancing.plan.as_ref()?, started.step?);
        Some([start].into_iter().chain(cuts).chain([end]).collect())
    }

    /// Whether segments cover exactly the slots of a group.
    pub(crate) fn is_shard_of(&self, group: GroupId, segments: &SegmentStatus) -> bool {
        let shard = self.group(group).and_then(|record| record.shard.as_ref());
        shard.is_some_and(|shard| range_of(segments) == Some(shard.range()))
    }

    /// The groups that may have to repack now: those of running repack steps, and the donors of transfers.
    pub(crate) fn repack_candidates(&self) -> impl Iterator<Item = GroupId> {
        let changes = self.rebalancing.moves.values().map(|running| running.change);
        let donors = self.resharding.transfers.values().map(|transfer| transfer.donor);
        changes
            .filter(|change| change.is_repack())
            .map(|change| change.group)
            .chain(donors)
    }

    /// Gives each shard of a new database one packed segment.
    pub(in crate::meta) fn start_packed(&mut self, database: &DatabaseName) {
        if self.has_segments() {
            let groups: Vec<GroupId> = self.shards_of(database).map(|(group, ..)| group).collect();
            self.resharding.initially_packed.extend(groups);
        }
    }

    /// Whether a group's log starts with one packed segment. A replica that is created after an upgrade must start as the others did.
    pub(crate) fn is_initially_packed(&self, group: GroupId) -> bool {
        self.resharding.initially_packed.contains(&group)
    }
}
