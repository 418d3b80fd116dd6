use pliantdb_cluster_model::bound::{Bound, Mode};
use pliantdb_cluster_model::{Cluster, scenarios};
use stateright::{Expectation, HasDiscoveries, Model};

use crate::discoveries;

/// Asserts that all invariants hold and that the named properties are reached.
#[track_caller]
fn assert_holds(bound: Bound, reached: &[&str]) {
    let found = discoveries(bound, HasDiscoveries::AnyFailures);
    let properties = Cluster { bound }.properties();
    let failures: Vec<_> = properties
        .iter()
        .filter(|property| property.expectation != Expectation::Sometimes && found.contains(property.name))
        .map(|property| property.name)
        .collect();
    assert!(failures.is_empty(), "{failures:?}");
    for name in reached {
        assert!(properties.iter().any(|property| property.name == *name), "{name}");
        assert!(found.contains(name), "not reached: {name}");
    }
}

#[test]
fn switch_to_quorum_completes_or_aborts_cleanly() {
    let reached = [
        "a switch to Quorum is published",
        "an abort restores the original mode",
        "a restarted node leads again",
    ];
    assert_holds(scenarios::GROW, &reached);
}

#[test]
fn switch_to_one_leader_completes_or_aborts_cleanly() {
    let reached = [
        "a switch to OneLeader is published",
        "an abort restores the original mode",
        "a restarted node leads again",
    ];
    assert_holds(scenarios::SHRINK, &reached);
}

#[test]
fn promotion_interrupts_a_switch_to_quorum() {
    let reached = [
        "a promotion interrupts a switch to Quorum",
        "a promotion declares a loss",
    ];
    assert_holds(scenarios::GROW_PROMOTE, &reached);
}

#[test]
fn promotion_during_a_switch_to_one_leader() {
    let reached = [
        "a switch to OneLeader is published",
        "a promotion declares a loss",
    ];
    assert_holds(scenarios::SHRINK_PROMOTE, &reached);
}

#[test]
fn lease_expires_before_automatic_promotion() {
    let reached = [
        "a lease expires and another node is promoted",
        "a promotion declares a loss",
    ];
    assert_holds(
        Bound {
            terms: 1,
            ..scenarios::GROW_AUTOMATIC
        },
        &reached,
    );
}

#[test]
fn accepted_split_brain_loses_only_declared_writes() {
    assert_holds(
        Bound {
            terms: 1,
            ..scenarios::SPLIT_BRAIN
        },
        &["a promotion declares a loss"],
    );
}

#[test]
fn lost_forced_replica_is_replaced() {
    let reached = [
        "a promotion declares a loss",
        "a replacement for the forced replica is confirmed",
        "an abandoned replica rejoins the confirmed incarnation",
    ];
    assert_holds(scenarios::FORCE, &reached);
}

#[test]
fn first_forced_replica_can_be_chosen_again() {
    let bound = Bound {
        replacements: 2,
        liveness: false,
        ..scenarios::FORCE
    };
    let reached = [
        "a replacement for the forced replica is confirmed",
        "the first forced replica is chosen again",
    ];
    assert_holds(bound, &reached);
}

#[test]
fn forced_replica_is_replaced_while_the_old_leader_runs() {
    let bound = Bound {
        terms: 1,
        crashes: 0,
        ..scenarios::FORCE_AUTOMATIC
    };
    let reached = [
        "a replacement for the forced replica is confirmed",
        "a promotion declares a loss",
    ];
    assert_holds(bound, &reached);
}

#[test]
fn lease_reads_are_fresh() {
    assert_holds(
        scenarios::READS,
        &[
            "a leader with several voters serves a lease read",
            "a restarted node leads again",
        ],
    );
}

#[test]
fn disk_loss_loses_no_writes_in_quorum_mode() {
    assert_holds(scenarios::DISK, &["a restarted node leads again"]);
}

#[test]
fn promotion_forces_only_the_shard_that_cannot_elect() {
    let bound = Bound {
        start: Mode::OneLeader,
        ..scenarios::TWO
    };
    let reached = [
        "a promotion forces one shard and elects in the other",
        "a switch to Quorum is published",
        "a promotion interrupts a switch to Quorum",
    ];
    assert_holds(bound, &reached);
}

#[test]
fn promotion_while_two_shards_shrink() {
    let reached = [
        "a switch to OneLeader is published",
        "a promotion declares a loss",
    ];
    assert_holds(scenarios::TWO_SHRINK, &reached);
}

#[test]
fn lease_expires_while_a_shard_shrinks() {
    let reached = [
        "a switch to OneLeader is published",
        "a lease expires and another node is promoted",
    ];
    assert_holds(scenarios::SHRINK_AUTOMATIC, &reached);
}
