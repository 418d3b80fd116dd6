//! Durations in Kubernetes notation.

use std::borrow::Cow;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// The pattern that the API server enforces. It matches what [`Duration::seconds`] parses, and is
/// stricter than [`pliantdb_core::units::parse_duration`].
const PATTERN: &str = r"^([1-9][0-9]{0,3}d)?([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$";

/// The units in their required order, each with its length in seconds.
const UNITS: [(char, u64); 4] = [('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];

/// A duration string such as `30s`, `1h30m` or `30d`. A day has 24 hours.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Duration(pub String);

impl Duration {
    /// The length in seconds.
    ///
    /// # Errors
    /// If the string is not a valid duration.
    pub fn seconds(&self) -> Result<u64, InvalidDuration> {
        self.parse().ok_or_else(|| InvalidDuration(self.0.clone()))
    }

    fn parse(&self) -> Option<u64> {
        let (mut rest, mut seconds) = (self.0.as_str(), 0);
        for (unit, factor) in UNITS {
            let Some((digits, remainder)) = rest.split_once(unit) else {
                continue;
            };
            if !(1..=5).contains(&digits.len()) || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
                return None;
            }
            seconds += digits.parse::<u64>().ok()? * factor;
            rest = remainder;
        }
        (rest.is_empty() && !self.0.is_empty()).then_some(seconds)
    }
}

/// A CEL expression for the seconds of the duration `field`. CEL has no days, so each counts as one hour plus 23.
pub(crate) fn cel_seconds(field: &str) -> String {
    format!(
        "(duration({field}.replace('d', 'h')).getSeconds() + ({field}.contains('d') ? 82800 * int({field}.find('^[0-9]+')) : 0))"
    )
}

impl fmt::Display for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl JsonSchema for Duration {
    fn schema_name() -> Cow<'static, str> {
        "Duration".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "string", "pattern": PATTERN, "minLength": 2, "maxLength": 18})
    }
}

/// A string that is not a valid duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidDuration(pub String);

impl fmt::Display for InvalidDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "\"{}\" is not a valid duration; use days, hours, minutes and seconds, such as 30s, 1h30m or 7d",
            self.0
        )
    }
}

impl std::error::Error for InvalidDuration {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_add_up() {
        let seconds = |text: &str| Duration(text.into()).seconds().ok();
        assert_eq!(seconds("30s"), Some(30));
        assert_eq!(seconds("3h"), Some(10_800));
        assert_eq!(seconds("1h30m5s"), Some(5_405));
        assert_eq!(seconds("2d1h"), Some(176_400));
        assert_eq!(seconds("90m"), Some(5_400));
    }

    #[test]
    fn invalid_duration_is_quoted_in_the_error() {
        for text in [
            "", "3", "h", "s30", "30m1h", "1.5h", "-1h", "1 h", "1h1d", "123456s", "3hh",
        ] {
            let error = Duration(text.into()).seconds().expect_err(text);
            assert!(error.to_string().contains(&format!("\"{text}\"")), "{error}");
        }
    }
}
