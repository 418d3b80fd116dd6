//! Base blocks, the archive of writes, and restores, on the replicas of one node.

mod archive;
mod base;
mod history;
mod load;
mod node;
mod repack;

use std::ops::Range;

use pliantdb_core::{
    Body, DocumentAction, DocumentChange, Emitted, Operation, Precondition, Subslot, Timestamp,
};
use pliantdb_storage::internal::DatabaseMetadata;
use pliantdb_storage::internal::recovery::block::MetadataReplay;
use pliantdb_storage::internal::recovery::{SegmentLayout, block};
use pliantdb_storage::internal::shard::{RecoveryOperation, ShardRead, ShardResponse, ShardSnapshot};
use pliantdb_storage::internal::store::{Change, MemoryStore, OrderedStore};

use super::shard;
use crate::store::Entries;
use node::Node;

const SLOTS: u16 = 8;

/// Each slot has 32.
fn subslot(index: u16) -> Subslot {
    shard(0, SLOTS).entry.slots.subslot(index)
}

fn all_slots() -> Range<Subslot> {
    shard(0, SLOTS).range()
}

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
    layout: SegmentLayout,
    /// The compressed blocks of each segment.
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
        let layout = parts.iter().fold(SegmentLayout::default(), |layout, part| {
            layout.followed_by(&part.layout())
        });
        Self {
            at,
            metadata: metadata.max_by_key(|metadata| metadata.changes_from).unwrap(),
            slots: layout.starts().iter().copied().map(blocks).collect(),
            layout,
        }
    }

    /// In the form of [`Node::records`].
    fn records(&self) -> Entries {
        let mut records = Vec::new();
        for (slot, blocks) in self.layout.starts().iter().zip(&self.slots) {
            for change in block::changes(&block::decompress(&blocks.concat()).unwrap()) {
                let Ok(Change::Put(key, value)) = change else {
                    panic!("{change:?}");
                };
                records.push((
                    [
                        slot.index(shard(0, SLOTS).entry.slots).to_be_bytes().as_slice(),
                        key,
                    ]
                    .concat(),
                    value.to_vec(),
                ));
            }
        }
        records
    }

    /// The operations that restore one shard with all slots to `until`.
    fn operations(&self, archive: &[u8], until: Timestamp) -> Vec<RecoveryOperation> {
        let (mut operations, mut blocks) = (Vec::new(), vec![0_u64; self.slots.len()]);
        if self.layout.is_packed {
            operations.push(RecoveryOperation::CreateSegments {
                boundaries: self.layout.boundaries.clone(),
            });
        }
        let mut load = |segment: usize, is_base: bool, block: Vec<u8>| {
            let number = blocks[segment];
            blocks[segment] += 1;
            operations.push(RecoveryOperation::Load {
                slot: self.layout.boundaries[segment],
                number,
                is_base,
                block: block.into(),
            });
        };
        for (segment, of_segment) in self.slots.iter().enumerate() {
            for block in of_segment {
                load(segment, true, block.clone());
            }
        }
        let mut metadata = MetadataReplay::new(self.metadata.clone());
        let writes = block::writes(archive).map(Result::unwrap);
        for write in writes.filter(|write| self.at < write.at && write.at <= until) {
            metadata.apply(&write).unwrap();
            for segment in write.targets(&self.layout).unwrap() {
                load(segment, false, block::compress(write.bytes).unwrap());
            }
        }
        operations.push(RecoveryOperation::FinishRestore {
            slots: all_slots(),
            blocks,
            metadata: metadata.finish(),
            at: until,
        });
        operations
    }

    /// Restores under another database id.
    fn restore(&self, archive: &[u8], until: Timestamp) -> Node {
        let mut target = Node::with_layout(MemoryStore::default(), 2, self.layout.is_packed);
        for operation in self.operations(archive, until) {
            target.complete(0, operation);
        }
        target
    }
}
