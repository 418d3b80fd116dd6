//! The settings that identify a caller: JWT claims and trusted proxies.
//!
//! They have their own types, because a new field in `Inputs` or `Settings` would break programs that construct those.

use std::collections::BTreeMap;
use std::net::IpAddr;

use axum::http::Uri;
use clap::Args;
use ipnet::IpNet;
use pliantdb_core::RoleName;

use super::{ConfigError, Settings, invalid_value};

/// The JWT claim and proxy settings before validation. All are optional.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[non_exhaustive]
pub struct IdentityInputs {
    /// The JWT claim that holds the audience, such as client_id [default: aud]
    #[arg(long, env = "PLIANT_JWT_AUDIENCE_CLAIM", value_name = "CLAIM")]
    pub jwt_audience_claim: Option<String>,

    /// The JWT claim that holds a role or a list of roles, such as realm_access.roles [default: roles]
    #[arg(long, env = "PLIANT_JWT_ROLES_CLAIM", value_name = "CLAIM")]
    pub jwt_roles_claim: Option<String>,

    /// The role that each of the provider's roles stands for, such as '{ops: administrator}'. The provider's roles never
    /// grant administrator, writer or reader without an entry here [default: none]
    #[arg(long, env = "PLIANT_JWT_ROLE_MAPPING", value_name = "MAPPING", value_parser = parse_mapping)]
    pub jwt_role_mapping: Option<BTreeMap<String, String>>,

    /// The roles that every accepted JWT has in addition to its own [default: none]
    #[arg(
        long,
        env = "PLIANT_JWT_DEFAULT_ROLES",
        value_name = "ROLE,…",
        value_delimiter = ','
    )]
    pub jwt_default_roles: Option<Vec<String>>,

    /// The claims that a JWT must have, with their values, such as '{token_use: access}' [default: none]
    #[arg(long, env = "PLIANT_JWT_REQUIRED_CLAIMS", value_name = "MAPPING", value_parser = parse_mapping)]
    pub jwt_required_claims: Option<BTreeMap<String, String>>,

    /// The IP addresses or CIDR ranges of the proxies whose X-Forwarded-For header names the client [default: none]
    #[arg(
        long,
        env = "PLIANT_TRUSTED_PROXIES",
        value_name = "CIDR,…",
        value_delimiter = ','
    )]
    pub trusted_proxies: Option<Vec<String>>,
}

/// The validated [`IdentityInputs`], for [`crate::Builder::identity`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdentitySettings {
    pub(crate) claims: ClaimSettings,
    pub(crate) trusted_proxies: Vec<IpNet>,
}

/// How to interpret a JWT's claims.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClaimSettings {
    pub(crate) audience_claim: Option<String>,
    pub(crate) roles_claim: Option<String>,
    pub(crate) role_mapping: BTreeMap<String, RoleName>,
    pub(crate) default_roles: Vec<RoleName>,
    pub(crate) required: BTreeMap<String, String>,
}

impl IdentityInputs {
    /// Fills unset settings from `other`.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            jwt_audience_claim: self.jwt_audience_claim.or(other.jwt_audience_claim),
            jwt_roles_claim: self.jwt_roles_claim.or(other.jwt_roles_claim),
            jwt_role_mapping: self.jwt_role_mapping.or(other.jwt_role_mapping),
            jwt_default_roles: self.jwt_default_roles.or(other.jwt_default_roles),
            jwt_required_claims: self.jwt_required_claims.or(other.jwt_required_claims),
            trusted_proxies: self.trusted_proxies.or(other.trusted_proxies),
        }
    }

    pub(super) fn check(self, settings: &Settings) -> Result<IdentitySettings, ConfigError> {
        for (given, is_set) in [
            ("jwtAudienceClaim", self.jwt_audience_claim.is_some()),
            ("jwtRolesClaim", self.jwt_roles_claim.is_some()),
            ("jwtRoleMapping", self.jwt_role_mapping.is_some()),
            ("jwtDefaultRoles", self.jwt_default_roles.is_some()),
            ("jwtRequiredClaims", self.jwt_required_claims.is_some()),
        ] {
            if is_set && settings.jwt_audience.is_none() {
                return Err(ConfigError::Half {
                    given,
                    missing: "jwtAudience",
                });
            }
        }
        let required = self.jwt_required_claims.unwrap_or_default();
        check_claims("jwtAudienceClaim", self.jwt_audience_claim.iter())?;
        check_claims("jwtRolesClaim", self.jwt_roles_claim.iter())?;
        check_claims("a claim of jwtRequiredClaims", required.keys())?;
        let mapping = self.jwt_role_mapping.into_iter().flatten();
        let roles = self.jwt_default_roles.iter().flatten();
        let proxies = self.trusted_proxies.iter().flatten();
        Ok(IdentitySettings {
            claims: ClaimSettings {
                audience_claim: self.jwt_audience_claim,
                roles_claim: self.jwt_roles_claim,
                role_mapping: mapping
                    .map(|(name, role)| Ok((name, parse_role("a role of jwtRoleMapping", &role)?)))
                    .collect::<Result<_, ConfigError>>()?,
                default_roles: roles
                    .map(|role| parse_role("jwtDefaultRoles", role.trim()))
                    .collect::<Result<_, _>>()?,
                required,
            },
            trusted_proxies: proxies
                .map(|proxy| parse_proxy(proxy.trim()))
                .collect::<Result<_, _>>()?,
        })
    }
}

/// JWTs need an audience, a source of keys, and an issuer, because a provider's tenants can share keys.
pub(crate) fn check_provider(settings: &Settings) -> Result<(), ConfigError> {
    let incomplete = |given, missing| Err(ConfigError::Half { given, missing });
    match (&settings.jwks_file, &settings.jwt_issuer, &settings.jwt_audience) {
        (Some(_), _, None) => incomplete("jwksFile", "jwtAudience"),
        (None, Some(_), None) => incomplete("jwtIssuer", "jwtAudience"),
        (_, None, Some(_)) => incomplete("jwtAudience", "jwtIssuer"),
        (None, Some(issuer), Some(_)) if !is_discoverable(issuer) => {
            // The user information and the query may hold credentials.
            let shown = issuer.rsplit('@').next().unwrap_or_default();
            let shown = shown.split('?').next().unwrap_or_default();
            let hint = "use the provider's https:// URL without credentials or a query, or also set jwksFile";
            Err(invalid_value("jwtIssuer", shown, hint))
        }
        _ => Ok(()),
    }
}

fn is_discoverable(issuer: &str) -> bool {
    let is_http = |url: Uri| matches!(url.scheme_str(), Some("http" | "https"));
    !issuer.contains(['@', '?', '#']) && issuer.parse::<Uri>().is_ok_and(is_http)
}

fn check_claims<'a>(
    setting: &'static str,
    mut paths: impl Iterator<Item = &'a String>,
) -> Result<(), ConfigError> {
    let hint = "use a claim's name, or a path such as realm_access.roles";
    match paths.find(|path| path.split('.').any(str::is_empty)) {
        Some(path) => Err(invalid_value(setting, &format!("{path:?}"), hint)),
        None => Ok(()),
    }
}

/// A mapping, because a claim's value can contain any delimiter.
fn parse_mapping(text: &str) -> Result<BTreeMap<String, String>, &'static str> {
    let mapping = serde_saphyr::from_str::<BTreeMap<String, String>>(text).ok();
    mapping
        .filter(|_| text.trim_start().starts_with('{'))
        .ok_or("use a mapping with one value per name, such as '{name: value, other: value}'")
}

fn parse_role(setting: &'static str, text: &str) -> Result<RoleName, ConfigError> {
    text.parse()
        .map_err(|_| invalid_value(setting, text, "use the name of a role, such as customer"))
}

fn parse_proxy(text: &str) -> Result<IpNet, ConfigError> {
    let address = text
        .parse::<IpAddr>()
        .map(|address| IpNet::from(address.to_canonical()));
    let hint = match address.or_else(|_| text.parse::<IpNet>()) {
        Ok(range) if range.prefix_len() > 0 => return Ok(range),
        Ok(_) => "list only the proxies, because this range lets every client choose its address",
        Err(_) => "use an IP address or a CIDR range, such as 192.0.2.0/24",
    };
    Err(invalid_value("trustedProxies", text, hint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Inputs;

    const PROVIDER: &str = "jwtIssuer: https://login.test/\njwtAudience: us\n";

    fn load(given: IdentityInputs, text: &str) -> Result<IdentitySettings, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let loaded = Settings::load_with_identity(Inputs::default(), given, Some(file.path()));
        loaded
            .map(|(_, identity)| identity)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn reads_every_key_and_prefers_flags() {
        let file = "
            jwtAudienceClaim: client_id
            jwtIssuer: https://login.test/
            jwtRolesClaim: cognito:groups
            jwtAudience: us
            listen: 0.0.0.0:1
            jwtRoleMapping: {/ops: writer}
            jwtDefaultRoles: [reader]
            jwtRequiredClaims: {verified: true, group: 'cn=a,dc=b'}
            trustedProxies: [192.0.2.1, '2001:db8::/32']
        ";
        let mut expected = IdentitySettings {
            claims: ClaimSettings {
                audience_claim: Some("client_id".to_owned()),
                roles_claim: Some("cognito:groups".to_owned()),
                role_mapping: [("/ops".to_owned(), "writer".parse().unwrap())].into(),
                default_roles: vec!["reader".parse().unwrap()],
                required: parse_mapping(r#"{"group":"cn=a,dc=b","verified":"true"}"#).unwrap(),
            },
            trusted_proxies: vec!["192.0.2.1/32".parse().unwrap(), "2001:db8::/32".parse().unwrap()],
        };
        assert_eq!(load(IdentityInputs::default(), file).unwrap(), expected);
        let given = IdentityInputs {
            jwt_roles_claim: Some("role".to_owned()),
            ..IdentityInputs::default()
        };
        expected.claims.roles_claim = Some("role".to_owned());
        assert_eq!(load(given, file).unwrap(), expected);
    }

    #[test]
    fn errors_name_the_setting_and_the_value() {
        for (provider, line, part) in [
            (
                "",
                "jwtRequiredClaims: {a: b}",
                "jwtRequiredClaims is set and jwtAudience is not",
            ),
            ("", "jwtAudience: us", "jwtIssuer is not"),
            (PROVIDER, "jwtRoleMapping: {a: b c}", "jwtRoleMapping is b c"),
            ("", "{jwtAudience: us, jwtIssuer: them}", "jwtIssuer is them"),
            (
                "",
                "{jwtAudience: us, jwtIssuer: 'https://a:secret@b.test'}",
                "jwtIssuer is b.test",
            ),
            ("", "trustedProxies: [ingress]", "trustedProxies is ingress"),
            ("", "trustedProxies: [0.0.0.0/0]", "every client"),
            ("", "trustedProxy: []", "trustedProxies"),
            (PROVIDER, "jwtRolesClaim: .roles", "jwtRolesClaim is \".roles\""),
            (PROVIDER, "jwtDefaultRoles: [a b]", "jwtDefaultRoles is a b"),
            (
                PROVIDER,
                "jwtRequiredClaims: {a: b}\njwtRequiredClaims: {c: d}",
                "duplicate",
            ),
        ] {
            let error = load(IdentityInputs::default(), &format!("{provider}{line}")).unwrap_err();
            assert!(error.contains(part), "{line}: {error}");
        }
        for text in ["", "a=b", "{a: [b]}"] {
            assert!(parse_mapping(text).is_err(), "{text}");
        }
    }

    #[test]
    fn plain_load_refuses_to_drop_a_required_claim() {
        let error =
            crate::config::tests::load(&format!("{PROVIDER}jwtRequiredClaims: {{a: b}}")).unwrap_err();
        assert!(error.contains("load_with_identity"), "{error}");
    }
}
