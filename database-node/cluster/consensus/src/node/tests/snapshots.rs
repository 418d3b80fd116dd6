//! Snapshot transfers to new nodes.

use pliantdb_storage::internal::store::Batch;

use super::*;

#[test]
fn new_node_fetches_many_snapshots_concurrently() {
    const GROUPS: usize = 40;
    let mut cluster = Cluster::quiescent(1, GROUPS, false);
    let position = cluster.write(0, GROUP);
    for number in 2..=GROUPS {
        cluster.write(0, GroupId::new(number as u64));
    }
    cluster.join(pliantdb_core::APPLY_VERSION);
    // Each group fetches once: no snapshot evicts that of another group.
    let elapsed = cluster.until(100, |cluster| {
        let replicas = cluster.node(1).replicas();
        let has = |report: &&crate::wire::ReplicaReport| report.group != META && report.applied > 1;
        replicas.iter().filter(has).count() == GROUPS
    });
    assert!(elapsed < 40, "{elapsed} ticks");
    assert!(
        cluster.finds(1, Freshness::AtLeast(position)),
        "the new node has the write"
    );
    cluster.until(200, |cluster| cluster.are_all_quiescent());
    // Unused snapshots are released.
    cluster.advance(700);
    let (_, applier) = cluster.hosts[0].process.as_ref().unwrap();
    assert_eq!(applier.snapshots_held(), 0);
}

#[test]
fn slow_installation_is_neither_abandoned_nor_repeated() {
    let mut cluster = Cluster::quiescent(1, 1, false);
    let position = cluster.write(0, GROUP);
    cluster.deferred_installs = Some(Vec::new());
    cluster.join(pliantdb_core::APPLY_VERSION);
    cluster.until(100, |cluster| {
        let installing = cluster.deferred_installs.as_ref();
        installing.is_some_and(|installing| !installing.is_empty())
    });
    let replica = cluster.node(1).groups[&GROUP].replica();
    // Longer than both the chunk timeout and the fetch timeout.
    cluster.advance(150);
    let report = cluster.node(1).replicas();
    let report = report.iter().find(|report| report.group == GROUP).unwrap();
    assert_eq!((report.replica, &report.halted), (replica, &None));
    assert_eq!(
        cluster.deferred_installs.as_ref().map(Vec::len),
        Some(1),
        "the installation starts only once"
    );
    cluster.run_deferred_installs();
    cluster.until(50, |cluster| cluster.finds(1, Freshness::AtLeast(position)));
    assert_eq!(cluster.node(1).groups[&GROUP].replica(), replica);
}

#[test]
fn failed_installation_stops_the_fetch() {
    let mut cluster = Cluster::quiescent(1, 1, false);
    cluster.write(0, GROUP);
    cluster.deferred_installs = Some(Vec::new());
    cluster.join(pliantdb_core::APPLY_VERSION);
    cluster.until(100, |cluster| {
        let installing = cluster.deferred_installs.as_ref();
        installing.is_some_and(|installing| !installing.is_empty())
    });
    assert!(cluster.node(1).is_fetching(GROUP));
    let (group, error) = (Some(GROUP), pliantdb_storage::StorageError::Closed);
    cluster.step(
        1,
        Input::Done(crate::applier::TaskResult::Failed { group, error }),
    );
    assert!(!cluster.node(1).is_fetching(GROUP));
}

#[test]
fn replica_is_replaced_if_installation_fails_at_startup() {
    let mut cluster = Cluster::quiescent(3, 1, false);
    let position = cluster.write(0, GROUP);
    cluster.advance(10);
    let replica = cluster.node(2).groups[&GROUP].replica();
    cluster.stop(2);
    // Reset the log to empty, as when the replica fetched its first snapshot.
    let record = crate::log::LogRecord {
        replica,
        incarnation: crate::ids::Incarnation::FIRST,
        term: 0,
        vote: 0,
        commit: 0,
        truncated: EntryId::default(),
        created: crate::ids::Epoch::default(),
        forced: None,
        fork: None,
    };
    let (log, state) = (
        Arc::clone(&cluster.hosts[2].log),
        Arc::clone(&cluster.hosts[2].state),
    );
    let mut batch = Batch::default();
    let members = crate::membership::Members::default();
    let empty = crate::log::GroupLog::create(Arc::clone(&log), GROUP, record, members);
    let mut cleared = empty;
    cleared
        .reset(
            &mut batch,
            EntryId::default(),
            crate::membership::Members::default(),
        )
        .unwrap();
    log.write(&batch, Durability::Synced).unwrap();
    // Simulate a full disk when the installation resumed at startup.
    cluster.start(2);
    let (applier, mut recovered) = Applier::open(state, pliantdb_core::APPLY_VERSION, ()).unwrap();
    recovered.positions.remove(&GROUP);
    recovered
        .failed
        .insert(GROUP, pliantdb_storage::StorageError::Closed);
    let settings = cluster.node(2).settings.clone();
    let node = Node::open(settings, log, recovered, cluster.now()).unwrap();
    cluster.hosts[2].process = Some((node, applier));
    let report = cluster.node(2).replicas();
    let report = report.iter().find(|report| report.group == GROUP).unwrap();
    assert!(report.replica == replica && report.halted.is_some());
    cluster.until(200, |cluster| {
        let replicas = cluster.node(2).replicas();
        let is_new = |report: &crate::wire::ReplicaReport| report.group == GROUP && report.replica != replica;
        replicas.iter().any(is_new) && cluster.finds(2, Freshness::AtLeast(position))
    });
}
