//! Members find each other although their recorded addresses are outdated.

use std::net::UdpSocket;
use std::sync::Arc;

use pliantdb_cluster_driver::Transport;
use pliantdb_cluster_transport::{Hooks, Network};

use crate::testbed::{
    CLUSTER, Testbed, any_port, beat, envelope, id, introduce, peer, start_receiving, wait_until,
};

fn start(testbed: &Testbed, node: u32) -> Arc<Network> {
    let network = testbed.network(node);
    network.start(Hooks::new(|_, _| {}));
    Arc::new(network)
}

fn discover(network: &Arc<Network>, seeds: &[&Network]) {
    let seeds = Vec::from_iter(seeds.iter().map(|seed| seed.local_address().to_string()));
    let network = Arc::clone(network);
    tokio::spawn(async move { network.discover(&seeds).await });
}

fn send(network: &Network, from: u32, to: u32) {
    network.sender().send(peer(to), envelope(from, to, vec![beat(1)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_nodes_find_each_other_along_a_chain_of_seeds() {
    let testbed = Testbed::new();
    let networks = [1, 2, 3, 4].map(|node| start(&testbed, node));
    let former = UdpSocket::bind(any_port()).unwrap();
    let pairs = || (1..=4).flat_map(|from| (1..=4).filter(move |to| *to != from).map(move |to| (from, to)));
    let network = |node: u32| &networks[node as usize - 1];
    for (from, to) in pairs() {
        network(from).set_address(id(to), &former.local_addr().unwrap().to_string());
        send(network(from), from, to);
    }
    for node in 1..4 {
        discover(network(node), &[network(node + 1)]);
    }
    discover(network(4), &[]);
    wait_until("all nodes are connected", || {
        pairs().all(|(from, to)| network(from).is_connected(id(to)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_node_reaches_an_unknown_leader_through_a_peer() {
    let testbed = Testbed::new();
    let (moved, follower, leader) = (testbed.network(1), start(&testbed, 2), start(&testbed, 4));
    let (at_moved, moved) = (start_receiving(&moved), Arc::new(moved));
    // The follower has taken over the addresses of the moved node, and of a node that has left.
    introduce(&leader, 1, &follower);
    introduce(&moved, 3, &follower);
    introduce(&moved, 2, &follower);
    introduce(&follower, 4, &leader);
    send(&moved, 1, 3);
    discover(&moved, &[]);
    wait_until("the leader reaches the moved node", || {
        send(&leader, 4, 1);
        at_moved.try_recv().is_ok()
    })
    .await;
    assert!(!moved.is_connected(id(3)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seed_of_another_cluster_is_neither_used_nor_alarmed() {
    let (testbed, other_authority) = (Testbed::new(), Testbed::new());
    let (searching, member) = (start(&testbed, 1), start(&testbed, 2));
    let strangers = [start(&testbed, 2), start(&other_authority, 2)];
    strangers[0].set_identity(CLUSTER + 1, id(2));
    introduce(&strangers[0], 3, &member);
    introduce(&searching, 2, &searching);
    send(&searching, 1, 2);
    discover(&searching, &[&strangers[0], &strangers[1]]);
    wait_until("the seeds were probed repeatedly", || {
        strangers[0].counters().connections_accepted >= 2 && strangers[1].counters().connections_refused >= 2
    })
    .await;
    assert!(!searching.is_connected(id(2)));
    assert_eq!(
        member.counters().connections_accepted,
        0,
        "a stranger's list was used"
    );
    for stranger in &strangers {
        assert!(stranger.foreign_peer().borrow().is_none());
    }
}
