//! Splits and merges of packed segments.

use std::sync::Arc;

use pliantdb_core::{APPLY_VERSION, GroupId, RequestId, Timestamp};
use pliantdb_storage::internal::group::{
    GroupState, Handover, HandoverCommand, Position, hand_over, released_to,
};
use pliantdb_storage::internal::shard::{Decision, Prepared, RepackOperation, ShardOperation, ShardOutcome};

use super::{Replica, begin, boundaries, filled, id_in, part, put, subslot, transaction, write};
use crate::groups::{GROUP, read_all, shard};
use crate::store::everything;

const OTHER: GroupId = GroupId::new(8);

fn release(recipient: GroupId, index: u16) -> Handover {
    Handover::Release {
        recipient,
        slots: subslot(index)..subslot(256),
    }
}

impl Replica {
    fn hand_over(&mut self, handover: Handover, timestamp: Timestamp) {
        assert!(self.state.accepts(&handover));
        let command = HandoverCommand {
            version: APPLY_VERSION,
            timestamp,
            handover,
        };
        hand_over(&*self.store, self.state.group(), &self.entry(None), &command).unwrap();
        self.reopen();
    }

    fn give(&mut self, recipient: &mut Self, index: u16) {
        self.hand_over(release(recipient.state.group(), index), self.next_time());
        let released = released_to(&*self.store, recipient.state.group())
            .unwrap()
            .unwrap();
        recipient.hand_over(
            Handover::Adopt(released),
            self.next_time().max(recipient.next_time()),
        );
    }

    fn split(&mut self, index: u16) -> Self {
        self.repack(&[0, index, 256]);
        let empty = shard(0, 8).with_range(subslot(index)..subslot(index));
        let state =
            GroupState::create_for_cluster(&self.store, OTHER, empty, Position::default(), false).unwrap();
        let mut other = Self {
            store: Arc::clone(&self.store),
            state,
        };
        self.give(&mut other, index);
        other
    }

    fn resolve(&mut self, number: u128, at: Timestamp) {
        self.propose(ShardOperation::Resolve {
            transaction: transaction(number),
            decision: Decision::Committed(at),
        });
    }
}

#[test]
fn release_needs_a_segment_boundary_and_no_running_repack() {
    let mut replica = filled();
    let accepted = |replica: &Replica| [96, 100].map(|index| replica.state.accepts(&release(OTHER, index)));
    assert_eq!(accepted(&replica), [true, false]);
    replica.advance(begin(&[0, 100, 256]));
    assert_eq!(accepted(&replica), [false, false]);
    replica.repack(&[0, 100, 256]);
    assert_eq!(accepted(&replica), [false, true]);
}

#[test]
fn adoption_aborts_the_repack_of_the_recipient() {
    let mut left = filled();
    let before = read_all(&left.state);
    let mut right = left.split(100);
    left.advance(begin(&[0, 50, 100]));
    left.advance(RepackOperation::Step { bytes: 100 });
    right.give(&mut left, 100);
    assert_eq!(
        left.state
            .segments()
            .next_operation(&boundaries(&[0, 100, 256]), 1),
        None
    );
    GroupState::destroy(&left.store, OTHER).unwrap();
    left.repack(&[0, 256]);
    assert_eq!(read_all(&left.state), before);
}

#[test]
fn intents_follow_a_split_within_their_slot() {
    let mut left = filled();
    left.prepare(1, &[99, 100]);
    let committed = left.next_time();
    let mut right = left.split(100);
    left.resolve(1, committed);
    assert!(left.has(&id_in(99)));
    GroupState::destroy(&left.store, GROUP).unwrap();
    right.resolve(1, committed);
    assert!(right.has(&id_in(100)));
    GroupState::destroy(&left.store, OTHER).unwrap();
    assert_eq!(everything(&*left.store), []);
}

#[test]
fn parts_that_were_planned_for_several_shards_stay_apart_in_one_segment() {
    let mut replica = filled();
    replica.prepare(1, &[10]);
    replica.repack(&[0, 128, 256]);
    replica.prepare(1, &[20]);
    let committed = replica.next_time();
    // A repeated prepare keeps its first timestamp. One that is only prepared after the commit must not apply.
    replica.prepare(1, &[10]);
    replica.prepare(1, &[200]);
    replica.repack(&[0, 256]);
    replica.resolve(1, committed);
    assert_eq!(
        [10, 20, 200].map(|index| replica.has(&id_in(index))),
        [true, true, false]
    );
}

/// Commits a request whose parts are all prepared, and whose home names only the first slot.
fn commit_prepared(replica: &mut Replica, number: u128) -> ShardOutcome {
    replica.propose(ShardOperation::Commit {
        transaction: transaction(number),
        part: part(&[]),
        request: Some(RequestId::new(0, 9)),
        prepared: Some(Prepared::default()),
    })
}

#[test]
fn prepared_retry_with_a_whole_home_finds_the_outcome() {
    let mut replica = filled();
    replica.repack(&[0, 16, 256]);
    let request = write(vec![put(&id_in(24))], Some(RequestId::new(0, 9)));
    let outcome = replica.command(request).unwrap();
    replica.prepare(1, &[24]);
    assert_eq!(commit_prepared(&mut replica, 1), ShardOutcome::Duplicate(outcome));
}

#[test]
fn request_commits_only_in_the_shard_of_its_first_document() {
    let mut left = filled();
    let mut moved = part(&[24, 8]);
    moved.actions[0].0 = 0;
    left.propose(ShardOperation::Prepare {
        transaction: transaction(1),
        part: moved,
    });
    left.prepare(2, &[0, 25]);
    left.split(16);
    assert_eq!(commit_prepared(&mut left, 1), ShardOutcome::Conflict);
    assert!(matches!(
        commit_prepared(&mut left, 2),
        ShardOutcome::Committed { .. }
    ));
}
