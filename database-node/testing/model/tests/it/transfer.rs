//! Checks splits and merges: the properties, the seeded bugs, and the known flaws.

use std::collections::BTreeSet;

use pliantdb_cluster_model::transfer::properties::{
    DONE, NO_LOSS, ONE_LEADER, REPEATED, REPLACED, SHARD_MAP, TERMINATES,
};
use pliantdb_cluster_model::transfer::{Kind, SeededBug, Transfer};
use stateright::{Checker, Expectation, Model};

const SPLIT: Transfer = Transfer::new(Kind::Split);
const MERGE: Transfer = Transfer::new(Kind::Merge);

/// Explores all states. Asserts that exactly the properties `failing` fail, and that those in `reached` are reached.
#[track_caller]
#[expect(clippy::print_stdout, reason = "shows the size of the state space")]
fn check(model: Transfer, failing: &[&str], reached: &[&str]) {
    let checker = model.checker().spawn_bfs().join();
    println!("{model:?}: {} states", checker.unique_state_count());
    let is_example = |name: &&'static str| model.property(name).expectation == Expectation::Sometimes;
    let (examples, failures): (BTreeSet<_>, BTreeSet<_>) =
        checker.discoveries().into_keys().partition(is_example);
    assert_eq!(failures, failing.iter().copied().collect(), "{model:?}");
    for name in reached {
        assert!(examples.contains(name), "not reached: {name}");
    }
}

#[test]
fn transfer_survives_recipient_moves_a_mode_switch_and_forced_recovery() {
    for base in [SPLIT, MERGE] {
        let model = Transfer {
            moves: [0, 2],
            switch: true,
            force: true,
            ..base
        };
        check(model, &[], &[DONE, REPLACED, ONE_LEADER, REPEATED]);
    }
}

#[test]
fn transfer_survives_compaction_of_the_donor_log() {
    for base in [SPLIT, MERGE] {
        check(
            Transfer {
                low_disk: true,
                switch: true,
                ..base
            },
            &[],
            &[DONE, ONE_LEADER],
        );
    }
}

#[test]
fn ending_a_merge_before_durability_loses_data() {
    check(
        Transfer {
            bug: Some(SeededBug::EndUnflushed),
            ..MERGE
        },
        &[NO_LOSS],
        &[],
    );
}

#[test]
fn accepting_the_adoption_without_the_release_blocks_forced_recovery() {
    for base in [SPLIT, MERGE] {
        check(
            Transfer {
                bug: Some(SeededBug::AcceptWithoutRelease),
                force: true,
                ..base
            },
            &[TERMINATES],
            &[],
        );
    }
}

#[test]
fn changing_membership_during_the_handover_blocks_the_adoption() {
    for base in [SPLIT, MERGE] {
        check(
            Transfer {
                bug: Some(SeededBug::UnfrozenMembership),
                moves: [0, 2],
                ..base
            },
            &[TERMINATES],
            &[],
        );
    }
}

#[test]
fn forced_recovery_with_stale_meta_must_not_cancel() {
    for (base, failing) in [(SPLIT, &[NO_LOSS, SHARD_MAP][..]), (MERGE, &[SHARD_MAP])] {
        let model = Transfer {
            stale_meta: true,
            force: true,
            ..base
        };
        check(model, &[], &[DONE]);
        check(
            Transfer {
                bug: Some(SeededBug::CancelAfterForce),
                ..model
            },
            failing,
            &[],
        );
    }
}

#[test]
fn donor_must_move_after_the_recipient() {
    for base in [SPLIT, MERGE] {
        check(
            Transfer {
                moves: [1, 1],
                switch: true,
                force: true,
                ..base
            },
            &[],
            &[DONE, REPLACED],
        );
        check(
            Transfer {
                moves: [3, 3],
                ..base
            },
            &[],
            &[DONE, REPLACED],
        );
    }
    check(
        Transfer {
            moves: [3, 0],
            bug: Some(SeededBug::DonorMovesFirst),
            ..SPLIT
        },
        &[NO_LOSS, TERMINATES],
        &[],
    );
}

/// A documented limit. A donor's snapshot from after the release deletes the slots, which the recipient's replica does not
/// have yet.
#[test]
fn forced_recovery_after_a_donor_snapshot_loses_data() {
    for base in [SPLIT, MERGE] {
        check(
            Transfer {
                low_disk: true,
                force: true,
                ..base
            },
            &[NO_LOSS, TERMINATES],
            &[],
        );
    }
}
