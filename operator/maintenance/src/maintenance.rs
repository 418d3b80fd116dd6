//! The windows and exclusions of a cluster.

use jiff::Timestamp;

use crate::window::Window;

/// A period in which no operation starts, even if a window is open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exclusion {
    /// The start, inclusive.
    pub from: Timestamp,
    /// The end, exclusive.
    pub to: Timestamp,
}

/// An invalid set of windows and exclusions.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MaintenanceError {
    /// Two windows have the same name.
    #[error("duplicate window name {0:?}: give each window a unique name")]
    DuplicateName(String),
    /// An exclusion does not end after it starts.
    #[error("an exclusion must end after it starts, but starts at {from} and ends at {to}")]
    Exclusion {
        /// The start.
        from: Timestamp,
        /// The end.
        to: Timestamp,
    },
}

/// A validated set of windows and exclusions.
#[derive(Debug, Clone, Default)]
pub struct Maintenance {
    windows: Vec<Window>,
    /// Disjoint and sorted.
    exclusions: Vec<Exclusion>,
}

impl Maintenance {
    /// Validates the windows and merges overlapping exclusions.
    ///
    /// # Errors
    /// If a window name is duplicated, or an exclusion does not end after it starts.
    pub fn new(windows: Vec<Window>, mut exclusions: Vec<Exclusion>) -> Result<Self, MaintenanceError> {
        for (index, window) in windows.iter().enumerate() {
            let mut others = windows.iter().skip(index + 1);
            if others.any(|other| other.name() == window.name()) {
                return Err(MaintenanceError::DuplicateName(window.name().to_owned()));
            }
        }
        if let Some(Exclusion { from, to }) =
            exclusions.iter().find(|exclusion| exclusion.to <= exclusion.from)
        {
            return Err(MaintenanceError::Exclusion { from: *from, to: *to });
        }
        exclusions.sort_by_key(|exclusion| exclusion.from);
        let mut merged: Vec<Exclusion> = Vec::new();
        for exclusion in exclusions {
            match merged.last_mut() {
                Some(last) if exclusion.from <= last.to => last.to = last.to.max(exclusion.to),
                _ => merged.push(exclusion),
            }
        }
        Ok(Self {
            windows,
            exclusions: merged,
        })
    }

    #[must_use]
    pub fn windows(&self) -> &[Window] {
        &self.windows
    }

    pub(crate) fn exclusions(&self) -> &[Exclusion] {
        &self.exclusions
    }
}
