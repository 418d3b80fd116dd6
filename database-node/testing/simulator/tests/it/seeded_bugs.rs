//! The simulator detects every seeded bug.

use pliantdb_cluster::seeded_bugs::SeededBug;
use pliantdb_simulator::detect_bug;

/// The first seed to try. Without a seeded bug these seeds pass ([`crate::seeds`]).
const FIRST_SEED: u64 = 1;

/// Fails unless the bug is detected within `seeds` seeds.
fn assert_detected(bug: SeededBug, seeds: u64) {
    match detect_bug(bug, FIRST_SEED, seeds) {
        Some(detection) => println!(
            "{bug:?}: detected in {} seeds, {:.0} virtual minutes: {}",
            detection.seeds, detection.virtual_minutes, detection.invariant
        ),
        None => panic!("seeded bug {bug:?} was not detected in {seeds} seeds"),
    }
}

macro_rules! seeded_bug_tests {
    ($($name:ident: $bug:ident in $seeds:literal),* $(,)?) => {
        $(
            #[test]
            fn $name() {
                assert_detected(SeededBug::$bug, $seeds);
            }
        )*

        // Fails to compile if a seeded bug has no test.
        const _: fn(SeededBug) = |bug| match bug {
            $(SeededBug::$bug)|* => {}
        };
    };
}

seeded_bug_tests! {
    detects_ack_before_sync: AcknowledgeBeforeSync in 200,
    detects_voter_change_without_joint_consensus: OneStepChange in 800,
    detects_lossy_failover_during_switch: LossyFailoverDuringSwitch in 600,
    detects_truncation_of_unflushed_entries: TruncateUnflushed in 200,
    detects_wiped_voter_keeping_its_id: WipedVoterKeepsId in 400,
    detects_unfenced_leader: UnfencedLeader in 600,
    detects_apply_with_wall_clock: ApplyWithWallClock in 200,
    detects_retry_applied_twice: RetryAppliedTwice in 200,
    detects_snapshot_without_marker: SnapshotWithoutMarker in 200,
    detects_vote_right_after_restart: VoteAfterRestart in 800,
    detects_lease_after_leadership_transfer: LeaseAfterTransfer in 200,
    detects_lease_without_drift_margin: LeaseWithoutDrift in 200,
    detects_missing_drift_detection: DriftUnnoticed in 600,
    detects_lease_trusted_while_quiescent: LeaseWhileAsleep in 400,
    detects_response_before_failover_is_confirmed: AnswerUnconfirmed in 800,
    detects_membership_change_without_epoch: OrdersWithoutEpoch in 600,
    detects_diverged_replica_being_kept: DivergedReplicaStays in 200,
    detects_transfer_to_lagging_replica: HandOverUnseen in 200,
    detects_move_outside_permit: MoveOutsidePermit in 200,
    detects_transfer_after_permit_closes: TransferIgnoresClose in 200,
    detects_paused_move_that_never_resumes: PausedMoveNeverResumes in 200,
    detects_promotion_of_empty_target: PromoteEmptyTarget in 200,
    detects_retry_without_request_id: RetryWithoutId in 200,
    detects_forgotten_ambiguous_attempt: AmbiguityForgotten in 200,
    detects_timestamps_shared_between_shards: SharedTimestamps in 60,
    detects_adoption_with_old_clock: AdoptWithOldClock in 150,
    detects_transfer_ending_before_flush: TransferEndsUnflushed in 60,
    detects_write_that_ignores_locks: WriteIgnoresLocks in 150,
    detects_commit_after_abort: CommitIgnoresAbort in 60,
    detects_late_prepare_applied_again: LatePrepareApplied in 60,
    detects_snapshot_that_ignores_intents: SnapshotIgnoresIntents in 60,
    detects_compaction_of_the_donors_log: DonorLogCompacted in 10,
    detects_short_read_that_ignores_intents: ObservationIgnoresIntents in 60,
    detects_delete_of_a_referenced_document: DeleteSharesLocks in 400,
    detects_successor_that_ignores_promises: SuccessorIgnoresPromises in 400,
    detects_promise_before_earlier_entries: PromiseBeforeApply in 150,
    detects_short_read_without_validation: ReadsNotValidated in 150,
    detects_put_missing_from_a_repack: MirrorSkipsPuts in 150,
    detects_delete_missing_from_a_repack: MirrorSkipsDeletes in 150,
    detects_repack_that_drops_intents: RepackDropsIntents in 150,
    detects_outcomes_copied_to_one_output: OutcomesToFirstOutput in 150,
    detects_repack_that_keeps_its_inputs: RepackKeepsInputs in 150,
    detects_repack_after_permit_closes: RepackIgnoresClose in 150,
    detects_discard_without_verification: DiscardUnverified in 60,
}
