//! The admin token, which is generated once and never changed or logged.

use k8s_openapi::api::core::v1::Secret;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;

use crate::controllers::cluster::build::{TOKEN_KEY, admin_secret};
use crate::controllers::cluster::validate::ValidCluster;
use crate::metrics::Verb;
use crate::runtime::apply::check_owner;
use crate::runtime::context::Context;
use crate::runtime::error::{Error, is_conflict};
use crate::runtime::{inheritance, names};

/// Ensures that the admin Secret has a token. `live` is the Secret as last read. An existing token is kept, regardless
/// of who created it.
///
/// # Errors
/// If a request fails or conflicts, or the Secret is a service account token, or it has another owner and no token.
pub async fn ensure(context: &Context, cluster: &ValidCluster, live: Option<&Secret>) -> Result<(), Error> {
    let name = names::admin_secret(&cluster.name);
    let api = context.api::<Secret>(&cluster.namespace);
    let Some(live) = live else {
        context.metrics.record_write(Verb::Create, "Secret");
        return match api
            .create(&PostParams::default(), &admin_secret(cluster, random_token()))
            .await
        {
            Ok(_) => Ok(()),
            // Another writer created the Secret first, and its token wins.
            Err(error) if is_conflict(&error) => Ok(()),
            Err(error) => Err(Error::api(format!("create the Secret {name}"))(error)),
        };
    };
    // Such a Secret also has a `token` key, but that is a Kubernetes credential.
    if live.type_.as_deref() == Some("kubernetes.io/service-account-token") {
        let kind = "Secret".into();
        return Err(Error::NameTaken { kind, name });
    }
    if live
        .data
        .as_ref()
        .and_then(|data| data.get(TOKEN_KEY))
        .is_some_and(|token| !token.0.is_empty())
    {
        return match check_owner(cluster, "Secret", &live.metadata) {
            Ok(()) => inheritance::update(context, live, &cluster.inherited).await,
            Err(_) => Ok(()),
        };
    }
    check_owner(cluster, "Secret", &live.metadata)?;
    context.metrics.record_write(Verb::Patch, "Secret");
    let patch = Patch::Merge(json!({
        "metadata": {"resourceVersion": live.metadata.resource_version},
        "stringData": {TOKEN_KEY: random_token()},
    }));
    api.patch(&name, &PatchParams::default(), &patch)
        .await
        .map_err(Error::api(format!("add a token to the Secret {name}")))?;
    Ok(())
}

/// 256 random bits as 64 hexadecimal digits.
fn random_token() -> String {
    let bytes: [u8; 32] = rand::random();
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
