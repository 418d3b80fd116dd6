//! The seeded bugs of repacks and of transactions across shards. `pliantdb_cluster::seeded_bugs` describes and enables them.
//!
//! Without the `mistakes` feature, every check compiles to `false`.

#![allow(
    missing_docs,
    reason = "see the variants of the same names in the cluster crate"
)]

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeededBug {
    WriteIgnoresLocks,
    CommitIgnoresAbort,
    LatePrepareApplied,
    SnapshotIgnoresIntents,
    ObservationIgnoresIntents,
    DeleteSharesLocks,
    MirrorSkipsPuts,
    MirrorSkipsDeletes,
    RepackDropsIntents,
    OutcomesToFirstOutput,
    RepackKeepsInputs,
}

#[cfg(feature = "mistakes")]
thread_local! {
    static ACTIVE: std::cell::Cell<Option<SeededBug>> = const { std::cell::Cell::new(None) };
}

/// Enables a seeded bug on the current thread; `None` disables it.
#[cfg(feature = "mistakes")]
pub fn inject(bug: Option<SeededBug>) {
    ACTIVE.set(bug);
}

#[cfg(feature = "mistakes")]
pub(crate) fn has(bug: SeededBug) -> bool {
    ACTIVE.get() == Some(bug)
}

#[cfg(not(feature = "mistakes"))]
pub(crate) const fn has(_: SeededBug) -> bool {
    false
}
