//! Tests the planner against the model: it must converge under any spec changes and faults, and never take a step that
//! could lose data.

use std::collections::BTreeSet;

use pliant_crds::{ForceMode, Mode, PromotionPhase};
use pliantdb_core::admin::{self, Role};
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::controllers::cluster::reconcile_result::Problem;
use crate::maintenance::decisions::Decisions;
use crate::samples::desired_state::{DesiredState, Windows, desired_state};
use crate::samples::model::{Model, desired_cluster, valid};

#[test]
fn one_node_bootstraps_and_the_others_join() {
    let mut model = Model::new();
    let three = desired_cluster(3, Mode::OneLeader);
    model.settle(&three);
    let status = model.status.as_ref().expect("a cluster");
    assert_eq!((model.bootstraps, status.leader.as_deref()), (1, Some("shop-0")));
    assert_eq!(model.names().len(), 3);
}

#[test]
fn no_second_bootstrap_before_first_contact() {
    let mut model = Model::new();
    let three = desired_cluster(3, Mode::OneLeader);
    model.advance_kubernetes(&three);
    if let Next::Do(step) = model.plan(&three).next {
        model.execute(step);
    }
    let status = model.status.as_mut().expect("a cluster");
    status.nodes[0].silent_seconds = None;
    let next = model.plan(&three).next;
    assert!(
        matches!(&next, Next::Do(Step::Join { seeds, .. }) if !seeds.is_empty()),
        "{next:?}"
    );
    model.status.as_mut().expect("a cluster").nodes[0].address = None;
    let next = model.plan(&three).next;
    assert!(matches!(next, Next::Wait(_)), "{next:?}");
}

#[test]
fn no_bootstrap_after_all_volumes_are_lost() {
    let mut model = Model::new();
    let three = desired_cluster(3, Mode::Quorum);
    model.settle(&three);
    for node in ["shop-0", "shop-1", "shop-2"] {
        model.lose_volume(node);
    }
    let next = model.plan(&three).next;
    assert!(matches!(next, Next::Problem(Problem::DataLost(_))), "{next:?}");
}

#[test]
fn no_bootstrap_while_old_volumes_are_uninspected() {
    let mut model = Model::new();
    let three = desired_cluster(3, Mode::Quorum);
    model.advance_kubernetes(&three);
    // One volume is known to be empty, and the other nodes have not reported yet.
    model.unreachable.extend(["shop-1".into(), "shop-2".into()]);
    let next = model.plan(&three).next;
    assert!(matches!(next, Next::Wait(_)), "{next:?}");
    // A volume without a pod can never be inspected.
    model.unreachable.clear();
    model.strays.extend(["shop-3".into(), "shop-4".into()]);
    let next = model.plan(&three).next;
    assert!(
        matches!(&next, Next::Problem(Problem::DataLost(message)) if message.contains("shop-3, shop-4")),
        "{next:?}"
    );
    // The spec shrinks before bootstrap, and all volumes are known to be empty.
    model.strays.clear();
    let next = model.plan(&desired_cluster(1, Mode::OneLeader)).next;
    assert!(matches!(next, Next::Do(Step::Bootstrap { .. })), "{next:?}");
}

#[test]
fn switch_is_aborted_when_the_new_leader_is_lost() {
    let mut model = Model::new();
    let three = desired_cluster(3, Mode::OneLeader);
    model.settle(&three);
    model.execute(Step::Promote {
        node: "shop-1".into(),
        reason: "a test",
    });
    model.lose_volume("shop-1");
    model.settle(&three);
    let status = model.status.as_ref().expect("a cluster");
    assert_eq!(
        (status.leader.as_deref(), status.nodes.len()),
        (Some("shop-0"), 3)
    );
}

#[test]
fn lost_leader_is_reported_and_replaced_on_request() {
    let mut model = Model::new();
    let three = desired_cluster(3, Mode::OneLeader);
    model.settle(&three);
    model.lose_volume("shop-0");
    // The old member becomes unreachable.
    model.status.as_mut().expect("a cluster").nodes[0].silent_seconds = Some(6.0);
    let Next::Problem(Problem::LeaderLost(message)) = model.plan(&three).next else {
        panic!("expected LeaderLost");
    };
    assert!(
        message.contains("kubectl pliant promote shop shop-1 --force"),
        "{message}"
    );

    if let Some(status) = &mut model.status {
        status.failover.policy = admin::FailoverPolicy::Automatic;
    }
    let next = model.plan(&three).next;
    assert!(
        matches!(next, Next::Wait(_)),
        "automatic failover needs no intervention: {next:?}"
    );

    let forced = valid(|cluster| {
        cluster.spec.nodes = Some(3);
        let promotion = json!({"request": "r1", "node": "shop-1", "force": "OldLeaderIsGone"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    });
    model.settle(&forced);
    let status = model.status.clone().expect("a cluster");
    assert_eq!(status.leader.as_deref(), Some("shop-1"));
    assert_eq!(
        model.promoted.as_ref().map(|promoted| promoted.phase),
        Some(PromotionPhase::Done)
    );
    assert_eq!(model.names().len(), 3, "the old leader has joined as a new node");
}

#[test]
fn forced_promotion_waits_while_the_old_leader_may_run() {
    let mut model = Model::new();
    model.settle(&desired_cluster(3, Mode::OneLeader));
    let with_promotion = |force_mode: ForceMode| {
        valid(|cluster| {
            cluster.spec.nodes = Some(3);
            let promotion =
                json!({"request": format!("{force_mode:?}"), "node": "shop-1", "force": force_mode});
            cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
        })
    };
    let promotion = model
        .plan(&with_promotion(ForceMode::OldLeaderIsGone))
        .promotion
        .expect("a promotion");
    assert_eq!(
        promotion.phase,
        PromotionPhase::Refused,
        "the leader is still reachable: {}",
        promotion.message
    );

    // The leader's Kubernetes node becomes unreachable.
    model.promoted = None;
    model.unreachable.insert("shop-0".into());
    let promotion = model
        .plan(&with_promotion(ForceMode::OldLeaderIsGone))
        .promotion
        .expect("a promotion");
    assert_eq!(promotion.phase, PromotionPhase::Waiting);
    assert!(
        promotion.message.contains("shop-0 may still be running"),
        "{}",
        promotion.message
    );
    // The nodes would refuse permanently, because they had contact with the leader moments ago.
    let plan = model.plan(&with_promotion(ForceMode::AcceptSplitBrain));
    assert_eq!(
        plan.promotion.map(|promotion| promotion.phase),
        Some(PromotionPhase::Waiting)
    );
    model.status.as_mut().expect("a cluster").nodes[0].silent_seconds = Some(6.0);
    let plan = model.plan(&with_promotion(ForceMode::AcceptSplitBrain));
    assert!(matches!(plan.next, Next::Do(Step::Force { .. })), "{plan:?}");
}

#[test]
fn two_survivors_of_five_recover_the_meta_group() {
    let mut model = Model::new();
    model.settle(&desired_cluster(5, Mode::Quorum));
    model
        .starting
        .extend(["shop-0", "shop-1", "shop-2"].map(String::from));
    let forced = valid(|cluster| {
        (cluster.spec.nodes, cluster.spec.mode) = (Some(5), Some(Mode::Quorum));
        let promotion = json!({"request": "r1", "force": "AcceptSplitBrain"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    });
    let plan = model.plan(&forced);
    let recovers =
        matches!(&plan.next, Next::Do(Step::Force { recovery_node: Some(node), .. }) if node == "shop-3");
    assert!(recovers, "{plan:?}");

    model.promoted = plan.promotion;
    let status = model.status.as_mut().expect("a cluster");
    (status.mode, status.leader) = (admin::Mode::OneLeader, Some("shop-3".into()));
    let phase = model.plan(&forced).promotion.map(|promotion| promotion.phase);
    assert_eq!(phase, Some(PromotionPhase::Done));
}

#[test]
fn node_with_restored_databases_bootstraps_the_cluster() {
    let mut model = Model::new();
    let three = desired_cluster(3, Mode::OneLeader);
    model.pods = ["shop-0", "shop-1", "shop-2"]
        .map(|pod| (pod.into(), false))
        .into();
    model.restored.insert("shop-1".into());
    let next = model.plan(&three).next;
    assert!(
        matches!(&next, Next::Do(Step::Bootstrap { node }) if node == "shop-1"),
        "{next:?}"
    );

    // Only the user can choose between two restored volumes.
    model.restored.insert("shop-2".into());
    let next = model.plan(&three).next;
    assert!(
        matches!(&next, Next::Problem(Problem::DataLost(message)) if message.contains("shop-1, shop-2")),
        "{next:?}"
    );
}

#[test]
fn forced_promotion_in_a_copied_manifest_is_refused() {
    let mut model = Model::new();
    model.settle(&desired_cluster(3, Mode::OneLeader));
    let requested = valid(|cluster| {
        cluster.spec.nodes = Some(3);
        let promotion = json!({"request": "r1", "node": "shop-1", "force": "AcceptSplitBrain"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    });
    // Only the volumes remain, and shop-1 starts first.
    model.cluster_id = None;
    model.unreachable.extend(["shop-0".into(), "shop-2".into()]);
    let plan = model.plan(&requested);
    assert!(!matches!(plan.next, Next::Do(_)), "{plan:?}");
    assert_eq!(
        plan.promotion.map(|promotion| promotion.phase),
        Some(PromotionPhase::Refused)
    );
    assert!(
        !matches!(model.plan(&requested).next, Next::Do(_)),
        "nor in a later reconciliation"
    );
}

#[test]
fn promotion_runs_only_once() {
    let mut model = Model::new();
    let requested = valid(|cluster| {
        cluster.spec.nodes = Some(2);
        let promotion = json!({"request": "r1", "node": "shop-1"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    });
    model.settle(&desired_cluster(2, Mode::OneLeader));
    model.settle(&requested);
    let leader = |model: &Model| model.status.as_ref().and_then(|status| status.leader.clone());
    assert_eq!(leader(&model).as_deref(), Some("shop-1"));
    // As after a failover.
    if let Some(status) = &mut model.status {
        status.leader = Some("shop-0".into());
    }
    assert_eq!(model.settle(&requested), 0);
    assert_eq!(leader(&model).as_deref(), Some("shop-0"));
}

#[test]
fn newer_promotion_aborts_an_unfinished_one() {
    let mut model = Model::new();
    model.settle(&desired_cluster(3, Mode::OneLeader));
    let with_promotion = |node: &str| {
        valid(|cluster| {
            cluster.spec.nodes = Some(3);
            let promotion = json!({"request": format!("to-{node}"), "node": node});
            cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
        })
    };
    let Next::Do(step) = model.plan(&with_promotion("shop-1")).next else {
        panic!("expected a promotion step");
    };
    model.execute(step);
    let (newer, earlier) = (with_promotion("shop-2"), model.promoted.clone());
    let Next::Do(Step::Mode(abort)) = model.plan(&newer).next else {
        panic!("expected the earlier promotion to be aborted");
    };
    assert_eq!(abort.leader.as_deref(), Some("shop-0"));
    // If the abort did not reach the nodes, the status is unchanged and the step is repeated.
    model.promoted.clone_from(&earlier);
    assert_eq!(model.plan(&newer).next, Next::Do(Step::Mode(abort)));
    model.promoted = earlier;
    model.settle(&newer);
    let leader = model.status.as_ref().and_then(|status| status.leader.clone());
    assert_eq!(leader.as_deref(), Some("shop-2"));
}

#[test]
fn promotion_waits_for_a_switch_started_by_the_cluster() {
    let mut model = Model::new();
    model.settle(&desired_cluster(3, Mode::OneLeader));
    model.execute(Step::Promote {
        node: "shop-1".into(),
        reason: "its leader stops",
    });
    let requested = valid(|cluster| {
        cluster.spec.nodes = Some(3);
        let promotion = json!({"request": "r1", "node": "shop-2"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    });
    for _ in 0..2 {
        let plan = model.plan(&requested);
        let phase = plan.promotion.map(|promotion| promotion.phase);
        assert_eq!(phase, Some(PromotionPhase::Waiting));
        assert!(matches!(plan.next, Next::Wait(_)), "{:?}", plan.next);
    }
}

#[test]
fn mode_switch_decision_applies_until_the_mode_changes() {
    let mut model = Model::new();
    let quorum = |decisions: &[&str]| {
        valid(|cluster| {
            cluster.spec.nodes = Some(3);
            cluster.spec.mode = Some(Mode::Quorum);
            let decisions: Vec<_> = decisions
                .iter()
                .map(|name| json!({"operation": Decisions::of(cluster).published_name(name)}))
                .collect();
            let maintenance = json!({
                "windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": "3h"}],
                "apply": {"modeSwitch": "InWindow"}, "decisions": decisions,
            });
            cluster.spec.maintenance = Some(serde_json::from_value(maintenance).expect("maintenance"));
        })
    };
    let waiting = |model: &mut Model| {
        let pending = model.plan(&quorum(&[])).pending;
        pending.expect("it waits for its window").0.name
    };
    model.settle(&desired_cluster(3, Mode::OneLeader));
    let first = waiting(&mut model);
    model.execute(Step::Promote {
        node: "shop-1".into(),
        reason: "a test",
    });
    model.advance_kubernetes(&quorum(&[]));
    assert_eq!(
        waiting(&mut model),
        first,
        "a leader change keeps the operation's name"
    );

    model.settle(&quorum(&[&first]));
    let mode = |model: &Model| model.status.as_ref().map(|status| status.mode);
    assert_eq!(mode(&model), Some(admin::Mode::Quorum));
    model.settle(&desired_cluster(3, Mode::OneLeader));
    model.settle(&quorum(&[&first]));
    assert_eq!(
        mode(&model),
        Some(admin::Mode::OneLeader),
        "the approval covered only the first switch"
    );
}

#[test]
fn scale_in_is_idle_while_the_mode_switch_waits_for_a_window() {
    let mut model = Model::new();
    model.settle(&desired_cluster(3, Mode::Quorum));
    let smaller = valid(|cluster| {
        cluster.spec.nodes = Some(1);
        let maintenance = json!({
            "windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": "3h"}],
            "apply": {"modeSwitch": "InWindow"},
        });
        cluster.spec.maintenance = Some(serde_json::from_value(maintenance).expect("maintenance"));
    });
    let plan = model.plan(&smaller);
    assert!(plan.pending.is_some() && plan.next == Next::Nothing, "{plan:?}");
}

#[test]
fn quorum_preflight_names_lagging_nodes() {
    let mut model = Model::new();
    model.settle(&desired_cluster(3, Mode::OneLeader));
    if let Some(status) = &mut model.status {
        status.nodes[2].lag = Some(50_000);
    }
    let plan = model.plan(&desired_cluster(3, Mode::Quorum));
    let ModeState::PreflightFailed(failures) = plan.mode else {
        panic!("{plan:?}");
    };
    assert_eq!(failures.len(), 2, "{failures:?}");
    assert_eq!(failures[1], "shop-2 has not caught up");
}

#[test]
fn quorum_preflight_fails_on_a_full_disk() {
    let mut model = Model::new();
    model.settle(&desired_cluster(3, Mode::OneLeader));
    if let Some(status) = &mut model.status {
        status.disk_full = true;
    }
    let plan = model.plan(&desired_cluster(3, Mode::Quorum));
    let full = |node| format!("the disk of shop-{node} is too full for writes");
    assert_eq!(plan.mode, ModeState::PreflightFailed((0..3).map(full).collect()));
}

#[test]
fn mode_switch_preflight_fails_on_an_unreachable_node() {
    let modes = [Mode::OneLeader, Mode::Quorum];
    for (mode, other) in modes.into_iter().zip(modes.into_iter().rev()) {
        let mut model = Model::new();
        // One more than a quorum needs.
        model.settle(&desired_cluster(4, mode));
        if let Some(status) = &mut model.status {
            status.nodes[3].silent_seconds = Some(60.0);
        }
        let plan = model.plan(&desired_cluster(4, other));
        assert_eq!(
            plan.mode,
            ModeState::PreflightFailed(vec!["shop-3 is unreachable".into()])
        );
        assert!(!matches!(plan.next, Next::Do(_)), "{plan:?}");
    }
}

#[test]
fn planner_waits_until_all_groups_have_settled() {
    let mut model = Model::new();
    let three = desired_cluster(3, Mode::OneLeader);
    model.settle(&three);
    if let Some(status) = &mut model.status {
        status.settled = 1;
    }
    let next = model.plan(&three).next;
    assert!(
        matches!(&next, Next::Wait(message) if message.contains("1 of 2 groups")),
        "{next:?}"
    );
}

#[test]
fn reverting_the_mode_aborts_the_switch() {
    let mut model = Model::new();
    model.settle(&desired_cluster(3, Mode::OneLeader));
    let Next::Do(step) = model.plan(&desired_cluster(3, Mode::Quorum)).next else {
        panic!("expected a mode switch");
    };
    model.execute(step);
    let plan = model.plan(&desired_cluster(3, Mode::OneLeader));
    assert!(
        matches!(&plan.next, Next::Do(Step::Mode(abort)) if abort.mode == admin::Mode::OneLeader),
        "{plan:?}"
    );
    if let Next::Do(step) = plan.next {
        model.execute(step);
    }
    let plan = model.plan(&desired_cluster(3, Mode::OneLeader));
    assert_eq!(plan.mode, ModeState::Aborting);
}

#[test]
fn node_groups_can_replace_all_nodes() {
    let mut model = Model::new();
    model.settle(&desired_cluster(3, Mode::Quorum));
    let groups = valid(|cluster| {
        let groups = json!([{"name": "east", "nodes": 2}, {"name": "west", "nodes": 1}]);
        cluster.spec.node_groups = serde_json::from_value(groups).expect("groups");
        cluster.spec.mode = Some(Mode::Quorum);
    });
    model.settle(&groups);
    let names: Vec<String> = model.names().into_iter().collect();
    assert_eq!(names, ["shop-east-0", "shop-east-1", "shop-west-0"]);
}

#[test]
fn scale_in_does_not_promote_a_node_with_a_full_disk() {
    let two = desired_cluster(2, Mode::OneLeader);
    let mut model = Model::new();
    model.settle(&desired_cluster(3, Mode::OneLeader));
    model.status.as_mut().expect("a cluster").leader = Some("shop-2".into());
    let mut reports = model.reports();
    let mut after_filling = |node: &str| {
        samples::fill_disk(&mut reports, node);
        let input = PlannerInput {
            desired: &two,
            cluster_id: Some("c1"),
            nodes: &reports,
            volumes: &BTreeSet::new(),
            running: &BTreeSet::new(),
            last_promotion: None,
            last_mode: None,
            mode_changes: 0,
            is_provisional: false,
            is_recently_restored: false,
            now: Timestamp::UNIX_EPOCH,
        };
        plan(&input).next
    };
    let next = after_filling("shop-0");
    assert!(
        matches!(&next, Next::Do(Step::Promote { node, .. }) if node == "shop-1"),
        "{next:?}"
    );
    let next = after_filling("shop-1");
    assert!(
        matches!(&next, Next::Wait(message) if message.contains("too full for writes")),
        "{next:?}"
    );
}

/// A quorum cluster of five that has just lost contact with two nodes, and a spec that forces its recovery.
fn forced_quorum() -> (Model, ValidCluster) {
    let mut model = Model::new();
    model.settle(&desired_cluster(5, Mode::Quorum));
    model.unreachable.extend(["shop-3".into(), "shop-4".into()]);
    let forced = valid(|cluster| {
        (cluster.spec.nodes, cluster.spec.mode) = (Some(5), Some(Mode::Quorum));
        let promotion = json!({"request": "r1", "force": "AcceptSplitBrain"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    });
    (model, forced)
}

fn phase_of(plan: &Plan) -> Option<PromotionPhase> {
    plan.promotion.as_ref().map(|promotion| promotion.phase)
}

#[test]
fn forced_promotion_is_not_done_before_it_is_sent() {
    let (mut model, forced) = forced_quorum();
    for _ in 0..2 {
        assert_eq!(phase_of(&model.plan(&forced)), Some(PromotionPhase::Waiting));
    }
    model.starting = model.unreachable.clone();
    let plan = model.plan(&forced);
    assert!(matches!(plan.next, Next::Do(Step::Force { .. })), "{plan:?}");

    // The restart of an unready pod takes precedence.
    let plan = plan.with_restart(&Next::Restart(Box::default()));
    assert_eq!(phase_of(&plan), Some(PromotionPhase::Waiting));
}

#[test]
fn accepted_forced_promotion_is_not_repeated() {
    let (mut model, forced) = forced_quorum();
    model.starting = model.unreachable.clone();
    let plan = model.plan(&forced);
    assert!(matches!(plan.next, Next::Do(Step::Force { .. })), "{plan:?}");

    for (has_meta_leader, expected) in [(false, PromotionPhase::Running), (true, PromotionPhase::Done)] {
        let status = model.status.as_mut().expect("a cluster");
        (status.supervised, status.settled) = (has_meta_leader, 1);
        let plan = model.plan(&forced);
        assert!(!matches!(plan.next, Next::Do(_)), "{plan:?}");
        assert_eq!(phase_of(&plan), Some(expected));
    }
}

#[test]
fn forced_promotion_runs_until_every_database_serves() {
    let (mut model, forced) = forced_quorum();
    model.starting = model.unreachable.clone();
    model.plan(&forced);
    for (forcing, expected) in [(true, PromotionPhase::Running), (false, PromotionPhase::Done)] {
        let database = json!({
            "name": "shop", "leader": "shop-0", "voters": [], "replicas": [], "settled": false, "forcing": forcing
        });
        let status = model.status.as_mut().expect("a cluster");
        status.databases = vec![serde_json::from_value(database).expect("a database")];
        assert_eq!(phase_of(&model.plan(&forced)), Some(expected));
    }
}

#[test]
fn unsafe_recovery_is_done_although_its_response_was_lost() {
    let (_, forced) = forced_quorum();
    let recovered = NodeReport::Member(Box::new(samples::status("shop-0", &["shop-0"])));
    let phase_after = |last_mode| {
        phase_of(&plan(&PlannerInput {
            desired: &forced,
            cluster_id: Some("c1"),
            nodes: &[("shop-0".to_owned(), recovered.clone())].into(),
            volumes: &BTreeSet::new(),
            running: &BTreeSet::new(),
            last_promotion: None,
            last_mode: Some(last_mode),
            mode_changes: 0,
            is_provisional: false,
            is_recently_restored: false,
            now: Timestamp::UNIX_EPOCH,
        }))
    };
    assert_eq!(phase_after(Mode::Quorum), Some(PromotionPhase::Done));
    assert_eq!(phase_after(Mode::OneLeader), Some(PromotionPhase::Refused));
}

#[derive(Debug, Clone)]
enum Event {
    /// The spec changes, and the planner runs for this many steps.
    SpecChange { desired: DesiredState, steps: usize },
    /// A node other than the leader loses its volume.
    VolumeLoss { node: usize },
}

fn event() -> impl Strategy<Value = Event> {
    let desired =
        (desired_state(), 0..20_usize).prop_map(|(desired, steps)| Event::SpecChange { desired, steps });
    prop_oneof![3 => desired, 1 => (0..6_usize).prop_map(|node| Event::VolumeLoss { node })]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// Despite spec changes midway, broken images and lost volumes, the cluster converges to the last spec that can
    /// run.
    #[test]
    fn converges_to_the_last_spec(events in proptest::collection::vec(event(), 1..8), last in desired_state()) {
        let mut model = Model::new();
        model.settle(&desired_cluster(3, Mode::OneLeader));
        for event in events {
            match event {
                Event::SpecChange { desired, steps } => {
                    let desired = valid(|cluster| desired.apply_to(cluster));
                    for _ in 0..steps {
                        model.reconcile_once(&desired);
                    }
                }
                Event::VolumeLoss { node } => {
                    let name = format!("shop-{node}");
                    if model.can_lose(&name) {
                        model.lose_volume(&name);
                    }
                }
            }
        }
        let last = DesiredState { image: "node:3", windows: Windows::Open, ..last };
        let last = valid(|cluster| last.apply_to(cluster));
        model.settle(&last);
        let status = model.status.clone().expect("a cluster");
        let groups = last.groups.iter();
        let names: BTreeSet<String> = groups
            .flat_map(|group| (0..group.nodes).map(|ordinal| names::pod(&group.set, ordinal)))
            .collect();
        prop_assert_eq!(model.names(), names);
        prop_assert!(model.running_images.values().all(|image| image == "node:3"), "{:?}", model.running_images);
        prop_assert_eq!(format!("{:?}", status.mode), format!("{:?}", last.mode));
        prop_assert_eq!(format!("{:?}", status.failover.policy), format!("{:?}", last.failover.policy));
        prop_assert_eq!(model.bootstraps, 1);
        prop_assert!(status.nodes.iter().all(|node| node.state == NodeState::Active));
        prop_assert_eq!(status.nodes.iter().filter(|node| node.role == Role::Leader).count() <= 1, true);
    }
}
