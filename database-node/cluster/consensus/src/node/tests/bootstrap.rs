//! Bootstrapping a cluster from a standalone storage.

use pliantdb_core::{Clock, Command, Timestamp};
use pliantdb_storage::internal::group::{GroupState, LogEntry, Position};
use pliantdb_storage::internal::node::StandaloneContents;
use pliantdb_storage::internal::{DatabaseEntry, DatabaseId};

use super::*;

/// A time in the future, as in a storage whose wall clock was once ahead.
const LAST_MS: u64 = 1_900_000_000_000;

const NAME: &str = "inherited";

fn heritage() -> StandaloneContents {
    let entry = DatabaseEntry {
        id: DatabaseId::FIRST,
        slots: SlotCount::try_from(4).unwrap(),
    };
    StandaloneContents {
        databases: vec![(NAME.parse().unwrap(), entry)],
        last_database: 3,
        accounts: Default::default(),
        timestamp: Clock::after(Timestamp::ZERO).next(LAST_MS),
    }
}

fn put() -> Operation {
    let change = DocumentChange {
        collection: collection(),
        id: document(),
        precondition: Precondition::None,
        action: DocumentAction::Put {
            body: Body::parse(b"1".to_vec()).unwrap(),
            emitted: Vec::new(),
        },
    };
    Operation::write(NAME.parse().unwrap(), WriteAction::Transact(vec![change]), None)
}

/// Two hosts, of which the first has bootstrapped a cluster. `has_state` says whether the inherited data is present.
fn bootstrapped(has_state: bool) -> Cluster {
    let mut cluster = Cluster::quiescent(0, 0, false);
    for _ in 0..2 {
        cluster.hosts.push(Host::new(pliantdb_core::APPLY_VERSION));
    }
    let first_node = BootstrapNode {
        cluster: 7,
        token: 0,
        name: "machine-0".to_owned(),
        attributes: BTreeMap::new(),
        apply_version: pliantdb_core::APPLY_VERSION,
    };
    let bootstrap = first_node.bootstrap_from(&heritage(), &[], &[]).unwrap();
    let machine = &cluster.hosts[0];
    machine.log.write(&bootstrap.log, Durability::Synced).unwrap();
    let [(group, shard, position)] = bootstrap.groups.as_slice() else {
        panic!("expected one group for one database");
    };
    assert_eq!((*group, position.timestamp), (GROUP, heritage().timestamp));
    if has_state {
        let before = Position {
            index: position.index - 1,
            ..Position::default()
        };
        let mut state = GroupState::create(&machine.state, *group, shard.clone(), before).unwrap();
        let entry = LogEntry {
            index: position.index,
            term: position.term,
            command: Some(Command::new(position.timestamp, put())),
            config: Some(position.config.clone()),
        };
        state.apply(&[entry]).unwrap();
        assert_eq!(state.position(), position);
        machine.state.sync().unwrap();
    }
    cluster.start(0);
    cluster
}

#[test]
fn inherited_data_is_served_and_replicated() {
    let mut cluster = bootstrapped(true);
    cluster.until(20, |cluster| cluster.finds(0, Freshness::Linearizable));
    cluster.start(1);
    cluster.node_mut(1).join(1, vec![Peer::Node(node(0))]);
    cluster.until(100, |cluster| cluster.node(1).id() == Some(node(1)));
    let group = GROUP;
    let written = cluster.call(
        0,
        NodeRequest::Write {
            group,
            operation: put(),
        },
    );
    let Some(NodeResponse::Written {
        at,
        result: Ok(pliantdb_core::Outcome::Transacted(outcomes)),
    }) = written
    else {
        panic!("{written:?}");
    };
    let [pliantdb_core::ChangeOutcome::Written { revision, .. }] = outcomes.as_slice() else {
        panic!("{outcomes:?}");
    };
    assert!(
        revision.timestamp() > heritage().timestamp,
        "timestamps must keep increasing"
    );
    cluster.until(100, |cluster| cluster.finds(1, Freshness::AtLeast(at)));
    // The ids of earlier databases are not reused.
    let (name, slots) = ("new".parse().unwrap(), SlotCount::try_from(4).unwrap());
    cluster.change(MetaCommand::CreateDatabase { name, slots });
    assert!(cluster.node(0).meta().unwrap().group(GroupId::new(4)).is_some());
    // The data survives a restart.
    cluster.stop(0);
    cluster.start(0);
    cluster.until(100, |cluster| cluster.finds(0, Freshness::Linearizable));
}

/// An empty state must not stand in for the inherited data, and the only replica must not be replaced.
#[test]
fn lost_inherited_state_is_not_recreated_empty() {
    let mut cluster = bootstrapped(false);
    cluster.advance(300);
    let (_, report) = cluster.node(0).damage_reports().next().unwrap();
    assert_eq!(report.reason, "the replica's state is missing");
    assert_eq!(
        report.phase,
        crate::wire::repair::RepairPhase::NoIntactCopy(GROUP)
    );
    assert!(!cluster.finds(0, Freshness::Linearizable));
    let (_, applier) = cluster.hosts[0].process.as_ref().unwrap();
    assert!(applier.snapshot(GROUP).is_none());
}

#[test]
fn seed_reserves_its_names_and_has_a_default_database_unless_that_is_one() {
    let default = pliantdb_core::DatabaseName::default_database();
    for reserved in [default.clone(), NAME.parse().unwrap()] {
        let first_node = BootstrapNode {
            cluster: 7,
            token: 0,
            name: "machine-0".to_owned(),
            attributes: BTreeMap::new(),
            apply_version: pliantdb_core::APPLY_VERSION,
        };
        let seed = StandaloneContents {
            databases: Vec::new(),
            ..heritage()
        };
        let bootstrap = first_node
            .bootstrap_from(&seed, &[], std::slice::from_ref(&reserved))
            .unwrap();
        assert!(bootstrap.groups.is_empty());
        let host = Host::new(pliantdb_core::APPLY_VERSION);
        host.log.write(&bootstrap.log, Durability::Synced).unwrap();
        let stored: Checkpoint = crate::log::read_checkpoint(host.log.as_ref()).unwrap().unwrap();
        assert_eq!(stored.record_version(), 11);
        assert!(stored.meta.has_default_mode());
        assert_eq!(Vec::from_iter(stored.meta.restoring()), [&reserved]);
        assert_eq!(stored.meta.database(&default).is_some(), reserved != default);
    }
}
