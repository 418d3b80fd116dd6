//! The cost of reads in each layout, and readers that a repack overtakes.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::{
    Body, Change, ChangeAction, Command, DatabaseName, Error, FeedStart, KeyListing, Listing, Operation,
    Order, Precondition, Request, SEGMENTS_VERSION, SlotCount, Timestamp,
};
use pliantdb_query::admin::State;
use pliantdb_query::{Parameters, Partial, Read, Reader, User};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::engine::point_in_time::PointInTime;
use crate::machine::StateMachine;
use crate::reads::declared::limit::Limit;
use crate::reads::{reading, values};
use crate::resources::memory::MemoryPlan;
use crate::store::{KeyRange, OrderedStore, RocksStore, Snapshot, StoreError};
use crate::{Connection, Database, Storage};

const SCHEMA: &str = "
version: 1
collections:
  orders:
    shardBy: customer
    fields: {customer: {type: string, required: true}, total: {type: integer}}
    indexes: [{fields: [total]}]
endpoints:
  equal: {from: orders, where: doc.total == 7}
  above: {from: orders, where: doc.total > 36}
  history: {from: orders, where: doc.customer == 'c1', fallback: {scan: {maxDocuments: 100}}}
";

/// A database in 16 original segments, with two orders for each of 20 customers.
fn original() -> (TempDir, Database) {
    let (directory, name) = (
        tempfile::tempdir().unwrap(),
        "old".parse::<DatabaseName>().unwrap(),
    );
    drop(Storage::open(directory.path()).unwrap());
    let store = RocksStore::open(&directory.path().join("state"), MemoryPlan::for_limit(0)).unwrap();
    let mut machine = StateMachine::open(Arc::new(store)).unwrap();
    let create = Command {
        version: SEGMENTS_VERSION - 1,
        timestamp: Timestamp::from_bits(machine.applied().timestamp.bits() + 1),
        operation: Operation::CreateDatabase {
            name: name.clone(),
            slots: SlotCount::default(),
        },
    };
    machine.apply(&[create]).unwrap();
    drop(machine);
    let database = Storage::open(directory.path()).unwrap().get(&name).unwrap();
    database.apply_schema(SCHEMA).unwrap();
    while database.schema_status().unwrap().state != State::Ready {
        std::thread::sleep(Duration::from_millis(5));
    }
    let order = |total: u32| Change {
        collection: "orders".parse().unwrap(),
        action: ChangeAction::Put {
            id: format!("c{}:{total}", total / 2).parse().unwrap(),
            body: Body::of(&json!({"customer": format!("c{}", total / 2), "total": total})).unwrap(),
            precondition: Precondition::None,
        },
    };
    database
        .execute(Request::Transact((0..40).map(order).collect()))
        .unwrap();
    (directory, database)
}

struct Counting<S> {
    snapshot: S,
    point: PointInTime,
    seeks: Cell<usize>,
}

impl<S: Snapshot> Snapshot for Counting<S> {
    type Cursor<'a>
        = S::Cursor<'a>
    where
        Self: 'a;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        self.snapshot.get(key, read)
    }

    fn scan(&self, range: KeyRange, order: Order) -> Result<Self::Cursor<'_>, StoreError> {
        self.seeks.set(self.seeks.get() + 1);
        self.snapshot.scan(range, order)
    }
}

impl<S: Snapshot> Reader for Counting<S> {
    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error> {
        Ok(vec![self.point.read_declared(self, read, &Limit::blocking())?])
    }
}

#[test]
fn a_read_seeks_once_per_segment() {
    let (_directory, database) = original();
    let (engine, id) = (&database.engine, database.entry().unwrap().id);
    let schema = database.declared_schema().unwrap().unwrap();
    for segments in [16, 1] {
        let (snapshot, captured) = engine.take_snapshot(id, || engine.store.snapshot()).unwrap();
        let point = PointInTime::new(&snapshot, database.name(), id, captured).unwrap();
        let counting = Counting {
            snapshot,
            point,
            seeks: Cell::new(0),
        };
        for request in [
            Request::List {
                collection: "orders".parse().unwrap(),
                listing: Listing::default(),
            },
            Request::ListKeys {
                namespace: "n".parse().unwrap(),
                listing: KeyListing::default(),
            },
            Request::Changes {
                from: FeedStart::Oldest,
                limit: 10,
                wait: Duration::ZERO,
            },
        ] {
            counting.point.handle_read(&counting, &request).unwrap();
            assert_eq!(counting.seeks.take(), segments, "{request:?}");
        }
        for (name, rows, seeks) in [("equal", 1, segments), ("above", 3, segments), ("history", 2, 1)] {
            let (endpoint, _) = schema.route(None, &[name.to_owned()]).unwrap().unwrap();
            let call = endpoint
                .call(&schema, &Parameters::default(), &User::default(), 0)
                .unwrap();
            let page: Value = schema.run_read(&call, &counting).unwrap().read().unwrap();
            assert_eq!(
                (page["items"].as_array().unwrap().len(), counting.seeks.take()),
                (rows, seeks),
                "{name}"
            );
        }
        database.repack().unwrap();
    }
}

#[test]
fn a_reader_with_a_map_from_before_the_commit_finds_everything() {
    let (_directory, database) = original();
    database.key_value("n").set("k", &1).unwrap();
    let (engine, stale) = (&database.engine, database.state().unwrap());
    assert!(engine.catalog.read().is_current(database.name(), &stale));
    database.repack().unwrap();
    assert!(!engine.catalog.read().is_current(database.name(), &stale));

    let (store, orders, id) = (
        engine.store.as_ref(),
        "orders".parse().unwrap(),
        "c1:2".parse().unwrap(),
    );
    assert!(reading::get(store, &stale, &orders, &id).unwrap().is_some());
    assert_eq!(reading::get_cached(store, &stale, &orders, &id), Ok(None));
    let (namespace, key) = ("n".parse().unwrap(), "k".parse().unwrap());
    assert!(values::get(store, &stale, &namespace, &key, 0).unwrap().is_some());
    engine.declared.forget(stale.entry.id);
    assert!(engine.declared_at(&stale).unwrap().is_some());
    let (snapshot, state) = engine.snapshot_with(stale).unwrap();
    assert_eq!(
        reading::count(&snapshot, &state.segments, &orders, &Listing::default()),
        Ok(40)
    );
}
