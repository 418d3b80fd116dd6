//! The parameters derived from a seed.

use std::time::Duration;

use pliantdb_cluster::seeded_bugs::SeededBug;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// How the monotonic clocks of a cluster behave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Clocks {
    /// Rates change occasionally, but stay within the drift that leases tolerate.
    Bounded,
    /// Some clocks drift by 3 to 35 % from the start, which is out of bounds.
    Drifting,
    /// Clocks begin to drift out of bounds during the run, and recover after a while.
    Intermittent,
}

/// The apply version at which a cluster runs. Clients also write at the old versions, as those of an earlier release did, so
/// that faults meet the replay of old entries. Moves, splits and merges wait for the upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    Newest,
    /// Version 1, which has no moves.
    HeldBack,
    /// Version 1 at first, and the newest after a rolling restart.
    Raised,
    /// The last version without segments at first, and the newest after a rolling restart.
    BeforeSegments,
}

/// The shape of a simulated cluster, its workload and its faults. Everything is derived from the seed.
#[derive(Debug, Clone)]
pub struct Scenario {
    pub seed: u64,
    /// The number of hosts.
    pub nodes: usize,
    /// The number of databases, each with one group.
    pub databases: usize,
    pub clients: usize,
    /// How long faults are injected.
    pub duration: Duration,
    /// The approximate number of operations in that time if all responses are immediate.
    pub operations: u64,
    /// Whether the cluster starts in quorum mode.
    pub begins_as_quorum: bool,
    /// Whether automatic failover is enabled.
    pub has_automatic_failover: bool,
    /// Whether the admin forces a failover of unavailable groups.
    pub has_manual_failover: bool,
    /// Whether all clients are sometimes idle together, so that groups quiesce.
    pub has_idle_periods: bool,
    /// The mean time between two faults.
    pub fault_interval: Duration,
    /// The maximum drift of a healthy clock, in parts per million.
    pub drift_ppm: u32,
    /// Whether clocks stay within that bound.
    pub clocks: Clocks,
    /// The apply version.
    pub version: Version,
    /// Whether the admin keeps triggering rebalancing plans and managing their permits, at a low bandwidth.
    pub is_rebalancing: bool,
    /// Whether the cluster also has the bank, whose database the admin keeps splitting and merging.
    pub is_sharding: bool,
    /// The number of the bank's slots.
    pub slots: u16,
    /// The size of a repack's steps. It is tiny, so that faults and writes fall between them.
    pub repack_step_bytes: u32,
    /// Whether the faults follow the script of [`Scenario::lagging_donor`] instead of being random.
    pub has_lagging_donor: bool,
    /// See [`Scenario::repack_snapshots`].
    pub restarts_during_repacks: bool,
    /// Whether files of the state stores get damaged.
    pub has_damage: bool,
    /// Whether one scrub follows another.
    pub scrubs: bool,
}

impl Scenario {
    /// Derives the scenario from a seed.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes = [2, 3, 3, 3, 4, 5, 5][rng.random_range(0..7)];
        let mut scenario = Self {
            seed,
            nodes,
            databases: rng.random_range(1..=2),
            clients: rng.random_range(3..=6),
            duration: Duration::from_secs(120),
            operations: 900,
            begins_as_quorum: nodes >= 3 && rng.random_bool(0.5),
            has_automatic_failover: nodes >= 3 && rng.random_bool(0.4),
            has_manual_failover: rng.random_bool(0.3),
            fault_interval: Duration::from_millis(rng.random_range(1_800..3_800)),
            has_idle_periods: rng.random_bool(0.7),
            drift_ppm: 9_000,
            clocks: match rng.random_range(0..100) {
                0..15 => Clocks::Drifting,
                15..35 => Clocks::Intermittent,
                _ => Clocks::Bounded,
            },
            version: match rng.random_range(0..100) {
                0..15 => Version::HeldBack,
                15..30 => Version::Raised,
                _ => Version::Newest,
            },
            is_rebalancing: false,
            is_sharding: false,
            slots: 8,
            repack_step_bytes: 2_000,
            has_lagging_donor: false,
            restarts_during_repacks: false,
            has_damage: false,
            scrubs: seed % 4 == 1,
        };
        // A move needs a node that has no replica.
        if nodes > 3 && scenario.version != Version::HeldBack && rng.random_bool(0.65) {
            scenario.is_rebalancing = true;
            scenario.begins_as_quorum = true;
            scenario.databases += 1;
        }
        scenario
    }

    /// Derives the sharding scenario from a seed. Clock drift and apply version 1 are left to [`Scenario::from_seed`].
    #[must_use]
    pub fn sharding(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x7368_6172);
        let nodes = [3, 3, 4, 5, 5][rng.random_range(0..5)];
        Self {
            nodes,
            databases: 1,
            begins_as_quorum: true,
            has_automatic_failover: rng.random_bool(0.2),
            // A forced failover needs a meta leader, so with fewer nodes it happens only to groups with one voter.
            has_manual_failover: rng.random_bool(if nodes == 5 { 0.7 } else { 0.4 }),
            fault_interval: Duration::from_millis(rng.random_range(3_000..12_000)),
            clocks: Clocks::Bounded,
            is_rebalancing: nodes > 3 && rng.random_bool(0.3),
            is_sharding: true,
            version: if rng.random_bool(0.4) {
                Version::BeforeSegments
            } else {
                Version::Newest
            },
            slots: [1, 3, 8, 8][rng.random_range(0..4)],
            repack_step_bytes: [100, 400, 2_000][rng.random_range(0..3)],
            ..Self::from_seed(seed)
        }
    }

    /// A forced failover to a replica that lagged during a split, while the others were low on disk space.
    #[must_use]
    pub fn lagging_donor(seed: u64) -> Self {
        Self {
            nodes: 5,
            has_lagging_donor: true,
            version: Version::Newest,
            slots: 8,
            ..Self::sharding(seed)
        }
    }

    /// Followers miss enough of a long repack to need a snapshot of it.
    #[must_use]
    pub fn repack_snapshots(seed: u64) -> Self {
        Self {
            restarts_during_repacks: true,
            repack_step_bytes: 100,
            ..Self::sharding(seed)
        }
    }

    /// Files get damaged, for every third seed during splits and merges. A forced failover could discard the last intact replica.
    #[must_use]
    pub fn damage(seed: u64) -> Self {
        let base = if seed.is_multiple_of(3) {
            Self::sharding(seed)
        } else {
            Self::from_seed(seed)
        };
        Self {
            nodes: base.nodes.max(3),
            has_damage: true,
            has_automatic_failover: false,
            has_manual_failover: false,
            clocks: Clocks::Bounded,
            version: Version::Newest,
            ..base
        }
    }

    /// The scenario that can detect a seeded bug.
    #[must_use]
    pub fn for_bug(bug: SeededBug, seed: u64) -> Self {
        if bug == SeededBug::DonorLogCompacted {
            Self::lagging_donor(seed)
        } else if bug == SeededBug::DiscardUnverified {
            Self::damage(seed)
        } else if bug == SeededBug::RepackIgnoresClose {
            Self {
                is_rebalancing: true,
                nodes: 4,
                ..Self::sharding(seed)
            }
        } else if bug.needs_shards() {
            Self::sharding(seed)
        } else {
            Self::from_seed(seed)
        }
    }
}
