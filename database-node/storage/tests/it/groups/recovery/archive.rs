//! The recording of writes, its owner and its bound.

use pliantdb_core::{APPLY_VERSION, Error};
use pliantdb_storage::internal::group::{GroupState, estimate_size};
use pliantdb_storage::internal::shard::{ArchiveRead, RecoveryOperation, ShardOutcome};
use pliantdb_storage::internal::store::Fault;

use super::super::transfer::sample_log;
use super::super::{GROUP, at, replicated, shard};
use super::{Node, SLOTS, all_slots, ids, subslot, untrimmed};

#[test]
fn every_kind_of_command_is_restored() {
    assert_commands_are_restored(Node::in_memory(1));
}

#[test]
fn every_kind_of_command_is_restored_from_packed_segments() {
    let mut node = Node::in_memory(1);
    node.repack(&[0, 50, 170, 256].map(subslot));
    assert_commands_are_restored(node);
}

fn assert_commands_are_restored(mut node: Node) {
    let start = node.start_archive(u64::MAX);
    let base = node.base();
    assert_eq!(base.at, start);
    for command in sample_log()
        .into_iter()
        .filter_map(|entry| entry.command)
        .take(120)
    {
        node.now_ms = node.now_ms.max(command.timestamp.millis());
        node.write(0, command.operation);
        let restored = base.restore(&node.read_archive(start, node.now()).unwrap(), node.now());
        let metadata = node.shards[0].metadata();
        assert_eq!(
            untrimmed(restored.records(), &metadata),
            untrimmed(node.records(), &metadata)
        );
        assert_eq!(restored.shards[0].metadata().views, metadata.views);
    }
    assert_eq!(node.base().records(), node.records());
}

#[test]
fn replicas_agree_despite_batching_restarts_and_failed_writes() {
    let (mut leader, mut overflows) = (Node::in_memory(1), 0);
    for round in 0..60 {
        if round % 20 == 0 {
            overflows += usize::from(round > 0 && !leader.shards[0].monitor().status().is_archiving);
            leader.start_archive(if round < 40 { 4_000 } else { u64::MAX });
        }
        leader.fill((round..round + 3).map(|id| format!("{id}")), 200);
        if round >= 25 {
            leader.advance_repack(0, &[0, round / 15 * 50, 256].map(subslot), 8_000);
        }
        if round % 7 == 6 {
            leader.trim_archive(at(leader.now_ms - 2));
        }
    }
    assert_eq!(overflows, 2);
    for size in [2, 5, 1000] {
        let (mut single, mut batched) = (Node::in_memory(1), Node::in_memory(1));
        for entries in leader.log.chunks(size) {
            for entry in entries.chunks(1) {
                single.shards[0] = GroupState::open(&single.store, GROUP).unwrap().unwrap();
                single.shards[0].apply_entries(APPLY_VERSION, entry).unwrap();
            }
            batched.store.set_fault(Fault::NoSpace);
            batched.shards[0]
                .apply_entries(APPLY_VERSION, entries)
                .unwrap_err();
            batched.store.set_fault(Fault::None);
            batched.shards[0].apply_entries(APPLY_VERSION, entries).unwrap();
            assert_eq!(replicated(&*batched.store), replicated(&*single.store));
        }
        assert_eq!(replicated(&*batched.store), replicated(&*leader.store));
    }
}

#[test]
fn only_an_untrimmed_backlog_overflows_and_writes_continue() {
    let mut node = Node::in_memory(1);
    let mut until = node.start_archive(10_000);
    for _ in 0..30 {
        node.fill(ids().take(1), 2_000);
        node.trim_archive(until);
        assert!(node.read_archive(until, node.now()).unwrap().len() > 2_000);
        until = node.now();
    }
    node.fill(ids().take(5), 2_000);
    node.fill(ids().take(1), 10);
    assert!(
        node.read_archive(until, node.now())
            .unwrap_err()
            .contains("exceeded")
    );
    assert_eq!(node.records_in(&[15]), []);

    let restart = node.start_archive(10_000);
    node.fill(ids().take(1), 10);
    assert!(
        node.read_archive(until, node.now())
            .unwrap_err()
            .contains("no longer")
    );
    assert!(!node.read_archive(restart, node.now()).unwrap().is_empty());
    node.complete(0, RecoveryOperation::AbandonArchive);
    assert!(
        node.read_archive(restart, node.now())
            .unwrap_err()
            .contains("disk space")
    );
    assert_eq!(node.records_in(&[15]), []);
}

#[test]
fn another_owner_takes_over_only_after_the_timeout() {
    let mut node = Node::in_memory(1);
    let start = node.start_archive(u64::MAX);
    node.fill(ids().take(1), 10);
    node.start_archive(u64::MAX);
    node.now_ms += 200_000;
    node.trim_archive(start);
    node.now_ms += 200_000;
    let other = |slots| RecoveryOperation::StartArchive {
        slots,
        owner: 2,
        timeline: 2,
        max_bytes: u64::MAX,
    };
    assert!(matches!(
        node.attempt(other(all_slots())),
        ShardOutcome::Refused(_)
    ));
    assert!(!node.read_archive(start, node.now()).unwrap().is_empty());
    node.now_ms += 200_000;
    assert_eq!(node.attempt(other(0.into()..4.into())), ShardOutcome::Conflict);
    node.complete(0, other(all_slots()));
    assert!(
        node.read_archive(start, node.now())
            .unwrap_err()
            .contains("restarted")
    );
    node.fill(ids().take(1), 10);
    node.trim_archive(node.now());
    assert_eq!(node.records_in(&[15]).len(), 1);
    node.complete(0, RecoveryOperation::StopArchive { slots: all_slots() });
    assert_eq!(node.records_in(&[15, 16]), []);
}

#[test]
fn a_large_write_spans_pages_and_does_not_count_twice_in_the_size() {
    let mut node = Node::in_memory(1);
    let start = node.start_archive(u64::MAX);
    let base = node.base();
    node.fill(ids().take(60), 100_000);
    let restored = base.restore(&node.read_archive(start, node.now()).unwrap(), node.now());
    assert!(restored.records() == node.records());
    assert!(estimate_size(&*node.store, &shard(0, SLOTS)).unwrap().bytes < 6_100_000);
}

#[test]
fn unresolved_timestamps_cannot_be_read() {
    let mut node = Node::in_memory(1);
    let after = node.start_archive(u64::MAX);
    let read = ArchiveRead {
        timeline: 1,
        slots: all_slots(),
        after,
        until: at(node.now_ms + 1),
        cursor: Vec::new(),
    };
    assert!(matches!(node.shards[0].read_archive(&read), Err(Error::Closed)));
}
