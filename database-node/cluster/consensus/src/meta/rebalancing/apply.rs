//! Applies rebalancing commands. Every check is repeated here, because the state may change between proposal and apply.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::admin::rebalance::{Approval, MoveReason, MoveState};
use pliantdb_core::{DatabaseName, GroupId};

use super::{
    Move, MoveEnd, MoveLimits, Permit, Plan, PlanEnd, PlannedNode, RebalanceCommand, RunningMove, Step,
    StepKind,
};
use crate::ids::{Epoch, NodeId};
use crate::meta::{GroupRecord, Meta, MetaRejection, Mode, NodeState, Policy, ZONE};
use crate::seeded_bugs::{SeededBug, has};

type Applied<T = ()> = Result<T, MetaRejection>;

/// How many ended plans are kept, so that an operator that was down can still report them.
const HISTORY: usize = 3;
/// A planned move is abandoned after this many failures.
const MAX_FAILURES: u8 = 3;

/// The inputs whose change makes a plan obsolete.
#[derive(PartialEq, Eq)]
pub(in crate::meta) struct PlanInputs {
    is_planner_active: bool,
    replication_factor: u8,
    nodes: Vec<(NodeId, NodeState, Vec<String>)>,
}

fn invalid<T>(message: String) -> Applied<T> {
    Err(MetaRejection::Invalid(message))
}

impl Meta {
    pub(in crate::meta) fn apply_rebalance(&mut self, command: &RebalanceCommand, index: u64) -> Applied {
        match command {
            RebalanceCommand::Configure {
                approval,
                bandwidth,
                max_concurrent_moves,
                repair_delay_seconds,
            } => {
                let old = self.rebalancing.limits;
                self.rebalancing.limits = checked(MoveLimits {
                    bandwidth: bandwidth.unwrap_or(old.bandwidth),
                    max_concurrent_moves: max_concurrent_moves.unwrap_or(old.max_concurrent_moves),
                    repair_delay: repair_delay_seconds.map_or(old.repair_delay, Duration::from_secs),
                })?;
                self.rebalancing.approval = approval.or(self.rebalancing.approval);
            }
            RebalanceCommand::SetPolicy {
                database,
                policy,
                is_refresh,
            } => self.set_policy(database, policy, *is_refresh)?,
            RebalanceCommand::SetTopology { node, attributes } => {
                self.nodes.get(node).ok_or(MetaRejection::UnknownNode(*node))?;
                self.rebalancing.topology.insert(*node, attributes.clone());
            }
            RebalanceCommand::SetPermit { plan, permit } => {
                let plan = self.current_plan(*plan)?;
                plan.is_cancelled &= permit.is_none();
                plan.permit = *permit;
            }
            RebalanceCommand::Cancel { plan } => {
                let plan = self.current_plan(*plan)?;
                (plan.is_cancelled, plan.permit) = (true, None);
            }
            RebalanceCommand::Propose {
                as_of,
                now_ms,
                moves,
                nodes,
            } => {
                let database =
                    |change: &Move| Some(self.groups.get(&change.group)?.shard.as_ref()?.database.clone());
                let steps = moves
                    .iter()
                    .filter_map(|change| Some((*change, database(change)?)))
                    .collect();
                self.propose(*as_of, *now_ms, steps, nodes)?;
            }
            RebalanceCommand::Start {
                change,
                step,
                as_of,
                now_ms,
            } => self.start_move(*change, *step, *as_of, *now_ms, index)?,
            RebalanceCommand::Promote { group, id } => {
                self.running_move(*group, *id)?;
                self.promote(*group);
            }
            RebalanceCommand::End {
                group,
                id,
                end: MoveEnd::Paused,
            } if self
                .rebalancing
                .suspended
                .get(group)
                .is_some_and(|suspended| suspended.id == *id) =>
            {
                let index = self
                    .rebalancing
                    .suspended
                    .remove(group)
                    .and_then(|suspended| suspended.step);
                if let Some(step) = self
                    .rebalancing
                    .plan
                    .as_mut()
                    .zip(index)
                    .and_then(|(plan, index)| plan.steps.get_mut(index))
                {
                    step.failures += 1;
                }
            }
            RebalanceCommand::End { group, id, end } => {
                self.running_move(*group, *id)?;
                self.end_move(*group, *end);
            }
            RebalanceCommand::SetReadReplicas { database, count } => {
                self.set_read_replica_count(database, *count)?;
            }
            RebalanceCommand::DropReadReplicas { node } => self.drop_read_replicas(*node),
            RebalanceCommand::RecordPeaks { now_ms, peaks } => self.record_peaks(*now_ms, peaks),
            RebalanceCommand::RecordUsage {
                samples,
                hot_percents,
            } => self.record_usage(samples, hot_percents),
        }
        Ok(())
    }

    fn current_plan(&mut self, id: u64) -> Applied<&mut Plan> {
        let current = self.rebalancing.plan.as_mut();
        let advice = match &current {
            Some(plan) => format!("review plan {} instead", plan.id),
            None => "the cluster has no plan now".to_owned(),
        };
        let outdated = || MetaRejection::Invalid(format!("plan {id} is not the current plan; {advice}"));
        current.filter(|plan| plan.id == id).ok_or_else(outdated)
    }

    fn running_move(&self, group: GroupId, id: u64) -> Applied<&RunningMove> {
        let running = self.rebalancing.moves.get(&group);
        running
            .filter(|running| running.id == id)
            .ok_or(MetaRejection::NothingToDo)
    }

    pub(in crate::meta) fn set_policy(
        &mut self,
        database: &DatabaseName,
        policy: &Policy,
        is_refresh: bool,
    ) -> Applied {
        let exists = self.database(database).is_some();
        if is_refresh && (!exists || self.policy(database).rule != policy.rule) {
            return Err(MetaRejection::NothingToDo);
        }
        if !is_refresh {
            self.check_policy(policy)?;
            self.record_rule(database);
        }
        if exists && self.policy(database) != policy {
            self.end_plan(PlanEnd::Superseded);
        }
        if *policy == Policy::default() {
            self.rebalancing.policies.remove(database)
        } else {
            self.rebalancing.policies.insert(database.clone(), policy.clone())
        };
        Ok(())
    }

    /// Checks that the cluster can meet a policy.
    ///
    /// # Errors
    /// [`MetaRejection::Invalid`].
    pub fn check_policy(&self, policy: &Policy) -> Applied {
        let rule = &policy.rule;
        if let Some(factor) = rule
            .replication_factor
            .filter(|factor| ![3, 5, 7].contains(factor))
        {
            return invalid(format!("replicationFactor is {factor}; choose 3, 5 or 7"));
        }
        let is_quorum = self.mode == Mode::Quorum && self.target_mode() == Mode::Quorum;
        if rule.filter.is_some() && !is_quorum {
            return invalid(
                "filter needs quorum mode, because every node holds every database in one-leader mode; switch the \
                 mode first"
                    .to_owned(),
            );
        }
        let (needed, found) = (self.replicas_under(policy), self.candidates(policy).count());
        let is_restricted = rule.replication_factor.is_some() || (is_quorum && policy.eligible.is_some());
        if is_restricted && found < usize::from(needed) {
            return invalid(format!(
                "the replication factor is {needed}, but only {found} nodes are eligible; add nodes or relax the rule"
            ));
        }
        Ok(())
    }

    pub(in crate::meta) fn propose(
        &mut self,
        as_of: Epoch,
        now_ms: u64,
        moves: Vec<(Move, DatabaseName)>,
        nodes: &BTreeMap<NodeId, PlannedNode>,
    ) -> Applied {
        if as_of != self.epoch || !self.is_planner_active() {
            return Err(MetaRejection::Outdated {
                as_of,
                now: self.epoch,
            });
        }
        self.end_plan(PlanEnd::Superseded);
        let steps = moves.into_iter().map(|(change, database)| Step {
            change,
            database,
            state: MoveState::Pending,
            failures: 0,
        });
        let steps: Vec<Step> = steps.collect();
        if !steps.is_empty() {
            self.rebalancing.last_plan += 1;
            let permit = self.inherited_deferral(now_ms);
            self.rebalancing.plan = Some(Plan {
                id: self.rebalancing.last_plan,
                created_ms: now_ms,
                started_ms: None,
                permit,
                is_cancelled: false,
                steps,
                nodes: nodes.clone(),
                groups: self.groups.len(),
            });
        }
        Ok(())
    }

    /// The permit of a superseded plan that was deferred. Without it, automatic approval would run the next plan at once.
    fn inherited_deferral(&self, now_ms: u64) -> Option<Permit> {
        let (plan, end) = self.rebalancing.history.last()?;
        let applies = *end == PlanEnd::Superseded && self.approval() == Approval::Automatic;
        plan.permit
            .filter(|permit| applies && permit.not_before_ms.is_some_and(|opens| opens > now_ms))
    }

    fn start_move(
        &mut self,
        change: Move,
        step: Option<(u64, usize)>,
        as_of: Epoch,
        now_ms: u64,
        id: u64,
    ) -> Applied {
        let record = self
            .groups
            .get(&change.group)
            .ok_or(MetaRejection::UnknownGroup(change.group))?;
        let is_busy = self.rebalancing.moves.contains_key(&change.group)
            || record.unconfirmed().is_some()
            || self.transfer_blocks(&change);
        if record.epoch != as_of
            || is_busy
            || !self.is_planner_active()
            || self.free_slots(step.is_some()) == 0
        {
            return Err(MetaRejection::Outdated {
                as_of,
                now: record.epoch,
            });
        }
        let is_applicable = self.is_applicable(&change, record);
        match step {
            Some((plan, index)) => {
                let is_allowed =
                    |permit: Permit| permit.allows_start(now_ms) || has(SeededBug::MoveOutsidePermit);
                if !self.permit().is_some_and(is_allowed) {
                    return invalid(format!("plan {plan} has no open permit"));
                }
                if matches!(change.kind, StepKind::Split | StepKind::Merge) {
                    return self.start_transfer_step(&change, (plan, index), now_ms, id);
                }
                let plan = self.current_plan(plan)?;
                let step = plan
                    .steps
                    .get_mut(index)
                    .filter(|step| step.state == MoveState::Pending);
                let step = step.ok_or(MetaRejection::NothingToDo)?;
                if !is_applicable {
                    step.state = MoveState::Skipped;
                    return Ok(());
                }
                step.change.bytes = change.bytes;
                plan.started_ms.get_or_insert(now_ms);
            }
            None if is_applicable && !change.needs_permit() => self.end_plan(PlanEnd::Superseded),
            None => return Err(MetaRejection::NothingToDo),
        }
        let running = RunningMove {
            id,
            change,
            step: step.map(|(_, index)| index),
            started_ms: now_ms,
            previous: None,
        };
        self.rebalancing.moves.insert(change.group, running);
        if !change.copies_data() {
            self.promote(change.group);
        }
        Ok(())
    }

    fn start_transfer_step(
        &mut self,
        change: &Move,
        (plan, index): (u64, usize),
        now_ms: u64,
        id: u64,
    ) -> Applied {
        self.current_plan(plan)?
            .steps
            .get(index)
            .filter(|step| step.state == MoveState::Pending)
            .ok_or(MetaRejection::NothingToDo)?;
        let has_started = self.start_planned_transfer(change, (plan, index), id);
        let plan = self.current_plan(plan)?;
        plan.started_ms.get_or_insert(now_ms);
        if let Some(step) = plan.steps.get_mut(index) {
            step.state = if has_started {
                MoveState::Finishing
            } else {
                MoveState::Skipped
            };
        }
        Ok(())
    }

    /// How many more moves may start. Planned and required moves count separately, so repair never waits for a plan.
    pub(crate) fn free_slots(&self, is_planned: bool) -> usize {
        let moves = self.rebalancing.moves.values();
        let running = moves
            .filter(|running| running.change.needs_permit() == is_planned)
            .count();
        (self.rebalancing.limits.max_concurrent_moves as usize).saturating_sub(running)
    }

    /// Whether a move that has not changed the voters yet is still valid and wanted.
    fn is_applicable(&self, change: &Move, record: &GroupRecord) -> bool {
        let policy = self.policy_of(record);
        let desired = usize::from(self.replicas_under(policy));
        let state = |node: NodeId| self.nodes.get(&node).map(|node| node.state);
        let votes = |node: NodeId| record.voters.contains(&node) && state(node).is_some();
        let is_active = |node: NodeId| state(node) == Some(NodeState::Active);
        let can_receive = |node: NodeId| is_active(node) && policy.allows(node) && !votes(node);
        match (change.kind, change.from, change.to) {
            (StepKind::MoveReplica, Some(from), Some(to)) => {
                let was_undrained = change.reason == MoveReason::Drain && is_active(from);
                votes(from) && can_receive(to) && !was_undrained
            }
            (StepKind::AddReplica, None, Some(to)) => can_receive(to) && record.voters.len() < desired,
            (StepKind::RemoveReplica, Some(from), None) => votes(from) && record.voters.len() > desired,
            (StepKind::TransferLeader, Some(_), Some(to)) => votes(to) && is_active(to),
            (StepKind::Repack, None, None) => self.has_segments() && !self.is_restoring_group(record),
            (StepKind::AddReadReplica, None, Some(to)) => {
                self.allows_read_replica(change.group, record, to) && !self.is_read_replica(change.group, to)
            }
            (StepKind::RemoveReadReplica, Some(from), None) => self.is_read_replica(change.group, from),
            _ => false,
        }
    }

    fn promote(&mut self, group: GroupId) {
        let running = self
            .rebalancing
            .moves
            .get_mut(&group)
            .filter(|running| running.is_copying() && !running.change.is_repack());
        let (Some(running), Some(record)) = (running, self.groups.get(&group)) else {
            return;
        };
        running.previous = Some((record.voters.clone(), record.leader));
        let Move { kind, from, to, .. } = running.change;
        match (kind, from.or(to)) {
            (StepKind::AddReadReplica, Some(node)) => return self.add_read_replica(group, node),
            (StepKind::RemoveReadReplica, Some(node)) => return self.remove_read_replica(group, node),
            _ => {}
        }
        let mut voters = record.voters.clone();
        if kind != StepKind::TransferLeader {
            voters.retain(|node| Some(*node) != from);
            voters.extend(to);
        }
        let leader = if kind != StepKind::TransferLeader && voters.contains(&record.leader) {
            Some(record.leader)
        } else {
            to.or(voters.first().copied())
        };
        let leader = leader.unwrap_or(record.leader);
        self.set_voters(group, voters, leader);
    }

    fn end_move(&mut self, group: GroupId, end: MoveEnd) {
        let Some(running) = self.rebalancing.moves.remove(&group) else {
            return;
        };
        if end == MoveEnd::Suspended && running.is_copying() && self.has_suspended_moves() {
            self.rebalancing.suspended.insert(group, running.clone());
        }
        // The source deletes its replica once the group has settled. There is no way back from there, even if the group
        // has become unsettled again.
        let is_final = |(record, (voters, _)): (&GroupRecord, &(BTreeSet<NodeId>, NodeId))| {
            let is_released = |node: &NodeId| record.replica_on(*node).is_none();
            end == MoveEnd::Done || record.is_settled() || voters.iter().any(is_released)
        };
        let promoted = self.groups.get(&group).zip(running.previous.as_ref());
        let is_done = promoted.is_some_and(is_final) || (running.change.is_repack() && end == MoveEnd::Done);
        if let Some((voters, leader)) = running.previous.filter(|_| !is_done) {
            self.set_voters(group, voters, leader);
        }
        let plan = self.rebalancing.plan.as_mut();
        let Some(step) = plan
            .zip(running.step)
            .and_then(|(plan, index)| plan.steps.get_mut(index))
        else {
            return;
        };
        step.failures += u8::from(end == MoveEnd::Failed);
        if is_done {
            step.state = MoveState::Done;
        } else if step.failures >= MAX_FAILURES {
            step.state = MoveState::Failed;
            if running.change.is_repack() {
                self.skip_steps_of(group);
            }
        } else if has(SeededBug::PausedMoveNeverResumes) {
            step.state = MoveState::Copying;
        }
    }

    /// After a failed repack, the splits would repack again outside the permit, and the moves would copy more than planned.
    fn skip_steps_of(&mut self, group: GroupId) {
        for step in self.rebalancing.plan.iter_mut().flat_map(|plan| &mut plan.steps) {
            if step.change.group == group && step.state == MoveState::Pending {
                step.state = MoveState::Skipped;
            }
        }
    }

    /// Ends the current plan. Its copies are rolled back, and its membership changes finish.
    pub(in crate::meta) fn end_plan(&mut self, end: PlanEnd) {
        self.rebalancing.suspended.clear();
        let Some(mut plan) = self.rebalancing.plan.take() else {
            return;
        };
        self.rebalancing.moves.retain(|_, running| {
            let Some(step) = running.step.take().and_then(|index| plan.steps.get_mut(index)) else {
                return true;
            };
            if !running.is_copying() {
                step.state = MoveState::Done;
            }
            !running.is_copying()
        });
        let history = &mut self.rebalancing.history;
        history.push((plan, end));
        history.drain(..history.len().saturating_sub(HISTORY));
    }

    /// Forgets the plan and all moves: after a forced recovery, their voters no longer describe the groups.
    pub(in crate::meta) fn abandon_moves(&mut self) {
        self.end_plan(PlanEnd::Superseded);
        self.rebalancing.moves.clear();
    }

    /// `None` while there is no plan.
    pub(in crate::meta) fn plan_inputs(&self) -> Option<PlanInputs> {
        self.rebalancing.plan.as_ref()?;
        // The `machine` attribute is excluded: a rescheduled pod must not invalidate an approved plan.
        let policies = self.rebalancing.policies.values();
        let keys: BTreeSet<&str> = policies.map(Policy::spread_by).chain([ZONE]).collect();
        let domains = |node| {
            keys.iter()
                .filter_map(|key| self.attribute(node, key))
                .map(str::to_owned)
                .collect()
        };
        let nodes = self
            .nodes
            .iter()
            .map(|(id, node)| (*id, node.state, domains(*id)));
        Some(PlanInputs {
            is_planner_active: self.is_planner_active(),
            replication_factor: self.replication_factor,
            nodes: nodes.collect(),
        })
    }

    /// Runs after every command: drops the plan, moves and records that the command made obsolete.
    pub(in crate::meta) fn prune_rebalancing(&mut self, inputs_before: Option<PlanInputs>) {
        if inputs_before.is_some() && self.plan_inputs().is_some_and(|now| Some(now) != inputs_before) {
            self.end_plan(PlanEnd::Superseded);
        }
        if !self.is_planner_active() {
            self.rebalancing.moves.clear();
        }
        let has_permit = self.permit().is_some();
        let obsolete = self.rebalancing.moves.iter().filter(|(group, running)| {
            let Some(record) = self.groups.get(group) else {
                return true;
            };
            let is_permitted = has_permit || !running.change.needs_permit();
            let has_target = running.change.to.is_none_or(|to| self.nodes.contains_key(&to));
            !has_target
                || (running.is_copying() && !(is_permitted && self.is_applicable(&running.change, record)))
        });
        for group in obsolete.map(|(group, _)| *group).collect::<Vec<_>>() {
            self.end_move(group, MoveEnd::Suspended);
        }
        let mut suspended = std::mem::take(&mut self.rebalancing.suspended);
        suspended.retain(|_, suspended| self.can_resume(suspended));
        self.rebalancing.suspended = suspended;
        self.rebalancing
            .topology
            .retain(|node, _| self.nodes.contains_key(node));
        let mut expected = self.planned_groups();
        let Some(plan) = &mut self.rebalancing.plan else {
            return;
        };
        // A split comes before the steps of the group that it creates.
        for (index, step) in plan.steps.iter_mut().enumerate() {
            let group = step.change.group;
            if step.state == MoveState::Pending
                && !self.groups.contains_key(&group)
                && !expected.contains(&group)
            {
                step.state = MoveState::Skipped;
                if let Some(child) = self.resharding.recipient(plan.id, index) {
                    expected.remove(&child);
                }
            }
        }
        let any = |state: MoveState| plan.steps.iter().any(|step| step.state == state);
        if !any(MoveState::Pending) && !any(MoveState::Copying) && !any(MoveState::Finishing) {
            let end = if any(MoveState::Failed) {
                PlanEnd::Failed
            } else {
                PlanEnd::Completed
            };
            self.end_plan(end);
        }
    }

    fn can_resume(&self, suspended: &RunningMove) -> bool {
        let (plan, group) = (
            self.rebalancing.plan.as_ref().filter(|plan| !plan.is_cancelled),
            suspended.change.group,
        );
        let step = plan
            .zip(suspended.step)
            .and_then(|(plan, index)| plan.steps.get(index));
        step.is_some_and(|step| step.state == MoveState::Pending)
            && !self.rebalancing.moves.contains_key(&group)
            && self
                .groups
                .get(&group)
                .is_some_and(|record| self.is_applicable(&suspended.change, record))
    }

    /// Refuses if a database that matches `is_affected` has fewer eligible nodes than its replication factor.
    pub(crate) fn require_eligible_nodes(&self, is_affected: impl Fn(&Policy) -> bool) -> Applied {
        let short = self.rebalancing.policies.iter().filter_map(|(name, policy)| {
            let (needed, found) = (self.replicas_under(policy), self.candidates(policy).count());
            let is_short =
                found < usize::from(needed) && is_affected(policy) && self.database(name).is_some();
            is_short.then(|| format!("database {name} needs {needed} eligible nodes, but would have {found}"))
        });
        match short.collect::<Vec<_>>().as_slice() {
            [] => Ok(()),
            short => invalid(format!(
                "{}; add nodes or relax the placement rule",
                short.join("; ")
            )),
        }
    }

    /// Refuses one-leader mode while it would copy a database to nodes that its rule excludes.
    pub(in crate::meta) fn refuse_one_leader_with_filters(&self) -> Applied {
        let restricted = self.rebalancing.policies.iter().filter(|(name, policy)| {
            let excludes = policy.rule.filter.is_some() || self.active().any(|node| !policy.allows(node));
            excludes && self.database(name).is_some()
        });
        let names: Vec<&str> = restricted.map(|(name, _)| name.as_str()).collect();
        if self.mode != Mode::Quorum || names.is_empty() {
            return Ok(());
        }
        invalid(format!(
            "one-leader mode copies every database to every node, but these databases have a placement filter: {}. \
             Remove their filters first",
            names.join(", ")
        ))
    }
}

fn checked(limits: MoveLimits) -> Applied<MoveLimits> {
    let (bandwidth, moves, delay) = (
        limits.bandwidth,
        limits.max_concurrent_moves,
        limits.repair_delay.as_secs(),
    );
    if bandwidth < 1024 {
        return invalid(format!(
            "bandwidth is {bandwidth} bytes per second; choose at least 1Ki. To stop a rebalance, cancel its plan"
        ));
    }
    if !(1..=64).contains(&moves) {
        return invalid(format!("maxConcurrentMoves is {moves}; choose 1 to 64"));
    }
    if delay < 10 {
        return invalid(format!("repairDelaySeconds is {delay}; choose at least 10"));
    }
    Ok(limits)
}
