//! The controller of `PliantUser`.
//!
//! The credential is an API key and not a password, because a user can have several keys. A rotation adds the new key,
//! writes the Secret, and revokes the other keys after the grace period.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::Action;
use pliant_crds::{AccountDeletionPolicy, PliantCluster, PliantUser, PliantUserStatus};
use pliantdb_core::UserName;
use serde_json::json;

use super::secret::{self, IssuedKey};
use super::{Blocked, conclude, parse, prepare};
use crate::cluster::connection::Connection;
use crate::cluster::context::Context;
use crate::cluster::controller::KindContext;
use crate::cluster::error::Error;
use crate::cluster::ownership::Manager;
use crate::cluster::resources::{self, has_elapsed};
use crate::cluster::{build, names};
use crate::metrics::Verb;

/// Distinguishes the operator's API keys from others of the same user.
const KEY_PREFIX: &str = "pliant-operator.";

pub(super) async fn reconcile(
    cached: Arc<PliantUser>,
    context: Arc<KindContext<PliantUser>>,
) -> Result<Action, Error> {
    let Some(user) = resources::read::<PliantUser>(&context.shared, &*cached, &cached.name_any()).await?
    else {
        return Ok(Action::await_change());
    };
    let (before, outcome) = (
        user.status.clone().unwrap_or_default(),
        apply(&context, &user).await,
    );
    let Some((ready, requeue)) = conclude(&user, &before.conditions, &outcome) else {
        return Ok(Action::await_change());
    };
    let issued_at = outcome.ok();
    let status = PliantUserStatus {
        observed_generation: user.metadata.generation,
        conditions: vec![ready],
        secret_name: issued_at.map(|_| user.secret_name()).or(before.secret_name),
        key_issued_at: issued_at.map(Time).or(before.key_issued_at),
    };
    resources::write_status(&context.shared, &user, user.status.as_ref(), &status).await?;
    Ok(Action::requeue(requeue))
}

/// Returns when the current key was issued.
async fn apply(context: &KindContext<PliantUser>, user: &PliantUser) -> Result<Timestamp, Blocked> {
    if user.metadata.deletion_timestamp.is_some()
        && user.spec.deletion_policy == AccountDeletionPolicy::Retain
    {
        release_secret(&context.shared, user).await?;
    }
    let (cluster, Connection { client, node, .. }) =
        prepare(context, user, user.spec.deletion_policy, "users").await?;
    let (context, rotation, now) = (&*context.shared, &user.spec.rotation, resources::now());
    let name: UserName = parse("name", user.subject().1)?;
    let roles: BTreeSet<_> = user
        .spec
        .roles
        .iter()
        .map(|role| parse("roles", role))
        .collect::<Result<_, _>>()?;
    secret::check_rotation(rotation)?;
    let live = resources::read::<Secret>(context, user, &user.secret_name()).await?;
    secret::check_owner(user, live.as_ref())?;
    let authority = authority(context, &cluster).await?;

    if !client
        .users(&node)
        .await?
        .iter()
        .any(|live| live.name == name && live.roles == roles)
    {
        client.set_user(&node, &name, &roles).await?;
    }
    let keys = client
        .api_keys(&node)
        .await?
        .into_iter()
        .filter(|key| key.user.as_ref() == Some(&name));
    let keys: Vec<_> = keys
        .map(|key| key.name.to_string())
        .filter(|key| key.starts_with(KEY_PREFIX))
        .collect();
    let current = live
        .as_ref()
        .and_then(IssuedKey::read)
        .filter(|key| key.is_current(rotation, &keys, now));
    let is_new = current.is_none();
    let key = match current {
        Some(key) => key,
        None => {
            let key_name = format!("{KEY_PREFIX}{:016x}", rand::random::<u64>());
            IssuedKey {
                token: client.create_api_key(&node, &key_name, &name).await?,
                name: key_name,
                issued_at: now,
                revision: rotation.revision,
            }
        }
    };
    let urls = build::client_urls(&cluster, &context.settings.cluster_domain);
    let desired = secret::build(user, &key, urls, authority);
    if !live.is_some_and(|live| secret::matches(&live, &desired)) {
        let written = write(context, &desired).await;
        if written.is_err() && is_new {
            // Otherwise every retry would leave a key behind.
            client.delete_account(&node, "keys", &key.name).await?;
        }
        written?;
    }
    if has_elapsed(&rotation.grace_period, key.issued_at, now) {
        for old in keys.iter().filter(|old| **old != key.name) {
            client.delete_account(&node, "keys", old).await?;
        }
    }
    Ok(key.issued_at)
}

/// Keeps the Secret from being garbage-collected, if the policy changed to `Retain` during the deletion.
async fn release_secret(context: &Context, user: &PliantUser) -> Result<(), Error> {
    let name = user.secret_name();
    let owner = json!({"$patch": "delete", "uid": user.uid()});
    let patch = Patch::Strategic(json!({"metadata": {"ownerReferences": [owner]}}));
    let is_owned = |secret: Secret| {
        secret
            .owner_references()
            .iter()
            .any(|owner| Some(&owner.uid) == user.metadata.uid.as_ref())
    };
    if resources::read::<Secret>(context, user, &name)
        .await?
        .is_some_and(is_owned)
    {
        context.metrics.record_write(Verb::Patch, "Secret");
        let api = context.api::<Secret>(&user.namespace().unwrap_or_default());
        let patched = api.patch(&name, &PatchParams::default(), &patch).await;
        patched.map_err(Error::api(format!("release the Secret {name}")))?;
    }
    Ok(())
}

/// The CA of the certificate that the cluster presents to clients, if its Secret has one.
async fn authority(context: &Context, cluster: &PliantCluster) -> Result<Option<Vec<u8>>, Error> {
    let Some(tls) = &cluster.spec.tls else {
        return Ok(None);
    };
    let name = tls
        .secret_name
        .clone()
        .unwrap_or_else(|| names::client_certificate(&cluster.name_any()));
    let certificate = resources::read::<Secret>(context, cluster, &name).await?;
    Ok(certificate.and_then(|secret| Some(secret.data?.remove("ca.crt")?.0)))
}

async fn write(context: &Context, secret: &Secret) -> Result<(), Error> {
    let (name, params) = (
        secret.name_any(),
        PatchParams::apply(names::FIELD_MANAGER).force(),
    );
    context.metrics.record_write(Verb::Patch, "Secret");
    let api = context.api::<Secret>(&secret.namespace().unwrap_or_default());
    let written = api.patch(&name, &params, &Patch::Apply(secret)).await;
    written
        .map(drop)
        .map_err(Error::api(format!("write the Secret {name}")))
}
