//! Cluster changes that take precedence over a plan. Pure.
//!
//! None of these checks may depend on lag or on unsettled groups: a running move causes both, and would revoke its own
//! permit.

use std::collections::BTreeSet;

use pliant_crds::{Mode, OperationKind, PendingOperation, PliantCluster};
use pliantdb_core::admin::{self, ClusterStatus, NodeState};

use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan::{release, rollout};
use crate::controllers::cluster::reconcile_result::{Problem, ReconcileResult};
use crate::runtime::names;

/// Why no plan may run now, if there is a reason.
pub(super) fn reason(
    cluster: &PliantCluster,
    observed: &Observed,
    members: &ClusterStatus,
    result: &ReconcileResult,
) -> Option<&'static str> {
    // An operation that waits for its own window is not due yet.
    let waiting: &[PendingOperation] = match (&result.cluster, &cluster.status) {
        (Some(found), _) => &found.windows.pending,
        (None, Some(status)) => &status.pending_operations,
        (None, None) => &[],
    };
    let mode_differs = (cluster.spec.desired_mode() == Mode::Quorum) != (members.mode == admin::Mode::Quorum);
    let switch_waits = waiting
        .iter()
        .any(|operation| operation.kind == OperationKind::ModeSwitch);
    let restart_is_due = observed.sets.iter().any(|(name, set)| {
        let waits = |operation: &PendingOperation| release::is_upgrade_of(name, &operation.name);
        rollout::old_pods(set).next().is_some() && !waiting.iter().any(waits)
    });
    if cluster.spec.paused {
        Some("waiting: spec.paused is true")
    } else if result.cluster.is_none() && matches!(result.problem, Some(Problem::InvalidSpec(_))) {
        Some("waiting for a valid spec; see the Degraded condition")
    } else if is_scaling(cluster, observed, members) {
        Some("waiting for scaling to finish")
    } else if members.switch.is_some() || (mode_differs && !switch_waits) {
        Some("waiting for the mode switch to finish")
    } else if restart_is_due {
        Some("waiting for the rolling restart to finish")
    } else {
        None
    }
}

fn is_scaling(cluster: &PliantCluster, observed: &Observed, members: &ClusterStatus) -> bool {
    let sets = observed.desired_sets(cluster);
    let desired = sets
        .iter()
        .flat_map(|(set, nodes)| (0..*nodes).map(|ordinal| names::pod(set, ordinal)));
    let present: BTreeSet<String> = members.nodes.iter().map(|node| node.name.clone()).collect();
    present != desired.collect() || members.nodes.iter().any(|node| node.state == NodeState::Draining)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::cluster::observe::fetch::NodeSet;
    use crate::controllers::cluster::plan::samples::quorum;
    use crate::controllers::cluster::rebalance::samples;
    use crate::controllers::cluster::reconcile_result::Activity;
    use serde_json::{Value, json};

    /// For three nodes in the middle of a move.
    fn held(spec: Value, waiting: Value, observed: &Observed) -> Option<&'static str> {
        let mut cluster = samples::cluster(spec);
        cluster.status = serde_json::from_value(json!({"pendingOperations": waiting})).expect("a status");
        let mut members = quorum(&["shop-0", "shop-1", "shop-2"]);
        members.settled -= 1;
        members.nodes[2].lag = Some(1_000_000);
        reason(
            &cluster,
            observed,
            &members,
            &ReconcileResult::new(Activity::Idle),
        )
    }

    fn waiting(name: &str, kind: &str) -> Value {
        json!([{"name": name, "kind": kind, "reason": "", "expectedSeconds": 60}])
    }

    #[test]
    fn scaling_pausing_and_a_due_switch_hold_a_plan_but_its_own_moves_do_not() {
        let held = |spec, waiting| held(spec, waiting, &Observed::default());
        assert_eq!(held(json!({"nodes": 3, "mode": "Quorum"}), json!([])), None);
        for (spec, part) in [
            (json!({"nodes": 5, "mode": "Quorum"}), "scaling"),
            (json!({"nodes": 3, "mode": "Quorum", "paused": true}), "paused"),
            (json!({"nodes": 3, "mode": "OneLeader"}), "mode switch"),
        ] {
            assert!(
                held(spec, json!([])).is_some_and(|reason| reason.contains(part)),
                "{part}"
            );
        }
        assert_eq!(
            held(
                json!({"nodes": 3, "mode": "OneLeader"}),
                waiting("mode-switch", "ModeSwitch")
            ),
            None
        );
    }

    #[test]
    fn a_restart_holds_a_plan_unless_it_waits_for_a_window() {
        let stateful_set = json!({"metadata": {}, "status": {"replicas": 3, "updateRevision": "new"}});
        let pods = json!([{"metadata": {"labels": {"controller-revision-hash": "old"}}}]);
        let set = NodeSet {
            stateful_set: serde_json::from_value(stateful_set).expect("a StatefulSet"),
            pods: serde_json::from_value(pods).expect("pods"),
            ..NodeSet::default()
        };
        let observed = Observed {
            sets: [("shop".to_owned(), set)].into(),
            ..Observed::default()
        };
        let held = |waiting| held(json!({"nodes": 3, "mode": "Quorum"}), waiting, &observed);
        assert!(held(json!([])).is_some_and(|reason| reason.contains("restart")));
        assert_eq!(held(waiting("upgrade-shop-1-0a1b2c3d", "Upgrade")), None);
    }
}
