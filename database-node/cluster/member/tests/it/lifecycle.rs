//! Bootstrapping, joining, changing and leaving a cluster, through any node.

use std::time::Duration;

use pliantdb_cluster::Mode;
use pliantdb_cluster::meta::{Consent, MetaCommand, MetaOutcome, MetaRejection};
use pliantdb_cluster_member::{ChangeError, Member, NodeStatus, StartError, Startup, Status};

use tokio::time::Instant;

use crate::testbed::{Testbed, bootstrap_startup, node, wait_for_status};

fn database(name: &str) -> MetaCommand {
    MetaCommand::CreateDatabase {
        name: name.parse().unwrap(),
        slots: 4.try_into().unwrap(),
    }
}

fn node_status(status: &Status, number: u32) -> &NodeStatus {
    let mut nodes = status.nodes.iter();
    nodes.find(|status| status.node == node(number)).unwrap()
}

/// Whether all groups are in their desired configuration and no node lags.
fn is_converged(status: &Status) -> bool {
    let is_live = |node: &NodeStatus| node.silent.is_some() && node.lag == Some(0) && node.halted.is_empty();
    status.switch.is_none() && status.settled == status.groups && status.nodes.iter().all(is_live)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_scales_to_quorum_and_survives_restarts() {
    let testbed = Testbed::new();
    let first = testbed.bootstrap("first").await;
    assert_eq!(first.joined().await.unwrap().0, node(1));
    first.change(database("shop")).await.unwrap();
    let second = testbed.join("second", &first).await;
    let third = testbed.join("third", &first).await;

    // Submit through a follower. Any node that has applied the returned index sees the change.
    let (_, index) = third.change_with_index(database("office")).await.unwrap();
    let mut meta_view = second.handle().meta_view();
    let meta_view = meta_view
        .wait_for(|meta_view| meta_view.applied >= index)
        .await
        .unwrap()
        .clone();
    let meta = meta_view.meta.unwrap();
    let mut shards = meta.groups().values().filter_map(|record| record.shard.as_ref());
    assert!(shards.any(|shard| shard.database.as_str() == "office"));
    let switched = third.change(MetaCommand::Switch { to: Mode::Quorum }).await;
    assert!(matches!(switched, Ok(MetaOutcome::Switch(_))), "{switched:?}");
    let status = wait_for_status(&second, |status| {
        status.mode == Mode::Quorum && status.survives_minorities && is_converged(status)
    })
    .await;
    assert_eq!((status.node, status.nodes.len()), (Some(node(2)), 3));
    assert_eq!(status.databases[0].voters, [node(1), node(2), node(3)]);
    assert_eq!(node_status(&status, 3).name, "third");
    let refused = second.change(database("shop")).await;
    let exists = MetaRejection::DatabaseExists("shop".parse().unwrap());
    let expected = ChangeError::Refused(Box::new(exists));
    assert_eq!(refused, Err(expected));

    // A restarted node keeps its identity at a new address, and ignores the bootstrap option.
    let before = node_status(&status, 3).address.clone();
    third.stop().await.unwrap();
    drop(third);
    let third = Member::start(testbed.options("third", bootstrap_startup()))
        .await
        .unwrap();
    assert_eq!(third.joined().await.unwrap().0, node(3));
    let status = wait_for_status(&first, |status| {
        node_status(status, 3).address != before && is_converged(status)
    })
    .await;
    assert_eq!(status.mode, Mode::Quorum);
    // Stop all nodes, and restart two at their old addresses.
    let addresses = [first.network().local_address(), second.network().local_address()];
    for member in [first, second, third] {
        member.stop().await.unwrap();
    }
    let restart = |name, listen| {
        let mut options = testbed.options(name, bootstrap_startup());
        options.listen = listen;
        Member::start(options)
    };
    let first = restart("first", addresses[0]).await.unwrap();
    let second = restart("second", addresses[1]).await.unwrap();
    // Two of three form a quorum. The first status may still be the one from before the stop.
    wait_for_status(&second, |status| status.is_supervised && status.nodes.len() == 3).await;
    for member in [first, second] {
        member.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_removal_leader_switch_and_meta_leader_loss() {
    let testbed = Testbed::new();
    let first = testbed.bootstrap("first").await;
    first.change(database("shop")).await.unwrap();
    let second = testbed.join("second", &first).await;
    let third = testbed.join("third", &first).await;
    wait_for_status(&first, |status| status.nodes.len() == 3 && is_converged(status)).await;

    let third_leaves = |is_draining| MetaCommand::SetDraining {
        node: node(3),
        is_draining,
    };
    second.change(third_leaves(true)).await.unwrap();
    wait_for_status(&second, |status| {
        status.databases[0].learners == [node(2)] && is_converged(status)
    })
    .await;
    let remove = MetaCommand::RemoveNode {
        node: node(3),
        is_lost: false,
    };
    second.change(remove).await.unwrap();
    wait_for_status(&second, |status| status.nodes.len() == 2).await;
    third.stop().await.unwrap();

    // A graceful leader change.
    let to = Mode::OneLeader { leader: node(2) };
    first.change(MetaCommand::Switch { to }).await.unwrap();
    wait_for_status(&first, |status| status.mode == to && is_converged(status)).await;
    // Forced failover is unavailable: the meta leader of a two-node cluster is down.
    second.stop().await.unwrap();
    let start = Instant::now();
    wait_for_status(&first, |status| !status.is_supervised).await;
    assert!(start.elapsed() < Duration::from_secs(8), "{:?}", start.elapsed());
    let refused = first.force_failover(Some(node(1)), Consent::ProcessGone).await;
    assert!(matches!(refused, Err(ChangeError::Unavailable(_))), "{refused:?}");
    first.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_requires_an_unused_token() {
    let testbed = Testbed::new();
    let first = testbed.bootstrap("first").await;
    let without = testbed.try_join("second", &first, None).await;
    assert!(matches!(without, Err(StartError::NoToken)));
    let (token, _) = first.create_join_token(Duration::from_secs(60)).await.unwrap();
    let second = testbed
        .try_join("second", &first, Some(token.clone()))
        .await
        .unwrap();
    second.joined().await.unwrap();
    let used = testbed.try_join("third", &first, Some(token)).await;
    assert!(matches!(used, Err(StartError::Join(_))));
    // Any node accepts the request, and a CA holder creates the token.
    let (_, issuer) = second.create_join_token(Duration::from_secs(60)).await.unwrap();
    assert!([node(1), node(2)].contains(&issuer));

    // A node with a duplicate name cannot join.
    let (token, _) = first.create_join_token(Duration::from_secs(60)).await.unwrap();
    let seeds = vec![first.network().local_address().to_string()];
    let mut options = testbed.options(
        "fourth",
        Startup::Join {
            seeds,
            token: Some(token),
        },
    );
    options.name = "second".to_owned();
    let fourth = Member::start(options).await.unwrap();
    let joined = tokio::time::timeout(Duration::from_secs(3), fourth.joined()).await;
    assert!(joined.is_err());
    assert!(matches!(fourth.status().await, Err(ChangeError::Unavailable(_))));
    for member in [first, second, fourth] {
        member.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_completes_after_a_restart_before_the_first_metadata() {
    let (testbed, timeout) = (Testbed::new(), Duration::from_secs(30));
    let first = testbed.bootstrap("first").await;
    let (token, _) = first.create_join_token(2 * timeout).await.unwrap();
    let startup = Startup::Join {
        seeds: vec![first.network().local_address().to_string()],
        token: Some(token),
    };
    let (mut before, after) = (
        testbed.options("second", startup),
        testbed.options("second", bootstrap_startup()),
    );
    // The id arrives on the node's own connection, but the metadata goes to this address.
    before.advertise = Some(after.listen.to_string());
    let second = Member::start(before).await.unwrap();
    let has_id = async {
        while second
            .handle()
            .inspect(pliantdb_cluster::Node::id)
            .unwrap()
            .is_none()
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(timeout, has_id).await.unwrap();
    let meta_view = second.handle().meta_view();
    second.stop().await.unwrap();
    drop(second);
    assert!(meta_view.borrow().meta.is_none());

    let second = Member::start(after).await.unwrap();
    let joined = tokio::time::timeout(timeout, second.joined()).await;
    assert_eq!(joined.unwrap().unwrap().0, node(2));
}
