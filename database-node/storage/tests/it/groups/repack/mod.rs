//! Repacks of a shard.

mod bulk;
mod handovers;
mod lifecycle;
mod read_ahead;
mod schemas;
mod twin;

use std::sync::Arc;

use pliantdb_core::{
    APPLY_VERSION, Body, Command, DocumentAction, DocumentChange, Expiry, KeyAction, KeyCondition, Operation,
    Precondition, Request, RequestId, Response, Subslot, Timestamp, ViewDefinition, ViewPolicy, WriteAction,
};
use pliantdb_storage::internal::group::{GroupState, LogEntry};
use pliantdb_storage::internal::machine::CommandResult;
use pliantdb_storage::internal::shard::{
    Action, Entry, EntryResult, Part, RepackOperation, STEP_BYTES, ShardCommand, ShardOperation,
    ShardOutcome, TransactionId,
};
use pliantdb_storage::internal::store::{MemoryStore, OrderedStore};

use super::{GROUP, at, create, shard};

const SCHEMAS: &str = "pliantdb.schema";

/// Each of the eight slots has 32 subslots.
fn subslot(index: u16) -> Subslot {
    shard(0, 8).entry.slots.subslot(index)
}

fn boundaries(indexes: &[u16]) -> Vec<Subslot> {
    indexes.iter().copied().map(subslot).collect()
}

fn begin(indexes: &[u16]) -> RepackOperation {
    RepackOperation::Begin {
        boundaries: boundaries(indexes),
    }
}

/// A document id in the subslot with this index.
fn id_in(index: u16) -> String {
    let (slots, wanted) = (shard(0, 8).entry.slots, subslot(index));
    (0..u32::MAX)
        .map(|number| number.to_string())
        .find(|id| slots.subslot_of(id.as_bytes()) == wanted)
        .unwrap()
}

fn put(id: &str) -> DocumentChange {
    DocumentChange {
        collection: "plain".parse().unwrap(),
        id: id.parse().unwrap(),
        precondition: Precondition::None,
        action: DocumentAction::Put {
            body: Body::of(&1).unwrap(),
            emitted: Vec::new(),
        },
    }
}

fn write(changes: Vec<DocumentChange>, id: Option<RequestId>) -> Operation {
    Operation::write(shard(0, 8).database, WriteAction::Transact(changes), id)
}

fn get(id: &str) -> Request {
    Request::Get {
        collection: "plain".parse().unwrap(),
        ids: vec![id.parse().unwrap()],
    }
}

fn transaction(number: u128) -> TransactionId {
    TransactionId {
        home: Subslot::ZERO,
        id: RequestId::new(0, number),
    }
}

/// Puts a document in each of these subslots. The index also numbers the change.
fn part(indexes: &[u16]) -> Part {
    let action = |index: &u16| {
        (
            u32::from(*index),
            Action::Change {
                change: put(&id_in(*index)),
                previous: Vec::new(),
            },
        )
    };
    Part {
        database: shard(0, 8).database,
        actions: indexes.iter().map(action).collect(),
    }
}

fn declared_view(collection: &str, name: &str, version: u64) -> ViewDefinition {
    ViewDefinition {
        collection: collection.parse().unwrap(),
        name: name.parse().unwrap(),
        version,
        policy: ViewPolicy::Eager,
        reduces: false,
    }
}

/// The write of a schema record, and the change that installs it with these views.
fn schema_change<S: OrderedStore>(state: &GroupState<S>, mut views: Vec<ViewDefinition>) -> [Operation; 2] {
    let metadata = state.metadata();
    let installed = metadata
        .views
        .iter()
        .find(|view| view.definition.collection.as_str() == SCHEMAS);
    let base = installed.map_or(0, |view| view.definition.version);
    let pointer = format!("pliantdb.{base:016x}.{:016x}", 7);
    views.push(declared_view(SCHEMAS, &pointer, base));
    [
        Operation::ChangeKey {
            database: shard(0, 8).database,
            namespace: SCHEMAS.parse().unwrap(),
            key: format!("{pointer}.0").parse().unwrap(),
            action: KeyAction::Set {
                value: Body::of(&base).unwrap(),
                expiry: Expiry::Never,
                condition: KeyCondition::Always,
            },
        },
        Operation::DefineSchema {
            database: shard(0, 8).database,
            schema: SCHEMAS.parse().unwrap(),
            views,
        },
    ]
}

fn is_schema_record(key: &[u8]) -> bool {
    key[6..].starts_with(b"\x09pliantdb.schema\0")
}

struct Replica<S = MemoryStore> {
    store: Arc<S>,
    state: GroupState<S>,
}

impl<S: OrderedStore> Replica<S> {
    /// A whole database in original segments.
    fn on(store: S) -> Self {
        let store = Arc::new(store);
        Self {
            state: create(&store, GROUP, shard(0, 8)),
            store,
        }
    }

    fn reopen(&mut self) {
        self.state = GroupState::open(&self.store, self.state.group())
            .unwrap()
            .unwrap();
    }

    fn next_time(&self) -> Timestamp {
        at(self.state.position().timestamp.millis() + 10)
    }

    fn entry(&self, command: Option<Command>) -> LogEntry {
        LogEntry {
            index: self.state.position().index + 1,
            term: 1,
            command,
            config: None,
        }
    }

    fn shard_entry(&self, operation: ShardOperation) -> Entry {
        let command = ShardCommand {
            version: APPLY_VERSION,
            timestamp: self.next_time(),
            operation,
        };
        Entry {
            log: self.entry(None),
            shard_command: Some(Box::new(command)),
        }
    }

    fn apply(&mut self, entry: &Entry) -> EntryResult {
        self.state
            .apply_entries(APPLY_VERSION, std::slice::from_ref(entry))
            .unwrap()
            .remove(0)
            .unwrap()
    }

    fn command(&mut self, operation: Operation) -> CommandResult {
        match self.apply(&self.entry(Some(Command::new(self.next_time(), operation))).into()) {
            EntryResult::Command(result) => result,
            other => panic!("{other:?}"),
        }
    }

    fn propose(&mut self, operation: ShardOperation) -> ShardOutcome {
        match self.apply(&self.shard_entry(operation)) {
            EntryResult::Shard(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn prepare(&mut self, number: u128, indexes: &[u16]) {
        let outcome = self.propose(ShardOperation::Prepare {
            transaction: transaction(number),
            part: part(indexes),
        });
        assert!(matches!(outcome, ShardOutcome::Prepared(_)), "{outcome:?}");
    }

    fn advance(&mut self, operation: RepackOperation) {
        let outcome = self.propose(ShardOperation::Repack(operation));
        assert_eq!(outcome, ShardOutcome::Done(self.state.position().timestamp));
    }

    fn repack(&mut self, indexes: &[u16]) {
        while let Some(operation) = self
            .state
            .segments()
            .next_operation(&boundaries(indexes), STEP_BYTES)
        {
            self.advance(operation);
        }
    }

    fn has(&self, id: &str) -> bool {
        self.state.handle_read(&get(id)).unwrap() != Response::Documents(Vec::new())
    }
}

/// A replica with twenty documents.
fn filled() -> Replica {
    let mut replica = Replica::on(MemoryStore::default());
    replica
        .command(write(
            (0..20).map(|number| put(&format!("d{number}"))).collect(),
            None,
        ))
        .unwrap();
    replica
}
