//! Backups that join the shards in a node's checkpoint.

use std::sync::Arc;

use pliantdb_core::{
    APPLY_VERSION, Body, DocumentAction, DocumentChange, DocumentId, GroupId, Listing, Operation,
    Precondition, Request, RequestId, Response, Timestamp, WriteAction,
};
use pliantdb_storage::StateStore;
use pliantdb_storage::backup::{BackupTarget, NodeBackup, restore};
use pliantdb_storage::check::check;
use pliantdb_storage::group::{GroupState, LogEntry};
use pliantdb_storage::node::NodeDirectory;
use pliantdb_storage::shard::{
    Action, Decision, Entry, EntryResult, Part, Redo, RedoLog, ShardCommand, ShardOperation, ShardOutcome,
    TransactionId,
};
use tempfile::TempDir;

use super::backup::{inventory, open_node};
use super::script::log_entry;
use super::{GROUP, at, create, shard};
use crate::encryption::{master_key, open};

/// An encrypted node with both shards of a database.
struct Node {
    shards: Vec<GroupState<StateStore>>,
    directory: NodeDirectory,
    now_ms: u64,
    root: TempDir,
}

fn slot(id: &str) -> u16 {
    shard(0, 8).entry.slots.slot_of(id.as_bytes()).get()
}

/// Writes a document whose id starts with `name` and belongs to one of the shards.
fn put(shard: usize, name: &str) -> DocumentChange {
    let mut ids = (0..).map(|number| format!("{name}-{number}"));
    let id = ids.find(|id| usize::from(slot(id) / 4) == shard).unwrap();
    DocumentChange {
        collection: "plain".parse().unwrap(),
        id: id.parse::<DocumentId>().unwrap(),
        precondition: Precondition::None,
        action: DocumentAction::Put {
            body: Body::parse(b"1".to_vec()).unwrap(),
            emitted: Vec::new(),
        },
    }
}

fn part(change: DocumentChange, number: u32) -> Part {
    Part {
        database: shard(0, 8).database,
        actions: vec![(
            number,
            Action::Change {
                change,
                previous: Vec::new(),
            },
        )],
    }
}

impl Node {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let directory = open_node(&root.path().join("node"), Some(&*master_key(1)));
        let shards = [(GROUP, shard(0, 4)), (GroupId::new(8), shard(4, 8))];
        let shards = shards
            .map(|(group, shard)| create(directory.state(), group, shard))
            .into();
        Self {
            shards,
            directory,
            now_ms: 1000,
            root,
        }
    }

    fn tick(&mut self) -> Timestamp {
        self.now_ms += 1;
        at(self.now_ms)
    }

    fn execute(&mut self, shard: usize, operation: Operation) {
        let mut entry = log_entry(self.shards[shard].position().index + 1, operation);
        entry.command.as_mut().unwrap().timestamp = self.tick();
        let results = self.shards[shard].apply(&[entry]).unwrap();
        assert!(matches!(results[..], [Some(Ok(_))]), "{results:?}");
    }

    fn write(&mut self, number: usize, name: &str) {
        let action = WriteAction::Transact(vec![put(number, name)]);
        self.execute(number, Operation::write(shard(0, 8).database, action, None));
    }

    fn coordinate(&mut self, shard: usize, operation: ShardOperation) -> ShardOutcome {
        let entry = Entry {
            log: LogEntry {
                index: self.shards[shard].position().index + 1,
                term: 1,
                command: None,
                config: None,
            },
            shard_command: Some(Box::new(ShardCommand {
                version: APPLY_VERSION,
                timestamp: self.tick(),
                operation,
            })),
        };
        match self.shards[shard]
            .apply_entries(APPLY_VERSION, &[entry])
            .unwrap()
            .pop()
        {
            Some(Some(EntryResult::Shard(outcome))) => outcome,
            other => panic!("{other:?}"),
        }
    }

    /// Commits a transaction in the first shard. Returns the entry that resolves it in the second.
    fn commit_half(&mut self, name: &str) -> ShardOperation {
        let home = put(0, name);
        let transaction = TransactionId {
            home: slot(home.id.as_str()),
            id: RequestId::new(self.now_ms, 0),
        };
        let prepare = ShardOperation::Prepare {
            transaction,
            part: part(put(1, name), 1),
        };
        let ShardOutcome::Prepared(prepared) = self.coordinate(1, prepare) else {
            panic!("not prepared")
        };
        let commit = ShardOperation::Commit {
            transaction,
            part: part(home, 0),
            request: None,
            prepared: Some(prepared),
        };
        let ShardOutcome::Committed { at, .. } = self.coordinate(0, commit) else {
            panic!("not committed")
        };
        ShardOperation::Resolve {
            transaction,
            decision: Decision::Committed(at),
        }
    }

    fn start_logs(&self) -> Vec<RedoLog> {
        self.shards
            .iter()
            .map(|shard| RedoLog::start(shard.group(), Arc::clone(shard.monitor())))
            .collect()
    }

    /// Returns the sorted names of the restored documents.
    fn restore(&self, backup: NodeBackup<'_>) -> Vec<String> {
        let target = BackupTarget::open(self.root.path().join("backups").to_str().unwrap(), []).unwrap();
        backup.finish(&inventory(), &target).unwrap();
        let restored = self.root.path().join("restored");
        restore(&target, None, &restored).unwrap();
        let report = check(&restored, Some(&*master_key(1))).unwrap();
        assert!(report.is_sound(), "{report:?}");
        let storage = open(&restored, Some(master_key(1))).unwrap();
        let list = Request::List {
            collection: "plain".parse().unwrap(),
            listing: Listing::default(),
        };
        let Ok(Response::Page(page)) = storage.get(&shard(0, 8).database).unwrap().execute(list) else {
            panic!("no documents")
        };
        let mut names: Vec<_> = page
            .documents
            .iter()
            .map(|found| found.id.as_str().split('-').next().unwrap().to_owned())
            .collect();
        names.sort();
        names
    }
}

fn finish(logs: &[RedoLog], at: Timestamp) -> Option<Vec<Redo>> {
    logs.iter().map(|log| log.until(at)).collect()
}

#[test]
fn a_transaction_that_the_checkpoint_divides_is_restored_whole() {
    let mut node = Node::new();
    node.write(0, "early");
    let logs = node.start_logs();
    node.write(1, "recorded");
    let (database, before) = (shard(0, 8).database, node.tick());
    node.execute(1, Operation::TrimChanges { database, before });
    let resolve = node.commit_half("divided");
    let source = node.directory.copy_source();
    let mut backup = NodeBackup::begin(&source).unwrap();
    let at = RedoLog::last_write(&logs);
    node.write(1, "late");
    assert!(finish(&logs, at).is_none(), "the transaction is not resolved");

    node.coordinate(1, resolve);
    node.write(0, "late");
    assert!(backup.join_shards(&finish(&logs, at).unwrap()).unwrap());
    assert_eq!(node.restore(backup), ["divided", "divided", "early", "recorded"]);
}

#[test]
fn missing_reordered_and_replaced_shards_are_not_joined() {
    let mut node = Node::new();
    let logs = node.start_logs();
    let source = node.directory.copy_source();
    let mut backup = NodeBackup::begin(&source).unwrap();
    let at = RedoLog::last_write(&logs);
    let mut shards = finish(&logs, at).unwrap();
    assert!(!backup.join_shards(&shards[..1]).unwrap());
    assert!(!backup.join_shards(&shards[1..]).unwrap());
    shards.reverse();
    assert!(!backup.join_shards(&shards).unwrap());
    assert_eq!(backup.position(GROUP).unwrap(), None);
    node.shards.pop();
    assert!(finish(&logs, at).is_none());
}
