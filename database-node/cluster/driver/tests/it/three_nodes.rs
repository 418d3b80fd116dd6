//! Three nodes: bootstrap, join, switch to quorum mode, write, read and restart.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use futures::future::join_all;
use pliantdb_cluster::node::{Freshness, NodeResponse};
use pliantdb_cluster::{Mode, meta::MetaCommand};
use pliantdb_cluster_driver::Options;

use crate::cluster::{Cluster, Disks, Memory, Rocks, get, leaders, set_request, set_via, wait_until};

const NODES: usize = 3;

#[test]
fn acknowledged_writes_survive_full_restart_in_memory() {
    check_restart(Memory::default());
}

#[test]
fn acknowledged_writes_survive_full_restart_on_disk() {
    let directory = tempfile::tempdir().unwrap();
    check_restart(Rocks(directory.path().to_owned()));
}

fn check_restart(disks: impl Disks) {
    let mut cluster = Cluster::new(disks);
    cluster.bootstrap(NODES);
    let group = cluster.create_database("first");
    let before = cluster.set(group, "first", "before", 1);
    cluster.change(&MetaCommand::Switch { to: Mode::Quorum });
    cluster.wait_for_meta(NODES, |meta| {
        meta.mode() == Mode::Quorum && meta.switch().is_none()
    });
    // A group created in quorum mode.
    let second = cluster.create_database("second");
    cluster.set(second, "second", "key", 5);

    // Concurrent writers with disjoint keys.
    let acknowledged = AtomicU64::new(0);
    let expected: BTreeMap<String, u64> = thread::scope(|scope| {
        let writers: Vec<_> = (0..8)
            .map(|writer| {
                let (cluster, acknowledged) = (&cluster, &acknowledged);
                scope.spawn(move || {
                    let mut expected = BTreeMap::new();
                    for value in 0..50 {
                        let key = format!("{writer}-{}", value % 7);
                        cluster.set(group, "first", &key, value);
                        acknowledged.fetch_add(1, Ordering::Relaxed);
                        expected.insert(key, value);
                    }
                    expected
                })
            })
            .collect();
        writers
            .into_iter()
            .flat_map(|writer| writer.join().unwrap())
            .collect()
    });
    assert_eq!(acknowledged.into_inner(), 400);

    let last = cluster.set(group, "first", "last", 9);
    for node in 0..NODES {
        let handle = cluster.handle(node);
        assert_eq!(
            get(&handle, group, "before", Freshness::AtLeast(before)),
            Ok(Some(1))
        );
        assert_eq!(get(&handle, group, "last", Freshness::AtLeast(last)), Ok(Some(9)));
        // Only the leader serves linearizable reads.
        let is_leader = leaders(&cluster, NODES, group).contains(&node);
        let read = get(&handle, group, "last", Freshness::Linearizable);
        assert!(read == Ok(Some(9)) || !is_leader, "{read:?}");
        assert!(read.is_err() || is_leader, "{read:?}");
    }

    for node in 0..NODES {
        cluster.stop(node).unwrap();
    }
    for node in 0..NODES {
        cluster.start(node);
    }
    wait_until(|| leaders(&cluster, NODES, group).len() == 1 && leaders(&cluster, NODES, second).len() == 1);
    // A new leader learns the commit index by committing an entry in its own term.
    let after = cluster.set(group, "first", "after", 10);
    for node in 0..NODES {
        for (key, value) in expected.iter().chain([(&"last".to_owned(), &9)]) {
            let read = get(&cluster.handle(node), group, key, Freshness::AtLeast(after));
            assert_eq!(read, Ok(Some(*value)), "{key} on node {node}");
        }
    }
    let leader = leaders(&cluster, NODES, second);
    let leader = cluster.handle(*leader.first().unwrap());
    assert_eq!(get(&leader, second, "key", Freshness::Quorum), Ok(Some(5)));

    // Two of three nodes keep serving, and the third catches up after its restart.
    let stopped = *leaders(&cluster, NODES, group).first().unwrap();
    cluster.stop(stopped).unwrap();
    let without = cluster.set(group, "first", "without", 11);
    cluster.start(stopped);
    wait_until(|| {
        get(
            &cluster.handle(stopped),
            group,
            "without",
            Freshness::AtLeast(without),
        ) == Ok(Some(11))
    });
    for node in 0..NODES {
        cluster.stop(node).unwrap();
    }
}

#[test]
fn requests_beyond_the_limit_wait_for_a_permit() {
    let mut cluster = Cluster::new(Memory::default());
    cluster.options = Options {
        max_requests: 2,
        ..Options::default()
    };
    cluster.bootstrap(1);
    let group = cluster.create_database("first");
    cluster.set(group, "first", "key", 0);
    let handle = cluster.handle(0);
    // Threads.
    thread::scope(|scope| {
        for writer in 0..16 {
            let handle = &handle;
            scope.spawn(move || {
                for value in 0..20 {
                    set_via(handle, group, "first", &format!("{writer}"), value)
                        .unwrap()
                        .unwrap();
                }
            });
        }
    });
    // Tasks.
    let requests = (0..200).map(|value| handle.request_async(set_request(group, "first", "task", value)));
    for response in block_on(join_all(requests)) {
        assert!(
            matches!(response, Ok(NodeResponse::Written { .. })),
            "{response:?}"
        );
    }
    assert_eq!(get(&handle, group, "15", Freshness::Linearizable), Ok(Some(19)));
    assert_eq!(
        get(&handle, group, "task", Freshness::Linearizable),
        Ok(Some(199))
    );
    cluster.stop(0).unwrap();
}

#[test]
fn lease_reads_prevent_quiescence() {
    let mut cluster = Cluster::new(Memory::default());
    cluster.bootstrap(NODES);
    let group = cluster.create_database("first");
    cluster.change(&MetaCommand::Switch { to: Mode::Quorum });
    cluster.wait_for_meta(NODES, |meta| {
        meta.mode() == Mode::Quorum && meta.switch().is_none()
    });
    cluster.set(group, "first", "key", 1);
    let readable = || (0..NODES).find(|node| cluster.handle(*node).applied_read_index(group).is_some());
    wait_until(|| readable().is_some());
    let leader = cluster.handle(readable().unwrap());
    let quiesce_count = || leader.inspect(|node| node.quiesce_count()).unwrap();
    let before = quiesce_count();
    // An idle group would quiesce after 2 s.
    let (start, mut reads) = (Instant::now(), 0);
    while start.elapsed() < Duration::from_secs(5) {
        reads += usize::from(leader.applied_read_index(group).is_some());
        thread::sleep(Duration::from_millis(50));
    }
    assert!(reads > 0);
    assert_eq!(quiesce_count(), before);
    wait_until(|| quiesce_count() > before);
}
