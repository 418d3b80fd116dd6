//! Request IDs, which make retried writes idempotent.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use xxhash_rust::xxh3::xxh3_128;

use crate::{DocumentId, shorten};

/// How long a database keeps the outcome of a write that has a request ID. A write whose ID is further than this in the
/// past or future is rejected, because it could not be deduplicated. The value is part of [`crate::APPLY_VERSION`].
pub const DEDUPLICATION_WINDOW: Duration = Duration::from_secs(300);

/// The last millisecond that 48 bits hold.
const MAX_MILLIS: u64 = (1 << 48) - 1;
/// The 74 random bits of a version 7 UUID.
const RANDOM_BITS: u128 = (1 << 74) - 1;
/// The random bits that follow the variant field.
const LOW_BITS: u128 = (1 << 62) - 1;
/// Version 7, and the variant of RFC 9562.
const VERSION_AND_VARIANT: u128 = (7 << 76) | (2 << 62);

/// The error for a string or bytes that are not a request ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{value:?} is not a request id; use a version 7 UUID, such as 0190f2a4-c1d3-7a5e-9c41-5be2f0a6d3c8")]
pub struct InvalidRequestId {
    /// The string, truncated, or the bytes in hexadecimal.
    pub value: String,
}

/// A client's idempotency key for a write, so that it can retry safely when no response arrives. It is a version 7 UUID
/// (RFC 9562): its creation time plus 74 random bits.
///
/// It serializes as a UUID string in text formats, and as 16 bytes in binary formats. IDs are ordered by time.
///
/// ```
/// use pliantdb_core::RequestId;
///
/// let id = RequestId::new(1_700_000_000_000, 0x1234_5678_9abc_def0);
/// assert_eq!(id.to_string(), "018bcfe5-6800-7000-9234-56789abcdef0");
/// assert_eq!(id.to_string().parse(), Ok(id));
/// assert_eq!(id.millis(), 1_700_000_000_000);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(u128);

impl RequestId {
    /// Creates an ID from a time in milliseconds since the Unix epoch and the low 74 bits of `random`. Create a new ID
    /// for each request, and reuse it for that request's retries.
    #[must_use]
    pub const fn new(millis: u64, random: u128) -> Self {
        let millis = if millis > MAX_MILLIS { MAX_MILLIS } else { millis };
        let high = (random & RANDOM_BITS) >> 62;
        Self(((millis as u128) << 80) | VERSION_AND_VARIANT | (high << 64) | (random & LOW_BITS))
    }

    /// Creates an ID from its big-endian bytes.
    ///
    /// # Errors
    /// [`InvalidRequestId`] if they are not a version 7 UUID.
    pub fn from_bytes(bytes: [u8; 16]) -> Result<Self, InvalidRequestId> {
        let bits = u128::from_be_bytes(bytes);
        Self::from_bits(bits).ok_or_else(|| InvalidRequestId {
            value: format!("{bits:032x}"),
        })
    }

    fn from_bits(bits: u128) -> Option<Self> {
        let mask = (0xf << 76) | (3 << 62);
        (bits & mask == VERSION_AND_VARIANT).then_some(Self(bits))
    }

    /// The ID's big-endian bytes.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// The creation time, in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn millis(self) -> u64 {
        (self.0 >> 80) as u64
    }

    /// The generated document ID for the request's `number`-th change. It is the same on every retry, and the IDs of
    /// one request sort by `number`.
    #[must_use]
    pub fn document_id(self, number: u32) -> DocumentId {
        // Hash the ID, because some clients generate consecutive IDs within a millisecond.
        let random = xxh3_128(&self.to_bytes()).wrapping_add(number.into());
        DocumentId::from_u128(Self::new(self.millis(), random).0)
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(DocumentId::from_u128(self.0).as_str())
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RequestId({self})")
    }
}

impl FromStr for RequestId {
    type Err = InvalidRequestId;

    fn from_str(value: &str) -> Result<Self, InvalidRequestId> {
        let is_well_formed = value.split('-').map(str::len).eq([8, 4, 4, 4, 12])
            && value.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
        let bits = is_well_formed.then(|| u128::from_str_radix(&value.replace('-', ""), 16).ok());
        let id = bits.flatten().and_then(Self::from_bits);
        id.ok_or_else(|| InvalidRequestId {
            value: shorten(value).into_owned(),
        })
    }
}

impl Serialize for RequestId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            serializer.serialize_bytes(&self.to_bytes())
        }
    }
}

impl<'de> Deserialize<'de> for RequestId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            deserializer.deserialize_str(Visitor)
        } else {
            deserializer.deserialize_bytes(Visitor)
        }
    }
}

struct Visitor;

impl de::Visitor<'_> for Visitor {
    type Value = RequestId;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a version 7 UUID")
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<RequestId, E> {
        value.parse().map_err(E::custom)
    }

    fn visit_bytes<E: de::Error>(self, value: &[u8]) -> Result<RequestId, E> {
        let bytes = value
            .try_into()
            .map_err(|_| E::invalid_length(value.len(), &"16 bytes"))?;
        RequestId::from_bytes(bytes).map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rejects_anything_but_a_version_7_uuid() {
        for text in [
            "",
            "018bcfe5-6800-4000-9234-56789abcdef0",
            "018bcfe5-6800-7000-c234-56789abcdef0",
            "018bcfe5-6800-7000-1234-56789abcdef0",
            "018bcfe568007000923456789abcdef0",
            "018bcfe5-6800-7000-9234-56789abcdeg0",
            "+18bcfe5-6800-7000-9234-56789abcdef0",
            "018bcfe5-6800-7000-9234-56789abcdef01",
        ] {
            let error = text.parse::<RequestId>().unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("{text:?} is not a request id")),
                "{error}"
            );
        }
        let error = RequestId::from_bytes([0xab; 16]).unwrap_err().to_string();
        assert!(error.contains(&"ab".repeat(16)), "{error}");
        assert!(postcard::from_bytes::<RequestId>(&[16; 17]).is_err());
        assert!(postcard::from_bytes::<RequestId>(&[1, 0]).is_err());
    }

    #[test]
    fn parsing_ignores_case() {
        let id = RequestId::new(1, 0xabc);
        assert_eq!(id.to_string().to_uppercase().parse(), Ok(id));
    }

    #[test]
    fn document_ids_are_ordered_and_distinct_between_requests() {
        let (first, next) = (RequestId::new(5, 1), RequestId::new(5, 2));
        let ids = (0..1000)
            .map(|number| first.document_id(number))
            .collect::<Vec<_>>();
        assert!(ids.is_sorted() && ids.iter().all(|id| id.as_str().parse::<RequestId>().is_ok()));
        assert!((0..1000).all(|number| !ids.contains(&next.document_id(number))));
        assert_eq!(first.document_id(0), first.document_id(0));
    }

    proptest! {
        #[test]
        fn round_trips_through_strings_and_bytes(millis: u64, other: u64, random: u128) {
            let (a, b) = (RequestId::new(millis, random), RequestId::new(other, random));
            prop_assert_eq!(a.millis(), millis.min(MAX_MILLIS));
            prop_assert_eq!(a.to_string().parse(), Ok(a));
            prop_assert_eq!(RequestId::from_bytes(a.to_bytes()), Ok(a));
            prop_assert_eq!(a.cmp(&b), a.millis().cmp(&b.millis()));
            let bytes = postcard::to_stdvec(&a).unwrap();
            prop_assert_eq!(bytes.len(), 17);
            prop_assert_eq!(postcard::from_bytes::<RequestId>(&bytes), Ok(a));
            let json = serde_json::to_string(&a).unwrap();
            prop_assert_eq!(&json, &format!("\"{a}\""));
            prop_assert_eq!(serde_json::from_str::<RequestId>(&json).unwrap(), a);
        }
    }
}
