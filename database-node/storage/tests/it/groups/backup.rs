//! Backups that import a database from another node's replica.

use std::path::Path;
use std::sync::Arc;

use pliantdb_core::access::Accounts;
use pliantdb_core::{Body, DocumentAction, DocumentChange, Operation, Precondition, WriteAction};
use pliantdb_storage::backup::{BackupError, BackupTarget, NodeBackup, restore};
use pliantdb_storage::check::check;
use pliantdb_storage::encryption::KeyVault;
use pliantdb_storage::group::{GroupSnapshot, GroupState, Installation, stage};
use pliantdb_storage::memory::MemoryPlan;
use pliantdb_storage::node::{ImportError, Inventory, NodeDirectory, NodeOptions, Opened};
use pliantdb_storage::{StateStore, StorageError};
use tempfile::TempDir;

use super::log::apply;
use super::script::log_entry;
use super::transfer::{chunks, sample_log};
use super::{GROUP, create, requests, shard};
use crate::encryption::{master_key, open};

pub(super) fn open_node(path: &Path, key: Option<&dyn KeyVault>) -> NodeDirectory {
    let options = NodeOptions {
        encryption: key,
        memory: MemoryPlan::for_limit(64 << 20),
        may_grow: false,
    };
    match NodeDirectory::open(path, options).unwrap() {
        Opened::Node(directory) => directory,
        Opened::Growing(_) => panic!("a new directory has nothing to convert"),
    }
}

fn inventory() -> Inventory {
    let shard = shard(0, 8);
    Inventory {
        databases: vec![(GROUP, shard.database, shard.entry)],
        last_database: 1,
        accounts: Accounts::default(),
    }
}

fn put(id: &str, bytes: usize) -> Operation {
    let change = DocumentChange {
        collection: "plain".parse().unwrap(),
        id: id.parse().unwrap(),
        precondition: Precondition::None,
        action: DocumentAction::Put {
            body: Body::parse(format!("\"{}\"", "x".repeat(bytes)).into_bytes()).unwrap(),
            emitted: Vec::new(),
        },
    };
    Operation::write(shard(0, 8).database, WriteAction::Transact(vec![change]), None)
}

/// A source node with a replica, and a node that makes the backup.
struct Nodes {
    replica: GroupState<StateStore>,
    source: NodeDirectory,
    coordinator: NodeDirectory,
    key: Option<Arc<dyn KeyVault>>,
    target: BackupTarget,
    root: TempDir,
}

impl Nodes {
    fn new(key: Option<Arc<dyn KeyVault>>) -> Self {
        let root = tempfile::tempdir().unwrap();
        let [source, coordinator] =
            ["source", "maker"].map(|name| open_node(&root.path().join(name), key.as_deref()));
        let mut replica = create(source.state(), GROUP, shard(0, 8));
        apply(&mut replica, &sample_log(), &[10]);
        let target = BackupTarget::open(root.path().join("backups").to_str().unwrap(), []).unwrap();
        Self {
            replica,
            source,
            coordinator,
            key,
            target,
            root,
        }
    }

    fn put(&mut self, id: &str, bytes: usize) {
        let entry = log_entry(self.replica.position().index + 1, put(id, bytes));
        let results = self.replica.apply(&[entry]).unwrap();
        assert!(matches!(results[..], [Some(Ok(_))]), "{results:?}");
    }

    fn snapshot(&self) -> GroupSnapshot<StateStore> {
        self.source.copy_source().snapshot(GROUP).unwrap().unwrap()
    }

    /// Imports the source's replica, finishes the backup, and compares the restored database with that replica.
    fn import_and_restore(&self, mut backup: NodeBackup<'_>, chunk_bytes: usize) {
        let snapshot = self.snapshot();
        let fetch = |after: &[u8]| snapshot.chunk(after, chunk_bytes);
        backup.import(GROUP, shard(0, 8).entry, fetch).unwrap();
        assert_eq!(
            backup.position(GROUP).unwrap().as_ref(),
            Some(self.replica.position())
        );
        backup.finish(&inventory(), &self.target).unwrap();
        assert!(!self.root.path().join("maker/backup").exists());

        let restored = self.root.path().join("restored");
        restore(&self.target, None, &restored).unwrap();
        let report = check(&restored, self.key.as_deref()).unwrap();
        assert!(report.is_sound(), "{report:?}");
        assert!(report.databases.iter().any(|database| database.documents > 0));
        let storage = open(&restored, self.key.clone()).unwrap();
        let database = storage.get(&shard(0, 8).database).unwrap();
        // Key-value entries expire by the clock, which differs between a replica and a storage.
        for request in requests().into_iter().take(4) {
            assert!(
                database.execute(request.clone()) == self.replica.handle_read(&request),
                "{request:?}"
            );
        }
    }
}

#[test]
fn an_imported_database_is_restored() {
    for key in [None, Some(master_key(1))] {
        let nodes = Nodes::new(key);
        let coordinator = nodes.coordinator.copy_source();
        assert!(coordinator.snapshot(GROUP).unwrap().is_none());
        let backup = NodeBackup::begin(&coordinator).unwrap();
        assert_eq!(backup.position(GROUP).unwrap(), None);
        nodes.import_and_restore(backup, 500);
    }
}

#[test]
fn a_database_larger_than_one_table_file_is_restored() {
    let mut nodes = Nodes::new(None);
    for number in 0..MemoryPlan::for_limit(0).table_file / (1 << 20) + 4 {
        nodes.put(&number.to_string(), 1 << 20);
    }
    let coordinator = nodes.coordinator.copy_source();
    nodes.import_and_restore(NodeBackup::begin(&coordinator).unwrap(), 1 << 20);
}

#[test]
fn an_import_replaces_an_outdated_or_half_installed_replica() {
    for is_installing in [false, true] {
        let nodes = Nodes::new(Some(master_key(1)));
        let store = nodes.coordinator.state();
        let mut outdated = create(store, GROUP, shard(0, 8));
        apply(&mut outdated, &[log_entry(1, put("only-here", 10))], &[1]);
        let outdated_chunks = chunks(&outdated.snapshot(), 1);
        drop(outdated);
        if is_installing {
            for (number, chunk) in (0..).zip(&outdated_chunks) {
                stage(&**store, GROUP, 1, number, chunk).unwrap();
            }
            let mut installation = Installation::begin(&**store, GROUP).unwrap();
            installation.write_next(&**store).unwrap();
        }
        let coordinator = nodes.coordinator.copy_source();
        let backup = NodeBackup::begin(&coordinator).unwrap();
        assert_eq!(backup.position(GROUP).unwrap().is_none(), is_installing);
        nodes.import_and_restore(backup, 500);
    }
}

#[test]
fn an_interrupted_import_makes_no_backup_and_can_be_retried() {
    let nodes = Nodes::new(Some(master_key(1)));
    let coordinator = nodes.coordinator.copy_source();
    let interrupted = || {
        let mut backup = NodeBackup::begin(&coordinator).unwrap();
        let mut sent = chunks(&nodes.snapshot(), 100).into_iter().take(3);
        let imported = backup.import(GROUP, shard(0, 8).entry, |_| sent.next().ok_or("connection lost"));
        assert!(matches!(imported, Err(ImportError::Fetch("connection lost"))));
        backup
    };
    let refused = interrupted().finish(&inventory(), &nodes.target);
    assert!(matches!(refused, Err(BackupError::NotHere { .. })), "{refused:?}");
    assert!(nodes.target.backups().unwrap().is_empty());
    nodes.import_and_restore(interrupted(), 500);
}

#[test]
fn an_import_refuses_missing_damaged_and_foreign_chunks() {
    let mut nodes = Nodes::new(None);
    let good = chunks(&nodes.snapshot(), 100);
    let mut skipped = good.clone();
    skipped.remove(1);
    let mut damaged = good.clone();
    damaged[1].bytes[20] ^= 1;
    nodes.put("later", 1);
    let mut mixed = chunks(&nodes.snapshot(), 100);
    mixed[0] = good[0].clone();

    let coordinator = nodes.coordinator.copy_source();
    let mut backup = NodeBackup::begin(&coordinator).unwrap();
    for sent in [skipped, damaged, mixed] {
        let mut sent = sent.into_iter();
        let imported = backup.import(GROUP, shard(0, 8).entry, |_| sent.next().ok_or("no more chunks"));
        let is_invalid = matches!(
            imported,
            Err(ImportError::Storage(StorageError::InvalidChunk { .. }))
        );
        assert!(is_invalid, "{imported:?}");
        assert_eq!(backup.position(GROUP).unwrap(), None);
    }
}

#[test]
fn a_snapshot_outlives_the_removal_of_its_replica() {
    let nodes = Nodes::new(Some(master_key(1)));
    let snapshot = nodes.snapshot();
    let before = chunks(&snapshot, 500);
    GroupState::destroy(nodes.source.state(), GROUP).unwrap();
    assert!(nodes.source.copy_source().snapshot(GROUP).unwrap().is_none());
    assert!(chunks(&snapshot, 500) == before);
}
