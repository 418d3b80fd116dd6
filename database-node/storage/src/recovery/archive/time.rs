//! Points in time as users name them, and sets of them.

use std::fmt;
use std::str::FromStr;

use pliantdb_core::Timestamp;
use serde::{Deserialize, Serialize};

/// Keeps a refusal within a pod's termination message.
const MAX_LISTED_SPANS: usize = 8;

/// Unix milliseconds. The state at a time has the commits of all earlier milliseconds, so it excludes a write that began then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Time(pub u64);

impl Time {
    pub fn now() -> Self {
        jiff::Timestamp::now().into()
    }

    /// The earliest time whose state includes `timestamp`.
    pub(crate) fn after(timestamp: Timestamp) -> Self {
        Self(timestamp.millis() + 1)
    }

    /// The latest time whose state needs no commit after `timestamp`.
    pub(super) fn of(timestamp: Timestamp) -> Self {
        Self(timestamp.millis())
    }

    /// The last timestamp that the state includes.
    pub(super) fn cutoff(self) -> Timestamp {
        Timestamp::from_bits(Timestamp::at_millis(self.0).bits().saturating_sub(1))
    }

    pub(super) fn millis_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl From<jiff::Timestamp> for Time {
    fn from(time: jiff::Timestamp) -> Self {
        Self(u64::try_from(time.as_millisecond()).unwrap_or(0))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = jiff::Timestamp::from_millisecond(i64::try_from(self.0).unwrap_or(i64::MAX));
        write!(out, "{:.3}", time.unwrap_or(jiff::Timestamp::MAX))
    }
}

impl FromStr for Time {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        text.parse::<jiff::Timestamp>()
            .map(Self::from)
            .map_err(|_| "expected an RFC 3339 time with its offset, such as 2027-01-02T03:04:05Z")
    }
}

impl TryFrom<String> for Time {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, &'static str> {
        text.parse()
    }
}

impl From<Time> for String {
    fn from(time: Time) -> Self {
        time.to_string()
    }
}

/// A range that includes both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Span {
    pub from: Time,
    pub until: Time,
}

impl Span {
    pub(super) fn new(from: Time, until: Time) -> Option<Self> {
        (from <= until).then_some(Self { from, until })
    }

    pub(super) fn contains(self, time: Time) -> bool {
        (self.from..=self.until).contains(&time)
    }
}

/// Sorts the spans, and joins those that overlap or touch.
pub(super) fn union(mut spans: Vec<Span>) -> Vec<Span> {
    spans.sort_unstable();
    spans.dedup_by(|next, kept| {
        let touches = next.from.millis_since(kept.until) <= 1;
        if touches {
            kept.until = kept.until.max(next.until);
        }
        touches
    });
    spans
}

pub(super) fn intersection(left: &[Span], right: &[Span]) -> Vec<Span> {
    let pairs = left.iter().flat_map(|a| right.iter().map(move |b| (a, b)));
    pairs
        .filter_map(|(a, b)| Span::new(a.from.max(b.from), a.until.min(b.until)))
        .collect()
}

/// Names the newest of the sorted spans.
pub(super) fn list_spans(spans: &[Span]) -> String {
    let omitted = spans.len().saturating_sub(MAX_LISTED_SPANS);
    let named = spans.iter().skip(omitted);
    let named = Vec::from_iter(named.map(|span| format!("from {} until {}", span.from, span.until)));
    match (spans.len(), omitted) {
        (0, _) => "at no time".to_owned(),
        (_, 0) => named.join(", "),
        _ => format!("{}, and in {omitted} earlier ranges", named.join(", ")),
    }
}
