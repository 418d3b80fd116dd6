//! One maintenance window.

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use pliant_crds::OperationKind;

use crate::CronSchedule;

/// An invalid window.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WindowError {
    #[error(
        "invalid schedule {start:?}: {problem}; use five fields (minute, hour, day of the month, month, day \
         of the week), such as \"0 2 * * SAT\""
    )]
    Start {
        /// The schedule.
        start: String,
        /// Why it is invalid.
        problem: String,
    },
    /// The duration is invalid.
    #[error("{0:#} must be from 1 minute up to 7 days, in whole minutes")]
    Duration(SignedDuration),
    /// The time zone is unknown.
    #[error("unknown time zone {0:?}; use an IANA name, such as Europe/Berlin or UTC")]
    TimeZone(String),
    /// The start cutoff is invalid.
    #[error(
        "{cutoff:#} must be less than the duration ({duration:#}), in whole minutes, or no operation could \
         ever start"
    )]
    StartCutoff {
        cutoff: SignedDuration,
        duration: SignedDuration,
    },
    /// The allow list is empty.
    #[error("must list at least one kind of operation")]
    AllowsNothing,
}

/// A validated window. It opens on a cron schedule in its time zone.
#[derive(Debug, Clone)]
pub struct Window {
    name: String,
    start: CronSchedule,
    duration: SignedDuration,
    cutoff: SignedDuration,
    allowed: BTreeSet<OperationKind>,
}

impl Window {
    /// The maximum duration of a window.
    pub const MAX_DURATION: SignedDuration = SignedDuration::from_hours(7 * 24);

    /// Validates a window. `start` is a CronJob schedule and `zone` an IANA name. No operation starts in the last
    /// `cutoff` of an opening.
    ///
    /// # Errors
    /// The first invalid argument.
    pub fn new(
        name: &str,
        start: &str,
        duration: SignedDuration,
        zone: &str,
        cutoff: SignedDuration,
        allowed: impl IntoIterator<Item = OperationKind>,
    ) -> Result<Self, WindowError> {
        let start = CronSchedule::new(start, zone)?;
        let minute = SignedDuration::from_mins(1);
        let is_whole = |duration: SignedDuration| duration.as_nanos() % minute.as_nanos() == 0;
        if duration < minute || duration > Self::MAX_DURATION || !is_whole(duration) {
            return Err(WindowError::Duration(duration));
        }
        if cutoff.is_negative() || cutoff >= duration || !is_whole(cutoff) {
            return Err(WindowError::StartCutoff { cutoff, duration });
        }
        let window = Self {
            name: name.to_owned(),
            start,
            duration,
            cutoff,
            allowed: allowed.into_iter().collect(),
        };
        if window.allowed.is_empty() {
            return Err(WindowError::AllowsNothing);
        }
        Ok(window)
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The time zone of the schedule.
    #[must_use]
    pub fn zone(&self) -> &TimeZone {
        self.start.zone()
    }

    #[must_use]
    pub fn allows(&self, kind: OperationKind) -> bool {
        let is_part_of_rebalance = matches!(
            kind,
            OperationKind::Split | OperationKind::Merge | OperationKind::LeaderTransfer
        );
        self.allowed.contains(&kind)
            || (is_part_of_rebalance && self.allowed.contains(&OperationKind::Rebalance))
    }

    pub(crate) fn duration(&self) -> SignedDuration {
        self.duration
    }

    pub(crate) fn cutoff(&self) -> SignedDuration {
        self.cutoff
    }

    /// The first start strictly after `time`, if there is one.
    pub(crate) fn start_after(&self, time: Timestamp) -> Option<Timestamp> {
        self.start.after(time)
    }
}
