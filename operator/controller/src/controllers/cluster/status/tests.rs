//! The conditions of healthy and unhealthy clusters.

use super::mode::quorum_risk;
use super::*;
use crate::controllers::cluster::observe::fetch::{NodeSet, ScheduledPod};
use crate::controllers::cluster::plan::ModeState;
use crate::controllers::cluster::reconcile_result::{Activity, ClusterReport, Problem};
use crate::nodes::NodeReport;
use crate::samples;
use serde_json::json;

fn observed(ready: bool) -> Observed {
    let ready = if ready { "True" } else { "False" };
    let set = NodeSet {
        stateful_set: serde_json::from_value(json!({
            "metadata": {"name": "shop", "ownerReferences": [
                {"apiVersion": "x", "kind": "x", "name": "shop", "uid": "u-1", "controller": true}
            ]},
            "spec": {"selector": {}, "template": {"spec": {"containers": [{"name": "node", "image": "i:1"}]}}},
            "status": {"replicas": 1}
        }))
        .expect("a StatefulSet"),
        pods: serde_json::from_value(json!([{
            "metadata": {"name": "shop-0"},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}
        }]))
        .expect("pods"),
        ..NodeSet::default()
    };
    Observed {
        sets: [("shop".to_string(), set)].into(),
        ..Observed::default()
    }
}

fn report(
    cluster: &PliantCluster,
    observed: &Observed,
    result: &ReconcileResult,
    second: i64,
) -> PliantClusterStatus {
    let now = Timestamp::from_second(second).expect("a time");
    status(
        cluster,
        observed,
        result,
        StatusParts::default(),
        "http://shop".into(),
        now,
    )
}

/// The status of a cluster whose node is ready.
fn report_parts(
    cluster: &PliantCluster,
    result: &ReconcileResult,
    parts: StatusParts<'_>,
) -> PliantClusterStatus {
    status(
        cluster,
        &observed(true),
        result,
        parts,
        "http://shop".into(),
        Timestamp::UNIX_EPOCH,
    )
}

fn rebalancing(rebalance: Option<&Report>) -> StatusParts<'_> {
    StatusParts {
        sizing: None,
        restore: None,
        rebalance,
    }
}

fn reason(status: &PliantClusterStatus, type_: ConditionType) -> (String, String) {
    let condition = status
        .conditions
        .iter()
        .find(|found| found.type_ == type_.to_string())
        .expect("present");
    (condition.status.clone(), condition.reason.clone())
}

fn found(status: &str, reason: &str) -> (String, String) {
    (status.into(), reason.into())
}

#[test]
fn idle_cluster_keeps_an_identical_status() {
    let mut cluster = samples::cluster();
    let first = report(
        &cluster,
        &observed(true),
        &ReconcileResult::new(Activity::Idle),
        1,
    );
    assert_eq!(reason(&first, ConditionType::Ready), found("True", "NodesReady"));
    assert_eq!(
        reason(&first, ConditionType::Progressing),
        found("False", "UpToDate")
    );
    assert_eq!(
        reason(&first, ConditionType::Degraded),
        found("False", "AsExpected")
    );
    assert_eq!(
        (first.nodes, first.ready_nodes, first.image.as_deref()),
        (1, 1, Some("i:1"))
    );
    cluster.status = Some(first.clone());
    assert_eq!(
        report(
            &cluster,
            &observed(true),
            &ReconcileResult::new(Activity::Idle),
            999
        ),
        first
    );
}

#[test]
fn unhealthy_shards_are_named_although_all_pods_are_ready() {
    use plan::samples::{quorum, reports_with, shard};
    let conditions = |nodes| {
        let observed = Observed {
            nodes,
            ..observed(true)
        };
        let status = report(
            &samples::cluster(),
            &observed,
            &ReconcileResult::new(Activity::Idle),
            1,
        );
        let reasons = [ConditionType::Ready, ConditionType::Degraded].map(|type_| reason(&status, type_).1);
        (reasons, status.conditions[2].message.clone())
    };
    let mut nodes = quorum(&["a", "b", "c"]);
    let (reasons, message) = conditions(reports_with(
        &nodes,
        &[shard(&["a"], &[]), shard(&["a", "b"], &[])],
    ));
    assert_eq!(reasons, ["ShardsUnavailable"; 2]);
    for part in [
        "orders (slots 4-7, 1 of 3 voters)",
        "lost-quorum.md",
        "2 of 3",
        "under-replicated-shards.md",
    ] {
        assert!(message.contains(part), "{message}");
    }
    for (seconds, degraded) in [(10.0, "AsExpected"), (70.0, "ShardsUnderReplicated")] {
        nodes.nodes[2].silent_seconds = Some(seconds);
        assert_eq!(
            conditions(reports_with(&nodes, &[shard(&["a", "b"], &["c"])])).0,
            ["NodesReady", degraded]
        );
    }
    nodes.supervised = false;
    assert_eq!(conditions(plan::samples::reports(&nodes)).0, ["QuorumLost"; 2]);
}

#[test]
fn lost_quorum_is_reported_although_no_pod_becomes_ready() {
    let mut nodes = plan::samples::quorum(&["shop-0", "shop-1", "shop-2"]);
    nodes.supervised = false;
    let mut observed = Observed {
        nodes: plan::samples::reports(&nodes),
        ..observed(false)
    };
    let pod = serde_json::from_value(samples::unready_pod(0, 0)).expect("a pod");
    observed.sets.get_mut("shop").expect("a set").pods = vec![pod];
    for (second, degraded) in [(30, "AsExpected"), (60, "QuorumLost")] {
        let result = ReconcileResult::new(Activity::Idle);
        let status = report(&samples::cluster(), &observed, &result, second);
        assert_eq!(reason(&status, ConditionType::Degraded).1, degraded);
    }
}

#[test]
fn copied_forced_promotion_is_refused_even_while_paused() {
    let mut cluster = samples::cluster();
    let promotion = json!({"request": "r1", "node": "shop-1", "force": "AcceptSplitBrain"});
    cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    let mut observed = observed(true);
    let waiting = report(&cluster, &observed, &ReconcileResult::new(Activity::Paused), 1);
    assert_eq!((waiting.cluster, waiting.promotion), (None, None));
    let member = NodeReport::Member(Box::new(plan::samples::status("shop-0", &["shop-0", "shop-1"])));
    observed.nodes = [("shop-1".to_string(), member)].into();
    let found = report(&cluster, &observed, &ReconcileResult::new(Activity::Paused), 2);
    assert!(found.cluster.is_some());
    let promotion = found.promotion.expect("a promotion status");
    assert_eq!(promotion.phase, pliant_crds::PromotionPhase::Refused);
}

#[test]
fn transition_time_changes_only_with_the_status() {
    let mut cluster = samples::cluster();
    cluster.status = Some(report(
        &cluster,
        &observed(true),
        &ReconcileResult::new(Activity::Idle),
        1,
    ));
    let second = report(
        &cluster,
        &observed(false),
        &ReconcileResult::new(Activity::Idle),
        2,
    );
    let ready = &second.conditions[0];
    assert_eq!(
        (ready.status.as_str(), ready.last_transition_time.0.as_second()),
        ("False", 2)
    );
    assert_eq!(second.conditions[2].last_transition_time.0.as_second(), 1);
    assert_eq!(
        reason(&second, ConditionType::Progressing),
        found("True", "WaitingForNodes")
    );
}

#[test]
fn an_invalid_spec_names_every_field_and_leaves_the_nodes_ready() {
    let cluster = samples::cluster();
    let errors = vec![
        super::super::validate::FieldError {
            field: "spec.a".into(),
            problem: "is wrong".into(),
        },
        super::super::validate::FieldError {
            field: "spec.b".into(),
            problem: "is too".into(),
        },
    ];
    let status = report(&cluster, &observed(true), &ReconcileResult::invalid(errors), 1);
    assert_eq!(reason(&status, ConditionType::Ready), found("True", "NodesReady"));
    assert_eq!(
        reason(&status, ConditionType::Degraded),
        found("True", "InvalidSpec")
    );
    assert_eq!(status.conditions[2].message, "spec.a: is wrong; spec.b: is too");
}

#[test]
fn unobserved_stateful_set_generation_is_progressing_but_no_restart() {
    let mut observed = observed(true);
    for set in observed
        .sets
        .values_mut()
        .filter_map(|set| set.stateful_set.as_mut())
    {
        set.metadata.generation = Some(2);
    }
    let status = report(
        &samples::cluster(),
        &observed,
        &ReconcileResult::new(Activity::Idle),
        1,
    );
    assert_eq!(
        reason(&status, ConditionType::Progressing),
        found("True", "WaitingForNodes")
    );
}

#[test]
fn paused_cluster_without_nodes_is_not_created() {
    let none = Observed::default();
    let status = report(
        &samples::cluster(),
        &none,
        &ReconcileResult::new(Activity::Paused),
        1,
    );
    assert_eq!(
        reason(&status, ConditionType::Ready),
        found("False", "NotCreated")
    );
    let status = report(
        &samples::cluster(),
        &none,
        &ReconcileResult::new(Activity::Idle),
        1,
    );
    assert_eq!(reason(&status, ConditionType::Ready), found("False", "Creating"));
}

#[test]
fn a_restart_does_not_hide_a_problem() {
    let problem = Some(Problem::ResizeRefused("the class says no".into()));
    let result = ReconcileResult {
        problem,
        ..ReconcileResult::new(Activity::Restarting("shop-0".into()))
    };
    let status = report(&samples::cluster(), &observed(true), &result, 1);
    assert_eq!(
        reason(&status, ConditionType::Progressing),
        found("True", "Restarting")
    );
    assert_eq!(
        reason(&status, ConditionType::Degraded),
        found("True", "ResizeRefused")
    );
}

#[test]
fn upgrade_waiting_for_a_window_is_not_progressing() {
    let mut observed = observed(true);
    for set in observed
        .sets
        .values_mut()
        .filter_map(|set| set.stateful_set.as_mut())
    {
        set.status.get_or_insert_default().update_revision = Some("new".into());
    }
    let progressing = |waits: &[&str]| {
        let waits = waits.iter();
        let waits =
            waits.map(|name| json!({"name": name, "kind": "Upgrade", "reason": "x", "expectedSeconds": 60}));
        let mut result = ReconcileResult::new(Activity::Idle);
        result.cluster = Some(ClusterReport {
            mode: ModeState::Reached,
            promotion: None,
            windows: window_status::WindowStatus {
                pending: serde_json::from_value(waits.collect()).expect("operations"),
                ..window_status::WindowStatus::default()
            },
            has_windows: true,
            recheck_at: None,
        });
        let status = report(&samples::cluster(), &observed, &result, 1);
        reason(&status, ConditionType::Progressing)
    };
    let restarting = found("True", "Restarting");
    assert_eq!(progressing(&[]), restarting);
    assert_eq!(
        progressing(&["upgrade-shop-big-1-0a1b2c3d"]),
        restarting,
        "the pending upgrade belongs to another group"
    );
    assert_eq!(
        progressing(&["upgrade-shop-1-0a1b2c3d"]),
        found("False", "WaitingForWindow")
    );
}

#[test]
fn kubernetes_node_holding_a_majority_is_named() {
    let risk_for = |kubernetes_nodes: [&str; 3]| {
        let pod = |kubernetes_node: &&str| {
            serde_json::from_value(json!({"spec": {"nodeName": kubernetes_node, "containers": []}}))
        };
        let set = NodeSet {
            pods: kubernetes_nodes
                .iter()
                .map(|kubernetes_node| pod(kubernetes_node).expect("a Pod"))
                .collect(),
            ..NodeSet::default()
        };
        let observed = Observed {
            sets: [("shop".to_string(), set)].into(),
            ..Observed::default()
        };
        quorum_risk(&observed)
    };
    assert_eq!(risk_for(["a", "b", "c"]), None);
    let message = risk_for(["a", "b", "a"]).expect("a message");
    assert!(message.contains("a runs 2 of 3 nodes"), "{message}");
}

#[test]
fn unevaluated_conditions_are_kept_until_the_spec_changes() {
    let mut cluster = samples::cluster();
    cluster.metadata.generation = Some(3);
    let mut planned = ReconcileResult::new(Activity::Idle);
    planned.cluster = Some(ClusterReport {
        mode: ModeState::Reached,
        promotion: None,
        windows: window_status::WindowStatus::default(),
        has_windows: true,
        recheck_at: None,
    });
    let first = report(&cluster, &observed(true), &planned, 1);
    assert_eq!(
        reason(&first, ConditionType::ModeReached),
        found("True", "AsWanted")
    );
    cluster.status = Some(first.clone());
    let failed = ReconcileResult::new(Activity::Retrying("a node did not answer".into()));
    let kept = report(&cluster, &observed(true), &failed, 2);
    assert_eq!(kept.conditions[3..], first.conditions[3..]);
    cluster.metadata.generation = Some(4);
    assert_eq!(report(&cluster, &observed(true), &failed, 3).conditions.len(), 3);
}

#[test]
fn unreachable_leader_of_two_nodes_is_reported_without_a_meta_leader() {
    let mut nodes = plan::samples::status("shop-0", &["shop-0", "shop-1"]);
    (nodes.node, nodes.supervised) = (Some("shop-1".into()), false);
    for node in &mut nodes.nodes {
        (node.silent_seconds, node.lag) = (None, None);
    }
    let mut observed = observed(true);
    observed
        .nodes
        .insert("shop-1".into(), NodeReport::Member(Box::new(nodes)));
    let status = report(
        &samples::cluster(),
        &observed,
        &ReconcileResult::new(Activity::Idle),
        1,
    );
    assert_eq!(
        reason(&status, ConditionType::Degraded),
        found("True", "LeaderSilent")
    );
    let message = &status.conditions[2].message;
    assert!(message.contains("promote shop shop-1 --force"), "{message}");
}

#[test]
fn unreachable_leader_is_reported_with_the_promote_command() {
    let mut nodes = plan::samples::status("shop-0", &["shop-0", "shop-1"]);
    nodes.nodes[0].silent_seconds = Some(9.0);
    let mut observed = observed(true);
    let node_report = NodeReport::Member(Box::new(nodes));
    observed.nodes.insert("shop-1".into(), node_report);
    let result = ReconcileResult::new(Activity::Idle);
    let status = report(&samples::cluster(), &observed, &result, 1);
    assert_eq!(
        reason(&status, ConditionType::Degraded),
        found("True", "LeaderSilent")
    );
    let message = &status.conditions[2].message;
    assert!(
        message.ends_with("kubectl pliant promote shop shop-1 --force --old-leader-is-gone"),
        "{message}"
    );

    // Other problems are appended to the message.
    let refused = ReconcileResult {
        problem: Some(Problem::Refused("a quota says no".into())),
        ..ReconcileResult::new(Activity::Blocked)
    };
    let status = report(&samples::cluster(), &observed, &refused, 1);
    assert_eq!(
        reason(&status, ConditionType::Degraded),
        found("True", "LeaderSilent")
    );
    let message = &status.conditions[2].message;
    assert!(
        message.ends_with("--old-leader-is-gone; a quota says no"),
        "{message}"
    );

    // A crash-looping leader cannot be confirmed gone.
    let crashing = json!({"metadata": {"name": "shop-0"}, "status": {"containerStatuses": [{
        "name": "node", "image": "i:1", "imageID": "", "ready": false, "restartCount": 4,
        "state": {"waiting": {"reason": "CrashLoopBackOff"}},
        "lastState": {"terminated": {"exitCode": 1, "message": "error: the data cannot be read"}}
    }]}});
    let set = observed.sets.get_mut("shop").expect("there");
    set.pods = vec![serde_json::from_value(crashing).expect("a Pod")];
    let scheduled = ScheduledPod {
        kubernetes_node: "a".into(),
        may_run: true,
    };
    observed.scheduled.insert("shop-0".into(), scheduled);
    let status = report(&samples::cluster(), &observed, &result, 1);
    let message = &status.conditions[2].message;
    let advice = "kubectl pliant promote shop shop-1 --force --accept-split-brain; shop-0 keeps failing";
    assert!(message.contains(advice), "{message}");
}

#[test]
fn a_running_plan_is_progress_and_stays_listed_while_the_nodes_are_unreachable() {
    let plan =
        json!({"name": "rebalance-1", "kind": "Rebalance", "reason": "x", "expectedSeconds": 9, "bytes": 5});
    let moving = Report {
        pending: serde_json::from_value(plan).expect("an operation"),
        is_running: true,
        ..Default::default()
    };
    let mut cluster = samples::cluster();
    let result = ReconcileResult::new(Activity::Changing("a group is unsettled".into()));
    let status = report_parts(&cluster, &result, rebalancing(Some(&moving)));
    assert_eq!(
        reason(&status, ConditionType::Progressing),
        found("True", "Rebalancing")
    );
    assert_eq!(reason(&status, ConditionType::Ready), found("True", "NodesReady"));
    assert_eq!(
        reason(&status, ConditionType::Degraded),
        found("False", "AsExpected")
    );
    assert_eq!(status.pending_operations[0].bytes, Some(5));
    cluster.status = Some(status.clone());
    for rebalance in [Some(&moving), None] {
        assert_eq!(
            report_parts(&cluster, &result, rebalancing(rebalance)).pending_operations,
            status.pending_operations
        );
    }
}

#[test]
fn held_update_is_reported() {
    let status = report(
        &samples::cluster(),
        &observed(true),
        &ReconcileResult::new(Activity::UpdateHeld),
        1,
    );
    assert_eq!(
        reason(&status, ConditionType::Progressing),
        found("False", "UpdateHeld")
    );
}

#[test]
fn disk_forecast_is_a_condition_until_the_nodes_report_otherwise() {
    use crate::controllers::cluster::rebalance::DiskForecast;
    let filling = Report {
        disk_forecast: Some(DiskForecast {
            full_at: Timestamp::UNIX_EPOCH,
            message: "soon".into(),
        }),
        ..Report::default()
    };
    let mut cluster = samples::cluster();
    for (rebalance, expected) in [
        (Some(filling), Some("soon")),
        (None, Some("soon")),
        (Some(Report::default()), None),
    ] {
        let result = ReconcileResult::new(Activity::UpdateHeld);
        let status = report_parts(&cluster, &result, rebalancing(rebalance.as_ref()));
        let condition = status
            .conditions
            .iter()
            .find(|it| it.type_ == "DiskFillsBeforeWindow");
        assert_eq!(condition.map(|it| it.message.as_str()), expected);
        cluster.status = Some(status);
    }
}

#[test]
fn cluster_with_ready_nodes_is_not_ready_during_its_restore() {
    let restore = RestoreStatus::default();
    let parts = StatusParts {
        sizing: None,
        restore: Some(&restore),
        rebalance: None,
    };
    let status = report_parts(
        &samples::cluster(),
        &ReconcileResult::new(Activity::Paused),
        parts,
    );
    assert_eq!(reason(&status, ConditionType::Ready), found("False", "Restoring"));
    assert_eq!(status.restore, Some(restore));
}

#[test]
fn full_disks_degrade_the_cluster_and_are_named() {
    let mut observed = observed(true);
    observed.nodes = plan::samples::reports(&plan::samples::quorum(&["shop-0", "shop-1", "shop-2"]));
    for node in ["shop-0", "shop-2"] {
        plan::samples::fill_disk(&mut observed.nodes, node);
    }
    let status = report(
        &samples::cluster(),
        &observed,
        &ReconcileResult::new(Activity::Idle),
        1,
    );
    assert_eq!(
        reason(&status, ConditionType::Degraded),
        found("True", "DiskFull")
    );
    let message = &status.conditions[2].message;
    assert!(
        message.contains("shop-0 (PVC data-shop-0), shop-2 (PVC data-shop-2),"),
        "{message}"
    );
}

#[test]
fn new_cluster_is_provisional_and_unready_until_its_first_quorum() {
    use pliant_crds::Mode::{OneLeader, Quorum};
    let one_leader = plan::samples::status("shop-0", &["shop-0"]);
    let quorum = plan::samples::quorum(&["shop-0"]);
    // After each of these specs and states of the nodes: whether the mode is provisional, and whether the cluster is ready.
    for steps in [
        vec![
            (Some(Quorum), &one_leader, true, false),
            (Some(Quorum), &quorum, false, true),
            (Some(Quorum), &one_leader, false, true),
        ],
        vec![
            (None, &one_leader, true, true),
            (Some(Quorum), &one_leader, true, false),
        ],
        vec![
            (Some(OneLeader), &one_leader, false, true),
            (Some(Quorum), &one_leader, false, true),
        ],
    ] {
        let (mut cluster, mut observed) = (samples::cluster(), observed(true));
        for (mode, nodes, is_provisional, is_ready) in steps {
            (cluster.spec.mode, observed.nodes) = (mode, plan::samples::reports(nodes));
            let status = report(&cluster, &observed, &ReconcileResult::new(Activity::Idle), 1);
            assert_eq!(
                status.mode.as_ref().map(|mode| mode.provisional),
                Some(is_provisional)
            );
            assert_eq!(reason(&status, ConditionType::Ready).0 == "True", is_ready);
            cluster.status = Some(status);
        }
    }
}

#[test]
fn cluster_with_a_pending_switch_does_not_match_the_spec() {
    let mut result = ReconcileResult::new(Activity::Idle);
    result.cluster = Some(ClusterReport {
        mode: ModeState::Pending(crate::maintenance::window_permits::Permit::Never),
        promotion: None,
        windows: window_status::WindowStatus::default(),
        has_windows: true,
        recheck_at: None,
    });
    let status = report(&samples::cluster(), &observed(true), &result, 1);
    assert_eq!(
        reason(&status, ConditionType::Progressing),
        found("False", "WaitingForWindow")
    );
}
