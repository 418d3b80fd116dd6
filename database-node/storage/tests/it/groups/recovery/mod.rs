//! Base blocks, the archive of writes, and restores, on the replicas of one node.

mod archive;
mod base;
mod history;
mod load;
mod node;

use pliantdb_core::{Body, DocumentAction, DocumentChange, Emitted, Operation, Precondition, Timestamp};
use pliantdb_storage::DatabaseMetadata;
use pliantdb_storage::recovery::block::{self, MetadataReplay, WriteKind};
use pliantdb_storage::shard::{RecoveryOperation, ShardRead, ShardResponse, ShardSnapshot};
use pliantdb_storage::store::{Change, OrderedStore};

use super::shard;
use crate::store::Entries;
use node::Node;

const SLOTS: u16 = 8;

fn put(id: &str, bytes: usize, emitted: Vec<Emitted>) -> DocumentChange {
    DocumentChange {
        collection: "orders".parse().unwrap(),
        id: id.parse().unwrap(),
        precondition: Precondition::None,
        action: DocumentAction::Put {
            body: Body::parse(format!("\"{}\"", "x".repeat(bytes)).into_bytes()).unwrap(),
            emitted,
        },
    }
}

fn transact(changes: Vec<DocumentChange>) -> Operation {
    Operation::Transact {
        database: shard(0, SLOTS).database,
        changes,
    }
}

/// Ascending ids in the first slot.
fn ids() -> impl Iterator<Item = String> {
    let slots = shard(0, SLOTS).entry.slots;
    (0..100_000)
        .map(|number| format!("{number:05}"))
        .filter(move |id| slots.slot_of(id.as_bytes()).get() == 0)
}

/// Removes the changes that no reader can see.
fn untrimmed(mut records: Entries, metadata: &DatabaseMetadata) -> Entries {
    let from = metadata.changes_from.bits().to_be_bytes();
    records.retain(|(key, _)| key[2] != 2 || key[3..11] >= from[..]);
    records
}

struct Base {
    at: Timestamp,
    metadata: DatabaseMetadata,
    /// The compressed blocks of each slot.
    slots: Vec<Vec<Vec<u8>>>,
}

impl Base {
    fn read<S: OrderedStore>(parts: &[ShardSnapshot<S>], at: Timestamp) -> Self {
        let blocks = |slot| {
            let (mut blocks, mut cursor) = (Vec::new(), Some(Vec::new()));
            while let Some(after) = cursor {
                let read = ShardRead::Block { slot, after };
                let response = parts.iter().find_map(|part| part.read(read.clone(), 0).ok());
                let Some(ShardResponse::Block(page)) = response else {
                    panic!("no shard returns slot {slot}");
                };
                blocks.extend((page.bytes > 0).then_some(page.compressed));
                cursor = page.next;
            }
            blocks
        };
        let metadata = parts.iter().map(|part| match part.read(ShardRead::Metadata, 0) {
            Ok(ShardResponse::Metadata(metadata)) => metadata,
            other => panic!("{other:?}"),
        });
        Self {
            at,
            metadata: metadata.max_by_key(|metadata| metadata.changes_from).unwrap(),
            slots: (0..SLOTS).map(blocks).collect(),
        }
    }

    /// In the form of [`Node::records`].
    fn records(&self) -> Entries {
        let mut records = Vec::new();
        for (slot, blocks) in (0..SLOTS).zip(&self.slots) {
            for change in block::changes(&block::decompress(&blocks.concat()).unwrap()) {
                let Ok(Change::Put(key, value)) = change else {
                    panic!("{change:?}");
                };
                records.push(([slot.to_be_bytes().as_slice(), key].concat(), value.to_vec()));
            }
        }
        records
    }

    /// The operations that restore one shard with all slots to `until`.
    fn operations(&self, archive: &[u8], until: Timestamp) -> Vec<RecoveryOperation> {
        let (mut operations, mut blocks) = (Vec::new(), vec![0_u64; usize::from(SLOTS)]);
        let mut load = |slot: u16, is_base: bool, block: Vec<u8>| {
            let number = blocks[usize::from(slot)];
            blocks[usize::from(slot)] += 1;
            operations.push(RecoveryOperation::Load {
                slot,
                number,
                is_base,
                block,
            });
        };
        for (slot, of_slot) in (0..SLOTS).zip(&self.slots) {
            for block in of_slot {
                load(slot, true, block.clone());
            }
        }
        let mut metadata = MetadataReplay::new(self.metadata.clone());
        let writes = block::writes(archive).map(Result::unwrap);
        for write in writes.filter(|write| self.at < write.at && write.at <= until) {
            metadata.apply(&write).unwrap();
            if write.kind == WriteKind::Block {
                load(write.slot, false, block::compress(write.bytes).unwrap());
            }
        }
        operations.push(RecoveryOperation::FinishRestore {
            slots: 0..SLOTS,
            blocks,
            metadata: metadata.finish(),
            at: until,
        });
        operations
    }

    /// Restores under another database id.
    fn restore(&self, archive: &[u8], until: Timestamp) -> Node {
        let mut target = Node::in_memory(2);
        for operation in self.operations(archive, until) {
            target.complete(0, operation);
        }
        target
    }
}
