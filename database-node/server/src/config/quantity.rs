//! Sizes such as `16Mi`.

use std::fmt;
use std::str::FromStr;

use pliantdb_core::{shorten, units};
use serde::de::{Deserialize, Deserializer, Visitor};

/// A string is not a valid size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", units::size_error(.value))]
pub struct InvalidQuantity {
    /// The string, shortened.
    pub value: String,
}

/// A number of bytes, written as Kubernetes does: `512`, `16Mi`, `2G`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quantity(u64);

impl Quantity {
    /// Creates a quantity of `bytes` bytes.
    #[must_use]
    pub const fn from_bytes(bytes: u64) -> Self {
        Self(bytes)
    }

    /// The size in bytes.
    #[must_use]
    pub const fn bytes(self) -> u64 {
        self.0
    }
}

impl FromStr for Quantity {
    type Err = InvalidQuantity;

    fn from_str(value: &str) -> Result<Self, InvalidQuantity> {
        units::parse_size(value).map(Self).ok_or_else(|| InvalidQuantity {
            value: shorten(value).into_owned(),
        })
    }
}

impl<'de> Deserialize<'de> for Quantity {
    /// Accepts a number or a string.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NumberOrString;

        impl Visitor<'_> for NumberOrString {
            type Value = Quantity;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a size in bytes such as 16Mi")
            }

            fn visit_u64<E>(self, bytes: u64) -> Result<Quantity, E> {
                Ok(Quantity(bytes))
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Quantity, E> {
                text.parse().map_err(E::custom)
            }
        }

        deserializer.deserialize_any(NumberOrString)
    }
}

#[cfg(test)]
mod tests {
    use super::Quantity;

    #[test]
    fn parses_kubernetes_quantities() {
        for (text, bytes) in [
            ("0", 0),
            ("512", 512),
            ("16Mi", 16 << 20),
            ("2k", 2000),
            ("1Ti", 1 << 40),
            ("3G", 3_000_000_000),
        ] {
            assert_eq!(text.parse(), Ok(Quantity(bytes)), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_quantities() {
        for text in [
            "",
            "Mi",
            "16MB",
            "16mi",
            "-1",
            "+1",
            "1.5Gi",
            "1 Mi",
            "99999999999Ti",
            "m",
            "1000m",
            "1Pi",
        ] {
            assert!(text.parse::<Quantity>().is_err(), "{text}");
        }
    }
}
