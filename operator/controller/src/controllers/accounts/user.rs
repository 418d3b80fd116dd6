//! The controller of `PliantUser`.
//!
//! The credential is an API key and not a password, because a user can have several keys. A rotation adds the new key,
//! writes the Secret, and revokes the other keys after the grace period.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::Action;
use pliant_crds::{PliantCluster, PliantUser, PliantUserStatus};
use pliantdb_core::{RoleName, UserName};

use super::secret::{self, IssuedKey};
use super::{
    Blocked, conclude, confinement, delete, deletes, keys, parse, prepare, release, revocations, role,
    secret_template,
};
use crate::controllers::backup::jobs;
use crate::controllers::cluster::build;
use crate::metrics::Verb;
use crate::runtime::connection::Connection;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::resource_loop::KindContext;
use crate::runtime::{inheritance, names, resource_events, resources};

/// A tool that renames a resource may delete the old one before it creates the new one.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(5);

pub(super) async fn reconcile(
    cached: Arc<PliantUser>,
    context: Arc<KindContext<PliantUser>>,
) -> Result<Action, Error> {
    let Some(user) = resources::read::<PliantUser>(&context.shared, &*cached, &cached.name_any()).await?
    else {
        return Ok(Action::await_change());
    };
    let before = user.status.clone().unwrap_or_default();
    let mut status = before.clone();
    let outcome = apply(&context, &user, &mut status).await;
    let Some((ready, requeue)) = conclude(&user, &before.conditions, &outcome) else {
        return Ok(Action::await_change());
    };
    status.observed_generation = user.metadata.generation;
    status.conditions = vec![ready];
    resources::write_status(&context.shared, &user, user.status.as_ref(), &status).await?;
    resource_events::conditions(&context.shared, &user, &before.conditions, &status.conditions).await;
    Ok(Action::requeue(requeue))
}

/// Records the keys in `status`, also if a later step fails.
async fn apply(
    context: &KindContext<PliantUser>,
    user: &PliantUser,
    status: &mut PliantUserStatus,
) -> Result<(), Blocked> {
    if user.metadata.deletion_timestamp.is_some() {
        if deletes(user, user.spec.deletion_policy) {
            delete_user(&context.shared, user, status).await?;
        }
        return release(&context.shared, user).await;
    }
    let (cluster, connection) = prepare(context, user, user.spec.deletion_policy).await?;
    let context = &*context.shared;
    let name: UserName = parse("name", &user.subject().name)?;
    let secret = resources::read::<Secret>(context, user, &user.secret_name()).await?;
    secret::check_owner(user, secret.as_ref())?;

    // No error in the rest of the spec may keep a leaked key valid, or the application without a new one.
    let account = Account {
        context,
        user,
        connection,
        name,
    };
    let current = account
        .revoke_keys(secret.as_ref().and_then(IssuedKey::read), status)
        .await?;
    let roles = account.set_roles().await;
    if roles.is_err() && user.subject().tenant.is_some() && status.secret_name.is_none() {
        // An existing user of this name would keep its roles.
        return roles;
    }
    let written = account.write_secret(&cluster, secret, current, status).await;
    roles.and(written)?;
    secret_template::check(user.spec.secret_template.as_ref())?;
    Ok(secret::check_rotation(&user.spec.rotation)?)
}

/// The Secret has no owner reference, because the garbage collector would not leave it to a renamed resource.
async fn delete_user(context: &Context, user: &PliantUser, status: &PliantUserStatus) -> Result<(), Blocked> {
    let deleted_at = user.metadata.deletion_timestamp.as_ref().map(|Time(at)| *at);
    let waited = Timestamp::now().duration_since(deleted_at.unwrap_or_default());
    tokio::time::sleep(SUCCESSOR_WAIT.saturating_sub(waited.try_into().unwrap_or_default())).await;
    let secret_of = |user: &PliantUser| (user.namespace(), user.secret_name());
    let successors = delete(context, user, "users").await?;
    if successors.iter().any(|other| secret_of(other) == secret_of(user)) {
        return Ok(());
    }
    revocations::record(context, user, status.api_keys.as_deref().unwrap_or_default()).await;
    match resources::read::<Secret>(context, user, &user.secret_name()).await? {
        Some(live) if secret::check_owner(user, Some(&live)).is_ok() => {
            Ok(jobs::delete(context, &live).await?)
        }
        _ => Ok(()),
    }
}

/// A user in a reachable cluster. It may not exist yet.
struct Account<'a> {
    context: &'a Context,
    user: &'a PliantUser,
    connection: Connection,
    name: UserName,
}

impl Account<'_> {
    /// Returns the key of the Secret, unless it must be replaced.
    async fn revoke_keys(
        &self,
        issued: Option<IssuedKey>,
        status: &mut PliantUserStatus,
    ) -> Result<Option<IssuedKey>, Blocked> {
        let Connection { client, node, .. } = &self.connection;
        let (rotation, now) = (&self.user.spec.rotation, resources::now());
        let live = client.api_keys(node).await?.into_iter();
        let live = live.filter(|key| key.user.as_ref() == Some(&self.name));
        let live = Vec::from_iter(
            live.map(|key| key.name.to_string())
                .filter(|key| key.starts_with(revocations::KEY_PREFIX)),
        );
        let valid = keys::valid(status.api_keys.as_deref(), &live, issued.as_ref(), rotation, now);
        // Only this resource's keys are listed. In a restored copy, the others may still be valid in the original.
        let own = BTreeSet::from_iter(
            status
                .api_keys
                .iter()
                .flatten()
                .chain(issued.iter().map(|key| &key.name)),
        );
        let revoked = Vec::from_iter(own.into_iter().filter(|key| !valid.contains(key)).cloned());
        revocations::record(self.context, self.user, &revoked).await;
        let valid = status.api_keys.insert(valid);
        for key in live.iter().filter(|key| !valid.contains(key)) {
            client.delete_account(node, "keys", key).await?;
            let note = format!("revoked the API key {key}");
            resource_events::normal(self.context, self.user, "KeyRevoked", &note).await;
        }
        Ok(issued.filter(|key| key.is_current(rotation, &live, now)))
    }

    async fn set_roles(&self) -> Result<(), Blocked> {
        let Connection { client, node, .. } = &self.connection;
        let roles = self.user.spec.roles.iter().map(|role| parse("roles", role));
        let mut roles: Vec<RoleName> = roles.collect::<Result<_, _>>()?;
        let subject = self.user.subject();
        if subject.tenant.is_some() {
            let confined = confinement::roles(&subject.prefix(), &std::mem::take(&mut roles));
            for (name, permissions) in
                confined.map_err(|error| ("InvalidSpec", format!("spec.roles: {error}")))?
            {
                if let Some(permissions) = permissions {
                    role::set(&self.connection, &name, &permissions).await?;
                }
                roles.push(name);
            }
        }
        let roles = BTreeSet::from_iter(roles);
        let users = client.users(node).await?;
        if !users
            .iter()
            .any(|live| live.name == self.name && live.roles == roles)
        {
            client.set_user(node, &self.name, &roles).await?;
        }
        Ok(())
    }

    /// Issues a key unless there is a `current` one.
    async fn write_secret(
        &self,
        cluster: &PliantCluster,
        live: Option<Secret>,
        current: Option<IssuedKey>,
        status: &mut PliantUserStatus,
    ) -> Result<(), Blocked> {
        let (Self { context, user, .. }, Connection { client, node, .. }) = (self, &self.connection);
        let authority = authority(context, cluster).await?;
        let is_new = current.is_none();
        let key = match current {
            Some(key) => key,
            None => {
                let name = format!("{}{:016x}", revocations::key_prefix(user), rand::random::<u64>());
                IssuedKey {
                    token: client.create_api_key(node, &name, &self.name).await?,
                    name,
                    issued_at: resources::now(),
                    revision: user.spec.rotation.revision,
                }
            }
        };
        let urls = build::client_urls(cluster, &context.settings.cluster_domain);
        let mut desired = secret::build(user, &key, urls, authority);
        if let (None, Some(inherited)) = (user.subject().tenant, &cluster.spec.inherited_metadata) {
            inheritance::inherit(&mut desired.metadata, inherited);
        }
        secret::seal(&mut desired);
        if !live.is_some_and(|live| secret::matches(&live, &desired)) {
            let written = write(context, &desired).await;
            if written.is_err() && is_new {
                // Otherwise every retry would add a key to the list of revocations.
                client.delete_account(node, "keys", &key.name).await?;
            }
            written?;
        }
        status.secret_name = Some(user.secret_name());
        status.key_issued_at = Some(Time(key.issued_at));
        if is_new {
            let note = format!(
                "wrote the new API key {} to the Secret {}",
                key.name,
                user.secret_name()
            );
            resource_events::normal(context, *user, "KeyIssued", &note).await;
            let keys = status.api_keys.get_or_insert_default();
            keys.push(key.name);
            keys.sort();
        }
        Ok(())
    }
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
