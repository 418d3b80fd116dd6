//! The blocks of a base.

use pliantdb_storage::internal::SecretKey;
use pliantdb_storage::internal::group::GroupState;
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::recovery::block;
use pliantdb_storage::internal::store::{EncryptedStore, OrderedStore, RocksStore};

use super::super::GROUP;
use super::{Base, Node, ids};

#[test]
fn unchanged_data_keeps_most_of_its_blocks() {
    let mut node = Node::in_memory(1);
    node.fill(ids().skip(1).take(1_000), 20_000);
    let before = node.base().slots.remove(0);
    let sizes: Vec<_> = before
        .iter()
        .map(|block| block::plain_size(block).unwrap())
        .collect();
    // The last two end the collection and the change log.
    assert!(
        sizes
            .iter()
            .rev()
            .skip(2)
            .all(|size| (1_048_576..3_170_000).contains(size)),
        "{sizes:?}"
    );
    node.fill(ids().take(1), 20_000);
    let after = node.base();
    let changed = after.slots[0]
        .iter()
        .filter(|block| !before.contains(block))
        .count();
    assert!(before.len() > 5 && changed <= 4, "{changed} of {sizes:?}");
    assert!(after.records() == node.records());
}

#[test]
fn a_snapshot_of_ingested_tables_outlasts_a_split_a_merge_and_its_replica() {
    let mut source = Node::in_memory(1);
    source.fill(ids().take(300), 20_000);
    // Encrypted values do not compress, so the files are large enough to be dropped.
    let directory = tempfile::tempdir().unwrap();
    let store = RocksStore::create_state(directory.path(), MemoryPlan::for_limit(0)).unwrap();
    let mut node = Node::new(
        EncryptedStore::open(store, SecretKey::generate().unwrap()).unwrap(),
        2,
    );
    for operation in source.base().operations(&[], source.now()) {
        node.complete(0, operation);
    }
    let (parts, at) = (node.open_snapshots(), node.now());
    assert!(parts[0].seal(at));
    node.split(4.into());
    node.merge(1);
    node.shards.clear();
    GroupState::destroy(&node.store, GROUP).unwrap();
    node.store.sync().unwrap();
    node.store.inner().reclaim().unwrap();
    assert!(node.records().is_empty());
    assert!(Base::read(&parts, at).slots == source.base().slots);
}
