//! The operations of a repack, their failures, and what readers see of them.

use pliantdb_core::{
    APPLY_VERSION, Body, Command, DocumentAction, DocumentChange, RequestId, Response, SEGMENTS_VERSION,
    Subslot,
};
use pliantdb_storage::internal::shard::RepackOperation::{Abort, Begin, Commit, Step};
use pliantdb_storage::internal::shard::{
    EntryResult, Prepared, ShardOperation, ShardOutcome, ShardRead, ShardResponse,
};
use pliantdb_storage::internal::store::{
    Batch, Durability, Fault, KeyRange, MemoryStore, OrderedStore, Tables,
};
use rand::distr::{Alphanumeric, SampleString};
use rand::prelude::*;

use super::{Replica, begin, boundaries, filled, get, id_in, part, put, subslot, transaction, write};
use crate::groups::{data, read_all, shard};
use crate::store::Kind;

#[test]
fn stale_and_invalid_operations_change_nothing() {
    let mut replica = filled();
    let before = data(&*replica.store, &shard(0, 8));
    let between_subslots = Begin {
        boundaries: vec![subslot(0), Subslot::from_code(0xf001), subslot(256)],
    };
    for invalid in [
        begin(&[]),
        begin(&[0]),
        begin(&[0, 9, 9, 256]),
        begin(&[0, 9, 5, 256]),
        between_subslots,
    ] {
        let outcome = replica.propose(ShardOperation::Repack(invalid));
        assert!(matches!(outcome, ShardOutcome::Refused(reason) if reason.contains("`boundaries`")));
    }
    for stale in [begin(&[0, 128]), Step { bytes: 1 }, Commit] {
        assert_eq!(
            replica.propose(ShardOperation::Repack(stale)),
            ShardOutcome::Conflict
        );
    }
    replica.advance(begin(&[0, 256]));
    replica.advance(Step { bytes: 0 });
    let status = replica.state.segments();
    assert!(status.repack.as_ref().unwrap().copied_bytes > 0);
    replica.advance(begin(&[0, 256]));
    for stale in [begin(&[0, 9, 256]), Commit] {
        assert_eq!(
            replica.propose(ShardOperation::Repack(stale)),
            ShardOutcome::Conflict
        );
    }
    assert_eq!(replica.state.segments(), status);
    replica.advance(Abort);
    replica.advance(Abort);
    assert_eq!(data(&*replica.store, &shard(0, 8)), before);
}

#[test]
fn segments_that_fit_are_not_rewritten() {
    let mut replica = filled();
    replica.repack(&[0, 128, 256]);
    let before = data(&*replica.store, &shard(0, 4));
    replica.repack(&[0, 128, 130, 256]);
    assert!(before.len() > 1);
    assert_eq!(data(&*replica.store, &shard(0, 4)), before);
}

#[test]
fn record_without_an_owner_fails_the_repack_and_stays() {
    let misplaced = format!("\x01plain\0{}", id_in(200));
    for record in [
        misplaced.as_str(),
        "\x03reserved",
        "\x7funknown",
        "\x01unterminated",
    ] {
        let (mut replica, mut batch) = (filled(), Batch::default());
        batch.put(format!("\0\0\0\x01\0\0{record}"), b"");
        replica.store.write(&batch, Durability::Buffered).unwrap();
        let before = data(&*replica.store, &shard(0, 8));
        replica.advance(begin(&[0, 256]));
        let outcome = replica.propose(ShardOperation::Repack(Step { bytes: u32::MAX }));
        assert!(
            matches!(outcome, ShardOutcome::Refused(reason) if reason.contains("malformed or in the wrong segment"))
        );
        assert_eq!(replica.state.segments().repack, None);
        assert_eq!(data(&*replica.store, &shard(0, 8)), before);
    }
}

#[test]
fn every_operation_can_be_retried_after_a_failed_write() {
    let mut replica = filled();
    let before = read_all(&replica.state);
    while let Some(operation) = replica
        .state
        .segments()
        .next_operation(&boundaries(&[0, 256]), 500)
    {
        let entry = replica.shard_entry(ShardOperation::Repack(operation.clone()));
        replica.store.set_fault(Fault::NoSpace);
        replica.state.apply_entries(APPLY_VERSION, &[entry]).unwrap_err();
        replica.store.set_fault(Fault::None);
        assert_eq!(read_all(&replica.state), before);
        replica.advance(operation);
    }
    assert_eq!(read_all(&replica.state), before);
}

#[test]
fn copy_ends_although_writes_append_faster() {
    let mut replica = filled();
    replica.advance(begin(&[0, 256]));
    for number in 0..100 {
        replica.advance(Step { bytes: 1 });
        replica
            .command(write(
                ["a", "b"]
                    .map(|suffix| put(&format!("z{number:03}{suffix}")))
                    .into(),
                None,
            ))
            .unwrap();
    }
    let before = read_all(&replica.state);
    replica.advance(Commit);
    assert_eq!(read_all(&replica.state), before);
}

#[test]
fn outcome_goes_only_to_the_output_of_its_document() {
    let request = |index: u16| write(vec![put(&id_in(index))], Some(RequestId::new(0, index.into())));
    // Older records do not name their subslot.
    for (version, copies) in [(APPLY_VERSION, 1), (SEGMENTS_VERSION - 1, 4)] {
        let mut replica = Replica::on(MemoryStore::default());
        let outcomes = [3, 24].map(|index| {
            let command = Command {
                version,
                timestamp: replica.next_time(),
                operation: request(index),
            };
            replica.apply(&replica.entry(Some(command)).into())
        });
        replica.repack(&[0, 8, 16, 24, 32, 256]);
        let records = data(replica.store.as_ref(), &shard(0, 8));
        assert_eq!(records.iter().filter(|(key, _)| key[6] == 11).count(), 2 * copies);
        let retries = [3, 24].map(|index| EntryResult::Command(replica.command(request(index))));
        assert_eq!(retries, outcomes);
    }
}

#[test]
fn writes_with_the_same_request_id_do_not_fail_a_repack() {
    let mut replica = Replica::on(MemoryStore::default());
    for index in [3, 40] {
        let request = write(vec![put(&id_in(index))], Some(RequestId::new(0, 9)));
        replica.command(request).unwrap();
    }
    replica.repack(&[0, 256]);
    assert!(replica.has(&id_in(3)) && replica.has(&id_in(40)));
}

#[test]
fn retry_finds_the_outcome_of_a_commit_with_a_whole_home() {
    let (mut replica, request) = (filled(), Some(RequestId::new(0, 9)));
    replica.repack(&[0, 16, 256]);
    let commit = ShardOperation::Commit {
        transaction: transaction(1),
        part: part(&[24]),
        request,
        prepared: Some(Prepared::default()),
    };
    let ShardOutcome::Committed { outcome, .. } = replica.propose(commit) else {
        panic!("the commit failed")
    };
    assert_eq!(
        replica.command(write(vec![put(&id_in(24))], request)),
        Ok(outcome)
    );
}

#[test]
fn reads_across_shards_never_mix_layouts() {
    let mut replica = filled();
    replica.prepare(1, &[24]);
    let [sealed, open] = [(); 2].map(|()| replica.state.open_shard_snapshot().unwrap());
    let time = replica.state.position().timestamp;
    replica.advance(begin(&[0, 256]));
    replica.advance(Step { bytes: u32::MAX });
    assert!(sealed.seal(time));
    replica.advance(Commit);
    assert!(!open.seal(time), "it must be taken again");
    let read = sealed.read(ShardRead::Request(get("d1")), usize::MAX).unwrap();
    assert!(matches!(read, ShardResponse::Response(Response::Documents(found)) if found.len() == 1));
    let observe = |id: &str| replica.state.observe(ShardRead::Request(get(id))).unwrap();
    assert_eq!(observe(&id_in(24)).pending, [transaction(1)]);
    assert_eq!(observe("d1").pending, []);
    assert_eq!(observe("d1").validity.from, replica.state.position().timestamp);
}

#[test]
fn commit_frees_the_disk_space_of_the_inputs() {
    let text = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), 20_000);
    let action = DocumentAction::Put {
        body: Body::of(&text).unwrap(),
        emitted: Vec::new(),
    };
    let originals = KeyRange::prefixed(&[0, 0, 0, 1, 0]);
    for kind in [Kind::State, Kind::Database] {
        let directory = tempfile::tempdir().unwrap();
        let mut replica = Replica::on(kind.open(directory.path()));
        let changes = (0..300).map(|number| DocumentChange {
            action: action.clone(),
            ..put(&number.to_string())
        });
        replica.command(write(changes.collect(), None)).unwrap();
        replica.store.flush().unwrap();
        assert!(replica.store.stored_bytes(&originals) > 4 << 20);
        replica.repack(&[0, 256]);
        replica.store.reclaim().unwrap();
        assert!(replica.store.stored_bytes(&originals) < 1 << 20);
        assert!((0..300).all(|number| replica.has(&number.to_string())));
    }
}
