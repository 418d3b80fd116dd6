//! Checks repacks: the properties and the seeded bugs.

use pliantdb_cluster_model::repack::properties::{
    ADOPTS, COMMIT_UNFLUSHED, FRACTIONAL_SPLIT, MIXED_INTENTS, PLACED, READ_RETRIED, READS, REPACKED_TWICE,
    REPLICAS_AGREE, SAME_DATA, TILED,
};
use pliantdb_cluster_model::repack::{Repack, SeededBug};
use stateright::{Checker, Expectation, HasDiscoveries, Model};

const IDLE: Repack = Repack {
    documents: &[],
    request: false,
    transaction: false,
    handovers: true,
    reader: false,
    lag: 0,
    bug: None,
};
const WRITES: Repack = Repack {
    documents: &[0, 1, 2],
    ..IDLE
};
const REQUESTS: Repack = Repack {
    documents: &[1],
    request: true,
    ..IDLE
};
const TRANSACTIONS: Repack = Repack {
    transaction: true,
    ..IDLE
};
const READER: Repack = Repack {
    documents: &[1],
    reader: true,
    ..IDLE
};
const FOLLOWER: Repack = Repack {
    documents: &[1],
    lag: 2,
    handovers: false,
    ..IDLE
};

/// Explores all states. Asserts that every invariant holds, and that the examples are reached.
#[track_caller]
#[expect(clippy::print_stdout, reason = "shows the size of the state space")]
fn check(model: Repack, reached: &[&'static str]) {
    let checker = model
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    println!("{model:?}: {} states", checker.unique_state_count());
    for property in model.properties() {
        if property.expectation == Expectation::Always {
            checker.assert_no_discovery(property.name);
        }
    }
    for name in reached {
        checker.assert_any_discovery(name);
    }
}

#[test]
fn repack_keeps_concurrent_writes_and_deletes() {
    check(WRITES, &[REPACKED_TWICE, FRACTIONAL_SPLIT]);
}

#[test]
fn retried_request_applies_once() {
    check(REQUESTS, &[REPACKED_TWICE, FRACTIONAL_SPLIT]);
}

#[test]
fn intents_apply_once_despite_delayed_prepares() {
    check(TRANSACTIONS, &[MIXED_INTENTS, FRACTIONAL_SPLIT]);
}

#[test]
fn reader_detects_a_concurrent_commit() {
    check(READER, &[READ_RETRIED]);
}

#[test]
fn follower_agrees_despite_batching_crashes_and_snapshots() {
    check(FOLLOWER, &[COMMIT_UNFLUSHED, REPACKED_TWICE]);
}

#[test]
#[ignore = "takes minutes"]
fn properties_hold_for_combined_workloads() {
    check(
        Repack {
            documents: &[1, 2],
            request: true,
            ..TRANSACTIONS
        },
        &[MIXED_INTENTS],
    );
    check(
        Repack {
            lag: 2,
            ..TRANSACTIONS
        },
        &[MIXED_INTENTS, COMMIT_UNFLUSHED],
    );
    check(
        Repack { lag: 2, ..REQUESTS },
        &[FRACTIONAL_SPLIT, COMMIT_UNFLUSHED],
    );
}

#[test]
fn each_seeded_bug_violates_its_property() {
    for (bug, base, property) in [
        (SeededBug::PutNotMirrored, WRITES, SAME_DATA),
        (SeededBug::DeleteNotMirrored, WRITES, SAME_DATA),
        (SeededBug::RangeDeletionNotMirrored, WRITES, SAME_DATA),
        (SeededBug::CursorKeyNotMirrored, WRITES, SAME_DATA),
        (SeededBug::FirstOutputOnly, REQUESTS, SAME_DATA),
        (SeededBug::StepSkipsEqualKeys, TRANSACTIONS, SAME_DATA),
        (SeededBug::StepIgnoresBatch, FOLLOWER, REPLICAS_AGREE),
        (SeededBug::EarlyCommit, WRITES, SAME_DATA),
        (SeededBug::CommitKeepsInputs, WRITES, PLACED),
        (SeededBug::AbortKeepsRecords, REQUESTS, SAME_DATA),
        (SeededBug::SameParity, REQUESTS, SAME_DATA),
        (SeededBug::OneIntentPerSegment, TRANSACTIONS, SAME_DATA),
        (SeededBug::IntentsJoined, TRANSACTIONS, SAME_DATA),
        (SeededBug::OutcomeAtFlooredHome, REQUESTS, SAME_DATA),
        (SeededBug::ReleaseInsideSegment, IDLE, TILED),
        (SeededBug::ReleaseDuringRepack, IDLE, TILED),
        (SeededBug::AdoptionWaitsForRepack, IDLE, ADOPTS),
        (SeededBug::RestartForgetsOutputs, FOLLOWER, REPLICAS_AGREE),
        (SeededBug::InstallKeepsMap, FOLLOWER, REPLICAS_AGREE),
        (SeededBug::InstallKeepsPackedRecords, FOLLOWER, REPLICAS_AGREE),
        (SeededBug::ReadNotValidated, READER, READS),
        (SeededBug::ReadValidatedBySegment, READER, READS),
    ] {
        let model = Repack {
            bug: Some(bug),
            ..base
        };
        let checker = model
            .checker()
            .finish_when(HasDiscoveries::AnyOf([property].into()));
        assert!(
            checker.spawn_bfs().join().discovery(property).is_some(),
            "{bug:?} was not detected"
        );
    }
}
