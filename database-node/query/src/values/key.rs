//! Order-preserving keys of JSON values, and sets of them.
//!
//! The order is null, booleans, timestamps, numbers, strings, then arrays and objects. No key is a prefix of another.
//! Stored indexes depend on the encoding, so it must not change.

use chrono::{DateTime, Utc};
use pliantdb_core::Key as _;
use pliantdb_core::key::{encode_str, encoded_length, prefix_end, text_prefix};

use crate::values::json::{Value, parse_timestamp};

pub(crate) type Key = Vec<u8>;
/// A half-open range.
pub(crate) type KeyRange = (Key, Key);

pub(crate) const NULL: &[u8] = &[0x05];

pub(crate) fn encode(value: &Value<'_>, is_timestamp: bool, to: &mut Key) {
    match value {
        Value::Null => ().encode(to),
        Value::Bool(value) => value.encode(to),
        // The nearest float and the difference to it, so that integers stay exact and sort among other numbers.
        Value::Integer(value) => {
            let nearest = *value as f64;
            nearest.encode(to);
            ((i128::from(*value) - nearest as i128) as i64).encode(to);
        }
        Value::Number(value) => {
            value.encode(to);
            0u8.encode(to);
        }
        Value::String(text) => match is_timestamp.then(|| parse_timestamp(text)).flatten() {
            Some(time) => encode_timestamp(time, to),
            None => encode_str(text, to),
        },
        Value::Array(json) | Value::Object(json) => json.as_bytes().to_vec().encode(to),
    }
}

pub(crate) fn encode_timestamp(time: DateTime<Utc>, to: &mut Key) {
    time.timestamp().encode(to);
    time.timestamp_subsec_nanos().encode(to);
}

pub(crate) fn of(value: &Value<'_>, is_timestamp: bool) -> Key {
    let mut key = Vec::with_capacity(24);
    encode(value, is_timestamp, &mut key);
    key
}

/// The bytes after the first value. A timestamp and a number have two components.
pub(crate) fn skip(key: &[u8]) -> Option<&[u8]> {
    let components = if matches!(key.first()?, 0x0c..=0x1c | 0x21) {
        2
    } else {
        1
    };
    (0..components).try_fold(key, |rest, _| rest.get(encoded_length(rest)?..))
}

/// The first key after all that start with `key`.
pub(crate) fn successor(key: &[u8]) -> Key {
    prefix_end(key.to_vec()).unwrap_or_else(|| vec![0xff])
}

/// The range of the first bytes of all values that can be ordered against this one.
fn comparable_tags(key: &[u8]) -> Option<(u8, u8)> {
    match key.first()? {
        0x06..=0x07 => Some((0x06, 0x08)),
        0x0c..=0x1c => Some((0x0c, 0x1d)),
        tag @ (0x21 | 0x30) => Some((*tag, tag + 1)),
        _ => None,
    }
}

/// The keys of all values that can be ordered against this one.
pub(crate) fn comparable(key: &[u8]) -> Option<KeyRange> {
    comparable_tags(key).map(|(start, end)| (vec![start], vec![end]))
}

pub(crate) fn are_comparable(one: &[u8], other: &[u8]) -> bool {
    comparable_tags(one) == comparable_tags(other)
}

/// Disjoint ranges in ascending order.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeySet(pub(crate) Vec<KeyRange>);

impl KeySet {
    pub(crate) fn points(mut keys: Vec<Key>) -> Self {
        keys.sort_unstable();
        keys.dedup();
        Self(
            keys.into_iter()
                .map(|key| {
                    let end = successor(&key);
                    (key, end)
                })
                .collect(),
        )
    }

    pub(crate) fn except(key: Key) -> Self {
        let after = (successor(&key), vec![0xff]);
        Self(vec![(Vec::new(), key), after])
    }

    pub(crate) fn prefixed(prefix: &str) -> Self {
        Self(vec![text_prefix(prefix)])
    }

    /// The ranges, with `prefix` before each key.
    pub(crate) fn within(&self, prefix: &[u8]) -> impl Iterator<Item = KeyRange> {
        let ranges = self.0.iter();
        ranges.map(move |(start, end)| ([prefix, start].concat(), [prefix, end].concat()))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let position = self.0.partition_point(|(_, end)| end.as_slice() <= key);
        self.0
            .get(position)
            .is_some_and(|(start, _)| start.as_slice() <= key)
    }

    pub(crate) fn intersection(&self, other: &Self) -> Self {
        let overlaps = self.0.iter().flat_map(|(start, end)| {
            let from = other.0.partition_point(|(_, other_end)| other_end <= start);
            let overlapping = other
                .0
                .iter()
                .skip(from)
                .take_while(move |(other_start, _)| other_start < end);
            overlapping.map(move |(other_start, other_end)| {
                (start.max(other_start).clone(), end.min(other_end).clone())
            })
        });
        Self(overlaps.filter(|(start, end)| start < end).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(json: &str) -> Key {
        of(&Value::of(json), true)
    }

    #[test]
    fn keys_sort_like_their_values() {
        let ascending = [
            "null",
            "false",
            "true",
            "\"1969-12-31\"",
            "\"2020-01-01T00:30:00+01:00\"",
            "\"2020-01-01\"",
            "-1e300",
            "-1",
            "0",
            "0.5",
            "9007199254740992",
            "9007199254740993",
            "9223372036854775807",
            "1e19",
            "\"\"",
            "\"a\"",
            "\"a\\u0000\"",
            "[]",
        ];
        for pair in ascending.windows(2) {
            assert!(key(pair[0]) < key(pair[1]), "{pair:?}");
        }
    }

    #[test]
    fn equal_values_have_one_key() {
        for (one, other) in [
            ("36", "36.0"),
            ("0", "-0.0"),
            ("\"\\u0061\"", "\"a\""),
            ("\"2020-01-01\"", "\"2020-01-01 00:00:00.000\""),
        ] {
            assert_eq!(key(one), key(other), "{one}");
        }
    }

    #[test]
    fn encoding_is_stable() {
        assert_eq!(key("null"), NULL);
        assert_eq!(key("36"), b"\x21\xc0\x42\0\0\0\0\0\0\x14");
        assert_eq!(key("\"1970-01-01T00:00:01Z\""), b"\x15\x01\x14");
    }
}
