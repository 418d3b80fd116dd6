//! Exports, the archive and restores with packed segments.

use pliantdb_core::APPLY_VERSION;
use pliantdb_storage::internal::group::{GroupState, clean_up};
use pliantdb_storage::internal::recovery::block;
use pliantdb_storage::internal::shard::{RecoveryOperation, RepackOperation, ShardOperation, ShardOutcome};
use pliantdb_storage::internal::store::{Change, MemoryStore, OrderedStore};

use super::super::{GROUP, replicated};
use super::{Base, Node, all_slots, ids, subslot};

fn numbers(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| number.to_string())
}

fn packed(database: u32) -> Node {
    Node::with_layout(MemoryStore::default(), database, true)
}

#[test]
fn an_export_from_any_step_of_a_repack_outlasts_the_reuse_of_its_segment() {
    let (mut node, mut exports) = (packed(1), Vec::new());
    node.fill(numbers(40), 100);
    let expected = node.records();
    for boundaries in [
        vec![subslot(0), subslot(77), subslot(256)],
        vec![subslot(0), subslot(256)],
    ] {
        while node.advance_repack(0, &boundaries, 2_000) {
            let parts = node.open_snapshots();
            assert!(parts[0].seal(node.now()));
            exports.push((parts, node.now()));
        }
    }
    node.fill(numbers(50), 1);
    assert!(exports.len() > 8);
    for (parts, at) in exports {
        let mut restored = Base::read(&parts, at).restore(&[], at);
        restored.repack(&[0, 256].map(subslot));
        assert_eq!(restored.records(), expected);
    }
}

#[test]
fn an_archive_cursor_survives_a_repack_after_every_page() {
    let mut node = packed(1);
    let (start, base) = (node.start_archive(u64::MAX), node.base());
    for round in 0..7 {
        node.fill(numbers(20), 100_000 + round);
    }
    let (until, expected) = (node.now(), node.records());
    let length = node.read_archive(start, until).unwrap().len();
    let (mut list, mut next) = (Vec::new(), Some(Vec::new()));
    // The second page ends within a part of the first one's range, and then both are joined.
    for cut in [200, 255, 100] {
        next = node.read_page(start, until, next.unwrap(), &mut list).unwrap();
        node.repack(&[0, cut, 256].map(subslot));
    }
    assert_eq!(node.read_page(start, until, next.unwrap(), &mut list), Ok(None));
    assert_eq!(list.len(), length);
    assert!(base.restore(&list, until).records() == expected);
    node.trim_archive(until);
    assert!(node.records_in(&[15]).is_empty());
}

#[test]
fn pending_writes_of_a_whole_slot_precede_those_of_its_parts() {
    let mut node = Node::in_memory(1);
    let (start, base) = (node.start_archive(u64::MAX), node.base());
    let boundaries = [0, 10, 20, 256].map(subslot);
    node.fill(ids().take(20), 1);
    node.repack(&boundaries);
    node.split(subslot(20));
    node.merge(1);
    node.fill(ids().take(15), 2);
    let archive = node.read_archive(start, node.now()).unwrap();
    let mut restored = base.restore(&archive, node.now());
    restored.repack(&boundaries);
    assert_eq!(restored.records(), node.records());
    let of_whole_slot = block::writes(&archive).next().unwrap().unwrap();
    assert!(of_whole_slot.targets(&node.base().layout).is_err());
}

#[test]
fn joined_segments_keep_the_gap_of_either_and_drop_their_records() {
    let slots = || subslot(128)..subslot(256);
    for (operation, reason) in [
        (RecoveryOperation::AbandonArchive, "disk space"),
        (RecoveryOperation::StopArchive { slots: slots() }, "stopped"),
        (
            RecoveryOperation::StartArchive {
                slots: slots(),
                owner: 1,
                timeline: 2,
                max_bytes: u64::MAX,
            },
            "stopped",
        ),
        (
            RecoveryOperation::TrimArchive {
                slots: slots(),
                timeline: 1,
                until: super::super::at(1_000),
            },
            "no longer",
        ),
    ] {
        let mut node = Node::in_memory(1);
        let start = node.start_archive(u64::MAX);
        node.fill(numbers(20), 1);
        node.split(subslot(128));
        node.complete(1, operation);
        node.merge(1);
        node.repack(&[0, 256].map(subslot));
        assert!(
            node.read_archive(start, node.now()).unwrap_err().contains(reason),
            "{reason}"
        );
        assert_eq!(node.records_in(&[15]), [], "{reason}");
    }
}

#[test]
fn a_repack_keeps_the_backlog_and_its_bound() {
    let mut node = Node::in_memory(1);
    let start = node.start_archive(10_000);
    for cut in [3, 100, 7, 250, 1] {
        assert!(node.read_archive(start, node.now()).is_ok());
        node.repack(&[0, cut, 256].map(subslot));
        node.fill(ids().take(1), 2_000);
    }
    assert!(
        node.read_archive(start, node.now())
            .unwrap_err()
            .contains("exceeded")
    );
}

#[test]
fn a_packed_segment_takes_base_blocks_in_any_order_but_checks_their_keys() {
    let load = |number, key: u8, is_base| {
        let mut plain = Vec::new();
        block::push(&mut plain, Change::Put(&[9, key], b""));
        RecoveryOperation::Load {
            slot: subslot(0),
            number,
            is_base,
            block: block::compress(&plain).unwrap().into(),
        }
    };
    let mut node = packed(2);
    let metadata = (*node.shards[0].metadata()).clone();
    let finish = RecoveryOperation::FinishRestore {
        slots: all_slots(),
        blocks: vec![4],
        metadata,
        at: node.now(),
    };
    node.complete(
        0,
        RecoveryOperation::CreateSegments {
            boundaries: [0, 256].map(subslot).into(),
        },
    );
    for number in [3_u8, 1, 3] {
        node.complete(0, load(number.into(), number, true));
    }
    node.shards[0] = GroupState::open(&node.store, GROUP).unwrap().unwrap();
    for overlapping in [load(0, 1, true), load(2, 1, true), load(2, 3, true)] {
        assert!(matches!(node.attempt(overlapping), ShardOutcome::Refused(_)));
    }
    node.complete(0, load(0, 0, true));
    assert_eq!(node.shards[0].loaded_blocks().unwrap(), [2]);
    for early in [load(2, 9, false), load(4, 9, false), finish.clone()] {
        assert!(matches!(node.attempt(early), ShardOutcome::Gone(_)));
    }
    node.complete(0, load(2, 2, true));
    node.complete(0, finish);
    assert_eq!(node.records().len(), 4);
}

/// The restore of two segments, whose documents are ingested as tables.
fn operations() -> Vec<RecoveryOperation> {
    let mut source = packed(1);
    source.repack(&[0, 130, 256].map(subslot));
    source.fill(numbers(30), 30_000);
    source.base().operations(&[], source.now())
}

#[test]
fn loads_need_their_segments_and_change_nothing_after_a_repack() {
    let (operations, mut node) = (operations(), packed(2));
    for early in &operations[1..] {
        assert!(matches!(node.attempt(early.clone()), ShardOutcome::Gone(_)));
    }
    let short = RecoveryOperation::CreateSegments {
        boundaries: [0, 130].map(subslot).into(),
    };
    assert!(matches!(node.attempt(short), ShardOutcome::Refused(_)));
    let boundaries = [0, 256].map(subslot);
    node.complete(0, operations[0].clone());
    let begin = RepackOperation::Begin {
        boundaries: boundaries.into(),
    };
    assert_eq!(
        node.propose(0, ShardOperation::Repack(begin)),
        ShardOutcome::Conflict
    );
    for operation in &operations {
        node.complete(0, operation.clone());
    }
    assert_eq!(node.shards[0].segments().count(), 2);
    node.repack(&boundaries);
    node.fill(numbers(30), 1);
    let served = node.records();
    for delayed in operations {
        node.complete(0, delayed);
    }
    assert_eq!((node.records(), node.shards[0].segments().count()), (served, 1));
}

#[test]
fn a_packed_restore_survives_a_crash_with_any_batching() {
    let mut leader = packed(2);
    for operation in operations() {
        leader.complete(0, operation);
    }
    for size in 1..=leader.log.len() {
        let mut node = packed(2);
        node.store.sync().unwrap();
        for entries in leader.log.chunks(size) {
            node.shards[0].apply_entries(APPLY_VERSION, entries).unwrap();
        }
        node.store.crash();
        clean_up(&*node.store).unwrap();
        node.shards[0] = GroupState::open(&node.store, GROUP).unwrap().unwrap();
        let applied = node.shards[0].position().index as usize;
        node.shards[0]
            .apply_entries(APPLY_VERSION, &leader.log[applied..])
            .unwrap();
        assert!(replicated(&*node.store) == replicated(&*leader.store));
        node.check_counts();
    }
}
