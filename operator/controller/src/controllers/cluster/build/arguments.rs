//! The command line of nodes, servers and workers.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;

use super::ValidCluster;
use super::pod::CONTAINER;

/// The variables of `spec.jwt`.
pub(super) const JWT_VARIABLES: [&str; 3] = ["PLIANT_JWKS_FILE", "PLIANT_JWT_AUDIENCE", "PLIANT_JWT_ISSUER"];

/// The JWT and proxy settings of a release. The variables belong with the flags: without its flags, a provider's tokens
/// would pass without their required claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentitySettings {
    pub(super) flags: Vec<String>,
    pub(super) variables: Vec<(String, String)>,
}

impl IdentitySettings {
    /// Reads the settings from the nodes' pod template.
    pub fn of(stateful_set: &StatefulSet) -> Option<Self> {
        let pod = stateful_set.spec.as_ref()?.template.spec.as_ref()?;
        let node = pod
            .containers
            .iter()
            .find(|container| container.name == CONTAINER)?;
        let flags = node.args.iter().flatten();
        let flags = flags.filter(|flag| flag.starts_with("--jwt-") || flag.starts_with("--trusted-proxies="));
        let variables = node.env.iter().flatten();
        let variables = variables
            .filter(|variable| JWT_VARIABLES.contains(&variable.name.as_str()))
            .filter_map(|variable| Some((variable.name.clone(), variable.value.clone()?)));
        Some(Self {
            flags: flags.cloned().collect(),
            variables: variables.collect(),
        })
    }
}

/// `serve`, followed by `own` and the claim and proxy settings.
///
/// Those are flags because an older image refuses an unknown flag. It would ignore a variable, and accept tokens that lack
/// a required claim.
pub(super) fn serve(cluster: &ValidCluster, own: &[&str]) -> Vec<String> {
    let list = |items: &[String]| (!items.is_empty()).then(|| items.join(","));
    let mut flags = vec![("trusted-proxies", list(&cluster.trusted_proxies))];
    if let Some(jwt) = &cluster.jwt {
        let mapping = |entries: &BTreeMap<String, String>| {
            (!entries.is_empty()).then(|| serde_json::json!(entries).to_string())
        };
        flags.extend([
            ("jwt-audience-claim", jwt.audience_claim.clone()),
            ("jwt-roles-claim", jwt.roles_claim.clone()),
            ("jwt-role-mapping", mapping(&jwt.role_mapping)),
            ("jwt-default-roles", list(&jwt.default_roles)),
            ("jwt-required-claims", mapping(&jwt.required_claims)),
        ]);
    }
    // The kubelet would expand `$(NAME)`.
    let flags = flags
        .into_iter()
        .filter_map(|(name, value)| Some(format!("--{name}={}", value?.replace('$', "$$"))));
    std::iter::once("serve")
        .chain(own.iter().copied())
        .map(str::to_owned)
        .chain(flags)
        .collect()
}
