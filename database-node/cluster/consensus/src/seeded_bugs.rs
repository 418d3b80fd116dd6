//! Deliberate bugs, injected one at a time to prove that the simulator detects them.
//!
//! Without the `mistakes` feature, every check compiles to `false`.

/// A plausible consensus bug. The simulator's command line selects one by its variant name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SeededBug {
    /// A write counts as durable before it is synced.
    AcknowledgeBeforeSync,
    /// The leader's lease does not allow for clock drift or tick phase.
    LeaseWithoutDrift,
    /// Voters change in one step instead of through joint consensus.
    OneStepChange,
    /// A forced failover ignores a switch that is in progress.
    LossyFailoverDuringSwitch,
    /// The log is truncated up to the applied index instead of the flushed index.
    TruncateUnflushed,
    /// A voter that lost its log rejoins under the same id.
    WipedVoterKeepsId,
    /// A leader acknowledges writes after its lease has expired.
    UnfencedLeader,
    /// The result of applying an entry depends on the local wall clock.
    ApplyWithWallClock,
    /// A retried write is applied twice.
    RetryAppliedTwice,
    /// A snapshot is installed without the marker that lets a crashed installation resume.
    SnapshotWithoutMarker,
    /// A restarted process votes immediately.
    VoteAfterRestart,
    /// A leader keeps using its lease after it starts a leadership transfer.
    LeaseAfterTransfer,
    /// Clock drift between nodes is not checked.
    DriftUnnoticed,
    /// A group accepts membership requests from a deposed supervisor.
    OrdersWithoutEpoch,
    /// A replica with a diverged tail keeps it and its id after a forced promotion.
    DivergedReplicaStays,
    /// A quiescent leader assumes that its lease is still valid.
    LeaseWhileAsleep,
    /// A forced replica serves requests before it is confirmed.
    AnswerUnconfirmed,
    /// The target of a leadership transfer campaigns immediately, and wins even if its log is behind.
    HandOverUnseen,
    /// A planned move starts whenever its plan has a permit, open or not.
    MoveOutsidePermit,
    /// A transfer continues after its permit has closed.
    TransferIgnoresClose,
    /// A move that was rolled back is never started again.
    PausedMoveNeverResumes,
    /// A move's target replaces the source before it has any data.
    PromoteEmptyTarget,
    /// The router retries an ambiguous attempt that has no request id.
    RetryWithoutId,
    /// The router forgets an ambiguous attempt, so its final failure claims that nothing was written.
    AmbiguityForgotten,
    /// The shards of a database draw from the same timestamps.
    SharedTimestamps,
    /// A group that adopts slots may commit to them at timestamps that the donor has already passed.
    AdoptWithOldClock,
    /// A split or merge ends before its entries are durably applied.
    TransferEndsUnflushed,
    /// An ordinary write changes a document that a prepared transaction has locked.
    WriteIgnoresLocks,
    /// A transaction commits although recovery has aborted it.
    CommitIgnoresAbort,
    /// The intent of a delayed copy of a prepare is applied again.
    LatePrepareApplied,
    /// A snapshot is sealed before the shard's intents are resolved.
    SnapshotIgnoresIntents,
    /// Low disk space compacts the donor's log during a split or merge, so a lagging replica skips the release.
    DonorLogCompacted,
    /// A short read across shards ignores the intents on the keys that it has examined.
    ObservationIgnoresIntents,
    /// A document is deleted while a prepared transaction refers to it.
    DeleteSharesLocks,
    /// A new leader commits at timestamps that its predecessor has promised to readers.
    SuccessorIgnoresPromises,
    /// A leader promises a timestamp without waiting for the entries that it has proposed.
    PromiseBeforeApply,
    /// A short read combines the results of shards although they share no timestamp.
    ReadsNotValidated,
    /// A put during a repack does not reach the outputs.
    MirrorSkipsPuts,
    /// A delete during a repack does not reach the outputs.
    MirrorSkipsDeletes,
    /// A repack commits without the intents of prepared transactions.
    RepackDropsIntents,
    /// A repack copies request outcomes and decisions to only one of the outputs.
    OutcomesToFirstOutput,
    /// A repack leaves the records of its inputs behind.
    RepackKeepsInputs,
    /// A planned repack continues after its permit has closed.
    RepackIgnoresClose,
    /// A node permits the discard of another replica without verifying its own.
    DiscardUnverified,
}

impl SeededBug {
    pub const ALL: [Self; 44] = [
        Self::AcknowledgeBeforeSync,
        Self::LeaseWithoutDrift,
        Self::OneStepChange,
        Self::LossyFailoverDuringSwitch,
        Self::TruncateUnflushed,
        Self::WipedVoterKeepsId,
        Self::UnfencedLeader,
        Self::ApplyWithWallClock,
        Self::RetryAppliedTwice,
        Self::SnapshotWithoutMarker,
        Self::VoteAfterRestart,
        Self::LeaseAfterTransfer,
        Self::DriftUnnoticed,
        Self::OrdersWithoutEpoch,
        Self::DivergedReplicaStays,
        Self::LeaseWhileAsleep,
        Self::AnswerUnconfirmed,
        Self::HandOverUnseen,
        Self::MoveOutsidePermit,
        Self::TransferIgnoresClose,
        Self::PausedMoveNeverResumes,
        Self::PromoteEmptyTarget,
        Self::RetryWithoutId,
        Self::AmbiguityForgotten,
        Self::SharedTimestamps,
        Self::AdoptWithOldClock,
        Self::TransferEndsUnflushed,
        Self::WriteIgnoresLocks,
        Self::CommitIgnoresAbort,
        Self::LatePrepareApplied,
        Self::SnapshotIgnoresIntents,
        Self::DonorLogCompacted,
        Self::ObservationIgnoresIntents,
        Self::DeleteSharesLocks,
        Self::SuccessorIgnoresPromises,
        Self::PromiseBeforeApply,
        Self::ReadsNotValidated,
        Self::MirrorSkipsPuts,
        Self::MirrorSkipsDeletes,
        Self::RepackDropsIntents,
        Self::OutcomesToFirstOutput,
        Self::RepackKeepsInputs,
        Self::RepackIgnoresClose,
        Self::DiscardUnverified,
    ];

    /// Whether the bug affects only databases with several shards.
    #[must_use]
    pub const fn needs_shards(self) -> bool {
        matches!(
            self,
            Self::SharedTimestamps
                | Self::AdoptWithOldClock
                | Self::TransferEndsUnflushed
                | Self::WriteIgnoresLocks
                | Self::CommitIgnoresAbort
                | Self::LatePrepareApplied
                | Self::SnapshotIgnoresIntents
                | Self::DonorLogCompacted
                | Self::ObservationIgnoresIntents
                | Self::DeleteSharesLocks
                | Self::SuccessorIgnoresPromises
                | Self::PromiseBeforeApply
                | Self::ReadsNotValidated
                | Self::MirrorSkipsPuts
                | Self::MirrorSkipsDeletes
                | Self::RepackDropsIntents
                | Self::OutcomesToFirstOutput
                | Self::RepackKeepsInputs
                | Self::RepackIgnoresClose
        )
    }
}

#[cfg(feature = "mistakes")]
mod injection {
    use std::cell::Cell;

    use pliantdb_storage::internal::shard::seeded_bugs as storage;

    use super::SeededBug;

    thread_local! {
        static ACTIVE: Cell<Option<SeededBug>> = const { Cell::new(None) };
    }

    /// Enables a seeded bug on the current thread; `None` disables it.
    pub fn inject(bug: Option<SeededBug>) {
        ACTIVE.set(bug);
        storage::inject(match bug {
            Some(SeededBug::WriteIgnoresLocks) => Some(storage::SeededBug::WriteIgnoresLocks),
            Some(SeededBug::CommitIgnoresAbort) => Some(storage::SeededBug::CommitIgnoresAbort),
            Some(SeededBug::LatePrepareApplied) => Some(storage::SeededBug::LatePrepareApplied),
            Some(SeededBug::SnapshotIgnoresIntents) => Some(storage::SeededBug::SnapshotIgnoresIntents),
            Some(SeededBug::ObservationIgnoresIntents) => Some(storage::SeededBug::ObservationIgnoresIntents),
            Some(SeededBug::DeleteSharesLocks) => Some(storage::SeededBug::DeleteSharesLocks),
            Some(SeededBug::MirrorSkipsPuts) => Some(storage::SeededBug::MirrorSkipsPuts),
            Some(SeededBug::MirrorSkipsDeletes) => Some(storage::SeededBug::MirrorSkipsDeletes),
            Some(SeededBug::RepackDropsIntents) => Some(storage::SeededBug::RepackDropsIntents),
            Some(SeededBug::OutcomesToFirstOutput) => Some(storage::SeededBug::OutcomesToFirstOutput),
            Some(SeededBug::RepackKeepsInputs) => Some(storage::SeededBug::RepackKeepsInputs),
            _ => None,
        });
    }

    pub(crate) fn has(bug: SeededBug) -> bool {
        ACTIVE.get() == Some(bug)
    }
}

#[cfg(feature = "mistakes")]
pub(crate) use injection::has;
#[cfg(feature = "mistakes")]
pub use injection::inject;

#[cfg(not(feature = "mistakes"))]
pub(crate) const fn has(_: SeededBug) -> bool {
    false
}
