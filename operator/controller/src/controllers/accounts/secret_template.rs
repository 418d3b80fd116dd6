//! The further keys of a user's Secret. Pure.

use std::collections::BTreeMap;

use pliant_crds::SecretTemplate;

use crate::runtime::connection::NotReady;

const STANDARD_KEYS: [&str; 7] = [
    "url",
    "websocket-url",
    "quic-url",
    "ca.crt",
    "username",
    "token",
    "database-prefix",
];

/// Replaces each `$(KEY)` for which `value` has a result.
fn expand(template: &str, mut value: impl FnMut(&str) -> Option<String>) -> String {
    let mut parts = template.split("$(");
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let replaced = part
            .split_once(')')
            .and_then(|(key, rest)| Some(value(key)? + rest));
        expanded += &replaced.unwrap_or_else(|| format!("$({part}"));
    }
    expanded
}

/// Adds the keys of `template` to the standard ones. A standard key that the Secret lacks stands for an empty string.
pub(super) fn extend(data: &mut BTreeMap<String, Vec<u8>>, template: &SecretTemplate) {
    let value = |key: &str| {
        let found = data
            .get(key)
            .map(|value| String::from_utf8_lossy(value).into_owned());
        STANDARD_KEYS.contains(&key).then(|| found.unwrap_or_default())
    };
    let further = template
        .data
        .iter()
        .filter(|(key, _)| !STANDARD_KEYS.contains(&key.as_str()));
    let further = Vec::from_iter(further.map(|(key, text)| (key.clone(), expand(text, value).into_bytes())));
    data.extend(further);
}

pub(super) fn check(template: Option<&SecretTemplate>) -> Result<(), NotReady> {
    for (key, text) in template.iter().flat_map(|template| &template.data) {
        let mut problem = STANDARD_KEYS
            .contains(&key.as_str())
            .then(|| "it is a standard key; choose another".to_owned());
        expand(text, |name| {
            if !STANDARD_KEYS.contains(&name) {
                problem = Some(format!("$({name}) is unknown; use {}", STANDARD_KEYS.join(", ")));
            }
            None
        });
        if let Some(problem) = problem {
            return Err((
                "InvalidSpec",
                format!("spec.secretTemplate.data.{key}: {problem}"),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_keys_quote_standard_ones_and_never_replace_them() {
        for (key, text, expected, is_valid) in [
            (
                "A",
                "$(url)/v1/$(database-prefix)shop $(",
                "u$(token)/v1/shop $(",
                true,
            ),
            ("A", "$(host)", "$(host)", false),
            ("url", "other", "u$(token)", false),
        ] {
            let template = SecretTemplate {
                data: [(key.to_owned(), text.to_owned())].into(),
                ..SecretTemplate::default()
            };
            let mut data = BTreeMap::from([("url".to_owned(), b"u$(token)".to_vec())]);
            extend(&mut data, &template);
            assert_eq!(
                (&data[key][..], check(Some(&template)).is_ok()),
                (expected.as_bytes(), is_valid)
            );
        }
    }
}
