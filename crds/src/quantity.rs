//! Kubernetes quantities, restricted to an unambiguous notation.

use std::borrow::Cow;
use std::fmt;

use k8s_openapi::apimachinery::pkg::api::resource;
use pliantdb_core::units::parse_quantity_milli;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};

/// The pattern that the API server enforces. It matches what [`Quantity::milli`] parses.
const PATTERN: &str = r"^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$";
/// The digits that [`PATTERN`] allows before the decimal point.
const MAX_WHOLE_DIGITS: usize = 15;

/// An amount such as `10Gi`, `500m` or `1.5`. A number deserializes to the same value as its string.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Quantity(pub String);

impl Quantity {
    /// The amount in thousandths of the unit (bytes or CPUs), so that amounts can be compared.
    /// A fraction below a thousandth is rounded up, as Kubernetes does.
    ///
    /// # Errors
    /// If the string is not a valid quantity.
    pub fn milli(&self) -> Result<u128, InvalidQuantity> {
        let whole_digits = self.0.bytes().take_while(u8::is_ascii_digit).count();
        parse_quantity_milli(&self.0)
            .filter(|_| whole_digits <= MAX_WHOLE_DIGITS)
            .ok_or_else(|| InvalidQuantity(self.0.clone()))
    }
}

impl<'de> Deserialize<'de> for Quantity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        resource::Quantity::deserialize(deserializer).map(|quantity| Self(quantity.0))
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<Quantity> for resource::Quantity {
    fn from(quantity: Quantity) -> Self {
        resource::Quantity(quantity.0)
    }
}

impl JsonSchema for Quantity {
    fn schema_name() -> Cow<'static, str> {
        "Quantity".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "string", "pattern": PATTERN, "maxLength": 24})
    }
}

/// The schema of a quantity that may also be a whole number. A CRD has no type for "any number or string".
pub(crate) fn int_or_string_schema() -> Schema {
    json_schema!({"x-kubernetes-int-or-string": true, "pattern": PATTERN, "maxLength": 24, "minimum": 0})
}

/// A string that is not a valid quantity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidQuantity(pub String);

impl fmt::Display for InvalidQuantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "\"{}\" is not a quantity; write a number with an optional unit, such as 10Gi or 500m",
            self.0
        )
    }
}

impl std::error::Error for InvalidQuantity {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_compare_across_units() {
        let milli = |text: &str| Quantity(text.into()).milli().ok();
        assert_eq!(milli("1"), Some(1_000));
        assert_eq!(milli("500m"), Some(500));
        assert_eq!(milli("1.5"), Some(1_500));
        assert_eq!(milli("0.0005"), None);
        assert_eq!(milli("1.5Ki"), Some(1_536_000));
        assert_eq!(milli("1Gi"), milli("1024Mi"));
        assert!(milli("1G") < milli("1Gi"));
        assert_eq!(milli("999999999999999Ei"), Some(999_999_999_999_999_000 << 60));
    }

    #[test]
    fn number_equals_its_string() {
        let read = |json| serde_json::from_str::<Quantity>(json).expect("a quantity");
        assert_eq!(read("2"), read("\"2\""));
        assert_eq!(read("134217728").milli(), read("\"128Mi\"").milli());
    }

    #[test]
    fn invalid_quantity_is_quoted_in_the_error() {
        for text in [
            "",
            "Gi",
            "1 Gi",
            "-1",
            "1.",
            ".5",
            "1e3",
            "1gb",
            "1KiB",
            "٣",
            "1234567890123456",
        ] {
            let error = Quantity(text.into()).milli().expect_err(text);
            assert!(error.to_string().contains(&format!("\"{text}\"")), "{error}");
        }
    }
}
