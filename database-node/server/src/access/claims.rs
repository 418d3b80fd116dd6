//! Checks the claims of a JWT whose signature is valid, and finds its roles. Pure.

use std::collections::BTreeMap;

use pliantdb_core::RoleName;
use pliantdb_core::access::{administrator, reader, writer};
use serde_json::{Map, Value};

use crate::config::ClaimSettings;

/// The tolerated clock skew, in seconds.
pub(super) const LEEWAY_S: u64 = 60;

#[derive(Debug)]
pub(super) struct Claims {
    pub(super) sub: String,
    /// The expiry, in seconds since the Unix epoch. It may have a fraction (RFC 7519, section 2).
    exp: f64,
    pub(super) roles: Vec<RoleName>,
    /// For row rules.
    pub(super) others: Map<String, Value>,
}

impl Claims {
    /// The error is the reason to give to the client, so it omits the expected values.
    pub(super) fn check(
        mut payload: Map<String, Value>,
        audience: &str,
        settings: &ClaimSettings,
    ) -> Result<Self, String> {
        let audience_claim = settings.audience_claim.as_deref().unwrap_or("aud");
        require(&payload, audience_claim, audience, "jwtAudience")?;
        for (path, expected) in &settings.required {
            require(&payload, path, expected, "jwtRequiredClaims")?;
        }
        let roles_claim = settings.roles_claim.as_deref().unwrap_or("roles");
        let mut roles = roles(&payload, roles_claim, &settings.role_mapping)?;
        for role in &settings.default_roles {
            if !roles.contains(role) {
                roles.push(role.clone());
            }
        }
        // Row rules read it as `user.roles`.
        if roles_claim == "roles" {
            payload.remove("roles");
        }
        let sub = match payload.remove("sub") {
            None => String::new(),
            Some(Value::String(sub)) => sub,
            Some(_) => return Err("its claim \"sub\" is not a string".to_owned()),
        };
        let exp = payload.remove("exp").and_then(|exp| exp.as_f64());
        Ok(Self {
            sub,
            exp: exp.ok_or("its claim \"exp\" is not a number")?,
            roles,
            others: payload,
        })
    }

    pub(super) fn without_expiry(sub: String, roles: &[RoleName], others: Map<String, Value>) -> Self {
        Self {
            sub,
            exp: f64::INFINITY,
            roles: roles.to_vec(),
            others,
        }
    }

    /// Whether the token is unexpired at `now_s`, in seconds since the Unix epoch.
    pub(super) fn is_valid_at(&self, now_s: u64) -> bool {
        (now_s.saturating_sub(LEEWAY_S) as f64) < self.exp
    }
}

/// Resolves a dotted path. Names can contain dots too, so the longest name wins at each level.
fn find<'a>(object: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    object.get(path).or_else(|| {
        let mut dots = path.rmatch_indices('.');
        let (member, rest) = dots.find_map(|(at, _)| Some((object.get(&path[..at])?, &path[at + 1..])))?;
        find(member.as_object()?, rest)
    })
}

/// A claim's single value, or the members of its list.
fn values<'a>(payload: &'a Map<String, Value>, path: &str) -> &'a [Value] {
    match find(payload, path) {
        None | Some(Value::Null) => &[],
        Some(Value::Array(members)) => members.as_slice(),
        Some(value) => std::slice::from_ref(value),
    }
}

fn require(payload: &Map<String, Value>, path: &str, expected: &str, setting: &str) -> Result<(), String> {
    let is_expected = |value: &Value| match value {
        Value::String(text) => text == expected,
        Value::Bool(_) | Value::Number(_) => expected.parse::<Value>().is_ok_and(|parsed| parsed == *value),
        _ => false,
    };
    match values(payload, path) {
        [] => Err(format!("it lacks the claim {path:?}, which {setting} needs")),
        found if found.iter().any(is_expected) => Ok(()),
        _ => Err(format!("its claim {path:?} does not match {setting}")),
    }
}

/// The provider's names may be meant for other services. Without a mapping, this therefore ignores those that are not valid role
/// names, and those of the built-in roles, which cover the whole server.
fn roles(
    payload: &Map<String, Value>,
    path: &str,
    mapping: &BTreeMap<String, RoleName>,
) -> Result<Vec<RoleName>, String> {
    let names: Option<Vec<&str>> = values(payload, path).iter().map(Value::as_str).collect();
    let names = names.ok_or_else(|| {
        format!("its claim {path:?} is not a string or a list of strings; check jwtRolesClaim")
    })?;
    let built_in = [administrator(), writer(), reader()];
    let role = |name: &str| match mapping.get(name) {
        Some(role) => Some(role.clone()),
        None => name.parse().ok().filter(|role| !built_in.contains(role)),
    };
    Ok(names.into_iter().filter_map(role).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the roles, separated by commas.
    fn check(mut payload: Value, settings: &ClaimSettings) -> Result<String, String> {
        payload["exp"] = json!(1);
        let claims = Claims::check(serde_json::from_value(payload).unwrap(), "us", settings)?;
        Ok(Vec::from_iter(claims.roles.iter().map(ToString::to_string)).join(","))
    }

    #[test]
    fn roles_come_from_any_claim_and_from_the_defaults() {
        let payload = json!({
            "aud": ["them", "us"], "roles": null, "role": "a", "title": "former administrator",
            "realm_access": {"roles": ["base", "b"]}, "cognito:groups": ["c"],
            "https://example.com/roles": ["d"], "clients": {"my": {}, "my.app": {"roles": ["e"]}},
        });
        let roles_at = |path: &str| {
            let settings = ClaimSettings {
                roles_claim: Some(path.to_owned()),
                default_roles: vec!["base".parse().unwrap()],
                ..ClaimSettings::default()
            };
            check(payload.clone(), &settings)
        };
        for (path, expected) in [
            ("role", "a,base"),
            ("realm_access.roles", "base,b"),
            ("cognito:groups", "c,base"),
            ("https://example.com/roles", "d,base"),
            ("clients.my.app.roles", "e,base"),
            ("roles", "base"),
            ("role.missing", "base"),
            ("title", "base"),
        ] {
            assert_eq!(roles_at(path).unwrap(), expected, "{path}");
        }
        assert!(roles_at("realm_access").unwrap_err().contains("jwtRolesClaim"));
    }

    #[test]
    fn audience_and_every_required_claim_must_match() {
        let required = json!({"is_anonymous": "false", "org.id": "7", "groups": "staff", "sub": "ada"});
        let settings = ClaimSettings {
            audience_claim: Some("client_id".to_owned()),
            required: serde_json::from_value(required).unwrap(),
            ..ClaimSettings::default()
        };
        let valid = json!({
            "client_id": "us", "is_anonymous": false, "org": {"id": 7}, "groups": ["a", "staff"], "sub": "ada",
        });
        assert_eq!(check(valid.clone(), &settings), Ok(String::new()));
        for claim in valid.as_object().unwrap().keys() {
            let mut payload = valid.clone();
            payload["aud"] = json!("us");
            for wrong in [
                json!(null),
                json!(true),
                json!("staffer"),
                json!([]),
                json!({"id": 8}),
            ] {
                payload[claim] = wrong;
                let error = check(payload.clone(), &settings).unwrap_err();
                assert!(error.contains(claim.as_str()), "{error}");
            }
            payload.as_object_mut().unwrap().remove(claim);
            assert!(check(payload, &settings).unwrap_err().contains("lacks"));
        }
    }
}
