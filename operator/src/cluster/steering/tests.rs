//! The planner against a cluster that does as it is told: whatever its owner asks for, and whatever breaks, it comes to
//! where it is to be, and nothing is done on the way that could lose data.

use std::collections::BTreeSet;

use pliant_crds::{ForceMode, Mode, PromotionPhase};
use pliantdb_core::admin::{self, Role};
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::cluster::samples::wishes::{Windows, Wish, wish};
use crate::cluster::samples::world::{World, valid, wanted};
use crate::cluster::verdict::Problem;

#[test]
fn one_node_founds_and_the_others_join() {
    let mut world = World::new();
    let three = wanted(3, Mode::OneLeader);
    world.settle(&three);
    let status = world.status.as_ref().expect("a cluster");
    assert_eq!((world.foundings, status.leader.as_deref()), (1, Some("shop-0")));
    assert_eq!(world.names().len(), 3);
}

#[test]
fn nobody_founds_a_second_cluster_while_the_founder_was_not_heard_yet() {
    let mut world = World::new();
    let three = wanted(3, Mode::OneLeader);
    world.time_passes(&three);
    if let Next::Do(step) = world.plan(&three).next {
        world.carry_out(step);
    }
    let status = world.status.as_mut().expect("a cluster");
    status.nodes[0].silent_seconds = None;
    let next = world.plan(&three).next;
    assert!(
        matches!(&next, Next::Do(Step::Join { seeds, .. }) if !seeds.is_empty()),
        "{next:?}"
    );
    world.status.as_mut().expect("a cluster").nodes[0].address = None;
    let next = world.plan(&three).next;
    assert!(matches!(next, Next::Wait(_)), "{next:?}");
}

#[test]
fn a_cluster_whose_volumes_are_all_gone_is_not_founded_again() {
    let mut world = World::new();
    let three = wanted(3, Mode::Quorum);
    world.settle(&three);
    for node in ["shop-0", "shop-1", "shop-2"] {
        world.lose_volume(node);
    }
    let next = world.plan(&three).next;
    assert!(matches!(next, Next::Problem(Problem::DataLost(_))), "{next:?}");
}

#[test]
fn no_database_is_founded_beside_volumes_of_an_earlier_time() {
    let mut world = World::new();
    let three = wanted(3, Mode::Quorum);
    world.time_passes(&three);
    // One has an empty volume; the others have yet to say what is in theirs.
    world.silent.extend(["shop-1".into(), "shop-2".into()]);
    let next = world.plan(&three).next;
    assert!(matches!(next, Next::Wait(_)), "{next:?}");
    // One that has no pod will never say it.
    world.silent.clear();
    world.strays.extend(["shop-3".into(), "shop-4".into()]);
    let next = world.plan(&three).next;
    assert!(
        matches!(&next, Next::Problem(Problem::DataLost(why)) if why.contains("shop-3, shop-4")),
        "{next:?}"
    );
    // Its owner has thought better of it before there was a database: all are seen to be empty.
    world.strays.clear();
    let next = world.plan(&wanted(1, Mode::OneLeader)).next;
    assert!(matches!(next, Next::Do(Step::Found { .. })), "{next:?}");
}

#[test]
fn a_change_whose_next_leader_is_gone_is_given_up() {
    let mut world = World::new();
    let three = wanted(3, Mode::OneLeader);
    world.settle(&three);
    world.carry_out(Step::Promote {
        node: "shop-1".into(),
        why: "a test",
    });
    world.lose_volume("shop-1");
    world.settle(&three);
    let status = world.status.as_ref().expect("a cluster");
    assert_eq!(
        (status.leader.as_deref(), status.nodes.len()),
        (Some("shop-0"), 3)
    );
}

#[test]
fn a_lost_leader_is_explained_and_replaced_when_its_owner_says_so() {
    let mut world = World::new();
    let three = wanted(3, Mode::OneLeader);
    world.settle(&three);
    world.lose_volume("shop-0");
    // The node that it was is heard no more.
    world.status.as_mut().expect("a cluster").nodes[0].silent_seconds = Some(6.0);
    let Next::Problem(Problem::LeaderLost(why)) = world.plan(&three).next else {
        panic!("it must be told");
    };
    assert!(
        why.contains("kubectl pliant promote shop shop-1 --force"),
        "{why}"
    );

    if let Some(status) = &mut world.status {
        status.failover.policy = admin::FailoverPolicy::Automatic;
    }
    let next = world.plan(&three).next;
    assert!(
        matches!(next, Next::Wait(_)),
        "others replace it by themselves: {next:?}"
    );

    let forced = valid(|cluster| {
        cluster.spec.nodes = Some(3);
        let promotion = json!({"request": "r1", "node": "shop-1", "force": "OldLeaderIsGone"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    });
    world.settle(&forced);
    let status = world.status.clone().expect("a cluster");
    assert_eq!(status.leader.as_deref(), Some("shop-1"));
    assert_eq!(
        world.promoted.as_ref().map(|promoted| promoted.phase),
        Some(PromotionPhase::Done)
    );
    assert_eq!(world.names().len(), 3, "the old leader has joined as a new node");
}

#[test]
fn nobody_is_forced_while_the_old_leader_may_run() {
    let mut world = World::new();
    world.settle(&wanted(3, Mode::OneLeader));
    let ask = |consent: ForceMode| {
        valid(|cluster| {
            cluster.spec.nodes = Some(3);
            let promotion = json!({"request": format!("{consent:?}"), "node": "shop-1", "force": consent});
            cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
        })
    };
    let promotion = world
        .plan(&ask(ForceMode::OldLeaderIsGone))
        .promotion
        .expect("a promotion");
    assert_eq!(
        promotion.phase,
        PromotionPhase::Refused,
        "it is there: {}",
        promotion.message
    );

    // Its machine is not reached.
    world.promoted = None;
    world.silent.insert("shop-0".into());
    let promotion = world
        .plan(&ask(ForceMode::OldLeaderIsGone))
        .promotion
        .expect("a promotion");
    assert_eq!(promotion.phase, PromotionPhase::Waiting);
    assert!(
        promotion.message.contains("shop-0 may still run"),
        "{}",
        promotion.message
    );
    // The nodes would refuse it for good, for they have heard it a moment ago.
    let plan = world.plan(&ask(ForceMode::AcceptSplitBrain));
    assert_eq!(
        plan.promotion.map(|promotion| promotion.phase),
        Some(PromotionPhase::Waiting)
    );
    world.status.as_mut().expect("a cluster").nodes[0].silent_seconds = Some(6.0);
    let plan = world.plan(&ask(ForceMode::AcceptSplitBrain));
    assert!(matches!(plan.next, Next::Do(Step::Force { .. })), "{plan:?}");
}

#[test]
fn two_survivors_of_five_recover_the_meta_group() {
    let mut world = World::new();
    world.settle(&wanted(5, Mode::Quorum));
    world
        .starting
        .extend(["shop-0", "shop-1", "shop-2"].map(String::from));
    let forced = valid(|cluster| {
        (cluster.spec.nodes, cluster.spec.mode) = (Some(5), Mode::Quorum);
        let promotion = json!({"request": "r1", "force": "AcceptSplitBrain"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    });
    let plan = world.plan(&forced);
    let recovers = matches!(&plan.next, Next::Do(Step::Force { alone: Some(node), .. }) if node == "shop-3");
    assert!(recovers, "{plan:?}");

    world.promoted = plan.promotion;
    let status = world.status.as_mut().expect("a cluster");
    (status.mode, status.leader) = (admin::Mode::OneLeader, Some("shop-3".into()));
    let phase = world.plan(&forced).promotion.map(|promotion| promotion.phase);
    assert_eq!(phase, Some(PromotionPhase::Done));
}

#[test]
fn the_node_whose_volume_has_databases_founds_the_cluster() {
    let mut world = World::new();
    let three = wanted(3, Mode::OneLeader);
    world.pods = ["shop-0", "shop-1", "shop-2"]
        .map(|pod| (pod.into(), false))
        .into();
    world.restored.insert("shop-1".into());
    let next = world.plan(&three).next;
    assert!(
        matches!(&next, Next::Do(Step::Found { node }) if node == "shop-1"),
        "{next:?}"
    );

    // Which of two is meant only their owner knows.
    world.restored.insert("shop-2".into());
    let next = world.plan(&three).next;
    assert!(
        matches!(&next, Next::Problem(Problem::DataLost(why)) if why.contains("shop-1, shop-2")),
        "{next:?}"
    );
}

#[test]
fn a_copy_of_a_cluster_forces_nothing_that_was_asked_for_before() {
    let mut world = World::new();
    world.settle(&wanted(3, Mode::OneLeader));
    let asked = valid(|cluster| {
        cluster.spec.nodes = Some(3);
        let promotion = json!({"request": "r1", "node": "shop-1", "force": "AcceptSplitBrain"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    });
    // Only the volumes are left, and shop-1 is the first that is up.
    world.founded = None;
    world.silent.extend(["shop-0".into(), "shop-2".into()]);
    let plan = world.plan(&asked);
    assert!(!matches!(plan.next, Next::Do(_)), "{plan:?}");
    assert_eq!(
        plan.promotion.map(|promotion| promotion.phase),
        Some(PromotionPhase::Refused)
    );
    assert!(!matches!(world.plan(&asked).next, Next::Do(_)), "nor later");
}

#[test]
fn a_promotion_is_carried_out_once() {
    let mut world = World::new();
    let asked = valid(|cluster| {
        cluster.spec.nodes = Some(2);
        let promotion = json!({"request": "r1", "node": "shop-1"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    });
    world.settle(&wanted(2, Mode::OneLeader));
    world.settle(&asked);
    let leader = |world: &World| world.status.as_ref().and_then(|status| status.leader.clone());
    assert_eq!(leader(&world).as_deref(), Some("shop-1"));
    // As after a failover.
    if let Some(status) = &mut world.status {
        status.leader = Some("shop-0".into());
    }
    assert_eq!(world.settle(&asked), 0);
    assert_eq!(leader(&world).as_deref(), Some("shop-0"));
}

#[test]
fn a_newer_promotion_takes_the_place_of_one_that_is_not_done() {
    let mut world = World::new();
    world.settle(&wanted(3, Mode::OneLeader));
    let ask = |node: &str| {
        valid(|cluster| {
            cluster.spec.nodes = Some(3);
            let promotion = json!({"request": format!("to-{node}"), "node": node});
            cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
        })
    };
    let Next::Do(step) = world.plan(&ask("shop-1")).next else {
        panic!("it begins");
    };
    world.carry_out(step);
    let (newer, earlier) = (ask("shop-2"), world.promoted.clone());
    let Next::Do(Step::Mode(back)) = world.plan(&newer).next else {
        panic!("the earlier one is given up");
    };
    assert_eq!(back.leader.as_deref(), Some("shop-0"));
    // Also when that did not reach the nodes the first time: then the status is as it was.
    world.promoted.clone_from(&earlier);
    assert_eq!(world.plan(&newer).next, Next::Do(Step::Mode(back)));
    world.promoted = earlier;
    world.settle(&newer);
    let leader = world.status.as_ref().and_then(|status| status.leader.clone());
    assert_eq!(leader.as_deref(), Some("shop-2"));
}

#[test]
fn a_promotion_waits_for_one_that_the_cluster_has_begun_itself() {
    let mut world = World::new();
    world.settle(&wanted(3, Mode::OneLeader));
    world.carry_out(Step::Promote {
        node: "shop-1".into(),
        why: "its leader stops",
    });
    let asked = valid(|cluster| {
        cluster.spec.nodes = Some(3);
        let promotion = json!({"request": "r1", "node": "shop-2"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
    });
    for _ in 0..2 {
        let plan = world.plan(&asked);
        let phase = plan.promotion.map(|promotion| promotion.phase);
        assert_eq!(phase, Some(PromotionPhase::Waiting));
        assert!(matches!(plan.next, Next::Wait(_)), "{:?}", plan.next);
    }
}

#[test]
fn a_decision_about_a_change_of_the_mode_holds_until_the_mode_has_changed() {
    let mut world = World::new();
    let quorum = |decisions: &[&str]| {
        valid(|cluster| {
            cluster.spec.nodes = Some(3);
            cluster.spec.mode = Mode::Quorum;
            let decisions: Vec<_> = decisions.iter().map(|name| json!({"operation": name})).collect();
            let maintenance = json!({
                "windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": "3h"}],
                "apply": {"modeSwitch": "InWindow"}, "decisions": decisions,
            });
            cluster.spec.maintenance = Some(serde_json::from_value(maintenance).expect("maintenance"));
        })
    };
    let waiting = |world: &mut World| {
        let pending = world.plan(&quorum(&[])).pending;
        pending.expect("it waits for its window").0.name
    };
    world.settle(&wanted(3, Mode::OneLeader));
    let first = waiting(&mut world);
    world.carry_out(Step::Promote {
        node: "shop-1".into(),
        why: "a test",
    });
    world.time_passes(&quorum(&[]));
    assert_eq!(waiting(&mut world), first, "another leader is no other mode");

    world.settle(&quorum(&[&first]));
    let mode = |world: &World| world.status.as_ref().map(|status| status.mode);
    assert_eq!(mode(&world), Some(admin::Mode::Quorum));
    world.settle(&wanted(3, Mode::OneLeader));
    world.settle(&quorum(&[&first]));
    assert_eq!(
        mode(&world),
        Some(admin::Mode::OneLeader),
        "that was decided once"
    );
}

#[test]
fn nothing_is_to_be_done_while_nodes_can_go_only_after_a_change_that_waits_for_its_window() {
    let mut world = World::new();
    world.settle(&wanted(3, Mode::Quorum));
    let smaller = valid(|cluster| {
        cluster.spec.nodes = Some(1);
        let maintenance = json!({
            "windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": "3h"}],
            "apply": {"modeSwitch": "InWindow"},
        });
        cluster.spec.maintenance = Some(serde_json::from_value(maintenance).expect("maintenance"));
    });
    let plan = world.plan(&smaller);
    assert!(plan.pending.is_some() && plan.next == Next::Nothing, "{plan:?}");
}

#[test]
fn a_quorum_waits_for_nodes_that_have_caught_up_and_says_for_which() {
    let mut world = World::new();
    world.settle(&wanted(3, Mode::OneLeader));
    if let Some(status) = &mut world.status {
        status.nodes[2].lag = Some(50_000);
    }
    let plan = world.plan(&wanted(3, Mode::Quorum));
    let Reached::Missing(missing) = plan.mode else {
        panic!("{plan:?}");
    };
    assert_eq!(missing.len(), 2, "{missing:?}");
    assert_eq!(missing[1], "shop-2 has not caught up");
}

#[test]
fn no_quorum_begins_with_a_full_disk() {
    let mut world = World::new();
    world.settle(&wanted(3, Mode::OneLeader));
    if let Some(status) = &mut world.status {
        status.disk_full = true;
    }
    let plan = world.plan(&wanted(3, Mode::Quorum));
    let full = |node| format!("the disk of shop-{node} is too full for writes");
    assert_eq!(plan.mode, Reached::Missing((0..3).map(full).collect()));
}

#[test]
fn no_change_of_the_mode_begins_that_would_wait_for_a_node_which_is_away() {
    let modes = [Mode::OneLeader, Mode::Quorum];
    for (mode, other) in modes.into_iter().zip(modes.into_iter().rev()) {
        let mut world = World::new();
        // One more than a quorum needs.
        world.settle(&wanted(4, mode));
        if let Some(status) = &mut world.status {
            status.nodes[3].silent_seconds = Some(60.0);
        }
        let plan = world.plan(&wanted(4, other));
        assert_eq!(plan.mode, Reached::Missing(vec!["shop-3 is not heard".into()]));
        assert!(!matches!(plan.next, Next::Do(_)), "{plan:?}");
    }
}

#[test]
fn a_cluster_is_not_at_rest_before_its_nodes_have_taken_over_their_parts() {
    let mut world = World::new();
    let three = wanted(3, Mode::OneLeader);
    world.settle(&three);
    if let Some(status) = &mut world.status {
        status.settled = 1;
    }
    let next = world.plan(&three).next;
    assert!(
        matches!(&next, Next::Wait(why) if why.contains("1 of 2 groups")),
        "{next:?}"
    );
}

#[test]
fn a_switch_is_given_up_when_the_mode_is_set_back() {
    let mut world = World::new();
    world.settle(&wanted(3, Mode::OneLeader));
    let Next::Do(step) = world.plan(&wanted(3, Mode::Quorum)).next else {
        panic!("it begins");
    };
    world.carry_out(step);
    let plan = world.plan(&wanted(3, Mode::OneLeader));
    assert!(
        matches!(&plan.next, Next::Do(Step::Mode(back)) if back.mode == admin::Mode::OneLeader),
        "{plan:?}"
    );
    if let Next::Do(step) = plan.next {
        world.carry_out(step);
    }
    let plan = world.plan(&wanted(3, Mode::OneLeader));
    assert_eq!(plan.mode, Reached::Aborting);
}

#[test]
fn other_groups_take_the_place_of_all_nodes() {
    let mut world = World::new();
    world.settle(&wanted(3, Mode::Quorum));
    let groups = valid(|cluster| {
        let groups = json!([{"name": "east", "nodes": 2}, {"name": "west", "nodes": 1}]);
        cluster.spec.node_groups = serde_json::from_value(groups).expect("groups");
        cluster.spec.mode = Mode::Quorum;
    });
    world.settle(&groups);
    let names: Vec<String> = world.names().into_iter().collect();
    assert_eq!(names, ["shop-east-0", "shop-east-1", "shop-west-0"]);
}

/// What happens to a cluster.
#[derive(Debug, Clone)]
enum Happening {
    /// Its owner asks for something else, and it is left alone for so many steps.
    Wish { wish: Wish, steps: usize },
    /// The volume of a node is lost, which does not lead alone.
    Loss { node: usize },
}

fn happening() -> impl Strategy<Value = Happening> {
    let wish = (wish(), 0..20_usize).prop_map(|(wish, steps)| Happening::Wish { wish, steps });
    prop_oneof![3 => wish, 1 => (0..6_usize).prop_map(|node| Happening::Loss { node })]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// Wishes that change midway, images that do not start, and volumes that are lost: it always comes to what was asked for
    /// last, if that can run.
    #[test]
    fn it_comes_to_what_was_asked_for_last(happenings in proptest::collection::vec(happening(), 1..8), last in wish()) {
        let mut world = World::new();
        world.settle(&wanted(3, Mode::OneLeader));
        for happening in happenings {
            match happening {
                Happening::Wish { wish, steps } => {
                    let wish = valid(|cluster| wish.ask(cluster));
                    for _ in 0..steps {
                        world.goes_on(&wish);
                    }
                }
                Happening::Loss { node } => {
                    let name = format!("shop-{node}");
                    if world.can_lose(&name) {
                        world.lose_volume(&name);
                    }
                }
            }
        }
        let last = Wish { image: "node:3", windows: Windows::Open, ..last };
        let last = valid(|cluster| last.ask(cluster));
        world.settle(&last);
        let status = world.status.clone().expect("a cluster");
        let groups = last.groups.iter();
        let names: BTreeSet<String> = groups
            .flat_map(|group| (0..group.nodes).map(|ordinal| names::pod(&group.set, ordinal)))
            .collect();
        prop_assert_eq!(world.names(), names);
        prop_assert!(world.runs.values().all(|image| image == "node:3"), "{:?}", world.runs);
        prop_assert_eq!(format!("{:?}", status.mode), format!("{:?}", last.mode));
        prop_assert_eq!(format!("{:?}", status.failover.policy), format!("{:?}", last.failover.policy));
        prop_assert_eq!(world.foundings, 1);
        prop_assert!(status.nodes.iter().all(|node| node.state == NodeState::Active));
        prop_assert_eq!(status.nodes.iter().filter(|node| node.role == Role::Leader).count() <= 1, true);
    }
}
