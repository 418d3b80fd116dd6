//! Envelope delivery: ordering, limits, sender verification and network faults.

use std::net::UdpSocket;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use load::metric::report_latency;
use pliantdb_cluster::wire::{Envelope, Message, Peer};
use pliantdb_cluster_driver::Transport;
use pliantdb_cluster_transport::{Hooks, Network, Options, TransportEvent};
use pliantdb_conformance::ports::reserved_address;
use pliantdb_core::protocol::framed;
use tokio::task::spawn_blocking;

use crate::raw_peer::{CertificateSpec, NODE, connect};
use crate::relay::Relay;
use crate::testbed::{
    CLUSTER, Testbed, any_port, append, beat, beats, chunk, envelope, id, introduce, network_at, peer,
    receive, start_receiving, wait_until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn envelopes_arrive_in_order_and_batched() {
    let testbed = Testbed::new();
    let (one, two) = (testbed.network(1), testbed.network(2));
    let (at_one, at_two) = (start_receiving(&one), start_receiving(&two));
    introduce(&one, 2, &two);
    introduce(&two, 1, &one);
    let mut sender = one.sender();
    for number in 0..2000 {
        sender.send(peer(2), envelope(1, 2, vec![beat(number)]));
    }
    two.sender().send(peer(1), envelope(2, 1, vec![beat(5)]));
    wait_until("all messages are sent", || one.counters().messages_sent == 2000).await;
    let mut all = Vec::new();
    wait_until("all messages arrive", || {
        all.extend(at_two.try_iter().map(|(_, envelope)| envelope));
        beats(all.clone()).len() == 2000
    })
    .await;
    assert!(beats(all.clone()).into_iter().eq(0..2000));
    assert!(
        all.iter()
            .all(|envelope| envelope.from == peer(1) && envelope.to == peer(2))
    );
    let back = spawn_blocking(move || at_one.recv_timeout(Duration::from_secs(10)));
    assert_eq!(beats([back.await.unwrap().unwrap().1]), [5]);
    // Messages queued while connecting were batched.
    let (sent, received) = (one.counters(), two.counters());
    assert!(sent.envelopes_sent < 1000, "{sent:?}");
    assert_eq!(sent.envelopes_sent, received.envelopes_received);
    assert_eq!(sent.bytes_sent, received.bytes_received);
    let status = &one.peers()[0];
    assert_eq!(status.connected_to, Some(two.local_address()));
    assert!(status.round_trip.unwrap() < Duration::from_secs(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_sender_closes_the_connection() {
    let testbed = Testbed::new();
    let network = testbed.network(1);
    let received = start_receiving(&network);
    let certificate = testbed.issue_custom(&CertificateSpec::default());
    let foreign = Envelope {
        cluster: CLUSTER + 1,
        ..envelope(2, 1, vec![beat(9)])
    };
    for wrong in [envelope(3, 1, vec![beat(9)]), foreign] {
        let raw = connect(Some(&certificate), NODE, network.local_address())
            .await
            .unwrap();
        raw.handshake(CLUSTER, peer(2), 1).await.unwrap();
        let mut bytes = vec![1];
        framed(&envelope(2, 1, vec![beat(1)]).encode().unwrap(), &mut bytes).unwrap();
        framed(&wrong.encode().unwrap(), &mut bytes).unwrap();
        framed(&envelope(2, 1, vec![beat(2)]).encode().unwrap(), &mut bytes).unwrap();
        let mut stream = raw.connection.open_uni().await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        let (code, reason) = raw.closed().await;
        assert!(
            code == 5 && reason.contains("received an envelope from"),
            "{code} {reason}"
        );
        assert_eq!(beats(received.try_iter().map(|(_, envelope)| envelope)), [1]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_input_closes_only_its_connection() {
    let testbed = Testbed::new();
    let network = testbed.network(1);
    let received = start_receiving(&network);
    let certificate = testbed.issue_custom(&CertificateSpec::default());
    let connect_raw = async || {
        let raw = connect(Some(&certificate), NODE, network.local_address())
            .await
            .unwrap();
        raw.handshake(CLUSTER, peer(2), 1).await.unwrap();
        raw
    };
    // Malformed handshakes.
    let too_long = vec![1; 1000];
    for (first, code) in [
        (&b""[..], 1),
        (&b"\x02abc"[..], 1),
        (&b"\x01"[..], 1),
        (too_long.as_slice(), 1),
    ] {
        let raw = connect(Some(&certificate), NODE, network.local_address())
            .await
            .unwrap();
        raw.send_first(first).await.unwrap();
        assert_eq!(raw.closed().await.0, code, "{first:?}");
    }
    // A peer from another cluster, and one that claims this node's ID.
    for (cluster, name) in [(CLUSTER + 1, 2), (CLUSTER, 1)] {
        let raw = connect(Some(&certificate), NODE, network.local_address())
            .await
            .unwrap();
        assert_eq!(raw.handshake(cluster, peer(name), 1).await, None);
        assert_eq!(raw.closed().await.0, 4);
    }
    // Streams with an unknown kind, an oversized frame, and an invalid envelope.
    let mut garbage = vec![1];
    framed(&[1, 255, 255, 255], &mut garbage).unwrap();
    for bytes in [vec![9], [&[1], &u32::MAX.to_be_bytes()[..]].concat(), garbage] {
        let raw = connect_raw().await;
        let mut stream = raw.connection.open_uni().await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        assert_eq!(raw.closed().await.0, 1, "{bytes:?}");
    }
    let raw = connect_raw().await;
    let (mut send, _receive) = raw.connection.open_bi().await.unwrap();
    send.write_all(&[9, 0, 0, 0, 0]).await.unwrap();
    assert_eq!(raw.closed().await.0, 1);
    // Other peers are unaffected.
    let two = testbed.network(2);
    introduce(&two, 1, &network);
    two.sender().send(peer(1), envelope(2, 1, vec![beat(1)]));
    wait_until("the envelope arrives", || received.try_recv().is_ok()).await;
}

/// Each of these takes seconds, so they run concurrently.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_scenarios() {
    tokio::join!(
        unresponsive_peer_blocks_nothing_and_its_queue_is_bounded(),
        reconnects_after_a_restart_or_partition(),
        duplicate_node_is_reported(),
    );
}

async fn unresponsive_peer_blocks_nothing_and_its_queue_is_bounded() {
    let testbed = Testbed::new();
    let options = Options {
        max_queued_bulk: 1 << 20,
        ..Options::default()
    };
    let one = testbed.network_with(1, options);
    let two = testbed.network(2);
    let received = start_receiving(&two);
    let unresponsive = UdpSocket::bind(any_port()).unwrap();
    one.set_address(id(3), &unresponsive.local_addr().unwrap().to_string());
    one.set_address(id(4), "no.such.host.invalid:6482");
    introduce(&one, 2, &two);
    let mut sender = one.sender();
    let mut longest = Duration::ZERO;
    let mut seen = Vec::new();
    for number in 0..200 {
        let start = Instant::now();
        for to in [3, 4, 2] {
            sender.send(peer(to), envelope(1, to, vec![beat(number)]));
        }
        sender.send(peer(3), envelope(1, 3, vec![chunk(0, 100 << 10)]));
        sender.send(peer(9), envelope(1, 9, vec![beat(number)]));
        longest = longest.max(start.elapsed());
        tokio::time::sleep(Duration::from_millis(2)).await;
        seen.extend(received.try_iter().map(|(_, envelope)| envelope));
        let waiting = one
            .peers()
            .iter()
            .map(|status| status.queued_bytes)
            .max()
            .unwrap();
        assert!(waiting <= 2 << 20, "{waiting}");
    }
    wait_until("the reachable peer has all messages", || {
        seen.extend(received.try_iter().map(|(_, envelope)| envelope));
        beats(seen.clone()).into_iter().eq(0..200)
    })
    .await;
    // Sending only enqueues, so it never blocks.
    report_latency(
        "send_to_unreachable_peer_max_ms",
        &[longest],
        Duration::from_millis(100),
    );
    let counters = one.counters();
    assert!(counters.dropped_full > 0, "{counters:?}");
    assert_eq!(counters.dropped_no_address, 200);
    wait_until("both connection attempts fail", || {
        // Either the dialer's timeout or QUIC's idle timeout may expire first.
        let reason = &one.peers()[1].reason;
        (reason.contains("connection attempt timed out") || reason.contains("not responding"))
            && one.peers()[2].failures > 0
    })
    .await;
}

async fn reconnects_after_a_restart_or_partition() {
    let testbed = Testbed::new();
    let (one, two) = (testbed.network(1), testbed.network(2));
    let received = start_receiving(&two);
    let relay = Relay::new(two.local_address(), 100 << 20).await;
    one.set_address(id(2), &relay.address.to_string());
    let mut sender = one.sender();
    let mut send = |number| sender.send(peer(2), envelope(1, 2, vec![beat(number)]));
    send(1);
    wait_until("the envelope arrives", || received.try_recv().is_ok()).await;
    // Keep-alives hold an idle connection open.
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert!(one.peers()[0].round_trip.is_some());
    assert_eq!(one.counters().connections_opened, 1);
    // The peer restarts without closing the connection. The new process resets it, so the sender reconnects quickly.
    relay.cut(true);
    let address = two.local_address();
    drop(two);
    let two = network_at(address, &testbed.credentials(2)).await;
    two.set_identity(CLUSTER, id(2));
    let received = start_receiving(&two);
    relay.cut(false);
    let back = Instant::now();
    wait_until("the restarted peer receives", || {
        send(2);
        received.try_recv().is_ok()
    })
    .await;
    report_latency(
        "reconnect_after_restart_ms",
        &[back.elapsed()],
        Duration::from_millis(1500),
    );
    relay.cut(true);
    let cut = Instant::now();
    wait_until("the connection times out", || one.peers()[0].round_trip.is_none()).await;
    report_latency("partition_detected_ms", &[cut.elapsed()], Duration::from_secs(4));
    send(2);
    relay.cut(false);
    wait_until("the peer receives again", || {
        send(3);
        beats(received.try_iter().map(|(_, envelope)| envelope)).contains(&3)
    })
    .await;
}

/// Heartbeats stay timely on a 4 MiB/s link with a router queue, saturated first by snapshot chunks and then also by
/// log entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_traffic_does_not_delay_heartbeats() {
    let testbed = Testbed::new();
    let (one, two) = (testbed.network(1), testbed.network(2));
    let received = start_receiving(&two);
    let relay = Relay::new(two.local_address(), 4 << 20).await;
    one.set_address(id(2), &relay.address.to_string());
    let mut sender = one.sender();
    let start = Instant::now();
    let mut sent = Vec::new();
    for number in 0..40 {
        // Far more than the link can carry, so the outbox drops the excess.
        for _ in 0..8 {
            sender.send(peer(2), envelope(1, 2, vec![chunk(0, 256 << 10)]));
            if number >= 20 {
                sender.send(peer(2), envelope(1, 2, vec![append(1, 2, 256 << 10)]));
            }
        }
        sent.push(Instant::now());
        sender.send(peer(2), envelope(1, 2, vec![beat(number)]));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let (mut chunks, mut late_chunks, mut appends, mut latencies) = (0, 0, 0, Vec::new());
    wait_until("all beats", || {
        for (at, envelope) in received.try_iter() {
            for message in envelope.messages {
                match message {
                    Message::NodeHeartbeat(beat) => {
                        latencies.push(at - sent[usize::try_from(beat.lost_leaderships).unwrap()]);
                    }
                    Message::Chunk(_) if appends == 0 => chunks += 1,
                    Message::Chunk(_) => late_chunks += 1,
                    _ => appends += 1,
                }
            }
        }
        latencies.len() == 40
    })
    .await;
    let took = start.elapsed();
    latencies.sort();
    let (median, longest) = (latencies[20], latencies[39]);
    println!(
        "{chunks} chunks, then {appends} appends and {late_chunks} chunks of 256 KiB in {took:?}; heartbeat \
         latency: median {median:?}, max {longest:?}"
    );
    assert!(chunks >= 3 && appends >= 3, "{chunks} {appends}");
    // Log entries take priority over chunks.
    assert!(late_chunks <= appends / 2, "{late_chunks} {appends}");
    // Every heartbeat overtook the bulk data that was queued before it.
    assert!(one.peers()[0].queued_bytes > 0, "{:?}", one.peers());
    // An election begins after a second without a heartbeat.
    report_latency(
        "heartbeat_behind_bulk_median_ms",
        &latencies,
        Duration::from_millis(250),
    );
    report_latency(
        "heartbeat_behind_bulk_max_ms",
        &[longest],
        Duration::from_millis(700),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_only_to_the_expected_node() {
    let testbed = Testbed::new();
    let (one, two) = (testbed.network(1), testbed.network(2));
    let received = start_receiving(&two);
    let at_one = start_receiving(&one);
    let mut sender = one.sender();
    // The address belongs to another node, to this node, or to a node that has not joined.
    let unjoined = Network::bind(any_port(), testbed.credentials(3), Options::default()).unwrap();
    let at_unjoined = start_receiving(&unjoined);
    for (node, network, reason) in [
        (3, &two, "whose address has changed"),
        (4, &one, "this node itself"),
        (5, &unjoined, "found a node that has not joined a cluster"),
    ] {
        one.set_address(id(node), &network.local_address().to_string());
        sender.send(peer(node), envelope(1, node, vec![beat(1)]));
        let status = || {
            one.peers()
                .into_iter()
                .find(|status| status.node == id(node))
                .unwrap()
        };
        wait_until(reason, || status().reason.contains(reason)).await;
    }
    for received in [&received, &at_one, &at_unjoined] {
        assert!(received.try_recv().is_err());
    }
    // Delivery starts once the node has the expected identity.
    unjoined.set_identity(CLUSTER, id(5));
    wait_until("the envelope arrives", || {
        sender.send(peer(5), envelope(1, 5, vec![beat(1)]));
        at_unjoined.try_recv().is_ok()
    })
    .await;
    // Delivery follows an address change.
    let elsewhere = testbed.network(6);
    let at_elsewhere = start_receiving(&elsewhere);
    elsewhere.set_identity(CLUSTER, id(6));
    one.set_address(id(6), "127.0.0.1:9");
    sender.send(peer(6), envelope(1, 6, vec![beat(1)]));
    introduce(&one, 6, &elsewhere);
    wait_until("the envelope arrives at the new address", || {
        sender.send(peer(6), envelope(1, 6, vec![beat(1)]));
        at_elsewhere.try_recv().is_ok()
    })
    .await;
    one.remove_address(id(6));
    let before = one.counters().dropped_no_address;
    sender.send(peer(6), envelope(1, 6, vec![beat(1)]));
    assert_eq!(one.counters().dropped_no_address, before + 1);
}

async fn duplicate_node_is_reported() {
    let testbed = Testbed::new();
    let network = testbed.network(1);
    let events: Arc<Mutex<Vec<TransportEvent>>> = Arc::default();
    let recorded = Arc::clone(&events);
    let (sender, _received) = std::sync::mpsc::channel();
    network.start(Hooks::new(receive(sender)).on_event(move |event| recorded.lock().unwrap().push(event)));
    let copies: Vec<_> = (0..2).map(|_| testbed.network(2)).collect();
    let restarted: Vec<_> = (0..2).map(|_| testbed.network(3)).collect();
    let send = |source: &Network, node| {
        introduce(source, 1, &network);
        source.sender().send(peer(1), envelope(node, 1, vec![beat(1)]));
    };
    for copy in &copies {
        send(copy, 2);
    }
    let mut addresses: Vec<_> = copies.iter().map(Network::local_address).collect();
    // A node that restarts at another address is not a duplicate.
    let mut restarted = restarted.into_iter();
    let (first, second) = (restarted.next().unwrap(), restarted.next().unwrap());
    send(&first, 3);
    wait_until("all three connections are accepted", || {
        network.counters().connections_accepted == 3
    })
    .await;
    drop(first);
    send(&second, 3);
    wait_until("the duplicate is reported", || !events.lock().unwrap().is_empty()).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    let events = events.lock().unwrap().clone();
    let [
        TransportEvent::DuplicateNode {
            node,
            addresses: reported,
        },
    ] = events.as_slice()
    else {
        panic!("{events:?}");
    };
    let mut reported = reported.to_vec();
    addresses.sort();
    reported.sort();
    assert_eq!((*node, reported), (id(2), addresses));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joiner_receives_a_late_response_while_probing() {
    let testbed = Testbed::new();
    let one = testbed.network(1);
    let at_one = start_receiving(&one);
    let joiner = Network::bind(any_port(), testbed.credentials(3), Options::default()).unwrap();
    let at_joiner = start_receiving(&joiner);
    let seeds = [one.local_address().to_string()];
    let found: Mutex<Vec<Vec<Peer>>> = Mutex::default();
    let joining = joiner.join(99, &seeds, |peers| found.lock().unwrap().push(peers));
    let exchange = async {
        wait_until("the seed is found", || !found.lock().unwrap().is_empty()).await;
        let token = Peer::Joiner(99);
        let request = Envelope {
            cluster: 0,
            from: token,
            to: peer(1),
            messages: vec![beat(1)],
        };
        joiner.sender().send(peer(1), request);
        wait_until("the request arrives", || {
            at_one
                .try_recv()
                .is_ok_and(|(_, envelope)| envelope.from == token)
        })
        .await;
        // Meanwhile the joiner keeps probing its seeds, twice a second.
        tokio::time::sleep(Duration::from_millis(1300)).await;
        let mut response = envelope(1, 0, vec![beat(1)]);
        response.to = token;
        one.sender().send(token, response);
        wait_until("the response arrives", || {
            at_joiner
                .try_recv()
                .is_ok_and(|(_, envelope)| envelope.from == peer(1))
        })
        .await;
        joiner.set_identity(CLUSTER, id(3));
    };
    tokio::join!(joining, exchange);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joiner_receives_responses_on_its_own_connection() {
    let testbed = Testbed::new();
    let (one, two) = (testbed.network(1), testbed.network(2));
    let (at_one, at_two) = (start_receiving(&one), start_receiving(&two));
    introduce(&one, 2, &two);
    introduce(&two, 1, &one);
    let joiner = Network::bind(any_port(), testbed.credentials(3), Options::default()).unwrap();
    let at_joiner = start_receiving(&joiner);
    let unused = reserved_address();
    let found: Mutex<Vec<Vec<Peer>>> = Mutex::default();
    // Only one of the two members is a seed. The joiner's own address and an unused one yield no nodes.
    let seeds = [
        joiner.local_address().to_string(),
        unused.to_string(),
        two.local_address().to_string(),
    ];
    let joining = joiner.join(99, &seeds, |peers| found.lock().unwrap().push(peers));
    let exchange = async {
        wait_until("both are found", || !found.lock().unwrap().is_empty()).await;
        assert_eq!(*found.lock().unwrap(), [[peer(1), peer(2)]]);
        let token = Peer::Joiner(99);
        let mut sender = joiner.sender();
        for to in [1, 2] {
            sender.send(
                peer(to),
                Envelope {
                    cluster: 0,
                    from: token,
                    to: peer(to),
                    messages: vec![beat(1)],
                },
            );
        }
        for received in [&at_one, &at_two] {
            wait_until("the request arrives", || {
                received
                    .try_recv()
                    .is_ok_and(|(_, envelope)| envelope.from == token)
            })
            .await;
        }
        // Both members respond.
        for (network, from) in [(&one, 1), (&two, 2)] {
            let mut response = envelope(from, 0, vec![beat(from.into())]);
            response.to = token;
            network.sender().send(token, response);
            wait_until("the response arrives", || {
                at_joiner
                    .try_recv()
                    .is_ok_and(|(_, envelope)| envelope.from == peer(from))
            })
            .await;
        }
        joiner.set_identity(CLUSTER, id(3));
        wait_until("the joiner sends as a member", || {
            sender.send(peer(1), envelope(3, 1, vec![beat(2)]));
            at_one
                .try_recv()
                .is_ok_and(|(_, envelope)| envelope.from == peer(3))
        })
        .await;
    };
    tokio::join!(joining, exchange);
    // The joiner's registration is removed.
    wait_until("the joiner is unregistered", || {
        let before = one.counters().dropped_no_address;
        let mut response = envelope(1, 0, vec![beat(1)]);
        response.to = Peer::Joiner(99);
        one.sender().send(Peer::Joiner(99), response);
        one.counters().dropped_no_address > before
    })
    .await;
}
