//! The current working set.
//!
//! The cost of a linearizability check grows quickly with the operations per object, especially those with unknown
//! outcomes. Objects are therefore rotated out: most soon, and a few late so that they see many faults.

use std::sync::atomic::{AtomicU64, Ordering};

use load::rng::Rng;

/// The total number of operations after which short-lived objects are replaced.
const SHORT_LIFETIME: u64 = 1000;
/// The same for long-lived objects.
const LONG_LIFETIME: u64 = 10_000;
/// An operation with an unknown outcome counts as this many.
const UNKNOWN_WEIGHT: u64 = 40;
/// The number of short-lived documents and numbers in use at a time.
const DOCUMENTS: usize = 8;
const NUMBERS: usize = 3;

/// Chooses the objects to operate on.
#[derive(Debug, Default)]
pub struct Keys(AtomicU64);

impl Keys {
    /// Counts a finished operation.
    pub fn count(&self, is_unknown: bool) {
        let by = if is_unknown { UNKNOWN_WEIGHT } else { 1 };
        self.0.fetch_add(by, Ordering::Relaxed);
    }

    /// Picks a document ID.
    pub fn document(&self, rng: &mut Rng) -> String {
        self.draw(rng, DOCUMENTS, 2)
    }

    /// Picks a number's key.
    pub fn number(&self, rng: &mut Rng) -> String {
        self.draw(rng, NUMBERS, 1)
    }

    fn draw(&self, rng: &mut Rng, short_lived: usize, long_lived: usize) -> String {
        let count = self.0.load(Ordering::Relaxed);
        if rng.percent(10) {
            format!("late-{}-{}", count / LONG_LIFETIME, rng.below(long_lived))
        } else {
            format!("soon-{}-{}", count / SHORT_LIFETIME, rng.below(short_lived))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_rotated_out() {
        let (keys, mut rng) = (Keys::default(), Rng::new(1, 1));
        let mut drawn = std::collections::BTreeMap::<String, usize>::new();
        for _ in 0..20_000 {
            *drawn.entry(keys.document(&mut rng)).or_default() += 1;
            keys.count(false);
        }
        assert_eq!(drawn.len(), 20 * DOCUMENTS + 2 * 2);
        assert!(drawn.values().all(|count| *count < 700), "{drawn:?}");
        (0..SHORT_LIFETIME / UNKNOWN_WEIGHT).for_each(|_| keys.count(true));
        assert!(!drawn.contains_key(&keys.document(&mut rng)));
    }
}
