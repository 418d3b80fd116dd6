//! Lazy views, partial reduce results, counts and sizes across repacks and handovers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use pliantdb_core::{APPLY_VERSION, GroupId, Timestamp};
use pliantdb_storage::internal::group::{Handover, HandoverCommand, Position};
use pliantdb_storage::internal::shard::{Entry, RepackOperation, ShardCommand, ShardOperation};

use super::*;

const DOCUMENTS: u64 = 200;
/// Subslot indexes. 100 is within slot 3.
const CUT: &[u16] = &[0, 100, 256];
const WHOLE: &[u16] = &[0, 256];

thread_local! {
    /// Calls of the lazy view's map function.
    static MAPPED: Cell<u64> = const { Cell::new(0) };
    /// Values passed to either reduce function.
    static REDUCED: Cell<usize> = const { Cell::new(0) };
    /// Runs inside the next map function of the view with this name.
    static INTERRUPTION: RefCell<Option<Interruption>> = const { RefCell::new(None) };
}

type Interruption = (&'static str, Box<dyn FnOnce()>);

fn interrupt(view: &str) {
    if let Some((_, run)) = INTERRUPTION.with_borrow_mut(|next| next.take_if(|(name, _)| *name == view)) {
        run();
    }
}

fn sum(values: &[u64]) -> u64 {
    REDUCED.set(REDUCED.get() + values.len());
    values.iter().sum()
}

#[derive(Serialize, Deserialize, Collection)]
#[collection(name = "scores", id = u64, views = [Lazy, Eager])]
struct Score(u64);

#[derive(View)]
#[view(collection = Score, name = "lazy", key = u64, value = u64, reduce)]
struct Lazy;

impl Map for Lazy {
    fn map(_: &u64, score: &Score, emit: &mut Emit<Self>) {
        interrupt("lazy");
        MAPPED.set(MAPPED.get() + 1);
        emit.entry(score.0, score.0);
        emit.entry(score.0, 0);
    }
}

impl Reduce for Lazy {
    fn reduce(values: &[u64]) -> u64 {
        sum(values)
    }
}

#[derive(View)]
#[view(collection = Score, name = "eager", key = u64, value = u64, policy = eager, reduce)]
struct Eager;

impl Map for Eager {
    fn map(_: &u64, score: &Score, emit: &mut Emit<Self>) {
        interrupt("eager");
        emit.entry(score.0, score.0);
    }
}

impl Reduce for Eager {
    fn reduce(values: &[u64]) -> u64 {
        sum(values)
    }
}

fn next_entry(state: &State) -> LogEntry {
    LogEntry {
        index: state.position().index + 1,
        term: 1,
        command: None,
        config: None,
    }
}

impl SingleReplica {
    fn next_operation(&self, boundaries: &[u16]) -> Option<RepackOperation> {
        let boundaries: Vec<_> = boundaries
            .iter()
            .map(|index| shard(0, 8).entry.slots.subslot(*index))
            .collect();
        self.with(|state| state.segments().next_operation(&boundaries, 3000))
            .map(crate::groups::in_bulk)
    }

    fn apply_repack(&self, operation: RepackOperation) {
        let mut state = self.state.lock();
        let (state, clock) = state.as_mut().unwrap();
        let command = ShardCommand {
            version: APPLY_VERSION,
            timestamp: clock.next(0),
            operation: ShardOperation::Repack(operation),
        };
        let entry = Entry {
            log: next_entry(state),
            shard_command: Some(Box::new(command)),
        };
        state.apply_entries(APPLY_VERSION, &[entry]).unwrap();
    }

    pub(super) fn repack(&self, boundaries: &[u16], mut before_each: impl FnMut(u64)) {
        for number in 0..500 {
            let Some(operation) = self.next_operation(boundaries) else {
                return;
            };
            before_each(number);
            self.apply_repack(operation);
        }
        panic!("the repack does not end");
    }
}

/// A replica, and the scores that it should have.
struct Model {
    replica: Arc<SingleReplica>,
    database: Database,
    scores: BTreeMap<u64, u64>,
}

impl Model {
    fn open(state: State, scores: BTreeMap<u64, u64>) -> Self {
        let replica = SingleReplica::new(state);
        let database = replica.with(|state| state.shard_database(replica.clone(), Arc::default()).unwrap());
        database.define_schema::<Score>().unwrap();
        Self {
            replica,
            database,
            scores,
        }
    }

    /// The documents precede the views, which are not built yet.
    fn unbuilt(store: &Store) -> Self {
        let replica = SingleReplica::new(create(store, GROUP, shard(0, 8)));
        let database = replica.database();
        for id in 0..DOCUMENTS {
            let (name, body) = (
                pliantdb_core::Id::to_document_id(&id).unwrap(),
                Body::of(&id).unwrap(),
            );
            database
                .put(&"scores".parse().unwrap(), &name, body, Precondition::None)
                .unwrap();
        }
        database.define_schema::<Score>().unwrap();
        Self {
            replica,
            database,
            scores: (0..DOCUMENTS).map(|id| (id, id)).collect(),
        }
    }

    fn built(store: &Store) -> Self {
        let model = Self::unbuilt(store);
        run_maintenance(&model.database);
        MAPPED.set(0);
        model
    }

    fn set(&mut self, id: u64, score: u64) {
        self.database
            .collection::<Score>()
            .overwrite(&id, Score(score))
            .unwrap();
        self.scores.insert(id, score);
    }

    fn delete(&mut self, id: u64) {
        if self.scores.remove(&id).is_some() {
            self.database.collection::<Score>().delete_by_id(&id).unwrap();
        }
    }

    fn verify(&self) {
        let mut expected: Vec<_> = self
            .scores
            .iter()
            .flat_map(|(id, score)| [(*score, *id); 2])
            .collect();
        expected.sort_unstable();
        let rows = self.database.view::<Lazy>().query().unwrap();
        assert_eq!(
            Vec::from_iter(rows.into_iter().map(|row| (row.key, row.id))),
            expected
        );
        let total = Ok(self.scores.values().sum());
        assert_eq!(self.database.view::<Lazy>().reduce(), total);
        assert_eq!(self.database.view::<Eager>().reduce(), total);
        let count = Request::Count {
            collection: "scores".parse().unwrap(),
            listing: Listing::default(),
        };
        assert_eq!(
            self.database.execute(count),
            Ok(Response::Count(self.scores.len() as u64))
        );
    }
}

fn local_records(store: &Store) -> usize {
    everything(&**store)
        .iter()
        .filter(|(key, _)| key[3] == 1 && key[4] >= 0x80 && key[6] == 5)
        .count()
}

#[test]
fn repacks_under_writes_map_only_changed_documents() {
    let directory = tempfile::tempdir().unwrap();
    let store = store(&directory);
    let (mut model, mut writes) = (Model::built(&store), 0);
    // The third one reuses the first one's segment ids.
    for boundaries in [CUT, WHOLE, &[0, 7, 100, 256]] {
        model.replica.clone().repack(boundaries, |step| {
            writes += 1;
            model.set(writes * 37 % (DOCUMENTS + 20), 1000 + writes);
            model.delete(writes * 53 % DOCUMENTS);
            if step % 3 == 2 {
                model.database.refresh();
            }
        });
        model.verify();
        assert!(MAPPED.get() <= writes);
        assert_eq!(local_records(&store), model.scores.len());
    }
}

#[test]
fn outputs_have_their_partials_at_the_commit() {
    let directory = tempfile::tempdir().unwrap();
    let model = Model::built(&store(&directory));
    model.replica.repack(CUT, |_| model.database.refresh());
    REDUCED.set(0);
    model.verify();
    assert_eq!(REDUCED.get(), 4, "one value per view and segment");
}

#[test]
fn abort_removes_copied_entries() {
    let directory = tempfile::tempdir().unwrap();
    let store = store(&directory);
    let mut model = Model::built(&store);
    for _ in 0..2 {
        model
            .replica
            .apply_repack(model.replica.next_operation(CUT).unwrap());
    }
    assert!(local_records(&store) > model.scores.len());
    model.replica.apply_repack(RepackOperation::Abort);
    assert_eq!(local_records(&store), model.scores.len());
    model.delete(0);
    model.verify();
    model.replica.repack(CUT, drop);
    model.verify();
}

#[test]
fn builds_and_updates_survive_a_commit() {
    for (view, is_built) in [("lazy", false), ("eager", false), ("lazy", true)] {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory);
        let mut model = Model::unbuilt(&store);
        if is_built {
            run_maintenance(&model.database);
            model.set(1, 1000);
        }
        let replica = Arc::clone(&model.replica);
        INTERRUPTION.set(Some((view, Box::new(move || replica.repack(CUT, drop)))));
        run_maintenance(&model.database);
        assert_eq!(model.database.has_views_to_build(), Ok(false));
        model.verify();
        assert_eq!(model.replica.next_operation(CUT), None);
        assert_eq!(local_records(&store), model.scores.len());
    }
}

#[test]
fn split_and_merge_keep_lazy_views() {
    const CHILD: GroupId = GroupId::new(8);
    let directory = tempfile::tempdir().unwrap();
    let store = store(&directory);
    let open = |group| State::open(&store, group).unwrap().unwrap();
    let slots = shard(0, 8).entry.slots;
    let upper = slots.subslot(100)..slots.subslots().end;
    let apply = |group, handover| {
        let latest = open(GROUP)
            .position()
            .timestamp
            .max(open(CHILD).position().timestamp);
        let command = HandoverCommand {
            version: APPLY_VERSION,
            timestamp: Timestamp::from_bits(latest.bits() + 1),
            handover,
        };
        group::hand_over(&*store, group, &next_entry(&open(group)), &command).unwrap();
    };
    let transfer = |donor, recipient| {
        apply(
            donor,
            Handover::Release {
                recipient,
                slots: upper.clone(),
            },
        );
        apply(
            recipient,
            Handover::Adopt(group::released_to(&*store, recipient).unwrap().unwrap()),
        );
    };
    let model = Model::built(&store);
    model.replica.repack(CUT, drop);
    model.replica.close();
    let empty = shard(0, 8).with_range(upper.start..upper.start);
    State::create_for_cluster(&store, CHILD, empty, Position::default(), false).unwrap();
    transfer(GROUP, CHILD);

    let (moved, kept) = model.scores.into_iter().partition(|(id, _)| {
        let id = pliantdb_core::Id::to_document_id(id).unwrap();
        upper.contains(&slots.subslot_of(id.as_str().as_bytes()))
    });
    let mut scores = BTreeMap::new();
    for (group, part) in [(GROUP, kept), (CHILD, moved)] {
        let mut half = Model::open(open(group), part);
        half.verify();
        assert_eq!(MAPPED.get(), 0);
        half.set(*half.scores.keys().next().unwrap(), 5000);
        half.replica.close();
        scores.append(&mut half.scores);
    }
    transfer(CHILD, GROUP);
    State::destroy(&store, CHILD).unwrap();
    let merged = Model::open(open(GROUP), scores);
    merged.verify();
    merged.replica.repack(WHOLE, drop);
    merged.verify();
    assert_eq!(MAPPED.get(), 2);
    merged.replica.close();
    State::destroy(&store, GROUP).unwrap();
    assert_eq!(local_records(&store), 0);
}

/// A snapshot has no partials. Computing only the runs with new entries would leave the others out of the total.
#[test]
fn reduce_includes_the_entries_of_a_snapshot() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let source = Model::built(&store(&directories[0]));
    source.replica.repack(WHOLE, drop);
    for _ in 0..2 {
        source
            .replica
            .apply_repack(source.replica.next_operation(CUT).unwrap());
    }
    let mut model = Model::open(
        transfer_snapshot(&source.replica, &store(&directories[1])),
        source.scores,
    );
    (1000..1070).for_each(|id| model.set(id, id));
    model.verify();
    model.replica.repack(CUT, drop);
    model.verify();
}

#[test]
fn size_is_constant_during_a_repack() {
    let directory = tempfile::tempdir().unwrap();
    let store = store(&directory);
    let model = Model::built(&store);
    let estimate = || group::estimate_size(&*store, &shard(0, 8)).unwrap().bytes;
    let size = estimate();
    assert!(size > 10_000);
    model.replica.repack(CUT, |_| assert_eq!(estimate(), size));
    assert_eq!(estimate(), size);
}
