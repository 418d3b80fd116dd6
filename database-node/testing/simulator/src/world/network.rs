//! The simulated network. It delays, drops, duplicates and reorders messages, and can be partitioned.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::StdRng;

use super::{MS, Time};

/// The network between all hosts.
#[derive(Debug, Clone, Default)]
pub struct Network {
    /// The `(from, to)` links that drop all messages.
    pub cut: BTreeSet<(usize, usize)>,
    /// How many of a thousand messages are lost.
    pub lost_per_mille: u32,
    /// How many of a thousand messages are duplicated.
    pub duplicated_per_mille: u32,
    /// How many of a thousand messages are delayed.
    pub late_per_mille: u32,
}

impl Network {
    /// The delay of each copy of a message. Empty if the message is dropped.
    pub fn deliveries(&self, from: usize, to: usize, rng: &mut StdRng) -> Vec<Time> {
        if self.cut.contains(&(from, to)) {
            return Vec::new();
        }
        let mut occurs = |per_mille: u32| per_mille > 0 && rng.random_range(0..1000) < per_mille;
        if occurs(self.lost_per_mille) {
            return Vec::new();
        }
        let copies = if occurs(self.duplicated_per_mille) { 2 } else { 1 };
        let is_late = occurs(self.late_per_mille);
        let range = if is_late {
            5 * MS..3_000 * MS
        } else {
            100_000..3 * MS
        };
        (0..copies).map(|_| rng.random_range(range.clone())).collect()
    }

    /// Removes all network faults.
    pub fn heal(&mut self) {
        *self = Self::default();
    }
}
