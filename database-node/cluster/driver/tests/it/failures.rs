//! Store failures, and how callers are notified when a node stops.

use std::thread;
use std::time::Duration;

use pliantdb_cluster::node::Freshness;
use pliantdb_cluster::{Mode, meta::MetaCommand};
use pliantdb_cluster_driver::{Failure, Stopped};
use pliantdb_storage::internal::store::{Fault, StoreError};

use crate::cluster::{Cluster, Memory, get, leaders, set_via, wait_until};

#[test]
fn log_write_failure_stops_acknowledgements() {
    let mut cluster = Cluster::new(Memory::default());
    cluster.bootstrap(1);
    let group = cluster.create_database("first");
    cluster.set(group, "first", "key", 1);
    let handle = cluster.handle(0);
    let (log, _) = cluster.disks.stores(0);
    let writers: Vec<_> = (0..8)
        .map(|writer| {
            let handle = handle.clone();
            thread::spawn(move || {
                let mut acknowledged = 0;
                loop {
                    match set_via(&handle, group, "first", &format!("{writer}"), acknowledged + 1) {
                        Ok(Some(_)) => acknowledged += 1,
                        Ok(None) => panic!("refused"),
                        Err(stopped) => return (acknowledged, stopped),
                    }
                }
            })
        })
        .collect();
    thread::sleep(Duration::from_millis(50));
    log.set_fault(Fault::NoSpace);
    let results: Vec<(u64, Stopped)> = writers.into_iter().map(|writer| writer.join().unwrap()).collect();
    let failure = Failure::Log(StoreError::NoSpace("simulated by the in-memory store".to_owned()));
    for (_, stopped) in &results {
        assert_eq!(*stopped, Stopped::Failed(failure.clone()));
    }
    assert_eq!(handle.failure(), Some(failure.clone()));
    assert_eq!(
        set_via(&handle, group, "first", "key", 2),
        Err(Stopped::Failed(failure.clone()))
    );
    log.set_fault(Fault::None);
    // The node stays failed after the fault clears.
    assert_eq!(handle.inspect(|_| ()), Err(Stopped::Failed(failure.clone())));
    assert_eq!(cluster.stop(0), Err(failure));

    cluster.start(0);
    cluster.set(group, "first", "key", 3);
    for (writer, (acknowledged, _)) in results.iter().enumerate() {
        let read = get(
            &cluster.handle(0),
            group,
            &writer.to_string(),
            Freshness::Linearizable,
        );
        let read = read.unwrap().unwrap_or(0);
        // The last write was not acknowledged, but may have been persisted.
        assert!(
            read == *acknowledged || read == acknowledged + 1,
            "{read} {acknowledged}"
        );
    }
    cluster.stop(0).unwrap();
}

#[test]
fn state_write_failure_stops_the_node() {
    let mut cluster = Cluster::new(Memory::default());
    cluster.bootstrap(1);
    let group = cluster.create_database("first");
    cluster.set(group, "first", "key", 1);
    let (_, state) = cluster.disks.stores(0);
    state.set_fault(Fault::NoSpace);
    let handle = cluster.handle(0);
    let response = set_via(&handle, group, "first", "key", 2);
    assert!(
        matches!(response, Err(Stopped::Failed(Failure::State(_)))),
        "{response:?}"
    );
    assert!(matches!(cluster.stop(0), Err(Failure::State(_))));
    state.set_fault(Fault::None);
    cluster.start(0);
    // The write reached the log, so it was committed.
    let last = cluster.set(group, "first", "last", 1);
    let read = get(&cluster.handle(0), group, "key", Freshness::AtLeast(last));
    assert_eq!(read, Ok(Some(2)));
    cluster.stop(0).unwrap();
}

#[test]
fn pending_request_fails_when_the_node_stops() {
    let mut cluster = Cluster::new(Memory::default());
    cluster.bootstrap(3);
    let group = cluster.create_database("first");
    cluster.change(&MetaCommand::Switch { to: Mode::Quorum });
    cluster.wait_for_meta(3, |meta| meta.mode() == Mode::Quorum && meta.switch().is_none());
    cluster.set(group, "first", "key", 1);
    wait_until(|| leaders(&cluster, 3, group).len() == 1);
    let leader = *leaders(&cluster, 3, group).first().unwrap();
    for other in (0..3).filter(|node| *node != leader) {
        cluster.stop(other).unwrap();
    }
    // Without a majority the write cannot commit.
    let handle = cluster.handle(leader);
    let writer = thread::spawn(move || set_via(&handle, group, "first", "key", 2));
    thread::sleep(Duration::from_millis(100));
    let handle = cluster.handle(leader);
    cluster.stop(leader).unwrap();
    assert_eq!(writer.join().unwrap(), Err(Stopped::ByOwner));
    assert_eq!(handle.inspect(|_| ()), Err(Stopped::ByOwner));
    assert_eq!(handle.failure(), None);
}
