//! Selects the `pliant-node` binary for each node start.

use std::path::PathBuf;

use load::rng::Rng;

/// The RNG stream for choosing binaries.
const RNG_STREAM: u64 = 2;

/// The binaries that nodes can run.
#[derive(Debug)]
pub struct Builds {
    /// The binary under test.
    pub program: PathBuf,
    other: Option<PathBuf>,
    rng: Option<Rng>,
}

impl Builds {
    /// With `mixed`, each start chooses between `program` and `other` based on `seed`.
    #[must_use]
    pub fn new(program: PathBuf, other: Option<PathBuf>, mixed: bool, seed: u64) -> Self {
        Self {
            program,
            rng: (mixed && other.is_some()).then(|| Rng::new(seed, RNG_STREAM)),
            other,
        }
    }

    /// The initial binary of a node, depending on whether it is upgraded later.
    #[must_use]
    pub fn first(&self, upgrades_later: bool) -> PathBuf {
        let other = self.other.as_ref().filter(|_| upgrades_later);
        other.unwrap_or(&self.program).clone()
    }

    /// Whether there are two builds.
    #[must_use]
    pub fn has_other(&self) -> bool {
        self.other.is_some()
    }

    /// Chooses the binary for the next start. Returns `None` unless binaries are mixed.
    pub fn draw(&mut self) -> Option<PathBuf> {
        let is_other = self.rng.as_mut()?.percent(50);
        Some(self.first(is_other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn builds(other: Option<&str>, mixed: bool, seed: u64) -> Builds {
        Builds::new(PathBuf::from("this"), other.map(PathBuf::from), mixed, seed)
    }

    #[test]
    fn seed_determines_binary_of_each_start() {
        let drawn = |seed| {
            let mut builds = builds(Some("other"), true, seed);
            (0..40).filter_map(|_| builds.draw()).collect::<Vec<_>>()
        };
        assert_eq!(drawn(7), drawn(7));
        assert_ne!(drawn(7), drawn(8));
        let others = drawn(7)
            .iter()
            .filter(|program| program.ends_with("other"))
            .count();
        assert!((10..=30).contains(&others), "{others}");
    }

    #[test]
    fn binary_is_not_random_unless_mixed() {
        assert_eq!(builds(None, true, 7).draw(), None);
        assert_eq!(builds(Some("other"), false, 7).draw(), None);
        assert_eq!(
            builds(Some("other"), false, 7).first(true),
            PathBuf::from("other")
        );
        assert_eq!(
            builds(Some("other"), false, 7).first(false),
            PathBuf::from("this")
        );
        assert_eq!(builds(None, false, 7).first(true), PathBuf::from("this"));
    }
}
