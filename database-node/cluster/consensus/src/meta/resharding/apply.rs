//! Applies the commands of splits and merges.

use std::collections::BTreeSet;
use std::ops::Range;

use pliantdb_core::admin::rebalance::MoveState;
use pliantdb_core::{DatabaseName, GroupId, Subslot};
use pliantdb_storage::internal::group::Shard;

use super::{MIN_SHARD_SIZE, ReshardCommand, StepShard, Transfer, TransferPhase};
use crate::meta::{Force, META, Meta, MetaRejection, Mode, Move, PlanEnd, StepKind};

type Applied<T = ()> = Result<T, MetaRejection>;

fn invalid<T>(message: String) -> Applied<T> {
    Err(MetaRejection::Invalid(message))
}

impl Meta {
    pub(in crate::meta) fn apply_reshard(&mut self, command: &ReshardCommand, index: u64) -> Applied {
        match command {
            ReshardCommand::SetShardSize(bytes) if *bytes < MIN_SHARD_SIZE => {
                return invalid(format!("shardSize is {bytes} bytes; choose at least 64Ki"));
            }
            ReshardCommand::SetShardSize(bytes) => {
                if self.shard_size() != *bytes {
                    self.end_plan(PlanEnd::Superseded);
                }
                self.resharding.shard_size = Some(*bytes);
            }
            ReshardCommand::SetMinimum { database, shards } => {
                self.set_limits(database, *shards, self.maximum_shards(database))?;
            }
            ReshardCommand::SetLimits {
                database,
                minimum,
                maximum,
            } => self.set_limits(
                database,
                minimum.unwrap_or(self.minimum_shards(database)),
                *maximum,
            )?,
            ReshardCommand::Split { database, at } => self.split_by_hand(database, *at, index)?,
            ReshardCommand::Propose {
                as_of,
                now_ms,
                moves,
                nodes,
            }
            | ReshardCommand::ProposeWithDetails {
                as_of,
                now_ms,
                moves,
                nodes,
                ..
            } => {
                let steps = moves
                    .iter()
                    .map(|(change, shard)| (*change, shard.database.clone()))
                    .collect();
                self.propose(*as_of, *now_ms, steps, nodes)?;
                let shards: Vec<StepShard> = moves.iter().map(|(_, shard)| shard.clone()).collect();
                self.last_group = shards
                    .iter()
                    .filter_map(|shard| shard.recipient)
                    .map(GroupId::get)
                    .fold(self.last_group, u64::max);
                self.resharding
                    .plans
                    .extend(self.rebalancing.plan.as_ref().map(|plan| (plan.id, shards)));
                if let ReshardCommand::ProposeWithDetails { details, .. } = command {
                    self.set_plan_details(details);
                }
            }
            ReshardCommand::Merge { group } => {
                let recipient = self.previous_shard(*group).filter(|recipient| {
                    self.target_mode() != Mode::Quorum && self.can_merge(*group, *recipient)
                });
                self.start_merge(*group, recipient.ok_or(MetaRejection::NothingToDo)?, None, index);
            }
            ReshardCommand::Advance { id, from, as_of } => {
                let transfer = self
                    .resharding
                    .transfers
                    .get(id)
                    .filter(|transfer| transfer.phase == *from && self.epoch_of(transfer) == *as_of);
                let transfer = transfer.cloned().ok_or(MetaRejection::NothingToDo)?;
                self.advance(*id, transfer);
            }
            ReshardCommand::Cancel { id } => {
                self.resharding
                    .transfers
                    .get(id)
                    .filter(|transfer| transfer.phase == TransferPhase::Preparing)
                    .ok_or(MetaRejection::NothingToDo)?;
                self.end_transfer(*id, MoveState::Failed);
            }
        }
        Ok(())
    }

    /// The most shards that a database can have.
    ///
    /// # Errors
    /// [`MetaRejection::UnknownDatabase`].
    pub fn max_shards(&self, database: &DatabaseName) -> Applied<u16> {
        let layout = self
            .layout(database)
            .ok_or_else(|| MetaRejection::UnknownDatabase(database.clone()))?;
        Ok(self.most_shards(layout.slots()))
    }

    fn set_limits(&mut self, database: &DatabaseName, minimum: u16, maximum: Option<u16>) -> Applied {
        let most = self.max_shards(database)?;
        if !(1..=most).contains(&minimum) {
            return invalid(format!(
                "shards is {minimum}; choose 1 to {most} for database {database}"
            ));
        }
        if let Some(maximum) = maximum.filter(|maximum| *maximum < minimum) {
            return invalid(format!(
                "maxShards is {maximum}, but the minimum number of shards of database {database} is {minimum}; raise maxShards, or lower the minimum"
            ));
        }
        if (self.minimum_shards(database), self.maximum_shards(database)) != (minimum, maximum) {
            self.end_plan(PlanEnd::Superseded);
        }
        self.set_minimum(database, minimum);
        self.resharding.maximums.remove(database);
        self.resharding
            .maximums
            .extend(maximum.map(|maximum| (database.clone(), maximum)));
        Ok(())
    }

    pub(in crate::meta) fn set_minimum(&mut self, database: &DatabaseName, shards: u16) {
        self.resharding.minimums.insert(database.clone(), shards);
    }

    /// The number of a database's groups, including those that a split is preparing.
    fn group_count(&self, database: &DatabaseName) -> u16 {
        let shards = self.groups.values().filter_map(|record| record.shard.as_ref());
        u16::try_from(shards.filter(|shard| shard.database == *database).count()).unwrap_or(u16::MAX)
    }

    fn split_by_hand(&mut self, database: &DatabaseName, at: Subslot, id: u64) -> Applied {
        let most = self.max_shards(database)?;
        if self.is_restoring(database) {
            return invalid(format!(
                "database {database} is being restored; split it afterwards"
            ));
        }
        if !self.is_planner_active() {
            return invalid(
                "only quorum mode supports several shards; finish a switch to quorum mode first".to_owned(),
            );
        }
        if let Some(maximum) = self
            .maximum_shards(database)
            .filter(|maximum| self.group_count(database) >= *maximum)
        {
            return invalid(format!(
                "maxShards of database {database} is {maximum}; raise it before the split"
            ));
        }
        if self.group_count(database) >= most {
            return invalid(format!(
                "database {database} has reached its limit of {most} shards; put further data into another database"
            ));
        }
        let group = self.shard_to_split(database, at)?;
        if !self.is_idle(group) {
            return invalid(format!(
                "the shard of database {database} with slot {at} is being moved, split or merged; retry when that has finished, or cancel the plan"
            ));
        }
        self.end_plan(PlanEnd::Superseded);
        self.last_group += 1;
        self.start_split(group, at, GroupId::new(self.last_group), None, id);
        self.set_minimum(
            database,
            self.minimum_shards(database).max(self.group_count(database)),
        );
        Ok(())
    }

    #[must_use]
    pub fn can_merge(&self, group: GroupId, recipient: GroupId) -> bool {
        self.previous_shard(group) == Some(recipient)
            && self.is_idle(group)
            && self.is_idle(recipient)
            && self.are_colocated([group, recipient])
    }

    /// Starts a plan's split or merge. Returns `false` if the shards are not as planned.
    pub(in crate::meta) fn start_planned_transfer(
        &mut self,
        change: &Move,
        step: (u64, usize),
        id: u64,
    ) -> bool {
        let Some((planned, shard)) = self
            .step_shard(step.0, step.1)
            .zip(self.group(change.group).and_then(|record| record.shard.as_ref()))
        else {
            return false;
        };
        let (range, slots) = (shard.range(), shard.entry.slots);
        let recipient = planned.recipient.filter(|_| planned.range(slots) == range);
        match (change.kind, recipient, self.step_cut(step.0, step.1)) {
            (StepKind::Split, Some(child), Some(at))
                if self.is_idle(change.group) && !self.groups.contains_key(&child) =>
            {
                self.start_split(change.group, at, child, Some(step), id);
            }
            (StepKind::Merge, Some(recipient), _) if self.can_merge(change.group, recipient) => {
                self.start_merge(change.group, recipient, Some(step), id);
            }
            _ => return false,
        }
        true
    }

    fn start_split(
        &mut self,
        donor: GroupId,
        at: Subslot,
        recipient: GroupId,
        step: Option<(u64, usize)>,
        id: u64,
    ) {
        let Some((record, shard)) = self
            .group(donor)
            .and_then(|record| Some((record, record.shard.as_ref()?)))
        else {
            return;
        };
        let (slots, empty) = (at..shard.range().end, shard.with_range(at..at));
        let placement = (record.voters.clone(), record.leader);
        self.add_group_on(recipient, Some(empty), Some(placement));
        self.resharding
            .transfers
            .insert(id, Transfer::new(donor, recipient, slots, step));
    }

    fn start_merge(&mut self, donor: GroupId, recipient: GroupId, step: Option<(u64, usize)>, id: u64) {
        if let Some(slots) = self
            .group(donor)
            .and_then(|record| record.shard.as_ref())
            .map(Shard::range)
        {
            self.resharding
                .transfers
                .insert(id, Transfer::new(donor, recipient, slots, step));
        }
    }

    fn advance(&mut self, id: u64, mut transfer: Transfer) {
        transfer.phase = match transfer.phase {
            TransferPhase::Preparing => TransferPhase::HandingOver,
            TransferPhase::HandingOver => {
                let Range { start, end } = transfer.slots;
                self.set_end(transfer.donor, start);
                self.set_end(transfer.recipient, end);
                TransferPhase::Settling
            }
            TransferPhase::Settling => return self.end_transfer(id, MoveState::Done),
        };
        self.resharding.transfers.insert(id, transfer);
    }

    fn set_end(&mut self, group: GroupId, end: Subslot) {
        if let Some(shard) = self
            .groups
            .get_mut(&group)
            .and_then(|record| record.shard.as_mut())
        {
            self.resharding
                .initial_slots
                .entry(group)
                .or_insert(shard.range());
            self.resharding.sharded.entry(shard.database.clone()).or_default();
            *shard = shard.with_range(shard.range().start..end);
        }
    }

    /// Deletes the transfer's group that has no slots, if there is one.
    fn end_transfer(&mut self, id: u64, state: MoveState) {
        let Some(transfer) = self.resharding.transfers.remove(&id) else {
            return;
        };
        for group in transfer.groups() {
            if let Some(record) = self.groups.get(&group)
                && let Some(shard) = record.shard.as_ref().filter(|shard| shard.range().is_empty())
            {
                // Positions contain the database's sum, which must never fall.
                if let Some(forced) = self
                    .resharding
                    .sharded
                    .get_mut(&shard.database)
                    .filter(|_| state == MoveState::Done)
                {
                    *forced += record.incarnation.predecessor_count();
                }
                self.groups.remove(&group);
            }
        }
        let Some((plan, index)) = transfer.step else {
            return;
        };
        let rebalancing = &mut self.rebalancing;
        let mut plans = rebalancing
            .plan
            .iter_mut()
            .chain(rebalancing.history.iter_mut().map(|(plan, _)| plan));
        if let Some(step) = plans
            .find(|other| other.id == plan)
            .and_then(|plan| plan.steps.get_mut(index))
        {
            step.state = state;
        }
    }

    /// A forced group may have lost its part of a handover, and must repeat it before new replicas join.
    ///
    /// After unsafe recovery, a node that survives with both groups may also be further on than its meta state. Cancelling would
    /// then delete released slots. With an intact meta log, a transfer keeps preparing, because its replicas may not have caught up.
    pub(in crate::meta) fn reopen_transfers(&mut self, force: &Force) {
        let may_be_stale = force.survivors.contains_key(&META)
            || self
                .group(META)
                .is_some_and(|record| record.incarnation.predecessor_count() > 0);
        for transfer in self.resharding.transfers.values_mut() {
            let [donor, recipient] = transfer
                .groups()
                .map(|group| force.survivors.get(&group).map(|(replica, _)| replica.node()));
            if transfer.phase == TransferPhase::Settling
                || (may_be_stale && donor.is_some() && donor == recipient)
            {
                transfer.phase = TransferPhase::HandingOver;
            }
        }
    }

    /// The groups that the current plan's remaining splits will create.
    pub(in crate::meta) fn planned_groups(&self) -> BTreeSet<GroupId> {
        let steps = self.rebalancing.plan.iter().flat_map(|plan| {
            plan.steps
                .iter()
                .enumerate()
                .map(move |(index, step)| (plan.id, index, step))
        });
        let splits = steps
            .filter(|(_, _, step)| step.state == MoveState::Pending && step.change.kind == StepKind::Split);
        splits
            .filter_map(|(plan, index, _)| self.step_shard(plan, index)?.recipient)
            .collect()
    }

    /// Runs after every command: drops the records of deleted groups and forgotten plans.
    pub(in crate::meta) fn prune_resharding(&mut self) {
        let Self {
            groups,
            rebalancing,
            resharding,
            ..
        } = self;
        resharding
            .initial_slots
            .retain(|group, _| groups.contains_key(group));
        resharding
            .initially_packed
            .retain(|group| groups.contains_key(group));
        let plans = || {
            rebalancing
                .plan
                .iter()
                .chain(rebalancing.history.iter().map(|(plan, _)| plan))
        };
        resharding
            .plans
            .retain(|id, _| plans().any(|plan| plan.id == *id));
    }

    pub(in crate::meta) fn forget_sharding(&mut self, database: &DatabaseName) {
        let transfers = self.resharding.transfers.iter();
        let of_database = |transfer: &Transfer| {
            self.group(transfer.donor)
                .and_then(|record| record.shard.as_ref())
                .is_some_and(|shard| shard.database == *database)
        };
        for id in transfers
            .filter(|(_, transfer)| of_database(transfer))
            .map(|(id, _)| *id)
            .collect::<Vec<_>>()
        {
            self.end_transfer(id, MoveState::Skipped);
        }
        self.resharding.minimums.remove(database);
        self.resharding.maximums.remove(database);
        self.resharding.sharded.remove(database);
    }
}
