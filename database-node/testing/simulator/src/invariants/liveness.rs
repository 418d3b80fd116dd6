//! Liveness. Without faults a cluster bootstraps. After faults it settles, completes its switch and its plans, serves
//! requests, and its replicas catch up. Each of these has a deadline.

use std::collections::BTreeMap;

use pliantdb_cluster::Meta;
use pliantdb_cluster::meta::GroupRecord;
use pliantdb_cluster::node::RebalanceProgress;
use pliantdb_core::GroupId;
use pliantdb_core::admin::rebalance::PlannerState;

use super::{Evidence, Replica, repacks};
use crate::clients::Clients;
use crate::faults::Faults;
use crate::scenario::Clocks;
use crate::world::{SECOND, Time, World};

/// The time allowed for each of these.
pub(crate) const DEADLINE: Time = 60 * SECOND;

/// The time allowed for all databases to accept writes again after the leader stops, under automatic failover.
pub(crate) const FAILOVER_DEADLINE: Time = 34 * SECOND;

/// A missed deadline.
#[derive(Debug, Clone)]
pub struct Stuck {
    /// Whether the cluster had finished bootstrapping.
    is_bootstrapped: bool,
    /// What failed, with a dump of the cluster's state.
    details: String,
}

pub(super) fn check(evidence: &Evidence<'_>) -> Result<(), String> {
    // A leader that needs a lease may legitimately refuse to serve while its clock drifts.
    let is_excused = evidence.clocks == Clocks::Drifting && evidence.has_automatic_failover;
    match evidence.stuck {
        Some(stuck) if !(stuck.is_bootstrapped && is_excused) => Err(stuck.details.clone()),
        _ => Ok(()),
    }
}

/// Whether nothing is in progress.
pub(crate) fn is_cluster_settled(world: &World, clients: &Clients, faults: &Faults) -> bool {
    let is_settled = Faults::meta(world).is_some_and(|(_, meta)| {
        let is_in_place = meta
            .groups()
            .iter()
            .all(|(group, record)| meta.is_in_place(*group, record));
        meta.switch().is_none()
            && is_in_place
            && meta.resharding().transfers.is_empty()
            && has_finished_rebalancing(world, &meta)
            && repacks::have_ended(world, &meta)
    });
    is_settled && clients.are_idle() && !faults.is_replacing() && !world.has_damage()
}

/// Whether the last plan has ended, the planner finds no further move, and every satisfiable rule is satisfied.
fn has_finished_rebalancing(world: &World, meta: &Meta) -> bool {
    let rebalancing = meta.rebalancing();
    if rebalancing.plan.is_some() || !rebalancing.moves.is_empty() {
        return false;
    }
    let is_placed = |record: &GroupRecord| {
        let Some(policy) = record.shard.as_ref().map(|shard| meta.policy(&shard.database)) else {
            return true;
        };
        let has_target = meta.candidates(policy).any(|node| !record.voters.contains(&node));
        !has_target || record.voters.iter().all(|node| policy.allows(*node))
    };
    let is_idle = |progress: RebalanceProgress| {
        progress.state == PlannerState::Balanced || !progress.blocked.is_empty()
    };
    !meta.is_planner_active()
        || (meta.groups().values().all(is_placed) && progress(world).is_some_and(is_idle))
}

/// The meta leader's view of rebalancing.
fn progress(world: &World) -> Option<RebalanceProgress> {
    world.hosts.iter().find_map(|machine| {
        let node = &machine.process.as_ref()?.node;
        node.rebalance_progress(machine.clock.now(world.now()))
    })
}

/// Whether all replicas of each group have the same applied index.
pub(crate) fn have_caught_up(states: &BTreeMap<GroupId, Vec<Replica>>) -> bool {
    states.values().all(|replicas| {
        replicas
            .iter()
            .all(|(_, applied, _)| Some(applied) == replicas.first().map(|(_, first, _)| first))
    })
}

impl Stuck {
    /// A deadline missed during bootstrap.
    pub(crate) fn in_bootstrap(problem: &str, world: &World) -> Self {
        let is_bootstrapped = false;
        Self {
            is_bootstrapped,
            details: describe(problem, world),
        }
    }

    /// A deadline missed after all faults have ended.
    pub(crate) fn in_recovery(problem: &str, world: &World) -> Self {
        let is_bootstrapped = true;
        Self {
            is_bootstrapped,
            details: describe(problem, world),
        }
    }
}

/// Appends a dump of the cluster's state to a failure message.
fn describe(problem: &str, world: &World) -> String {
    let mut details = vec![problem.to_owned()];
    if let Some((_, meta)) = Faults::meta(world) {
        let (mode, switch, epoch, failover) = (meta.mode(), meta.switch(), meta.epoch(), meta.failover());
        details.push(format!("{mode:?} {switch:?} {epoch} {failover:?}"));
        let rebalancing = meta.rebalancing();
        details.push(format!("{:?} {:?}", rebalancing.plan, rebalancing.moves));
        details.push(format!("{:?}", progress(world)));
        details.push(format!(
            "{:?} {:?}",
            meta.resharding().transfers,
            crate::bank::shard_map(&meta).map(|map| map.ranges())
        ));
        for (group, record) in meta.groups() {
            let (voters, learners) = (record.voter_replicas(), record.learner_replicas());
            let (leader, epoch, settled) = (record.leader, record.epoch, record.settled);
            details.push(format!(
                "group {group} {} wants leader {leader}, voters {voters:?} and learners {learners:?} as of \
                 epoch {epoch}, settled {settled}",
                record.incarnation
            ));
        }
    }
    for (host, machine) in world.hosts.iter().enumerate() {
        let node = machine.node;
        let Some(process) = &machine.process else {
            details.push(format!("host {host} {node:?} is down"));
            continue;
        };
        details.push(format!(
            "host {host} {node:?} applied meta up to {}",
            process.node.meta_applied()
        ));
        let (files, reports) = (machine.state.damaged_files(), process.node.damage_reports());
        details.extend(files.iter().map(|file| format!("  has {file:?}")));
        details.extend(reports.map(|(node, report)| format!("  knows of node {node}: {report:?}")));
        for report in process.node.replicas() {
            let (members, epoch) = (&report.config.members, report.config.epoch);
            details.push(format!(
                "  {} {} {} {:?} term {} last {:?} applied {} voters {:?} outgoing {:?} learners {:?} by {epoch} {}",
                report.group,
                report.replica,
                report.incarnation,
                report.role,
                report.term,
                report.last,
                report.applied,
                members.voters,
                members.outgoing,
                members.learners,
                report.halted.unwrap_or_default()
            ));
            if let Some(state) = process.applier.state(report.group) {
                let intents: Vec<_> = state.monitor().status().locks.transactions().collect();
                details.push(format!("    {:?} intents {intents:?}", state.segments()));
            }
        }
    }
    details.join("\n    ")
}
