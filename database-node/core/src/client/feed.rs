//! Cursors into a database's change feed.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{Timestamp, shorten};

/// The error for a string that is not a [`FeedCursor`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{value:?} is not a change feed cursor; pass a cursor exactly as the feed returned it")]
pub struct InvalidFeedCursor {
    /// The string, truncated.
    pub value: String,
}

/// A position in a database's change feed. Treat its string form as opaque: store it and pass it back unchanged.
///
/// ```
/// use pliantdb_core::{FeedCursor, Timestamp};
///
/// let cursor = FeedCursor::new(1, Timestamp::at_millis(1_700_000_000_000));
/// assert_eq!(cursor.to_string().parse(), Ok(cursor));
/// assert!("yesterday".parse::<FeedCursor>().is_err());
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedCursor {
    database: u32,
    after: Timestamp,
}

impl FeedCursor {
    /// The position after everything that database number `database` committed up to `after`.
    #[must_use]
    pub fn new(database: u32, after: Timestamp) -> Self {
        Self { database, after }
    }

    /// Identifies the database and its history. A restore or a forced failover starts another history.
    #[must_use]
    pub fn database(self) -> u32 {
        self.database
    }

    /// The timestamp of the last commit before the cursor.
    #[must_use]
    pub fn after(self) -> Timestamp {
        self.after
    }
}

impl fmt::Display for FeedCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1-{:08x}-{:016x}", self.database, self.after.bits())
    }
}

impl fmt::Debug for FeedCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FeedCursor({self})")
    }
}

impl FromStr for FeedCursor {
    type Err = InvalidFeedCursor;

    fn from_str(text: &str) -> Result<Self, InvalidFeedCursor> {
        let parse = || {
            let (database, after) = text.strip_prefix("1-")?.split_once('-')?;
            let cursor = Self {
                database: u32::from_str_radix(database, 16).ok()?,
                after: Timestamp::from_bits(u64::from_str_radix(after, 16).ok()?),
            };
            // Accept only the canonical form.
            (cursor.to_string() == text).then_some(cursor)
        };
        parse().ok_or_else(|| InvalidFeedCursor {
            value: shorten(text).into_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::FeedCursor;
    use crate::Timestamp;

    #[test]
    fn round_trips_through_a_string() {
        let cursor = FeedCursor::new(7, Timestamp::from_bits(0x0190_f2a4_c1d3_0001));
        assert_eq!(cursor.to_string(), "1-00000007-0190f2a4c1d30001");
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
        for text in [
            "",
            "1-7-1",
            "2-00000007-0190f2a4c1d30001",
            "1-0000000G-0190f2a4c1d30001",
        ] {
            assert!(text.parse::<FeedCursor>().is_err(), "{text}");
        }
    }
}
