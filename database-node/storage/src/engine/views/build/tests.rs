use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pliantdb_core::{
    Body, Change, ChangeAction, Collection, DocumentId, Emit, Id, Map, Precondition, Rejection, Request,
    SlotCount, View, ViewStatus,
};
use rand::prelude::*;
use serde::{Deserialize, Serialize};

use super::unique::SHORT_BUILD;
use super::*;
use crate::directory::disk_space::DiskSpace;
use crate::engine::standalone::Standalone;
use crate::engine::writes::into_response;
use crate::layout::location::EntryLocation;
use crate::layout::{checkpoints, keys};
use crate::resources::memory::MemoryPlan;
use crate::store::key_prefixes::Space;
use crate::store::{Cursor, KeyRange, MemoryStore, Snapshot};

const VIEWS: [&str; 3] = ["unique", "eager", "lazy"];
const LONG_BUILD: u64 = SHORT_BUILD.documents as u64 + 1;

thread_local!(static MAPPED: Cell<u64> = const { Cell::new(0) });

#[derive(Debug, Serialize, Deserialize, Collection)]
#[collection(name = "items", id = u64, views = [Unique, Eager, Lazy])]
struct Item(Option<u64>);

#[derive(View)]
#[view(collection = Item, name = "unique", key = u64, policy = unique)]
struct Unique;

#[derive(View)]
#[view(collection = Item, name = "eager", key = u64, policy = eager)]
struct Eager;

#[derive(View)]
#[view(collection = Item, name = "lazy", key = u64)]
struct Lazy;

macro_rules! map_by_key {
    ($($view:ty),*) => {$(
        impl Map for $view {
            fn map(_: &u64, item: &Item, emit: &mut Emit<Self>) {
                MAPPED.set(MAPPED.get() + 1);
                if let Some(key) = item.0 {
                    emit.entry(key, ());
                }
            }
        }
    )*};
}
map_by_key!(Unique, Eager, Lazy);

/// An engine whose builds run only when the test gives them a turn.
struct Node(Standalone<MemoryStore>);

fn name(database: &str) -> DatabaseName {
    database.parse().unwrap()
}

fn document_id(id: u64) -> DocumentId {
    id.to_document_id().unwrap()
}

fn put(id: u64, key: Option<u64>) -> ChangeAction {
    ChangeAction::Put {
        id: document_id(id),
        body: Body::of(&Item(key)).unwrap(),
        precondition: Precondition::None,
    }
}

impl Node {
    fn open(store: Arc<MemoryStore>) -> Self {
        let disk = DiskSpace::new(std::env::temp_dir(), Some(0), MemoryPlan::for_limit(0));
        Self(Standalone::start(store, disk, Box::new(|_| {}), Box::new(|_| {})).unwrap())
    }

    /// Creates a database whose documents have these keys, and begins its builds.
    fn create(&self, database: &str, keys: impl Iterator<Item = Option<u64>>) {
        let engine = &self.0.engine;
        engine
            .create_database(&name(database), SlotCount::default())
            .unwrap();
        self.write(database, (0..).zip(keys).map(|(id, key)| put(id, key)))
            .unwrap();
        engine.define_schema::<Item>(&name(database)).unwrap();
    }

    fn restart(self, database: &str) -> Self {
        let store = Arc::clone(&self.0.engine.store);
        drop(self);
        let node = Self::open(store);
        node.0.engine.learn_schema::<Item>(&name(database)).unwrap();
        node
    }

    /// Makes one attempt, so it never waits for a build.
    fn write(&self, database: &str, actions: impl IntoIterator<Item = ChangeAction>) -> Result<(), Error> {
        let change = |action| Change {
            collection: "items".parse().unwrap(),
            action,
        };
        let request = Request::Transact(actions.into_iter().map(change).collect());
        let operation = self.0.engine.operation(&name(database), request, None)?;
        into_response(self.0.engine.propose(operation)).map(drop)
    }

    /// Each build processes one document.
    fn step(&self) -> bool {
        self.0.engine.views().build_views(Duration::ZERO, &|| true)
    }

    fn finish(&self) {
        assert!(!self.0.engine.views().build_views(Duration::MAX, &|| true));
    }

    fn status(&self, database: &str, view: &str) -> ViewStatus {
        let (collection, view) = ("items".parse().unwrap(), view.parse().unwrap());
        let views = self.0.engine.views();
        views.view_status(&name(database), &collection, &view).unwrap()
    }

    fn progress(&self, database: &str) -> [Option<u64>; 3] {
        VIEWS.map(|view| match self.status(database, view) {
            ViewStatus::Building { documents, .. } => Some(documents),
            _ => None,
        })
    }

    /// The keys of a view's records in one space, without their prefix.
    fn records(&self, database: &str, view: &str, space: Space) -> BTreeSet<Vec<u8>> {
        let (snapshot, state) = self.0.engine.snapshot_of(&name(database)).unwrap();
        let record = state
            .metadata
            .view(&"items".parse().unwrap(), &view.parse().unwrap())
            .unwrap();
        let (segment, mut found) = (state.segments.active()[0], BTreeSet::new());
        let checkpoint = checkpoints::read(&snapshot, state.entry.id, segment, record.id);
        assert_eq!(checkpoint, Ok(None), "the end of a build deletes its checkpoints");
        let segment = EntryLocation::from(record.definition.policy).of(&state.segments, segment);
        let prefix = keys::view(state.entry.id, segment, space, record.id, 0);
        let mut cursor = snapshot.scan_bulk(KeyRange::prefixed(&prefix)).unwrap();
        while let Some((key, _)) = cursor.entry() {
            found.insert(key[prefix.len()..].to_vec());
            cursor.advance().unwrap();
        }
        found
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.0.close();
    }
}

#[test]
fn databases_and_their_views_take_turns() {
    let node = Node::open(Arc::default());
    node.create("a-large", (0..100).map(Some));
    node.create("b-small", (0..3).map(Some));
    for documents in 1..=3 {
        assert!(node.step());
        assert_eq!(node.progress("a-large"), [Some(documents); 3]);
        assert_eq!(node.progress("b-small"), [Some(documents); 3]);
    }
    assert!(node.step());
    assert!(
        VIEWS
            .iter()
            .all(|view| node.status("b-small", view) == ViewStatus::Ready)
    );
    assert_eq!(node.progress("a-large"), [Some(4); 3]);
}

#[test]
fn replicated_views_resume_after_a_restart() {
    let node = Node::open(Arc::default());
    // Without entries, only a checkpoint shows how far a build has come.
    node.create("shop", (0..100).map(|_| None));
    (0..30).for_each(|_| assert!(node.step()));
    let node = node.restart("shop");
    assert_eq!(node.progress("shop"), [Some(30), Some(30), Some(0)]);
    MAPPED.set(0);
    node.finish();
    assert_eq!(MAPPED.get(), 70 + 70 + 100);
}

#[test]
fn inserts_do_not_prolong_a_build() {
    let node = Node::open(Arc::default());
    node.create("shop", (0..10).map(|_| None));
    for round in 0..10 {
        assert!(node.step());
        node.write("shop", [100, 200].map(|first| put(first + round, None)))
            .unwrap();
    }
    assert!(!node.step());
}

#[test]
fn write_waits_for_a_short_unique_build() {
    let node = Node::open(Arc::default());
    node.create("shop", (0..10).map(Some));
    let duplicate = || node.write("shop", [put(100, Some(5))]);
    assert!(matches!(
        duplicate(),
        Err(Error::Rejected(Rejection::ViewBuilding { .. }))
    ));
    node.write("shop", [put(101, None)]).unwrap();
    node.finish();
    assert!(matches!(
        duplicate(),
        Err(Error::Rejected(Rejection::NotUnique { .. }))
    ));
}

#[test]
fn writes_continue_during_a_long_unique_build() {
    for has_duplicate in [false, true] {
        let node = Node::open(Arc::default());
        node.create("shop", (0..LONG_BUILD).map(Some));
        assert!(node.step());
        let set = |id, key| node.write("shop", [put(id, Some(key))]);
        set(5000, 5000).unwrap();
        // The build has indexed the first key, and the write the second.
        for key in [0, 5000] {
            assert!(matches!(
                set(5001, key),
                Err(Error::Rejected(Rejection::NotUnique { .. }))
            ));
        }
        set(5001, 7).unwrap();
        if !has_duplicate {
            set(7, 5001).unwrap();
        }
        node.finish();
        match node.status("shop", "unique") {
            ViewStatus::Failed(reason) if has_duplicate => {
                let names = |id| reason.contains(document_id(id).as_str());
                assert!(names(7) && names(5001), "{reason}");
            }
            status => assert!(status == ViewStatus::Ready && !has_duplicate, "{status:?}"),
        }
    }
}

/// Writes, turns and restarts in a random order. Returns whether the unique view was built.
fn build_under_writes(seed: u64) -> bool {
    let (mut node, mut rng) = (Node::open(Arc::default()), StdRng::seed_from_u64(seed));
    let mut model: BTreeMap<u64, u64> = (0..30).map(|id| (id, id)).collect();
    let has_duplicate = |model: &BTreeMap<u64, u64>| BTreeSet::from_iter(model.values()).len() < model.len();
    node.create("shop", model.values().copied().map(Some));
    let mut had_duplicate = false;
    while node.step() {
        if rng.random_bool(0.05) {
            node = node.restart("shop");
        }
        let state = node.0.engine.state(&name("shop")).unwrap();
        for view in state.metadata.builds() {
            let runtime = node.0.engine.views().runtimes.get(state.entry.id, view);
            runtime.writes_wait_until.get_or_init(Instant::now);
        }
        let (id, key) = (rng.random_range(0..40), rng.random_range(0..150));
        if rng.random_bool(0.3) && model.remove(&id).is_some() {
            let (id, precondition) = (document_id(id), Precondition::None);
            node.write("shop", [ChangeAction::Delete { id, precondition }])
                .unwrap();
            continue;
        }
        match node.write("shop", [put(id, Some(key))]) {
            Ok(()) => drop(model.insert(id, key)),
            Err(Error::Rejected(Rejection::NotUnique { .. })) => {
                assert!(model.iter().any(|(other, taken)| *other != id && *taken == key));
            }
            Err(error) => panic!("{error}"),
        }
        had_duplicate |= has_duplicate(&model);
    }
    let state = node.0.engine.state(&name("shop")).unwrap();
    node.0.engine.views().update_lazy_views(&name("shop"), &state);

    // Only writes fill these views.
    node.create("model", std::iter::once(None));
    node.finish();
    let is_built = node.status("shop", "unique") == ViewStatus::Ready;
    let written = node.write("model", model.iter().map(|(id, key)| put(*id, Some(*key))));
    assert!(
        if is_built { written.is_ok() } else { had_duplicate },
        "seed {seed}"
    );
    if is_built {
        let expected = node.records("model", "unique", Space::Entries);
        for view in VIEWS {
            assert_eq!(
                node.records("shop", view, Space::Entries),
                expected,
                "seed {seed}: {view}"
            );
        }
        let owners = |database| node.records(database, "unique", Space::Owners);
        assert_eq!(owners("shop"), owners("model"), "seed {seed}");
    }
    is_built
}

#[test]
fn built_views_match_their_documents_and_only_duplicates_fail_a_build() {
    let built = (0..40).filter(|seed| build_under_writes(*seed)).count();
    assert!((4..36).contains(&built), "{built}");
}
