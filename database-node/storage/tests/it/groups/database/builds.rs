//! Builds that a replica resumes.

use std::cell::Cell;
use std::sync::atomic::AtomicU16;

use pliantdb_core::{APPLY_VERSION, Change, ChangeAction, Freshness, Id, Rejection, RequestId, ViewStatus};
use pliantdb_storage::internal::shard::{
    Decision, Entry, EntryResult, Plan, ShardCommand, ShardOperation, TransactionId,
};
use pliantdb_storage::internal::store::StoreError;

use super::*;

/// Enough that writes do not wait for the build.
const DOCUMENTS: u64 = 2100;

thread_local!(static MAPPED: Cell<u64> = const { Cell::new(0) });

#[derive(Debug, Clone, Serialize, Deserialize, Collection)]
#[collection(name = "seats", id = u64, views = [ByNumber])]
struct Seat(u64);

#[derive(View)]
#[view(collection = Seat, name = "by-number", key = u64, policy = unique)]
struct ByNumber;

impl Map for ByNumber {
    fn map(_: &u64, seat: &Seat, emit: &mut Emit<Self>) {
        MAPPED.set(MAPPED.get() + 1);
        // The build must skip documents without entries too.
        if seat.0.is_multiple_of(2) {
            emit.entry(seat.0, ());
        }
    }
}

/// Two replicas that apply the same log.
struct Group {
    replicas: Mutex<[State; 2]>,
    version: AtomicU16,
    /// While set, proposals time out and are lost.
    is_stalled: AtomicBool,
    _directories: [TempDir; 2],
}

impl Group {
    /// Returns each replica's database, with a unique view that is not built yet.
    fn start(version: u16) -> (Arc<Self>, [Database; 2]) {
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let replicas = directories
            .each_ref()
            .map(|directory| create(&store(directory), GROUP, shard(0, 8)));
        let group = Arc::new(Self {
            replicas: Mutex::new(replicas),
            version: version.into(),
            is_stalled: false.into(),
            _directories: directories,
        });
        let open = |state: &State| state.database(group.clone(), Arc::default()).unwrap();
        let databases = group.replicas.lock().each_ref().map(open);
        let inserts = (0..DOCUMENTS).map(|id| seat(id, id));
        databases[0]
            .execute(Request::Transact(inserts.collect()))
            .unwrap();
        databases[0].define_schema::<Seat>().unwrap();
        assert!(databases[1].learn_schema::<Seat>().unwrap());
        MAPPED.set(0);
        (group, databases)
    }

    fn apply(&self, operation: Option<Operation>, shard: Option<ShardOperation>) -> EntryResult {
        let (mut replicas, version) = (self.replicas.lock(), self.version.load(Ordering::Relaxed));
        let index = replicas[0].position().index + 1;
        let timestamp = crate::groups::at(index);
        let entry = Entry {
            log: LogEntry {
                index,
                term: 1,
                command: operation.map(|operation| Command {
                    version,
                    timestamp,
                    operation,
                }),
                config: None,
            },
            shard_command: shard.map(|operation| {
                Box::new(ShardCommand {
                    version,
                    timestamp,
                    operation,
                })
            }),
        };
        let [first, second] = replicas.each_mut().map(|state| {
            let results = state.apply_entries(APPLY_VERSION, std::slice::from_ref(&entry));
            results.unwrap().remove(0).unwrap()
        });
        assert_eq!(first, second);
        first
    }
}

impl Proposer for Group {
    fn try_submit(
        &self,
        operation: Operation,
        done: Done,
    ) -> Result<Result<(), (Operation, Done)>, StorageError> {
        self.submit(operation, done).map(Ok)
    }

    fn submit(&self, operation: Operation, done: Done) -> Result<(), StorageError> {
        if self.is_stalled.load(Ordering::Relaxed) {
            done(Err(StorageError::Commit(StoreError::Engine(
                "timed out".to_owned(),
            ))));
            return Ok(());
        }
        let is_known = !matches!(operation, Operation::CheckpointView { .. }) || self.apply_version() >= 12;
        assert!(is_known, "older nodes cannot decode a checkpoint");
        done(match self.apply(Some(operation), None) {
            EntryResult::Command(result) => result.map_err(StorageError::from),
            _ => Err(StorageError::Busy),
        });
        Ok(())
    }

    fn apply_version(&self) -> u16 {
        self.version.load(Ordering::Relaxed)
    }
}

/// Processes one document.
fn step(database: &Database) -> bool {
    database.build_views(Duration::ZERO, &|| true)
}

fn finish(database: &Database) {
    assert!(!database.build_views(Duration::MAX, &|| true));
    assert_eq!(database.view::<ByNumber>().status(), Ok(ViewStatus::Ready));
    assert_eq!(
        database.view::<ByNumber>().query().unwrap().len() as u64,
        DOCUMENTS / 2
    );
}

fn seat(id: u64, number: u64) -> Change {
    Change {
        collection: "seats".parse().unwrap(),
        action: ChangeAction::Insert {
            id: Some(id.to_document_id().unwrap()),
            body: Body::of(&Seat(number)).unwrap(),
        },
    }
}

fn insert(database: &Database, number: u64) -> Operation {
    database
        .operation(Request::Transact(vec![seat(DOCUMENTS, number)]))
        .unwrap()
}

#[test]
fn build_resumes_after_a_stall_and_on_a_new_leader() {
    for version in [11, 12] {
        let (group, [old, new]) = Group::start(version);
        (0..100).for_each(|_| assert!(step(&old)));
        group.is_stalled.store(true, Ordering::Relaxed);
        assert!((0..50).any(|_| !step(&old)));
        group.is_stalled.store(false, Ordering::Relaxed);
        (0..100).for_each(|_| assert!(step(&old)));
        let Ok(ViewStatus::Building { documents, .. }) = old.view::<ByNumber>().status() else {
            panic!("the build has ended");
        };
        assert!(
            documents >= 200 && MAPPED.replace(0) <= documents + 1,
            "only the lost turn is repeated"
        );
        let indexed = new
            .view::<ByNumber>()
            .freshness(Freshness::Stale)
            .query()
            .unwrap()
            .len() as u64;
        finish(&new);
        // Without checkpoints, the new leader skips only the documents that have entries.
        assert_eq!(
            MAPPED.get(),
            DOCUMENTS - if version == 11 { indexed } else { documents }
        );
    }
}

#[test]
fn write_claims_its_key_during_a_build_from_apply_version_12() {
    let (group, [database, _]) = Group::start(11);
    let write = || group.apply(Some(insert(&database, 10_000)), None);
    assert!(matches!(
        write(),
        EntryResult::Command(Err(Rejection::ViewBuilding { .. }))
    ));
    group.version.store(12, Ordering::Relaxed);
    assert!(matches!(write(), EntryResult::Command(Ok(_))));
}

/// A merge can leave intents in a database that has only one shard.
#[test]
fn build_does_not_invalidate_a_prepared_claim() {
    let (group, [database, _]) = Group::start(12);
    let (state, whole) = (database.shard().unwrap().state().unwrap(), shard(0, 8));
    let map = [(whole.range(), GROUP)];
    let plan = Plan::new(
        &insert(&database, 0),
        &whole,
        &state,
        std::collections::BTreeMap::new(),
        &map,
    );
    let transaction = TransactionId {
        home: plan.home_slot,
        id: RequestId::new(0, 1),
    };
    let part = plan.home;
    group.apply(None, Some(ShardOperation::Prepare { transaction, part }));
    assert!(!database.build_views(Duration::MAX, &|| true));
    assert!(matches!(
        database.view::<ByNumber>().status(),
        Ok(ViewStatus::Building { .. })
    ));

    // The resolving leader has not seen the new version yet.
    group.version.store(11, Ordering::Relaxed);
    let decision = Decision::Committed(crate::groups::at(group.replicas.lock()[0].position().index));
    group.apply(
        None,
        Some(ShardOperation::Resolve {
            transaction,
            decision,
        }),
    );
    assert_eq!(database.collection::<Seat>().list().count(), Ok(DOCUMENTS + 1));
    assert!(!database.build_views(Duration::MAX, &|| true));
    assert!(matches!(
        database.view::<ByNumber>().status(),
        Ok(ViewStatus::Failed(_))
    ));
}
