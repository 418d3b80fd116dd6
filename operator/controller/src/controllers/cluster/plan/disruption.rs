//! Decides whether a node may stop without costing a group its majority. Pure.
//!
//! The PodDisruptionBudget allows one eviction while all other pods are ready. That suffices for a restart, because a node is
//! ready only once its replicas have caught up. But a node with a new volume is ready before its former replicas are rebuilt,
//! possibly on other nodes. The operator closes the budget for that time. It does so before it joins such a node, so there
//! is no gap, even if the operator stops.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliantdb_core::admin::Mode;
use pliantdb_core::admin::health::GroupHealth;

use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::observe::pods;
use crate::controllers::cluster::plan;
use crate::nodes::NodeReport;

/// Whether the nodes' PodDisruptionBudget must allow no eviction. An unready pod alone is no reason, because a closed
/// budget would also prevent the eviction of that pod.
pub fn blocks_evictions(observed: &Observed) -> bool {
    // An evicted node would not start again.
    if observed.master_key.conflict.is_some() && observed.pods().any(pods::is_running) {
        return true;
    }
    let is_closed = observed.is_budget_closed == Some(true);
    let Some(status) = plan::cluster_status(&observed.nodes) else {
        return is_closed;
    };
    if status.nodes.len() == 1 && observed.pods().count() <= 1 {
        return false;
    }
    if observed
        .nodes
        .values()
        .any(|report| matches!(report, NodeReport::Uninitialized { .. }))
    {
        return true;
    }
    let is_serving = |node: &str| {
        observed
            .pods()
            .any(|pod| pod.name_any() == node && pods::is_serving(pod))
    };
    let is_joining =
        |pod: &Pod| pods::is_running(pod) && status.nodes.iter().all(|node| node.name != pod.name_any());
    match &status.health {
        Some(health) if status.mode == Mode::Quorum && status.switch.is_none() => {
            let is_at_risk = |group: &GroupHealth| {
                let returning = group.behind.iter().filter(|node| !is_serving(node));
                group.spare + (returning.count() as i32) < 1
            };
            health.unhealthy.iter().any(is_at_risk) || (is_closed && !health.complete)
        }
        // There is no health report without a meta leader, and a sole leader can be replaced only in a settled cluster.
        _ if is_closed && observed.pods().any(is_joining) => true,
        _ if status.nodes.iter().all(|node| is_serving(&node.name)) => {
            !plan::is_settled(status) || !status.nodes.iter().all(plan::has_caught_up)
        }
        _ => is_closed && !plan::is_settled(status),
    }
}

/// A group that would lose its majority if `node` stopped. A sole leader does not count: it transfers leadership.
pub fn dependent_group<'a>(reports: &'a BTreeMap<String, NodeReport>, node: &str) -> Option<&'a GroupHealth> {
    let mut unhealthy = plan::cluster_status(reports)?.unhealthy().iter();
    unhealthy.find(|group| {
        group.desired > 1
            && group.has_quorum
            && group.spare < 1
            && group.healthy.iter().any(|voter| voter == node)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::controllers::cluster::observe::fetch::NodeSet;
    use crate::controllers::cluster::plan::samples::{quorum, reports, reports_with, shard, status};

    const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];

    fn blocks(nodes: BTreeMap<String, NodeReport>, unready: &[&str], is_closed: bool) -> bool {
        let pods = nodes.keys().map(|name| {
            let ready = if unready.contains(&name.as_str()) { "False" } else { "True" };
            let pod = json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            serde_json::from_value(pod).expect("a Pod")
        });
        let set = NodeSet {
            pods: pods.collect(),
            ..NodeSet::default()
        };
        blocks_evictions(&Observed {
            sets: [("shop".into(), set)].into(),
            nodes,
            is_budget_closed: Some(is_closed),
            ..Observed::default()
        })
    }

    #[test]
    fn budget_is_closed_from_a_lost_volume_until_the_repair_ends() {
        let mut lost = reports_with(&quorum(&NODES), &[]);
        lost.insert("c".into(), NodeReport::Uninitialized { has_databases: false });
        assert!(blocks(lost, &["c"], false));
        let repairing = || reports_with(&quorum(&NODES), &[shard(&["a", "b"], &[])]);
        for unready in [&["c"][..], &[], &["e"]] {
            assert!(blocks(repairing(), unready, false), "{unready:?}");
        }
        assert!(!blocks(reports_with(&quorum(&NODES), &[]), &[], true));
    }

    #[test]
    fn unreachable_voter_closes_the_budget_only_while_its_pod_is_ready() {
        let nodes = || reports_with(&quorum(&NODES), &[shard(&["a", "b"], &["c"])]);
        assert!(blocks(nodes(), &[], false));
        assert!(!blocks(nodes(), &["c"], true));
    }

    #[test]
    fn last_replica_of_a_leaderless_shard_is_protected() {
        assert!(blocks(
            reports_with(&quorum(&NODES), &[shard(&["a"], &[])]),
            &[],
            false
        ));
    }

    #[test]
    fn unknown_health_never_opens_the_budget() {
        let mut incomplete = reports_with(&quorum(&NODES), &[]);
        if let Some(NodeReport::Member(status)) = incomplete.get_mut("a") {
            status.health.as_mut().expect("health").complete = false;
        }
        let unreachable = NODES.map(|name| (name.to_owned(), NodeReport::Unreachable(String::new())));
        for nodes in [incomplete, unreachable.into()] {
            assert!(blocks(nodes.clone(), &[], true) && !blocks(nodes, &[], false));
        }
    }

    #[test]
    fn older_nodes_and_one_leader_mode_need_a_settled_cluster() {
        for mut status in [quorum(&NODES), status("a", &NODES)] {
            assert!(!blocks(reports(&status), &[], true));
            status.settled -= 1;
            assert!(blocks(reports(&status), &[], false));
        }
        let mut single = status("a", &["a"]);
        single.settled -= 1;
        assert!(!blocks(reports(&single), &[], true));
    }
}
