//! Cluster status fixtures.

use std::collections::BTreeMap;

use pliantdb_core::admin::health::{GroupHealth, Health};
use pliantdb_core::admin::{ClusterStatus, Failover, FailoverPolicy, Mode, NodeState, NodeStatus, Role};

use crate::nodes::NodeReport;

/// A healthy cluster in one-leader mode.
pub fn status(leader: &str, nodes: &[&str]) -> ClusterStatus {
    ClusterStatus {
        cluster: "c1".into(),
        node: nodes.first().map(ToString::to_string),
        mode: Mode::OneLeader,
        leader: Some(leader.into()),
        survives_minorities: false,
        supervised: true,
        switch: None,
        groups: 2,
        settled: 2,
        failover: Failover {
            policy: FailoverPolicy::Manual,
            delay: None,
        },
        replication_factor: 3,
        apply_version: pliantdb_core::APPLY_VERSION,
        disk_full: false,
        nodes: nodes.iter().map(|name| node(name, *name == leader)).collect(),
        databases: Vec::new(),
        health: None,
        restoring: Vec::new(),
        upgrade_pending: None,
        integrity: Default::default(),
    }
}

/// A healthy cluster in quorum mode.
pub fn quorum(nodes: &[&str]) -> ClusterStatus {
    ClusterStatus {
        mode: Mode::Quorum,
        leader: None,
        survives_minorities: true,
        ..status("", nodes)
    }
}

/// The reports of members that all see this status.
pub fn reports(status: &ClusterStatus) -> BTreeMap<String, NodeReport> {
    let report = |node: &NodeStatus| (node.name.clone(), NodeReport::Member(Box::new(status.clone())));
    status.nodes.iter().map(report).collect()
}

/// A shard of the database `orders` that should have three voters.
pub fn shard(healthy: &[&str], behind: &[&str]) -> GroupHealth {
    let names = |nodes: &[&str]| nodes.iter().map(ToString::to_string).collect();
    GroupHealth {
        database: "orders".parse().ok(),
        slots: "4-7".into(),
        has_quorum: healthy.len() >= 2,
        has_leader: healthy.len() >= 2,
        desired: 3,
        healthy: names(healthy),
        behind: names(behind),
        spare: healthy.len() as i32 - 2,
    }
}

/// The reports of members that all see this status and these unhealthy groups.
pub fn reports_with(status: &ClusterStatus, unhealthy: &[GroupHealth]) -> BTreeMap<String, NodeReport> {
    let mut reports = reports(status);
    for report in reports.values_mut() {
        if let NodeReport::Member(status) = report {
            status.health = Some(Health {
                complete: true,
                unhealthy: unhealthy.into(),
            });
        }
    }
    reports
}

/// Makes a member report that its disk is full.
pub fn fill_disk(reports: &mut BTreeMap<String, NodeReport>, node: &str) {
    let Some(NodeReport::Member(status)) = reports.get_mut(node) else {
        panic!("{node} is not a member");
    };
    status.disk_full = true;
}

fn node(name: &str, leads: bool) -> NodeStatus {
    NodeStatus {
        id: format!("n-{name}"),
        name: name.into(),
        role: if leads { Role::Leader } else { Role::Replica },
        state: NodeState::Active,
        address: Some(format!("{name}:6482")),
        http: None,
        quic: None,
        fingerprint: None,
        version: Some("1.2.3".into()),
        attributes: [("zone".to_string(), "z1".to_string())].into(),
        silent_seconds: Some(0.1),
        leads: usize::from(leads),
        holds: 1,
        lag: Some(0),
        halted: Vec::new(),
        damage: None,
    }
}
