//! Kubernetes objects that the CRD stores without a schema.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// An object such as a container, whose schema would multiply the size of the CRD.
///
/// The API server accepts any content here. It stays untyped until [`RawObject::parse`], because one resource that fails
/// to deserialize would stop the operator's watch of all others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RawObject(pub BTreeMap<String, Value>);

impl RawObject {
    /// Converts the object to its Kubernetes type.
    ///
    /// # Errors
    /// When a field is unknown or has the wrong type.
    pub fn parse<T: DeserializeOwned + Serialize>(&self) -> Result<T, String> {
        let given = Value::Object(self.0.clone().into_iter().collect());
        let parsed = T::deserialize(&given).map_err(|error| {
            let is_invalid = |(name, value): &(&String, &Value)| {
                T::deserialize(serde_json::json!({ name.as_str(): value })).is_err()
            };
            match self.0.iter().find(is_invalid) {
                Some((name, _)) => format!("the field \"{name}\" has an {error}"),
                None => error.to_string(),
            }
        })?;
        // The Kubernetes types drop unknown fields silently.
        let known = serde_json::to_value(&parsed).map_err(|error| error.to_string())?;
        match dropped_field(&given, &known) {
            Some(path) => Err(format!(
                "unknown field \"{}\"; correct or remove it",
                path.trim_start_matches('.')
            )),
            None => Ok(parsed),
        }
    }
}

/// The path of the first field of `given` that `known` lacks.
fn dropped_field(given: &Value, known: &Value) -> Option<String> {
    match given {
        Value::Null => None,
        _ if known.is_null() => Some(String::new()),
        Value::Object(fields) => fields
            .iter()
            .find_map(|(name, value)| Some(format!(".{name}{}", dropped_field(value, &known[name])?))),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .find_map(|(index, item)| Some(format!("[{index}]{}", dropped_field(item, &known[index])?))),
        _ => None,
    }
}

impl JsonSchema for RawObject {
    fn schema_name() -> Cow<'static, str> {
        "RawObject".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Container;
    use serde_json::json;

    fn parse(container: Value) -> Result<Container, String> {
        RawObject::deserialize(container).expect("an object").parse()
    }

    #[test]
    fn valid_container_is_parsed() {
        let container = json!({"name": "a", "args": [], "tty": null, "resources": {"limits": {"cpu": 0.5}}});
        assert_eq!(parse(container).expect("valid").name, "a");
    }

    #[test]
    fn errors_name_the_field() {
        let unknown = parse(json!({"name": "a", "env": [{"name": "A"}, {"name": "B", "vaule": "1"}]}));
        assert!(unknown.expect_err("a typo").contains("\"env[1].vaule\""));
        let mistyped = parse(json!({"name": "a", "command": "sleep"})).expect_err("not a list");
        assert!(mistyped.contains("\"command\" has an invalid type"), "{mistyped}");
    }
}
