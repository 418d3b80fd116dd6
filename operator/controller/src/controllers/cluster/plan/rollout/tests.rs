//! Rolling restarts of healthy and unhealthy clusters.

use super::full_restart::FullRestart;
use super::*;
use crate::controllers::cluster::plan::release::{Record, Release};
use crate::controllers::cluster::plan::samples;
use crate::controllers::cluster::reconcile_result::Problem;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::json;

/// A Friday.
const NOW: &str = "2026-12-18T12:00:00Z";

fn at(text: &str) -> Timestamp {
    text.parse().expect("a time")
}

fn sets(generation: i64, observed: i64, pods: &[Pod]) -> BTreeMap<String, NodeSet> {
    let stateful_set = json!({
        "metadata": {"name": "shop", "generation": generation},
        "spec": {"selector": {}, "template": {}, "replicas": pods.len()},
        "status": {"observedGeneration": observed, "updateRevision": "new", "replicas": pods.len()}
    });
    let set = NodeSet {
        stateful_set: serde_json::from_value(stateful_set).expect("a StatefulSet"),
        pods: pods.into(),
        ..NodeSet::default()
    };
    [("shop".to_string(), set)].into()
}

fn pod(name: &str, revision: &str, ready: bool) -> Pod {
    serde_json::from_value(json!({
        "metadata": {"name": name, "labels": {"controller-revision-hash": revision}},
        "status": {"conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]}
    }))
    .expect("a Pod")
}

/// A running pod whose readiness probe has failed since `since`.
fn unready(name: &str, since: &str) -> Pod {
    let container = json!({
        "name": "node", "image": "i:1", "imageID": "", "ready": false, "restartCount": 5, "state": {"running": {}},
        "lastState": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}
    });
    serde_json::from_value(json!({
        "metadata": {"name": name, "labels": {"controller-revision-hash": "old"}},
        "status": {
            "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": since}],
            "containerStatuses": [container]
        }
    }))
    .expect("a Pod")
}

fn next_of(sets: &BTreeMap<String, NodeSet>, status: Option<&ClusterStatus>) -> Next {
    next(
        sets,
        &status.map(samples::reports).unwrap_or_default(),
        &Schedule::default(),
        &mut Operations::default(),
        at(NOW),
    )
}

fn restarts(pods: &[Pod], status: Option<&ClusterStatus>) -> Option<String> {
    match next_of(&sets(2, 2, pods), status) {
        Next::Restart(pod) => Some(pod.name_any()),
        _ => None,
    }
}

#[test]
fn restarts_one_node_at_a_time_while_the_others_are_ready() {
    let next = |pods: &[Pod]| restarts(pods, None);
    assert_eq!(
        next(&[pod("a", "old", true), pod("b", "old", true)]).as_deref(),
        Some("b")
    );
    assert_eq!(next(&[pod("a", "old", true), pod("b", "new", false)]), None);
    assert_eq!(
        next(&[pod("a", "old", true), pod("b", "new", true)]).as_deref(),
        Some("a")
    );
    assert_eq!(next(&[pod("a", "new", true), pod("b", "new", true)]), None);
}

#[test]
fn broken_node_restarts_first() {
    let next = |pods: &[Pod]| restarts(pods, None);
    assert_eq!(
        next(&[pod("a", "old", false), pod("b", "old", true)]).as_deref(),
        Some("a")
    );
    assert_eq!(
        next(&[pod("a", "old", false), pod("b", "new", false)]).as_deref(),
        Some("a")
    );
}

#[test]
fn unready_voter_is_kept_while_another_node_is_down() {
    let (recently, long_ago) = ("2026-12-18T11:59:50Z", "2026-12-18T11:50:00Z");
    let next = |since: &str, status: &ClusterStatus| {
        let pods = [
            pod("shop-0", "new", true),
            unready("shop-1", since),
            pod("shop-2", "new", false),
        ];
        restarts(&pods, Some(status))
    };
    let mut status = samples::quorum(&["shop-0", "shop-1", "shop-2"]);
    assert_eq!(next(recently, &status), None);
    assert_eq!(
        next(long_ago, &status).as_deref(),
        Some("shop-1"),
        "the others have a quorum without it"
    );
    status.nodes[2].silent_seconds = Some(60.0);
    assert_eq!(next(long_ago, &status), None, "the others need its vote");
    status.nodes[1].silent_seconds = Some(60.0);
    assert_eq!(
        next(recently, &status).as_deref(),
        Some("shop-1"),
        "it does not vote"
    );
}

#[test]
fn restarts_proceed_when_no_node_is_ready() {
    let names = ["shop-0", "shop-1", "shop-2"];
    let mut leaderless = samples::quorum(&names);
    leaderless.supervised = false;
    for status in [None, Some(&leaderless)] {
        let next = |since| restarts(&names.map(|name| unready(name, since)), status);
        assert_eq!(
            next("2026-12-18T11:59:50Z"),
            None,
            "they may be about to elect a leader"
        );
        assert_eq!(next("2026-12-18T11:50:00Z").as_deref(), Some("shop-2"));
    }
}

#[test]
fn ready_nodes_wait_for_the_next_window() {
    let maintenance = json!({
        "windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": "3h"}], "apply": {"upgrade": "InWindow"}
    });
    let maintenance = serde_json::from_value(maintenance).expect("maintenance");
    let schedule = Schedule::read(Some(&maintenance)).expect("valid");
    let record = Record {
        request: String::new(),
        release: Release {
            config: String::new(),
            template: PodTemplateSpec::default(),
        },
        upgrades: 1,
    };
    let next = |pods: &[Pod], now: &str| {
        let (mut sets, mut operations) = (sets(2, 2, pods), Operations::default());
        for set in sets.values_mut() {
            set.record = Some(record.clone());
        }
        let restarts = match next(&sets, &BTreeMap::new(), &schedule, &mut operations, at(now)) {
            Next::Restart(pod) => Some(pod.name_any()),
            _ => None,
        };
        (restarts, operations.pending.pop().map(|(_, permit)| permit))
    };
    let serving = [pod("a", "old", true), pod("b", "new", true)];
    let opens = at("2026-12-19T02:00:00Z");
    assert_eq!(next(&serving, NOW), (None, Some(Permit::At(opens))));
    assert_eq!(
        next(&serving, "2026-12-19T02:00:00Z"),
        (Some("a".to_string()), None)
    );
    let broken = [pod("a", "old", false), pod("b", "new", true)];
    assert_eq!(
        next(&broken, NOW),
        (Some("a".to_string()), None),
        "a fix does not wait"
    );
}

#[test]
fn no_restart_with_stale_status_or_terminating_pod() {
    let pods = [pod("a", "old", true)];
    assert_eq!(next_of(&sets(3, 2, &pods), None), Next::Nothing);
    let mut terminating = pod("a", "old", true);
    terminating.metadata.deletion_timestamp =
        Some(serde_json::from_value(json!("2026-01-01T00:00:00Z")).expect("a time"));
    assert_eq!(restarts(&[terminating, pod("b", "old", true)], None), None);
}

#[test]
fn leader_restarts_last_after_transferring_leadership() {
    let (old, new) = (|name| pod(name, "old", true), |name| pod(name, "new", true));
    let status = samples::status("shop-2", &["shop-0", "shop-1", "shop-2"]);
    let all_old = [old("shop-0"), old("shop-1"), old("shop-2")];
    assert_eq!(restarts(&all_old, Some(&status)).as_deref(), Some("shop-1"));
    let last = [new("shop-0"), new("shop-1"), old("shop-2")];
    assert_eq!(
        next_of(&sets(2, 2, &last), Some(&status)),
        transfer_leadership("shop-0".into())
    );
}

#[test]
fn restart_waits_for_lagging_nodes() {
    let pods = [pod("shop-0", "old", true), pod("shop-1", "new", true)];
    let mut status = samples::status("shop-0", &["shop-0", "shop-1"]);
    status.nodes[1].lag = Some(1_000_000);
    assert_eq!(
        next_of(&sets(2, 2, &pods), Some(&status)),
        Next::Wait("waiting for shop-1 to catch up before restarting the next node".into())
    );
    status.nodes[1].lag = Some(3);
    assert_eq!(
        next_of(&sets(2, 2, &pods), Some(&status)),
        transfer_leadership("shop-1".into())
    );
}

#[test]
fn node_with_a_full_disk_is_not_promoted() {
    let pods = [
        pod("shop-0", "old", true),
        pod("shop-1", "new", true),
        pod("shop-2", "new", true),
    ];
    let (sets, schedule) = (sets(2, 2, &pods), Schedule::default());
    let mut reports = samples::reports(&samples::status("shop-0", &["shop-0", "shop-1", "shop-2"]));
    let mut after_filling = |node: &str| {
        samples::fill_disk(&mut reports, node);
        next(&sets, &reports, &schedule, &mut Operations::default(), at(NOW))
    };
    assert_eq!(after_filling("shop-1"), transfer_leadership("shop-2".into()));
    assert_eq!(after_filling("shop-2"), Next::Restart(Box::new(pods[0].clone())));
}

#[test]
fn highest_ordinal_restarts_first() {
    let pods = [pod("shop-10", "old", true), pod("shop-9", "old", true)];
    assert_eq!(restarts(&pods, None).as_deref(), Some("shop-10"));
}

#[test]
fn restart_waits_while_it_would_cost_a_shard_its_majority() {
    let status = samples::quorum(&["a", "b", "c"]);
    for last in [pod("c", "old", true), unready("c", "2026-12-18T11:00:00Z")] {
        let sets = sets(2, 2, &[pod("a", "old", true), pod("b", "old", true), last]);
        let next_with = |voters: &[&str]| {
            let reports = samples::reports_with(&status, &[samples::shard(voters, &[])]);
            next(
                &sets,
                &reports,
                &Schedule::default(),
                &mut Operations::default(),
                at(NOW),
            )
        };
        assert!(
            matches!(next_with(&["b", "c"]), Next::Wait(message) if message.contains("orders (slots 4-7"))
        );
        assert!(matches!(next_with(&["a", "b"]), Next::Restart(pod) if pod.name_any() == "c"));
    }
}

#[test]
fn leadership_goes_to_a_node_that_holds_every_database() {
    let mut status = samples::status("a", &["a", "b", "c"]);
    status.nodes[1].holds = 0;
    let sets = sets(
        2,
        2,
        &[
            pod("a", "old", true),
            pod("b", "new", true),
            pod("c", "new", true),
        ],
    );
    assert_eq!(next_of(&sets, Some(&status)), transfer_leadership("c".into()));
}

/// The reports of these members of a cluster of 0.1.1.
fn old_reports(responding: &[&str]) -> BTreeMap<String, NodeReport> {
    let mut status = samples::status("shop-2", &["shop-0", "shop-1", "shop-2"]);
    status.apply_version = 5;
    let mut reports = samples::reports(&status);
    reports.retain(|name, _| responding.contains(&name.as_str()));
    reports
}

fn full_restart(is_approved: bool) -> FullRestart {
    let mut cluster = crate::samples::cluster();
    let annotation = (names::RESTART_ALL_ANNOTATION.to_owned(), is_approved.to_string());
    cluster.annotations_mut().extend([annotation]);
    FullRestart::of(&cluster, &old_reports(&["shop-0"])).expect("an old cluster")
}

/// The pods that an approved full restart deletes next. `second` is the revision of `shop-1`, and whether it is ready.
fn restarts_together(second: (&str, bool), responding: &[&str]) -> Vec<String> {
    let pods = [
        pod("shop-0", "old", true),
        pod("shop-1", second.0, second.1),
        pod("shop-2", "old", true),
    ];
    let mut reports = old_reports(responding);
    if let Some(NodeReport::Member(status)) = reports.get_mut("shop-1") {
        status.upgrade_pending = (second == ("new", false)).then(|| "waiting".into());
    }
    match full_restart(true).next(&sets(2, 2, &pods), &reports) {
        Next::RestartAll(pods) => pods.iter().map(ResourceExt::name_any).collect(),
        Next::Wait(_) => Vec::new(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn full_restart_is_needed_below_version_11_also_while_no_node_responds() {
    let mut cluster = crate::samples::cluster();
    let (silent, mut status) = (BTreeMap::new(), samples::quorum(&["shop-0"]));
    assert_eq!(FullRestart::of(&cluster, &silent), None);
    cluster.status.get_or_insert_default().apply_version = Some(10);
    assert!(FullRestart::of(&cluster, &silent).is_some_and(|restart| !restart.is_approved));
    status.apply_version = 11;
    assert_eq!(FullRestart::of(&cluster, &samples::reports(&status)), None);
}

#[test]
fn full_restart_deletes_no_pod_without_approval_and_names_the_command() {
    let pods = [pod("shop-0", "old", true), pod("shop-1", "old", false)];
    let next = full_restart(false).next(&sets(2, 2, &pods), &old_reports(&["shop-0"]));
    assert!(
        matches!(&next, Next::Problem(Problem::UpgradeRequired(message))
            if message.contains("apply version 5") && message.ends_with("pliantdb.dev/restart-all-nodes=true")),
        "{next:?}"
    );
}

#[test]
fn full_restart_tries_one_follower_and_then_restarts_all_others() {
    let (all, others) = (["shop-0", "shop-1", "shop-2"], ["shop-0", "shop-2"]);
    assert_eq!(restarts_together(("old", true), &all), ["shop-1"]);
    assert!(
        restarts_together(("new", false), &others).is_empty(),
        "it has not started"
    );
    assert_eq!(
        restarts_together(("bad", false), &others),
        ["shop-1"],
        "the spec was corrected"
    );
    assert_eq!(restarts_together(("new", false), &all), others);
}

#[test]
fn new_template_with_an_old_release_restarts_one_pod_at_a_time() {
    let all = ["shop-0", "shop-1", "shop-2"];
    assert_eq!(restarts_together(("new", true), &all), ["shop-0"]);
}

#[test]
fn full_restart_waits_for_a_missing_pod_and_for_the_stateful_set() {
    let (restart, reports) = (full_restart(true), old_reports(&["shop-0", "shop-2"]));
    let pods = [pod("shop-0", "old", true), pod("shop-2", "old", true)];
    assert!(matches!(
        restart.next(&sets(3, 2, &pods), &reports),
        Next::Wait(_)
    ));
    let mut incomplete = sets(
        2,
        2,
        &[pod("shop-1", "old", true), pods[0].clone(), pods[1].clone()],
    );
    incomplete.get_mut("shop").expect("a set").pods.remove(0);
    assert!(matches!(restart.next(&incomplete, &reports), Next::Wait(_)));
}

#[test]
fn full_restart_reports_a_spec_that_still_has_an_old_release() {
    let next = |is_ready| {
        full_restart(true).next(
            &sets(2, 2, &[pod("shop-0", "new", is_ready)]),
            &old_reports(&["shop-0"]),
        )
    };
    assert!(matches!(next(true), Next::Problem(Problem::UpgradeRequired(_))));
    assert!(matches!(next(false), Next::Wait(_)));
}
