//! Validation of maps that become labels and annotations.

use kube::core::Rule;
use serde_json::{Value, json};

/// Requires the keys that Kubernetes accepts.
pub(crate) fn valid_keys() -> Rule {
    let name = "[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?";
    let part = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
    Rule::new(format!("self.all(key, size(key) <= 253 && key.matches('^({part}([.]{part})*/)?{name}$'))"))
        .message("a key must be a name of up to 63 letters, digits and -_. with an optional prefix, such as example.com/team")
}

/// The schema of a label's value.
pub(crate) fn label_value() -> Value {
    json!({"type": "string", "maxLength": 63, "pattern": "^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$"})
}
