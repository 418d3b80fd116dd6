//! The command line of nodes, servers and workers.

use std::collections::BTreeMap;

use super::ValidCluster;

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
