//! Schema records, and records from before a change of `shardBy`.

use pliantdb_core::{DocumentAction, DocumentChange, Rejection};
use pliantdb_query::SHARD_BY_VIEW;
use pliantdb_storage::internal::shard::RepackOperation;
use pliantdb_storage::internal::store::MemoryStore;

use super::{Replica, begin, declared_view, filled, is_schema_record, put, schema_change, write};
use crate::groups::{data, shard};

fn keys(replica: &Replica, selects: fn(&[u8]) -> bool) -> Vec<Vec<u8>> {
    let all = data(&*replica.store, &shard(0, 8)).into_iter();
    all.map(|(key, _)| key).filter(|key| selects(key)).collect()
}

#[test]
fn every_segment_has_one_copy_of_the_last_two_records() {
    let mut replica = filled();
    let [record, define] = schema_change(&replica.state, Vec::new());
    assert!(matches!(
        replica.command(define.clone()),
        Err(Rejection::SchemaMoved { .. })
    ));
    replica.advance(begin(&[0, 10, 20, 256]));
    replica.advance(RepackOperation::Step { bytes: u32::MAX });
    replica.command(record).unwrap();
    replica.advance(RepackOperation::Commit);
    replica.command(define).unwrap();
    assert_eq!(keys(&replica, is_schema_record).len(), 3);
    for _ in 0..3 {
        for operation in schema_change(&replica.state, Vec::new()) {
            replica.command(operation).unwrap();
        }
    }
    assert_eq!(keys(&replica, is_schema_record).len(), 2 * 3);
}

#[test]
fn original_segments_keep_the_keys_of_older_releases() {
    let mut replica = filled();
    let [record, _] = schema_change(&replica.state, Vec::new());
    replica.command(record).unwrap();
    let slots = keys(&replica, is_schema_record)
        .into_iter()
        .map(|key| shard(0, 8).entry.slots.slot_of(&key[7..]).get());
    assert!(slots.eq(0..8));
    replica.repack(&[0, 256]);
    assert_eq!(keys(&replica, is_schema_record).len(), 1);
}

#[test]
fn changes_from_before_shard_by_are_kept_once() {
    let mut replica = Replica::on(MemoryStore::default());
    for number in 0..10 {
        let insert = put(&format!("ada:{number}"));
        let delete = DocumentChange {
            action: DocumentAction::Delete,
            ..insert.clone()
        };
        replica.command(write(vec![insert, delete], None)).unwrap();
    }
    for operation in schema_change(&replica.state, vec![declared_view("plain", SHARD_BY_VIEW, 0)]) {
        replica.command(operation).unwrap();
    }
    replica.repack(&[0, 50, 100, 150, 256]);
    assert_eq!(keys(&replica, |key| key[6] == 2).len(), 20);
}
