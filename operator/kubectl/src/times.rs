//! Parsing and formatting of timestamps.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// Formats a timestamp in a time zone, as in `Sat 2026-12-19 02:00 CET`.
pub(crate) fn format_in(zone: &TimeZone, time: Timestamp) -> String {
    let zoned = time.to_zoned(zone.clone());
    zoned.strftime("%a %Y-%m-%d %H:%M %Z").to_string()
}

/// The local time zone, or UTC if it is unknown.
pub(crate) fn local_zone() -> TimeZone {
    TimeZone::try_system().unwrap_or(TimeZone::UTC)
}

pub(crate) fn format_local(time: Timestamp) -> String {
    format_in(&local_zone(), time)
}

/// Parses a timestamp argument. Without an offset, it is in local time.
pub(crate) fn parse_timestamp(text: &str) -> Result<Timestamp, String> {
    let parse_local = || text.parse::<DateTime>()?.to_zoned(local_zone());
    text.parse::<Timestamp>()
        .or_else(|_| parse_local().map(|zoned| zoned.timestamp()))
        .map_err(|_| {
            "expected a time, such as 2026-12-24T08:00 (local time) or 2026-12-24T07:00:00Z".to_owned()
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_timestamps_with_and_without_offset() {
        let read = |text| parse_timestamp(text).expect("a moment");
        assert_eq!(read("2026-12-24T08:00+01:00"), read("2026-12-24T07:00:00Z"));
        let midnight = "2026-12-24T00:00".parse::<DateTime>().expect("a time");
        let midnight = midnight.to_zoned(local_zone()).expect("a moment");
        assert_eq!(read("2026-12-24"), midnight.timestamp());
        for invalid in ["", "tomorrow", "24.12.2026", "2026-13-01"] {
            assert!(parse_timestamp(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn formats_timestamp_in_time_zone() {
        let berlin = TimeZone::get("Europe/Berlin").expect("a zone");
        assert_eq!(
            format_in(&berlin, "2026-12-19T01:00:00Z".parse().expect("a time")),
            "Sat 2026-12-19 02:00 CET"
        );
    }
}
