//! Which prepared changes exclude each other.

use std::sync::Arc;

use pliantdb_core::{Body, DocumentAction, DocumentChange, Precondition, Request, RequestId, Response};
use pliantdb_storage::internal::group::{GroupState, LogEntry};
use pliantdb_storage::internal::shard::{
    Action, Decision, Entry, EntryResult, Part, ShardCommand, ShardOperation, ShardOutcome, TransactionId,
};
use pliantdb_storage::internal::store::MemoryStore;

use super::{GROUP, at, create, shard};

const GUARDS: &str = "pliantdb.guards.0";

struct Log {
    state: GroupState<MemoryStore>,
    version: u16,
}

fn transaction(number: u128) -> TransactionId {
    TransactionId {
        home: 0.into(),
        id: RequestId::new(0, number),
    }
}

fn change(kind: &str) -> DocumentChange {
    let put = DocumentAction::Put {
        body: Body::parse(b"1".to_vec()).unwrap(),
        emitted: Vec::new(),
    };
    let (collection, precondition, action) = match kind {
        "refer" => ("parents", Precondition::Exists, DocumentAction::Check),
        "update" => ("parents", Precondition::Exists, put),
        "put" => ("parents", Precondition::None, put),
        "delete" => ("parents", Precondition::None, DocumentAction::Delete),
        "touch" => (GUARDS, Precondition::None, put),
        _ => (GUARDS, Precondition::Absent, DocumentAction::Check),
    };
    DocumentChange {
        collection: collection.parse().unwrap(),
        id: "a".parse().unwrap(),
        precondition,
        action,
    }
}

impl Log {
    /// Entry N has the timestamp 100 N. The first two create the parent.
    fn new(version: u16) -> Self {
        let mut log = Self {
            state: create(&Arc::default(), GROUP, shard(0, 8)),
            version,
        };
        assert!(log.prepare(0, "put"));
        log.resolve(0, 150);
        log
    }

    fn apply(&mut self, operation: ShardOperation) -> Option<EntryResult> {
        let index = self.state.position().index + 1;
        let entry = Entry {
            log: LogEntry {
                index,
                term: 1,
                command: None,
                config: None,
            },
            shard_command: Some(Box::new(ShardCommand {
                version: self.version,
                timestamp: at(100 * index),
                operation,
            })),
        };
        self.state
            .apply_entries(self.version, &[entry])
            .unwrap()
            .remove(0)
    }

    fn prepare(&mut self, number: u128, kind: &str) -> bool {
        let actions = vec![(
            0,
            Action::Change {
                change: change(kind),
                previous: Vec::new(),
            },
        )];
        let part = Part {
            database: shard(0, 8).database,
            actions,
        };
        match self.apply(ShardOperation::Prepare {
            transaction: transaction(number),
            part,
        }) {
            Some(EntryResult::Shard(ShardOutcome::Prepared(_))) => true,
            Some(EntryResult::Shard(ShardOutcome::Conflict)) => false,
            other => panic!("{other:?}"),
        }
    }

    fn resolve(&mut self, number: u128, millis: u64) {
        self.apply(ShardOperation::Resolve {
            transaction: transaction(number),
            decision: Decision::Committed(at(millis)),
        });
    }
}

fn shared_pairs(version: u16) -> Vec<(&'static str, &'static str)> {
    let kinds = [
        &["refer", "update", "put", "delete"][..],
        &["touch", "check guard"],
    ];
    let pairs = kinds.into_iter().flat_map(|kinds| {
        kinds
            .iter()
            .flat_map(move |held| kinds.iter().map(move |wanted| (*held, *wanted)))
    });
    let is_shared = |(held, wanted): &(&str, &str)| {
        let mut log = Log::new(version);
        assert!(log.prepare(1, held));
        let is_shared = log.prepare(2, wanted);
        // Applying an intent fails if the other has invalidated it.
        log.resolve(2, 410);
        log.resolve(1, 420);
        is_shared
    };
    pairs.filter(is_shared).collect()
}

#[test]
fn references_share_locks_from_apply_version_6() {
    assert_eq!(shared_pairs(5), []);
    assert_eq!(
        shared_pairs(6),
        [
            ("refer", "refer"),
            ("refer", "update"),
            ("refer", "put"),
            ("update", "refer"),
            ("touch", "touch")
        ]
    );
}

/// A delete that searched for children between the two commits must find that the guard has changed.
#[test]
fn guard_keeps_its_latest_revision_when_resolved_out_of_order() {
    let mut log = Log::new(6);
    assert!(log.prepare(1, "touch") && log.prepare(2, "touch"));
    log.resolve(1, 420);
    log.resolve(2, 410);
    let DocumentChange { collection, id, .. } = change("touch");
    let Ok(Response::Documents(guards)) = log.state.handle_read(&Request::Get {
        collection,
        ids: vec![id],
    }) else {
        panic!("the guard cannot be read");
    };
    assert_eq!(guards[0].revision.timestamp(), at(420));
}
