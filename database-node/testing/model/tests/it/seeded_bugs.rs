//! Omits each protocol rule in turn, and checks which property then fails.

use pliantdb_cluster_model::bound::{Bound, SeededBug};
use pliantdb_cluster_model::scenarios;

use stateright::HasDiscoveries;

use crate::discoveries;

const LOSS: &str = "no acknowledged write is lost without being declared lost";
const HISTORY: &str = "each incarnation commits a single history";
const ONE_LEADER: &str = "at most one leader per shard serves reads";
const ENDED: &str = "an ended incarnation acknowledges no writes";
const QUORUM: &str = "published Quorum survives the loss of any one node";
const STABLE: &str = "when stable, every shard has the voters of the mode";
const TERMINATES: &str = "every switch terminates";
const DECLARED: &str = "losses are declared only in one-leader mode";
const AVAILABLE: &str = "a forced failover loses no write that an available replica has";
const WIPED: &str = "wiping a replica loses no undeclared write";
const SUCCESSOR: &str = "an incarnation has at most one confirmed successor";
const ABANDONED: &str = "an abandoned incarnation never serves requests";
const NEEDLESS: &str = "a promotion loses nothing that an election would keep";

/// Asserts that the bug yields a counterexample to the property. invariants.rs checks that there is none without it.
#[track_caller]
fn breaks(bug: SeededBug, bound: Bound, property: &'static str) {
    let enough = HasDiscoveries::AllOf([property].into());
    let found = discoveries(bound.with(bug), enough);
    assert!(found.contains(property), "{found:?}");
}

/// The bound without the liveness check.
fn safety(bound: Bound) -> Bound {
    Bound {
        liveness: false,
        ..bound
    }
}

#[test]
fn skipping_joint_consensus_loses_writes() {
    breaks(SeededBug::OneStep, safety(scenarios::GROW), LOSS);
}

#[test]
fn skipping_joint_consensus_forks_history() {
    breaks(SeededBug::OneStep, safety(scenarios::GROW), HISTORY);
}

#[test]
fn unchecked_failover_loses_writes_in_quorum_mode() {
    breaks(
        SeededBug::BlindFailover,
        safety(scenarios::GROW_PROMOTE),
        DECLARED,
    );
}

#[test]
fn unchecked_failover_forces_a_shard_that_could_elect() {
    breaks(
        SeededBug::BlindFailover,
        safety(scenarios::GROW_PROMOTE),
        NEEDLESS,
    );
}

#[test]
fn publishing_before_every_shard_is_final() {
    breaks(SeededBug::PublishEarly, safety(scenarios::TWO), QUORUM);
}

#[test]
fn non_durable_configuration_breaks_the_guarantee() {
    breaks(SeededBug::ConfigurationForgotten, safety(scenarios::GROW), QUORUM);
}

#[test]
fn non_durable_configuration_stalls_the_switch() {
    breaks(SeededBug::ConfigurationForgotten, scenarios::GROW, TERMINATES);
}

#[test]
fn shrinking_before_publishing() {
    breaks(SeededBug::WeakenLate, safety(scenarios::SHRINK), QUORUM);
}

#[test]
fn a_vote_after_a_restart_inside_a_lease() {
    breaks(SeededBug::VoteAfterRestart, scenarios::READS, ONE_LEADER);
}

#[test]
fn acknowledging_without_the_lease() {
    breaks(SeededBug::LeaseIgnored, scenarios::GROW_AUTOMATIC, ENDED);
}

#[test]
fn lease_that_ignores_clock_drift() {
    breaks(SeededBug::LeaseWithoutDrift, scenarios::GROW_AUTOMATIC, ENDED);
}

#[test]
fn a_wiped_voter_that_keeps_its_id() {
    breaks(SeededBug::WipedKeepsId, scenarios::DISK, LOSS);
}

#[test]
fn orders_without_epochs() {
    breaks(SeededBug::NoEpochs, safety(scenarios::GROW), STABLE);
}

#[test]
fn an_abort_that_does_not_reach_every_shard() {
    breaks(SeededBug::AbortWithoutFence, safety(scenarios::GROW), STABLE);
}

#[test]
fn non_durable_commit_index() {
    breaks(SeededBug::CommitForgotten, safety(scenarios::GROW), HISTORY);
}

#[test]
fn restart_without_syncing_with_the_meta_group() {
    breaks(
        SeededBug::RestartWithoutMeta,
        safety(scenarios::GROW_PROMOTE),
        ENDED,
    );
}

#[test]
fn abandoned_leader_rejoins_too_early() {
    breaks(SeededBug::GivenUpReturns, safety(scenarios::GROW_PROMOTE), ENDED);
}

#[test]
fn confirming_before_the_others_are_fenced() {
    breaks(SeededBug::ConfirmWithoutFence, scenarios::GROW_AUTOMATIC, ENDED);
}

#[test]
fn confirming_despite_a_longer_log() {
    breaks(SeededBug::ConfirmShorter, safety(scenarios::FORCE), AVAILABLE);
}

#[test]
fn confirming_a_replaced_replica() {
    breaks(SeededBug::ConfirmOutdated, safety(scenarios::FORCE), SUCCESSOR);
}

#[test]
fn acknowledging_before_confirmation() {
    breaks(SeededBug::AnswerUnconfirmed, safety(scenarios::FORCE), ABANDONED);
}

#[test]
fn wiping_before_confirmation_loses_writes() {
    breaks(SeededBug::WipeUnconfirmed, safety(scenarios::FORCE), WIPED);
}

#[test]
fn wiping_before_confirmation_stalls_the_failover() {
    breaks(SeededBug::WipeUnconfirmed, scenarios::FORCE, TERMINATES);
}

#[test]
fn replacement_with_a_shorter_log() {
    breaks(SeededBug::AnotherShorter, safety(scenarios::FORCE), AVAILABLE);
}

#[test]
fn lost_forced_replica_is_never_replaced() {
    breaks(SeededBug::NoOther, scenarios::FORCE, TERMINATES);
}

#[test]
fn stale_force_yields_two_leaders() {
    breaks(SeededBug::ForceOutdated, safety(scenarios::FORCE), ONE_LEADER);
}

#[test]
fn superseded_replica_keeps_serving() {
    breaks(SeededBug::SupersededStays, safety(scenarios::FORCE), ABANDONED);
}

#[test]
fn superseded_replica_yields_two_leaders() {
    breaks(SeededBug::SupersededStays, safety(scenarios::FORCE), ONE_LEADER);
}

#[test]
fn forcing_inside_a_read_lease() {
    breaks(
        SeededBug::ForceInsideLease,
        scenarios::READS_AUTOMATIC,
        ONE_LEADER,
    );
}

#[test]
fn outgoing_voters_that_do_not_vote() {
    breaks(SeededBug::OutgoingRefusesVotes, scenarios::GROW, TERMINATES);
}

#[test]
fn outgoing_leader_completes_its_own_removal() {
    breaks(
        SeededBug::OutgoingLeads,
        Bound {
            writes: 0,
            crashes: 2,
            terms: 3,
            ..scenarios::GROW
        },
        TERMINATES,
    );
}

#[test]
fn adding_voters_from_an_ended_incarnation() {
    breaks(
        SeededBug::EnterBehind,
        Bound {
            crashes: 1,
            liveness: true,
            ..scenarios::GROW_AUTOMATIC
        },
        TERMINATES,
    );
}

#[test]
fn only_the_entering_leader_leaves_a_joint_configuration() {
    breaks(SeededBug::LeaveOnce, scenarios::GROW, TERMINATES);
}
