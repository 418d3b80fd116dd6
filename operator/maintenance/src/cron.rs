//! Cron schedules, as a Kubernetes CronJob accepts them.

use croner::Cron;
use croner::parser::{CronParser, Seconds};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, Zoned};

use crate::WindowError;

/// The last value of each field: minute, hour, day of the month, month and day of the week.
const LAST_VALUES: [u8; 5] = [59, 23, 31, 12, 6];

/// A cron schedule in a time zone.
#[derive(Debug, Clone)]
pub struct CronSchedule {
    cron: Cron,
    zone: TimeZone,
}

impl CronSchedule {
    /// `zone` is an IANA name.
    ///
    /// # Errors
    /// [`WindowError::Start`] and [`WindowError::TimeZone`].
    pub fn new(schedule: &str, zone: &str) -> Result<Self, WindowError> {
        let invalid = |problem: String| WindowError::Start {
            start: schedule.to_owned(),
            problem,
        };
        let parsed = Self {
            cron: parse(schedule).map_err(invalid)?,
            zone: TimeZone::get(zone).map_err(|_| WindowError::TimeZone(zone.to_owned()))?,
        };
        match parsed.after(Timestamp::UNIX_EPOCH) {
            Some(_) => Ok(parsed),
            None => Err(invalid("no year has a matching date".to_owned())),
        }
    }

    pub(crate) fn zone(&self) -> &TimeZone {
        &self.zone
    }

    /// The first scheduled time strictly after `time`, if there is one.
    #[must_use]
    pub fn after(&self, time: Timestamp) -> Option<Timestamp> {
        let next = self
            .cron
            .find_next_occurrence(&Zoned::new(time, self.zone.clone()), false);
        next.ok().map(|next| next.timestamp())
    }

    /// The last scheduled time after `start` and not after `end`.
    #[must_use]
    pub fn last_between(&self, start: Timestamp, end: Timestamp) -> Option<Timestamp> {
        let after = |time: &Timestamp| self.after(*time).filter(|next| *next <= end);
        // Searches backwards in growing steps, because a long interval can hold very many times.
        let mut span = SignedDuration::from_mins(1);
        loop {
            let from = end.checked_sub(span).map_or(start, |from| from.max(start));
            match std::iter::successors(after(&from), after).last() {
                None if from > start => span *= 2,
                found => return found,
            }
        }
    }
}

/// Parses five fields or a macro such as `@daily`. The error says what is wrong.
fn parse(schedule: &str) -> Result<Cron, String> {
    let fields: Vec<_> = expand_macro(schedule.trim())?.split_whitespace().collect();
    if fields.len() != LAST_VALUES.len() {
        return Err(format!("it has {} fields", fields.len()));
    }
    let fields = fields.into_iter().zip(LAST_VALUES);
    let fields: Vec<_> = fields.map(|(field, last)| close_ranges(field, last)).collect();
    let parser = CronParser::builder().seconds(Seconds::Disallowed).build();
    parser.parse(&fields.join(" ")).map_err(|error| error.to_string())
}

fn expand_macro(schedule: &str) -> Result<&str, String> {
    Ok(match schedule.to_ascii_lowercase().as_str() {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * SUN",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        other if other.starts_with('@') => {
            return Err(
                "the macros are @hourly, @daily, @midnight, @weekly, @monthly, @yearly and @annually".into(),
            );
        }
        _ => schedule,
    })
}

/// Rewrites `0/15` as `0-59/15`. The parser's own option for this would end the week at 7, so `MON/2` would include Sunday.
fn close_ranges(field: &str, last: u8) -> String {
    let close = |item: &str| match item.split_once('/') {
        Some((first, step)) if !first.is_empty() && first.chars().all(|c| c.is_ascii_alphanumeric()) => {
            format!("{first}-{last}/{step}")
        }
        _ => item.to_owned(),
    };
    field.split(',').map(close).collect::<Vec<_>>().join(",")
}
