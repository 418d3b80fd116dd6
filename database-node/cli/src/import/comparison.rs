//! Decides whether a stored document is the result of importing a record.

use pliantdb_import::Fields;
use pliantdb_query::definition::Field;
use serde_json::value::RawValue;

/// Whether two JSON values differ only in layout, in the order of fields, and in the defaults that `declared` adds on a
/// write. Numbers are compared as text, because parsing would round them.
pub(super) fn is_same(stored: &str, record: &str, declared: Option<&Field>) -> bool {
    if stored == record {
        return true;
    }
    if let (Some(Fields(stored)), Some(Fields(record))) = (Fields::of(stored), Fields::of(record)) {
        let is_stored = |name: &str| stored.iter().any(|(other, _)| other == name);
        return record.iter().all(|(name, _)| is_stored(name))
            && stored.iter().all(|(name, value)| {
                let field = declared.and_then(|object| object.fields.get(&**name));
                let written = record.iter().rfind(|(other, _)| other == name);
                let default = || Some(field?.default.as_ref()?.to_string());
                let expected = written.map(|(_, value)| value.get().to_owned()).or_else(default);
                expected.is_some_and(|expected| is_same(value.get(), &expected, field))
            });
    }
    if let (Some(stored), Some(record)) = (members(stored), members(record)) {
        let item = declared.and_then(|array| array.items.as_deref());
        return stored.len() == record.len()
            && (stored.iter().zip(record)).all(|(stored, record)| is_same(stored.get(), record.get(), item));
    }
    let string = |json| serde_json::from_str::<String>(json).ok();
    string(stored).is_some_and(|stored| Some(stored) == string(record))
}

fn members(array: &str) -> Option<Vec<&RawValue>> {
    serde_json::from_str(array).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_layout_order_and_defaults_are_ignored() {
        let declared = r#"{"type": "object", "fields": {"open": {"type": "boolean", "default": true}}}"#;
        let declared: Field = serde_json::from_str(declared).unwrap();
        for (stored, record, expected) in [
            (
                r#"{"a": [1, {"b": "\u00e9"}], "c": 1}"#,
                r#"{"c":1,"a":[1,{"b":"é"}]}"#,
                true,
            ),
            (r#"{"a":1,"open":true}"#, r#"{"a":1}"#, true),
            (r#"{"a":1,"open":false}"#, r#"{"a":1}"#, false),
            (r#"{"a":1,"b":null}"#, r#"{"a":1}"#, false),
            (r#"{"a":1}"#, r#"{"a":1,"b":2}"#, false),
            ("[1,2]", "[1]", false),
            ("1", r#""1""#, false),
            ("12345678901234567890123", "12345678901234567890124", false),
        ] {
            assert_eq!(
                is_same(stored, record, Some(&declared)),
                expected,
                "{stored} {record}"
            );
        }
    }
}
