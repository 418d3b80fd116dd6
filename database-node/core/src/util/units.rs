//! Parsers for durations and quantities, shared by the crates of this workspace.
//!
//! The caller names the field and the value in its error. As a `value_parser`, clap does that.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// The quantity suffixes and their factors. Milli is handled separately, because it divides.
const SUFFIXES: [(&str, u128); 13] = [
    ("", 1),
    ("Ki", 1 << 10),
    ("Mi", 1 << 20),
    ("Gi", 1 << 30),
    ("Ti", 1 << 40),
    ("Pi", 1 << 50),
    ("Ei", 1 << 60),
    ("k", 1_000),
    ("M", 1_000_000),
    ("G", 1_000_000_000),
    ("T", 1_000_000_000_000),
    ("P", 1_000_000_000_000_000),
    ("E", 1_000_000_000_000_000_000),
];

/// Parses a duration such as `500ms`, `1h 30m`, `30d` or `PT10S`. A day has 24 hours.
///
/// # Errors
/// A description of the expected form, if the string is malformed or the duration is negative.
pub fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let span = text.parse::<Span>().ok();
    span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok())
        .and_then(|signed| Duration::try_from(signed).ok())
        .ok_or("expected a duration such as 30s or 10m")
}

/// Like [`parse_duration`], but rejects zero.
///
/// # Errors
/// A description of the expected form.
pub fn parse_positive_duration(text: &str) -> Result<Duration, &'static str> {
    let parsed = parse_duration(text).ok();
    parsed
        .filter(|duration| !duration.is_zero())
        .ok_or("expected a positive duration such as 30s or 10m")
}

/// Parses a Kubernetes quantity such as `10Gi`, `500m` or `1.5` into thousandths of its unit, rounded up. It may have
/// up to three decimals, but no sign or exponent.
#[must_use]
pub fn parse_quantity_milli(text: &str) -> Option<u128> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let suffix = text.strip_prefix(number)?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) || fraction.len() > 3 {
        return None;
    }
    let milli: u128 = format!("{whole}{fraction:0<3}").parse().ok()?;
    if suffix == "m" {
        return Some(milli.div_ceil(1_000));
    }
    let (_, factor) = SUFFIXES.iter().find(|(name, _)| *name == suffix)?;
    milli.checked_mul(*factor)
}

/// Parses a size such as `16Mi` into bytes. It is a whole number, and its largest suffix is Ti.
#[must_use]
pub fn parse_size(text: &str) -> Option<u64> {
    let milli = parse_quantity_milli(text).filter(|_| !text.contains(['.', 'm', 'P', 'E']))?;
    u64::try_from(milli / 1_000).ok()
}

/// Explains why [`parse_size`] rejected `value`.
#[must_use]
pub fn size_error(value: &str) -> String {
    format!(
        "{value:?} is not a size in bytes; use a whole number with an optional suffix Ki, Mi, Gi, Ti, k, M, G or \
         T, such as 16Mi"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations() {
        for (text, seconds) in [
            ("90s", 90),
            ("+010m", 600),
            ("1h 30m", 5_400),
            ("PT10S", 10),
            ("2d", 172_800),
        ] {
            assert_eq!(parse_positive_duration(text), Ok(Duration::from_secs(seconds)));
        }
        for text in ["", "5", "s", "-1s", "1mo", "5é", "99999999999999999999h"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        assert_eq!(parse_duration("0s"), Ok(Duration::ZERO));
        assert!(parse_positive_duration("0s").is_err());
    }

    #[test]
    fn quantity_rounds_up_and_does_not_overflow() {
        assert_eq!(parse_quantity_milli("1.001m"), Some(2));
        assert_eq!(parse_quantity_milli("999999999999999999999Ei"), None);
    }
}
