//! Peers whose recorded address is outdated or missing.

use std::net::{SocketAddr, UdpSocket};

use pliantdb_cluster_driver::Transport;

use crate::testbed::{Testbed, any_port, beat, envelope, id, introduce, peer, start_receiving, wait_until};

async fn assert_responds_to_moved_peer(testbed: &Testbed, former: SocketAddr) {
    let (stale, moved) = (testbed.network(1), testbed.network(2));
    let (_at_stale, at_moved) = (start_receiving(&stale), start_receiving(&moved));
    stale.set_address(id(2), &former.to_string());
    introduce(&moved, 1, &stale);
    wait_until("the moved peer receives a response", || {
        moved.sender().send(peer(1), envelope(2, 1, vec![beat(1)]));
        stale.sender().send(peer(2), envelope(1, 2, vec![beat(2)]));
        at_moved.try_recv().is_ok()
    })
    .await;
    // Only the metadata changes the recorded address, and decides which nodes are peers.
    assert_eq!(stale.peers()[0].address, former.to_string());
    stale.remove_address(id(2));
    stale.sender().send(peer(2), envelope(1, 2, vec![beat(3)]));
    assert_eq!(stale.counters().dropped_no_address, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responds_to_a_moved_peer_whose_former_address_is_unresponsive() {
    let former = UdpSocket::bind(any_port()).unwrap();
    assert_responds_to_moved_peer(&Testbed::new(), former.local_addr().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responds_to_a_moved_peer_whose_former_address_has_another_node() {
    let testbed = Testbed::new();
    let other = testbed.network(3);
    let at_other = start_receiving(&other);
    assert_responds_to_moved_peer(&testbed, other.local_address()).await;
    assert!(at_other.try_recv().is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responds_to_an_unknown_member_while_that_is_connected() {
    let testbed = Testbed::new();
    let (restarted, leader) = (testbed.network(1), testbed.network(2));
    let (_at_restarted, at_leader) = (start_receiving(&restarted), start_receiving(&leader));
    let respond = || restarted.sender().send(peer(2), envelope(1, 2, vec![beat(2)]));
    let exchange = || {
        leader.sender().send(peer(1), envelope(2, 1, vec![beat(1)]));
        respond();
        at_leader.try_recv().is_ok() && restarted.is_connected(id(2))
    };
    introduce(&leader, 1, &restarted);
    wait_until("the leader receives a response", exchange).await;
    assert!(restarted.peers().is_empty());

    let dropped = restarted.counters().dropped_no_address;
    leader.remove_address(id(1));
    wait_until("the address is forgotten", || {
        respond();
        restarted.counters().dropped_no_address > dropped
    })
    .await;

    introduce(&leader, 1, &restarted);
    wait_until("the leader receives a response again", exchange).await;
    introduce(&restarted, 2, &leader);
    assert_eq!(restarted.peers().len(), 1);
}
