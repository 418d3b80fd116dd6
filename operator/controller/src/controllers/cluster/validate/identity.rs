//! Refuses the values of `spec.jwt` and `spec.trustedProxies` with which a node would not start.

use std::net::IpAddr;

use hyper::Uri;
use ipnet::IpNet;
use pliant_crds::PliantClusterSpec;
use pliantdb_core::RoleName;

use super::{Errors, FieldError};

pub(super) fn check(spec: &PliantClusterSpec, errors: &mut Errors) {
    for (index, proxy) in spec.trusted_proxies.iter().enumerate() {
        let is_valid = proxy.parse::<IpAddr>().is_ok()
            || proxy.parse::<IpNet>().is_ok_and(|range| range.prefix_len() > 0);
        errors.check(&format!("spec.trustedProxies[{index}]"), is_valid, || {
            format!("{proxy:?} must be an IP address, or a CIDR range other than /0")
        });
    }
    let Some(jwt) = &spec.jwt else { return };
    let has_keys = jwt.jwks_url.is_some() || jwt.issuer.as_deref().is_some_and(is_discoverable);
    errors.check("spec.jwt.issuer", has_keys, || {
        "must be the provider's URL without credentials or a query, unless jwksUrl is set".to_owned()
    });
    for (index, role) in jwt.default_roles.iter().enumerate() {
        if let Err(error) = role.parse::<RoleName>() {
            errors.add(&format!("spec.jwt.defaultRoles[{index}]"), error.to_string());
        }
    }
    for (name, role) in &jwt.role_mapping {
        if let Err(error) = role.parse::<RoleName>() {
            errors.add(&format!("spec.jwt.roleMapping[{name}]"), error.to_string());
        }
    }
    let audience = jwt
        .audience_claim
        .iter()
        .map(|path| ("spec.jwt.audienceClaim", path));
    let roles = jwt.roles_claim.iter().map(|path| ("spec.jwt.rolesClaim", path));
    let required = jwt
        .required_claims
        .keys()
        .map(|path| ("spec.jwt.requiredClaims", path));
    for (field, path) in audience.chain(roles).chain(required) {
        errors.check(field, !path.split('.').any(str::is_empty), || {
            format!("{path:?} must be a claim's name, or a path such as realm_access.roles")
        });
    }
}

/// A stored spec may lack the issuer. Its nodes keep their release, and the operator still manages them.
pub(super) fn missing_issuer(spec: &PliantClusterSpec) -> Option<FieldError> {
    let is_missing = spec.jwt.as_ref().is_some_and(|jwt| jwt.issuer.is_none());
    is_missing.then(|| FieldError {
        field: "spec.jwt.issuer".to_owned(),
        problem: "is missing, and current nodes do not start without it; set it to the iss claim of your tokens. Until then, \
                  the nodes keep their image and settings"
            .to_owned(),
    })
}

fn is_discoverable(issuer: &str) -> bool {
    let is_http = |url: Uri| matches!(url.scheme_str(), Some("http" | "https"));
    !issuer.contains(['@', '?', '#']) && issuer.parse::<Uri>().is_ok_and(is_http)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn errors_name_each_invalid_field() {
        let spec = json!({
            "storage": {"size": "1Gi"},
            "trustedProxies": ["192.0.2.1", "2001:db8::/32", "192.0.2.0/33", "::/0"],
            "jwt": {
                "audience": "a", "issuer": "them", "defaultRoles": ["a b"], "roleMapping": {"a b": "c d"},
                "requiredClaims": {"a.": "b"},
            },
        });
        let spec: PliantClusterSpec = serde_json::from_value(spec).expect("a spec");
        let mut errors = Errors::default();
        check(&spec, &mut errors);
        assert_eq!(
            Vec::from_iter(errors.0.iter().map(|error| error.field.as_str())),
            [
                "spec.trustedProxies[2]",
                "spec.trustedProxies[3]",
                "spec.jwt.issuer",
                "spec.jwt.defaultRoles[0]",
                "spec.jwt.roleMapping[a b]",
                "spec.jwt.requiredClaims"
            ]
        );
    }
}
