//! Sending, staging and installing snapshots.

use std::sync::Arc;

use pliantdb_core::GroupId;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::DatabaseId;
use pliantdb_storage::internal::group::{
    Chunk, GroupSnapshot, GroupState, Installation, LogEntry, Position, discard_staged, install,
    is_installing, stage, staged,
};
use pliantdb_storage::internal::store::{Fault, MemoryStore, OrderedStore, StoreError};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::interrupted::InterruptibleStore;
use super::log::apply;
use super::script::{log_entry, script};
use super::{GROUP, create, data, read_all, replicated, shard};
use crate::store::{Kind, encrypted, everything};

pub(super) fn chunks<S: OrderedStore>(snapshot: &GroupSnapshot<S>, limit: usize) -> Vec<Chunk> {
    let (mut chunks, mut after) = (Vec::new(), Some(Vec::new()));
    while let Some(at) = after {
        let chunk = snapshot.chunk(&at, limit).unwrap();
        after = chunk.next.clone();
        chunks.push(chunk);
    }
    chunks
}

/// A fixed pseudo-random log.
pub(super) fn sample_log() -> Vec<LogEntry> {
    let tree = script(300).new_tree(&mut TestRunner::deterministic());
    tree.unwrap().current()
}

/// Crash points, as (writes before the crash, unsynced batches that survive).
fn crashes() -> impl Strategy<Value = Vec<(usize, usize)>> {
    prop::collection::vec((0..8usize, 0..6usize), 0..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// The source keeps applying entries while it sends chunks of any size. The target may hold an older replica and
    /// may crash at any step. It must end with the snapshot's state, and then replay the log to the same results.
    #[test]
    fn snapshot_transfer_survives_crashes(
        log in script(60),
        positions in [any::<prop::sample::Index>(), any::<prop::sample::Index>(), any::<prop::sample::Index>()],
        has_older in any::<bool>(),
        limits in prop::collection::vec(prop_oneof![Just(0usize), 1..300usize, Just(1 << 20)], 1..5),
        crashes in crashes(),
    ) {
        let mut positions = positions.map(|position| position.index(log.len() + 1));
        positions.sort_unstable();
        let [older, taken, applied] = positions;
        let shard = shard(0, 8);
        let source = Arc::new(MemoryStore::default());
        let mut state = create(&source, GROUP, shard.clone());
        let mut results = apply(&mut state, &log[..taken], &[3]);
        let snapshot = state.snapshot();
        let expected = (data(&*source, &shard), state.metadata(), state.position().clone(), read_all(&state));
        results.extend(apply(&mut state, &log[taken..applied], &[2]));

        let target = Arc::new(InterruptibleStore::default());
        if has_older {
            let mut old = create(&target, GROUP, shard.clone());
            apply(&mut old, &log[..older], &[5]);
            target.sync().unwrap();
        }
        let before = (data(&*target, &shard), GroupState::open(&target, GROUP).unwrap().map(|old| old.position().clone()));
        let mut crashes = crashes.into_iter();
        let mut limits = limits.iter().cycle();
        let mut sent = state;
        let mut rest = log[applied..].chunks(1);
        let mut kept = 0;
        let new = loop {
            match crashes.next() {
                Some((after, next_kept)) => {
                    target.interrupt_after(after);
                    kept = next_kept;
                }
                None => target.interrupt_after(usize::MAX),
            }
            let mut resume = || loop {
                if is_installing(&*target, GROUP).unwrap() {
                    assert!(GroupState::open(&target, GROUP).unwrap().is_none());
                    return install(&target, GROUP);
                }
                let progress = staged(&*target, GROUP).unwrap();
                let (number, after) = match progress {
                    Some(progress) if progress.is_complete => return install(&target, GROUP),
                    Some(progress) => (progress.chunks, progress.next.unwrap()),
                    None => (0, Vec::new()),
                };
                let limit = *limits.next().unwrap();
                let chunk = snapshot.chunk(&after, limit).unwrap();
                // The source applies more entries during the transfer.
                if let Some(entries) = rest.next() {
                    results.extend(sent.apply(entries).unwrap());
                }
                stage(&*target, GROUP, 1, number, &chunk)?;
            };
            match resume() {
                Ok(new) => break new,
                Err(error) => prop_assert!(matches!(error, StorageError::Commit(_)), "{}", error),
            }
            target.crash_keeping(kept);
            // Outside an installation, the target has either its old state or the complete new one.
            if !is_installing(&*target, GROUP).unwrap() {
                let now = (data(&*target, &shard), GroupState::open(&target, GROUP).unwrap().map(|old| old.position().clone()));
                prop_assert!(now == before || now.1.as_ref() == Some(&expected.2));
            }
        };
        for entries in rest {
            results.extend(sent.apply(entries).unwrap());
        }
        let actual = (data(&*target, &shard), new.metadata(), new.position().clone(), read_all(&new));
        prop_assert!(actual == expected);
        prop_assert_eq!(new.shard(), &shard);
        prop_assert_eq!(target.durable(), target.written(), "the installation is synced");
        prop_assert!(staged(&*target, GROUP).unwrap().is_none() && !is_installing(&*target, GROUP).unwrap());
        target.crash_keeping(0);
        let mut new = GroupState::open(&target, GROUP).unwrap().unwrap();
        prop_assert_eq!(&apply(&mut new, &log[taken..], &[4]), &results[taken..]);
        prop_assert!(data(&*target, &shard) == data(&*source, &shard));
        prop_assert_eq!(read_all(&new), read_all(&sent));
        prop_assert_eq!(new.metadata(), sent.metadata());
        prop_assert!(replicated(&*target) == replicated(&*source));
    }

    /// Any chunk other than the next one is rejected without changes.
    #[test]
    fn unexpected_chunk_is_rejected(
        log in script(60),
        limit in 1..200usize,
        staged_before in any::<prop::sample::Index>(),
        other in any::<prop::sample::Index>(),
        at in any::<prop::sample::Index>(),
        bit in 0..8u8,
    ) {
        let source = Arc::new(MemoryStore::default());
        let mut state = create(&source, GROUP, shard(0, 8));
        apply(&mut state, &log, &[7]);
        let good = chunks(&state.snapshot(), limit);
        // Chunks from a later snapshot of the same shard, and from another group.
        let next = log.len() as u64 + 1;
        let no_op = pliantdb_core::Operation::ForgetRequests { database: shard(0, 8).database, before: 0 };
        state.apply(&[log_entry(next, no_op)]).unwrap();
        let later = chunks(&state.snapshot(), limit);
        let elsewhere = Arc::new(MemoryStore::default());
        let mut foreign = create(&elsewhere, GroupId::new(6), shard(0, 8));
        apply(&mut foreign, &log, &[7]);
        let foreign = chunks(&foreign.snapshot(), limit);

        let target = MemoryStore::default();
        let number = staged_before.index(good.len());
        for (number, chunk) in (0..).zip(&good[..number]) {
            stage(&target, GROUP, 1, number, chunk).unwrap();
        }
        let before = everything(&target);
        let number = number as u32;
        let refused = |snapshot: u128, number: u32, chunk: &Chunk| {
            let error = stage(&target, GROUP, snapshot, number, chunk);
            assert!(matches!(error, Err(StorageError::InvalidChunk { .. })), "{error:?}");
            assert!(everything(&target) == before);
        };
        let right = &good[number as usize];
        let mut damaged = right.clone();
        let offset = at.index(damaged.bytes.len());
        damaged.bytes[offset] ^= 1 << bit;
        refused(1, number, &damaged);
        let mut short = right.clone();
        short.bytes.truncate(offset);
        refused(1, number, &short);
        let mut long = right.clone();
        long.bytes.push(0);
        refused(1, number, &long);
        let mut wrong_cursor = right.clone();
        wrong_cursor.next = match wrong_cursor.next {
            Some(_) => None,
            None => Some(b"more".to_vec()),
        };
        refused(1, number, &wrong_cursor);
        refused(1, number + 1, right);
        refused(1, number, &foreign[number as usize]);
        if number > 0 {
            refused(1, number, &later[number as usize]);
            refused(2, number, right);
            refused(1, number - 1, right);
            refused(2, 0, right);
        }
        let other = other.index(good.len());
        if other != number as usize {
            refused(1, number, &good[other]);
        }
        // The right chunk is accepted, and so is its retry.
        for _ in 0..2 {
            stage(&target, GROUP, 1, number, right).unwrap();
        }
        let progress = staged(&target, GROUP).unwrap().unwrap();
        prop_assert_eq!((progress.snapshot, progress.chunks, &progress.next), (1, number + 1, &right.next));
        prop_assert_eq!(progress.is_complete, number as usize + 1 == good.len());
        // A new snapshot starts over.
        stage(&target, GROUP, 2, 0, &later[0]).unwrap();
        let fresh = MemoryStore::default();
        stage(&fresh, GROUP, 2, 0, &later[0]).unwrap();
        prop_assert!(everything(&target) == everything(&fresh));
        discard_staged(&target, GROUP).unwrap();
        prop_assert!(everything(&target).is_empty());
    }

    /// A chunk exceeds its limit by at most one entry. Together, the chunks contain every entry once.
    #[test]
    fn chunks_respect_size_limit(log in script(60), limit in 0..2000usize) {
        let store = Arc::new(MemoryStore::default());
        let mut state = create(&store, GROUP, shard(0, 8));
        apply(&mut state, &log, &[7]);
        let data = data(&*store, &shard(0, 8));
        let size = |entries: &[(Vec<u8>, Vec<u8>)]| entries.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        let mut rest = data.as_slice();
        let all = chunks(&state.snapshot(), limit);
        for chunk in &all {
            let count = match &chunk.next {
                Some(next) => rest.iter().position(|(key, _)| key == next).unwrap() + 1,
                None => rest.len(),
            };
            let (entries, tail) = rest.split_at(count);
            prop_assert!(count <= 1 || size(&entries[..count - 1]) < limit.max(1));
            prop_assert!(chunk.next.is_none() || size(entries) >= limit);
            rest = tail;
        }
        prop_assert!(rest.is_empty());
    }
}

/// Uses RocksDB stores, each encrypted with its own keys.
#[test]
fn transfers_between_encrypted_stores() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [source, target] = directories
        .each_ref()
        .map(|directory| Arc::new(encrypted(Kind::State.open(directory.path()))));
    let log = sample_log();
    let mut state = create(&source, GROUP, shard(0, 8));
    apply(&mut state, &log, &[10]);
    let snapshot = state.snapshot();
    let position = state.position().clone();
    drop(state);
    for (number, chunk) in (0..).zip(chunks(&snapshot, 1000)) {
        stage(&*target, GROUP, 9, number, &chunk).unwrap();
    }
    let new = install(&target, GROUP).unwrap();
    assert_eq!((new.position(), new.shard()), (&position, snapshot.shard()));
    assert_eq!(data(&*target, &shard(0, 8)), data(&*source, &shard(0, 8)));
    assert!(replicated(&*target) == replicated(&*source));
    assert_eq!(target.durable(), target.written());
}

#[test]
fn interrupted_installation_must_complete_first() {
    let source = Arc::new(MemoryStore::default());
    let mut state = create(&source, GROUP, shard(0, 8));
    let log = sample_log();
    apply(&mut state, &log, &[10]);
    let sent = chunks(&state.snapshot(), 500);
    let target = Arc::new(InterruptibleStore::default());
    let error = install(&target, GROUP).map(|_| ()).unwrap_err();
    assert_eq!(error, StorageError::NothingStaged(GROUP));
    for (number, chunk) in (0..).zip(&sent) {
        let error = install(&target, GROUP).map(|_| ()).unwrap_err();
        assert_eq!(
            error,
            StorageError::NothingStaged(GROUP),
            "chunks are still missing"
        );
        stage(&*target, GROUP, 1, number, chunk).unwrap();
    }
    // Crash after the marker, the wipe and one chunk.
    target.interrupt_after(3);
    assert!(matches!(install(&target, GROUP), Err(StorageError::Commit(_))));
    target.crash_keeping(usize::MAX);
    assert!(is_installing(&*target, GROUP).unwrap() && GroupState::open(&target, GROUP).unwrap().is_none());
    assert_eq!(GroupState::list(&*target).unwrap(), [GROUP]);
    let installing = Err(StorageError::Installing(GROUP));
    assert_eq!(stage(&*target, GROUP, 2, 0, &sent[0]), installing);
    assert_eq!(discard_staged(&*target, GROUP), installing);
    let make = |group, shard| GroupState::create(&target, group, shard, Position::default()).map(|_| ());
    assert_eq!(make(GROUP, shard(0, 8)), Err(StorageError::GroupExists(GROUP)));
    let by = GROUP;
    let group = GroupId::new(8);
    assert_eq!(
        make(group, shard(0, 1)),
        Err(StorageError::SlotsTaken { group, by })
    );
    // Corrupt staged chunks fail the installation, which only a new transfer can fix.
    let chunks = b"\0\0\0\0\x03\0\0\0\0\0\0\0\x07\x06".to_vec();
    target.store.set_fault(Fault::Corrupt { prefix: chunks });
    let error = install(&target, GROUP).map(|_| ()).unwrap_err();
    assert!(
        matches!(error, StorageError::Store(StoreError::Corrupt(_))),
        "{error}"
    );
    target.store.set_fault(Fault::NoSpace);
    let error = install(&target, GROUP).map(|_| ()).unwrap_err();
    assert!(
        matches!(error, StorageError::Commit(StoreError::NoSpace(_))),
        "{error}"
    );
    target.store.set_fault(Fault::None);
    install(&target, GROUP).unwrap();
    assert!(replicated(&*target) == replicated(&*source));
    target.interrupt_after(usize::MAX);
    GroupState::destroy(&target, GROUP).unwrap();
    assert!(everything(&*target).is_empty());
}

/// Another group writes between the installed chunks.
#[test]
fn other_groups_write_during_installation() {
    let source = Arc::new(MemoryStore::default());
    let mut state = create(&source, GROUP, shard(0, 8));
    let log = sample_log();
    apply(&mut state, &log, &[10]);
    let target = Arc::new(MemoryStore::default());
    for (number, chunk) in (0..).zip(chunks(&state.snapshot(), 50)) {
        stage(&*target, GROUP, 1, number, &chunk).unwrap();
    }
    let mut elsewhere = shard(0, 8);
    elsewhere.database = "else".parse().unwrap();
    elsewhere.entry.id = DatabaseId::new(2).unwrap();
    let mut other = create(&target, GroupId::new(8), elsewhere);
    let mut installation = Installation::begin(&*target, GROUP).unwrap();
    let mut between = 0;
    while !installation.is_written() {
        installation.write_next(&*target).unwrap();
        apply(&mut other, &log[between..=between], &[1]);
        between += 1;
    }
    assert!(between > 5, "{between} chunks");
    let installed = installation.complete(&target).unwrap();
    assert_eq!(installed.position(), state.position());
    assert_eq!(data(&*target, &shard(0, 8)), data(&*source, &shard(0, 8)));
    assert_eq!(other.position().index, log[between - 1].index);
}

/// Another group in the store takes the slots after the snapshot is staged.
#[test]
fn installation_rejects_slots_of_another_group() {
    let source = Arc::new(MemoryStore::default());
    let state = create(&source, GROUP, shard(0, 8));
    let [chunk] = chunks(&state.snapshot(), 500).try_into().unwrap();
    let target = Arc::new(MemoryStore::default());
    stage(&*target, GROUP, 1, 0, &chunk).unwrap();
    let by = GroupId::new(8);
    drop(create(&target, by, shard(3, 4)));
    let before = everything(&*target);
    let error = install(&target, GROUP).map(|_| ()).unwrap_err();
    assert_eq!(error, StorageError::SlotsTaken { group: GROUP, by });
    assert!(everything(&*target) == before);
    GroupState::destroy(&target, by).unwrap();
    install(&target, GROUP).unwrap();
    assert_eq!(data(&*target, &shard(0, 8)), []);
}

#[test]
fn rejects_cursors_outside_the_shard() {
    let source = Arc::new(MemoryStore::default());
    let state = create(&source, GROUP, shard(2, 4));
    let snapshot = state.snapshot();
    for cursor in [
        &b"a"[..],
        b"\0\0\0\x01\0\x01\x01",
        b"\0\0\0\x01\0\x04\x01",
        b"\0\0\0\x02\0\x02",
    ] {
        let error = snapshot.chunk(cursor, 100).unwrap_err();
        assert!(matches!(error, StorageError::InvalidChunk { .. }), "{error}");
    }
    assert!(snapshot.chunk(b"\0\0\0\x01\0\x03\x01", 100).is_ok());
}
