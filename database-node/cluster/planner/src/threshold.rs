//! When a balancing move is worthwhile. The distance between starting and continuing absorbs noise.

#[derive(Clone, Copy)]
pub(crate) struct Threshold {
    /// How far the target must stay below the source, as a fraction of the source's level.
    pub gap: f64,
    /// How many times the shard's weight must fit below that. Above 1, every move lowers the higher of the two
    /// levels, so balancing terminates.
    pub margin: f64,
}

pub(crate) const LOAD_START: Threshold = Threshold {
    gap: 0.15,
    margin: 1.35,
};
pub(crate) const LOAD_CONTINUE: Threshold = Threshold {
    gap: 0.05,
    margin: 1.25,
};
pub(crate) const BYTES_START: Threshold = Threshold {
    gap: 0.15,
    margin: 1.5,
};
/// Placement fixes must not leave the cluster just short of [`BYTES_START`], where noise would start another plan.
pub(crate) const BYTES_START_AFTER_PLACEMENT: Threshold = Threshold {
    gap: 0.07,
    margin: 1.35,
};
pub(crate) const BYTES_CONTINUE: Threshold = Threshold {
    gap: 0.01,
    margin: 1.25,
};
pub(crate) const LEADERS_START: Threshold = Threshold {
    gap: 0.2,
    margin: 1.5,
};
pub(crate) const LEADERS_CONTINUE: Threshold = Threshold {
    gap: 0.05,
    margin: 1.25,
};

impl Threshold {
    /// The highest level that the target may reach, with the margin included.
    pub fn limit(self, source_level: f64) -> f64 {
        source_level * (1.0 - self.gap)
    }

    pub fn scale_gap(self, factor: f64) -> Self {
        Self {
            gap: self.gap * factor,
            ..self
        }
    }
}
