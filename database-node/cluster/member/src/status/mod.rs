//! Cluster status.

pub(crate) mod events;
pub(crate) mod health;
pub(crate) mod move_log;

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_cluster::meta::{Failover, Guarantee, NodeState, Switch};
use pliantdb_cluster::wire::repair::DamageReport;
use pliantdb_cluster::{META, Meta, Mode, NodeId};
use pliantdb_core::admin::health::Health;
use pliantdb_core::{DatabaseName, GroupId};
use serde::Serialize;

use crate::options::ADDRESS;
use crate::rpc::NodeReport;
use health::group_health;

/// The status of a cluster.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Status {
    /// The cluster ID, as 32 hexadecimal digits.
    pub cluster: String,
    /// The node that produced this status; `None` while it is joining.
    pub node: Option<NodeId>,
    /// The replication mode.
    pub mode: Mode,
    /// The mode or leader switch in progress.
    pub switch: Option<Switch>,
    /// Whether an acknowledged write survives the loss of any minority of its voters.
    pub survives_minorities: bool,
    /// Whether the meta leader responded. If not, its observations of the nodes are missing.
    pub is_supervised: bool,
    /// The number of groups, including the meta group.
    pub groups: usize,
    /// The number of groups observed in their desired configuration.
    pub settled: usize,
    /// The failover policy in one-leader mode.
    pub failover: Failover,
    /// The number of replicas per group in quorum mode.
    pub replication_factor: u8,
    /// The command version that leaders may write.
    pub apply_version: u16,
    pub nodes: Vec<NodeStatus>,
    /// One entry per shard, so a name can repeat.
    pub databases: Vec<DatabaseStatus>,
    /// `None` without the meta leader's observations.
    pub health: Option<Health>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NodeStatus {
    pub node: NodeId,
    pub name: String,
    /// The advertised peer address.
    pub address: Option<String>,
    /// All attributes, including the address.
    pub attributes: BTreeMap<String, String>,
    /// Whether the node is assigned as a voter in any data group.
    pub votes: bool,
    /// The number of data groups that have a replica assigned to the node.
    pub holds: usize,
    /// The node's lifecycle state, which decides whether it should hold data.
    pub state: NodeState,
    /// Time since the meta leader's last contact with the node, or since contact became possible; `None` if unknown.
    pub silent: Option<Duration>,
    /// The number of groups that the node leads, including the meta group.
    pub leads: usize,
    /// The largest lag of its replicas behind their leaders, in log entries.
    pub lag: Option<u64>,
    /// Halted replicas, by group, with the reason.
    pub halted: Vec<(GroupId, String)>,
    /// Its damaged replicas, and their repair.
    pub damage: Option<DamageReport>,
}

/// The replication state of one shard of a database.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct DatabaseStatus {
    pub name: DatabaseName,
    pub group: GroupId,
    /// The desired leader.
    pub leader: NodeId,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    /// Whether the group was observed in its desired configuration.
    pub is_settled: bool,
    /// The number of forced failovers. Each may have lost unreplicated writes.
    pub forced: u32,
    /// Whether a forced failover awaits confirmation. The database serves no requests until then.
    pub is_forcing: bool,
}

/// Combines the local metadata with the meta leader's observations.
pub(crate) fn status(meta: &Meta, own: Option<NodeId>, reports: Option<&[NodeReport]>) -> Status {
    let shards = || meta.groups().iter().filter(|(group, _)| **group != META);
    let nodes = meta.nodes().iter().map(|(node, record)| {
        let node_report = reports.and_then(|reports| reports.iter().find(|reports| reports.node == *node));
        let reported = node_report
            .map(|report| report.replicas.as_slice())
            .unwrap_or_default();
        let replicas: Vec<_> = reported
            .iter()
            .filter(|replica| is_current(meta, replica))
            .collect();
        NodeStatus {
            node: *node,
            name: record.name.clone(),
            address: record.attributes.get(ADDRESS).cloned(),
            attributes: meta.attributes(*node),
            votes: shards().any(|(_, group)| group.voters.contains(node)),
            holds: shards()
                .filter(|(_, group)| meta.is_assigned(group, *node))
                .count(),
            state: record.state,
            silent: node_report.map(|report| report.since_last_contact),
            leads: replicas.iter().filter(|replica| is_leader(meta, replica)).count(),
            // Any node that has reported includes at least its meta group replica.
            lag: (!reported.is_empty()).then(|| lag(meta, reports, *node, &replicas)),
            halted: replicas
                .iter()
                .filter_map(|replica| Some((replica.group, replica.halted.clone()?)))
                .collect(),
            damage: None,
        }
    });
    let databases = meta.shards().filter_map(|(group, record, _)| {
        let group = &group;
        let voters = record.voters.iter().copied();
        let learners = meta.assigned_replicas(record).map(|replica| replica.node());
        Some(DatabaseStatus {
            name: record.shard.as_ref()?.database.clone(),
            group: *group,
            leader: record.leader,
            voters: voters.collect(),
            learners: learners.filter(|node| !record.voters.contains(node)).collect(),
            is_settled: meta.is_in_place(*group, record),
            forced: record.incarnation.predecessor_count(),
            is_forcing: record.unconfirmed().is_some(),
        })
    });
    Status {
        cluster: format!("{:032x}", meta.cluster()),
        node: own,
        mode: meta.mode(),
        switch: meta.switch(),
        survives_minorities: meta.guarantee() == Guarantee::Majority,
        is_supervised: reports.is_some(),
        groups: meta.groups().len(),
        settled: meta
            .groups()
            .iter()
            .filter(|(group, record)| meta.is_in_place(**group, record))
            .count(),
        failover: meta.failover(),
        replication_factor: meta.replication_factor(),
        apply_version: meta.apply_version(),
        nodes: nodes.collect(),
        databases: databases.collect(),
        health: reports.map(|reports| health(meta, reports)),
    }
}

fn health(meta: &Meta, reports: &[NodeReport]) -> Health {
    let nodes = reports
        .iter()
        .map(|report| (report.node, report.since_last_contact, report.replicas.as_slice()));
    let mut unhealthy = group_health(meta, nodes);
    unhealthy.retain(|group| !group.is_healthy());
    Health {
        complete: meta.nodes().keys().eq(reports.iter().map(|report| &report.node)),
        unhealthy,
    }
}

type Replica = pliantdb_cluster::wire::ReplicaReport;

fn is_leader(meta: &Meta, replica: &Replica) -> bool {
    let record = meta.group(replica.group);
    replica.role == pliantdb_cluster::membership::Role::Leader
        && replica.halted.is_none()
        && record.is_some_and(|record| record.incarnation == replica.incarnation)
}

/// Whether the replica is still assigned to its node. The last report of a removed replica lingers.
fn is_current(meta: &Meta, replica: &Replica) -> bool {
    let record = meta.group(replica.group);
    let wanted = record.and_then(|record| record.replicas.get(&replica.replica.node()));
    wanted == Some(&replica.replica)
}

/// The largest lag among the replicas assigned to a node. A replica missing from `reported` counts as empty.
fn lag(meta: &Meta, reports: Option<&[NodeReport]>, node: NodeId, reported: &[&Replica]) -> u64 {
    let held = meta
        .groups()
        .iter()
        .filter(|(_, record)| meta.is_assigned(record, node))
        // Restarts wait for lagging nodes, and must wait neither for the next window nor for a read replica.
        .filter(|(group, _)| !meta.is_suspended_on(**group, node) && !meta.is_read_replica(**group, node));
    let lags = held.map(|(group, _)| {
        let own = reported.iter().filter(|replica| replica.group == *group);
        let applied = own.map(|replica| replica.applied).min().unwrap_or(0);
        let all = reports
            .into_iter()
            .flatten()
            .flat_map(|reports| &reports.replicas);
        let leader = all
            .filter(|other| other.group == *group && is_leader(meta, other))
            .max_by_key(|leader| leader.term);
        leader.map_or(0, |leader| leader.last.index.saturating_sub(applied))
    });
    lags.max().unwrap_or(0)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use pliantdb_cluster::membership::Role;
    use pliantdb_cluster::membership::{GroupConfig, Members};
    use pliantdb_cluster::meta::{MetaCommand, NodeRecord};
    use pliantdb_cluster::{EntryId, Epoch, Incarnation, ReplicaId};
    use pliantdb_core::SlotCount;

    use super::*;

    pub(crate) fn report(generation: u32, role: Role, last: u64, applied: u64) -> Replica {
        Replica {
            group: META,
            replica: ReplicaId::new(NodeId::FIRST, generation),
            incarnation: Incarnation::FIRST,
            term: 1,
            role,
            last: EntryId { term: 1, index: last },
            applied,
            config: GroupConfig {
                incarnation: Incarnation::FIRST,
                members: Members::default(),
                epoch: Epoch::default(),
                changed_at: 0,
            },
            is_installing: false,
            fork: None,
            is_superseded: false,
            halted: Some("stopped".to_owned()).filter(|_| generation > 1),
        }
    }

    pub(crate) fn bootstrapped() -> Meta {
        let first_node = NodeRecord {
            name: "first".to_owned(),
            token: 1,
            attributes: BTreeMap::new(),
            state: NodeState::Active,
            apply_version: 1,
        };
        Meta::bootstrap(1, first_node)
    }

    #[test]
    fn missing_replica_lags_by_the_whole_log() {
        let mut meta = bootstrapped();
        let create = MetaCommand::CreateDatabase {
            name: "shop".parse().unwrap(),
            slots: SlotCount::default(),
        };
        let add = MetaCommand::AddNode {
            name: "second".to_owned(),
            token: 2,
            attributes: BTreeMap::new(),
            apply_version: 1,
        };
        meta.apply(&create, 2).unwrap();
        meta.apply(&add, 3).unwrap();
        let seen = |node, role, groups| NodeReport {
            node,
            since_last_contact: Duration::ZERO,
            replicas: Vec::from_iter(meta.groups().iter().take(groups).map(|(group, record)| Replica {
                group: *group,
                replica: record.replicas[&node],
                ..report(1, role, 9, 9)
            })),
        };
        let lag_with = |groups| {
            let seen = [
                seen(NodeId::FIRST, Role::Leader, 2),
                seen(NodeId::new(2), Role::Follower, groups),
            ];
            status(&meta, None, Some(&seen)).nodes[1].lag
        };
        // The node reports no replica, only the meta group, and both groups.
        assert_eq!([0, 1, 2].map(lag_with), [None, Some(9), Some(0)]);
    }

    #[test]
    fn removed_replicas_are_ignored() {
        let meta = bootstrapped();
        let seen = |generation| {
            let (leader, old) = (
                report(1, Role::Leader, 9, 9),
                report(generation, Role::Follower, 4, 4),
            );
            let since_last_contact = Duration::ZERO;
            let replicas = vec![leader, old];
            [NodeReport {
                node: NodeId::FIRST,
                since_last_contact,
                replicas,
            }]
        };
        let of = |generation| status(&meta, None, Some(&seen(generation))).nodes.remove(0);
        assert_eq!((of(1).lag, of(1).leads, of(1).halted.len()), (Some(5), 1, 0));
        assert_eq!((of(2).lag, of(2).leads, of(2).halted.len()), (Some(0), 1, 0));
    }
}
