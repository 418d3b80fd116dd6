//! The fixtures contain the formats that they were written for.

use std::fs;
use std::path::Path;

use pliantdb_cluster::wire::payload::Payload;
use pliantdb_cluster::wire::raft::WireEntry;
use pliantdb_core::Order;
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::node::{NodeDirectory, NodeOptions, Opened};
use pliantdb_storage::internal::shard::{RepackOperation, ShardCommand, ShardOperation};
use pliantdb_storage::internal::store::{Cursor, KeyRange, OrderedStore, Snapshot};

use super::Fixture;

/// The key prefix of log entries.
const ENTRIES: [u8; 1] = [1];
/// Smaller entries are stored in RocksDB.
const MIN_VALUE_FILE: usize = 256 << 10;

/// What the Raft logs of a stopped node hold.
#[derive(Debug, Default)]
pub(super) struct Logs {
    pub(super) entries: usize,
    pub(super) bulk_steps: usize,
    /// The entries that are read from `log/values`.
    pub(super) value_files: usize,
}

impl Logs {
    /// Opening the directory changes it, so use a fixture for nothing else afterwards.
    pub(super) fn of(fixture: &Fixture, node: u8) -> Self {
        let path = fixture.path(&format!("cluster/node-{node}"));
        let has_value_files = fs::read_dir(path.join("log/values")).is_ok_and(|files| files.count() > 0);
        let options = NodeOptions {
            encryption: None,
            memory: MemoryPlan::for_limit(0),
            may_grow: false,
        };
        let Opened::Node(directory) = NodeDirectory::open(&path, options).unwrap() else {
            panic!("{path:?} is not a node's directory")
        };
        let snapshot = directory.log().snapshot();
        let mut cursor = snapshot
            .scan(KeyRange::prefixed(&ENTRIES), Order::Ascending)
            .unwrap();
        let mut logs = Self::default();
        while let Some((_, record)) = cursor.entry() {
            let (_version, entry): (u8, WireEntry) = postcard::from_bytes(record).unwrap();
            logs.entries += 1;
            logs.value_files += usize::from(has_value_files && record.len() >= MIN_VALUE_FILE);
            if let Some(Payload::ShardCommand(command)) = Payload::decode(&entry.payload).unwrap() {
                let ShardCommand { operation, .. } = postcard::from_bytes(&command).unwrap();
                let is_bulk_step = matches!(
                    operation,
                    ShardOperation::Repack(RepackOperation::BulkStep { .. })
                );
                logs.bulk_steps += usize::from(is_bulk_step);
            }
            cursor.advance().unwrap();
        }
        logs
    }
}

fn has_blake3_name(path: &Path) -> bool {
    path.file_name().unwrap().to_string_lossy().contains("b3-")
        || fs::read_dir(path)
            .is_ok_and(|mut entries| entries.any(|entry| has_blake3_name(&entry.unwrap().path())))
}

#[test]
fn logs_of_9eda57e2_have_value_files_and_bulk_steps() {
    let fixture = Fixture::unpack("9eda57e2");
    for node in 1..=3 {
        let logs = Logs::of(&fixture, node);
        assert!(
            logs.value_files > 0 && logs.bulk_steps > 0,
            "node {node}: {logs:?}"
        );
    }
}

#[test]
fn backups_and_archives_of_9eda57e2_have_blake3_names() {
    let fixture = Fixture::unpack("9eda57e2");
    for location in [
        "cluster-backup",
        "cluster-archive",
        "encrypted-cluster-backup",
        "encrypted-cluster-archive",
    ] {
        assert!(has_blake3_name(&fixture.path(location)), "{location}");
    }
}

#[test]
fn lagging_node_of_9eda57e2_lacks_value_files_and_bulk_steps() {
    let fixture = Fixture::unpack("9eda57e2-killed");
    let [current, lagging] = [1, 3].map(|node| Logs::of(&fixture, node));
    assert!(
        lagging.value_files < current.value_files && lagging.bulk_steps < current.bulk_steps,
        "{current:?}, {lagging:?}"
    );
}
