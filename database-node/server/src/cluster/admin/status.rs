//! Converts the cluster status to the admin API's types.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use pliantdb_cluster::wire::MESSAGE_LEVEL;
use pliantdb_cluster::wire::repair::{DamageReport, RepairPhase};
use pliantdb_cluster::{Mode, NodeId, meta};
use pliantdb_cluster_member::{ADDRESS, DatabaseStatus, Status};
use pliantdb_core::admin::damage::{Damage, RepairState};
use pliantdb_core::{DatabaseName, GroupId, admin};

use super::{FINGERPRINT, HTTP, QUIC, SCHEMAS, VERSION};

struct Names(BTreeMap<NodeId, String>);

impl Names {
    fn of(&self, node: NodeId) -> String {
        self.0.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    fn all<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<String> {
        nodes.into_iter().map(|node| self.of(*node)).collect()
    }
}

fn damage(report: DamageReport, databases: &BTreeMap<GroupId, DatabaseName>) -> Damage {
    let (repair, blocked_by) = match report.phase {
        RepairPhase::AwaitsUpgrade => (RepairState::AwaitsUpgrade, None),
        RepairPhase::AwaitsReplicas(group) => (RepairState::AwaitsReplicas, databases.get(&group)),
        RepairPhase::NoIntactCopy(group) => (RepairState::NoIntactCopy, databases.get(&group)),
        RepairPhase::SoleCopy(group) => (RepairState::SoleCopy, databases.get(&group)),
        RepairPhase::Disputed(group) => (RepairState::Disputed, databases.get(&group)),
        RepairPhase::Verifying => (RepairState::Verifying, None),
        RepairPhase::Rebuilding => (RepairState::Rebuilding, None),
    };
    let names: BTreeSet<_> = report
        .replicas
        .iter()
        .filter_map(|(group, _)| databases.get(group))
        .collect();
    Damage {
        databases: names.into_iter().cloned().collect(),
        reason: report.reason,
        repair,
        blocked_by: blocked_by.cloned(),
    }
}

pub(super) fn to_admin_status(status: Status, disk_full: bool) -> admin::ClusterStatus {
    let nodes = status.nodes.iter();
    let names = Names(nodes.map(|node| (node.node, node.name.clone())).collect());
    let (mode, leader) = mode(status.mode, &names);
    let databases: BTreeMap<_, _> = status
        .databases
        .iter()
        .map(|database| (database.group, database.name.clone()))
        .collect();
    let switch = status.switch.map(|switch| {
        let (to, leader) = self::mode(switch.to, &names);
        admin::Switch {
            id: switch.id.get(),
            to,
            leader,
            phase: if switch.is_aborting {
                admin::SwitchPhase::Aborting
            } else {
                admin::SwitchPhase::Running
            },
        }
    });
    let leading = match status.mode {
        Mode::OneLeader { leader } => Some(leader),
        Mode::Quorum => None,
    };
    let nodes = status.nodes.into_iter().map(|mut node| {
        node.attributes.remove(ADDRESS);
        node.attributes.remove(MESSAGE_LEVEL.0);
        node.attributes.remove(SCHEMAS);
        node.attributes.remove(meta::MANAGED);
        node.attributes.remove(meta::KERNEL);
        node.attributes.remove(meta::AUTHENTICATES);
        node.attributes.remove(meta::ALLOWS_UNENCRYPTED);
        let [http, quic, fingerprint, version] =
            [HTTP, QUIC, FINGERPRINT, VERSION].map(|name| node.attributes.remove(name));
        admin::NodeStatus {
            id: node.node.to_string(),
            role: match node.votes {
                _ if Some(node.node) == leading => admin::Role::Leader,
                true => admin::Role::Voter,
                false => admin::Role::Replica,
            },
            state: match node.state {
                meta::NodeState::Active => admin::NodeState::Active,
                meta::NodeState::Draining => admin::NodeState::Draining,
            },
            name: node.name,
            address: node.address,
            http,
            quic,
            fingerprint,
            version,
            attributes: node.attributes,
            silent_seconds: node.silent.map(|silent| silent.as_secs_f64()),
            leads: node.leads,
            holds: node.holds,
            lag: node.lag,
            damage: node.damage.map(|report| damage(report, &databases)),
            halted: node
                .halted
                .into_iter()
                .map(|(group, reason)| admin::Halted {
                    database: databases.get(&group).cloned(),
                    reason,
                })
                .collect(),
        }
    });
    admin::ClusterStatus {
        cluster: status.cluster,
        node: status.node.map(|node| names.of(node)),
        mode,
        leader,
        survives_minorities: status.survives_minorities,
        supervised: status.is_supervised,
        switch,
        groups: status.groups,
        settled: status.settled,
        failover: failover(status.failover),
        replication_factor: status.replication_factor,
        apply_version: status.apply_version,
        disk_full,
        nodes: nodes.collect(),
        databases: summarize(&status.databases, &names),
        health: status.health,
        restoring: Vec::new(),
        upgrade_pending: None,
        integrity: Default::default(),
    }
}

/// Merges the shards of each database, because consumers count databases and look them up by name.
fn summarize(shards: &[DatabaseStatus], names: &Names) -> Vec<admin::DatabaseStatus> {
    let mut by_name: BTreeMap<_, Vec<&DatabaseStatus>> = BTreeMap::new();
    for shard in shards {
        by_name.entry(&shard.name).or_default().push(shard);
    }
    // The databases stay in the order of their creation.
    let summaries = shards.iter().filter_map(|first| {
        let shards = by_name.remove(&first.name)?;
        let voters: BTreeSet<NodeId> = shards.iter().flat_map(|shard| &shard.voters).copied().collect();
        let learners: BTreeSet<NodeId> = shards.iter().flat_map(|shard| &shard.learners).copied().collect();
        Some(admin::DatabaseStatus {
            name: first.name.clone(),
            leader: names.of(first.leader),
            voters: names.all(&voters),
            replicas: names.all(learners.difference(&voters)),
            settled: shards.iter().all(|shard| shard.is_settled),
            forced: shards.iter().map(|shard| shard.forced).sum(),
            forcing: shards.iter().any(|shard| shard.is_forcing),
        })
    });
    summaries.collect()
}

fn mode(mode: Mode, names: &Names) -> (admin::Mode, Option<String>) {
    match mode {
        Mode::OneLeader { leader } => (admin::Mode::OneLeader, Some(names.of(leader))),
        Mode::Quorum => (admin::Mode::Quorum, None),
    }
}

fn failover(failover: meta::Failover) -> admin::Failover {
    match failover {
        meta::Failover::Manual => admin::Failover {
            policy: admin::FailoverPolicy::Manual,
            delay: None,
        },
        meta::Failover::Automatic { delay } => admin::Failover {
            policy: admin::FailoverPolicy::Automatic,
            delay: Some(format!(
                "{:#}",
                SignedDuration::try_from(delay).unwrap_or_default()
            )),
        },
    }
}
