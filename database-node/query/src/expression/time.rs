//! `duration()` and `timestamp()`. The library's versions know neither days nor dates, and ignore the end of a duration
//! that they cannot parse, so `1month` would be a minute.

use cel::common::types::{CelDuration, CelInt, CelString, CelTimestamp};
use cel::{DeclarationError, Env, ExecutionError};
use chrono::{DateTime, Datelike, FixedOffset, TimeDelta};

use crate::values::json::parse_timestamp;

/// The library cannot replace a function, so compiling prefixes these names with `@`.
pub(super) const FUNCTIONS: [&str; 2] = ["duration", "timestamp"];
/// The [corrections](super::corrections) call these.
pub(super) const ROUNDED_DURATION: &str = "@roundedDuration";
pub(super) const IN_UTC: &str = "@inUtc";

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    cel::add_overload!(env, fn duration: (CelString) -> Result<CelDuration>, name = "@duration", id = "string")?;
    cel::add_overload!(env, fn same: (CelDuration) -> CelDuration, name = "@duration", id = "same")?;
    cel::add_overload!(env, fn rounded_duration: (CelString) -> Result<CelDuration>, name = "@roundedDuration", id = "string")?;
    cel::add_overload!(env, fn same: (CelDuration) -> CelDuration, name = "@roundedDuration", id = "same")?;
    cel::add_overload!(env, fn in_utc: (CelTimestamp) -> CelTimestamp, name = "@inUtc", id = "timestamp")?;
    cel::add_overload!(env, fn timestamp: (CelString) -> Result<CelTimestamp>, name = "@timestamp", id = "string")?;
    cel::add_overload!(env, fn unix_time: (CelInt) -> Result<CelTimestamp>, name = "@timestamp", id = "int")?;
    cel::add_overload!(env, fn same: (CelTimestamp) -> CelTimestamp, name = "@timestamp", id = "same")
}

fn same<T: Clone>(value: &T) -> T {
    value.clone()
}

fn duration(text: &CelString<'_>) -> Result<CelDuration, ExecutionError> {
    valid_duration(parse_duration(text.inner(), f64::trunc))
}

fn rounded_duration(text: &CelString<'_>) -> Result<CelDuration, ExecutionError> {
    valid_duration(parse_duration(text.inner(), f64::round))
}

pub(super) fn needs_rounding(text: &str) -> bool {
    parse_duration(text, f64::trunc) != parse_duration(text, f64::round)
}

fn in_utc(time: &CelTimestamp) -> CelTimestamp {
    time.inner().to_utc().fixed_offset().into()
}

fn valid_duration(duration: Option<TimeDelta>) -> Result<CelDuration, ExecutionError> {
    duration.map(Into::into).ok_or_else(|| {
        ExecutionError::function_error(
            "duration",
            "write up to 292 years in the units w, d, h, m, s, ms, us and ns, such as '7d' or '1h30m'",
        )
    })
}

fn timestamp(text: &CelString<'_>) -> Result<CelTimestamp, ExecutionError> {
    let with_offset = DateTime::parse_from_rfc3339(text.inner()).ok();
    in_range(with_offset.or_else(|| parse_timestamp(text.inner()).map(Into::into)))
}

fn unix_time(seconds: &CelInt) -> Result<CelTimestamp, ExecutionError> {
    in_range(DateTime::from_timestamp(*seconds.inner(), 0).map(Into::into))
}

fn in_range(time: Option<DateTime<FixedOffset>>) -> Result<CelTimestamp, ExecutionError> {
    let time = time.filter(|time| (1..=9999).contains(&time.to_utc().year()));
    time.map(Into::into).ok_or_else(|| {
        ExecutionError::function_error(
            "timestamp",
            "write a time in the years 1 to 9999, such as '2026-01-31' or '2026-01-31T12:00:00Z'",
        )
    })
}

fn nanoseconds_per(unit: &str) -> Option<f64> {
    Some(match unit {
        "ns" => 1.0,
        "us" => 1e3,
        "ms" => 1e6,
        "s" | "sec" | "secs" | "second" | "seconds" => 1e9,
        "m" | "min" | "mins" | "minute" | "minutes" => 60e9,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600e9,
        "d" | "day" | "days" => 86_400e9,
        "w" | "week" | "weeks" => 604_800e9,
        _ => return None,
    })
}

fn parse_duration(text: &str, to_whole: fn(f64) -> f64) -> Option<TimeDelta> {
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let (mut rest, mut total) = (text.strip_prefix(['-', '+']).unwrap_or(text), 0i128);
    if rest == "0" {
        return Some(TimeDelta::zero());
    }
    loop {
        let (number, tail) = rest.split_at_checked(rest.find(|character| !is_numeric(character))?)?;
        let (unit, tail) = tail.split_at_checked(tail.find(is_numeric).unwrap_or(tail.len()))?;
        total = total
            .checked_add(to_whole(number.parse::<f64>().ok()? * nanoseconds_per(unit.trim())?) as i128)?;
        if tail.is_empty() {
            let signed = if text.starts_with('-') { -total } else { total };
            return signed.try_into().ok().map(TimeDelta::nanoseconds);
        }
        rest = tail;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_parsed_whole_or_refused() {
        for (text, seconds) in [
            ("0", 0),
            ("1w", 604_800),
            ("-1.5d", -129_600),
            ("1h1d", 90_000),
            ("1h 30min", 5_400),
            ("2000ms", 2),
        ] {
            assert_eq!(
                parse_duration(text, f64::round),
                Some(TimeDelta::seconds(seconds)),
                "{text}"
            );
        }
        for text in [
            "", "-", "7", "d", "1h30", "1month", "1y", "1..5h", "999999d", "1é",
        ] {
            assert_eq!(parse_duration(text, f64::round), None, "{text}");
        }
    }
}
