//! Event counters.

use std::sync::atomic::{AtomicU64, Ordering};

use pliantdb_cluster::node::Event;

/// Counts of events since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EventCounters {
    /// Times the node became the leader of a group.
    pub leaderships: u64,
    /// Local replicas that halted.
    pub halted: u64,
    /// Times the node found damaged data while it had no other.
    pub damage_found: u64,
    pub replicas_rebuilt: u64,
    /// Forced failovers that made the local replica a group's only voter.
    pub forced: u64,
    /// Unreplicated entries lost when a local replica was removed.
    pub entries_lost: u64,
    pub snapshots_installed: u64,
    /// Times another node's clock exceeded the drift limit.
    pub clock_drifts: u64,
}

/// The shared, atomic form of [`EventCounters`].
#[derive(Debug, Default)]
pub(crate) struct AtomicCounters {
    leaderships: AtomicU64,
    halted: AtomicU64,
    damage_found: AtomicU64,
    replicas_rebuilt: AtomicU64,
    forced: AtomicU64,
    entries_lost: AtomicU64,
    snapshots_installed: AtomicU64,
    clock_drifts: AtomicU64,
}

impl AtomicCounters {
    pub(crate) fn count(&self, event: &Event) {
        let (counter, increment) = match event {
            Event::BecameLeader { .. } => (&self.leaderships, 1),
            Event::Halted { .. } => (&self.halted, 1),
            Event::DamageFound(_) => (&self.damage_found, 1),
            Event::Rebuilt(_) => (&self.replicas_rebuilt, 1),
            Event::Forced { .. } => (&self.forced, 1),
            Event::Removed { lost, .. } => (&self.entries_lost, *lost),
            Event::Installed { .. } => (&self.snapshots_installed, 1),
            Event::ClockDrift { .. } => (&self.clock_drifts, 1),
            _ => return,
        };
        counter.fetch_add(increment, Ordering::Relaxed);
    }

    pub(crate) fn load(&self) -> EventCounters {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        EventCounters {
            leaderships: read(&self.leaderships),
            halted: read(&self.halted),
            damage_found: read(&self.damage_found),
            replicas_rebuilt: read(&self.replicas_rebuilt),
            forced: read(&self.forced),
            entries_lost: read(&self.entries_lost),
            snapshots_installed: read(&self.snapshots_installed),
            clock_drifts: read(&self.clock_drifts),
        }
    }
}
