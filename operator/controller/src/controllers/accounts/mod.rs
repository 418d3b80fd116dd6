//! The controllers of `PliantUser` and `PliantRole`. This module has what they share: ownership, deletion and the
//! `Ready` condition.
//!
//! - `role`, `user`: applying each kind
//! - `secret`, `secret_template`: a user's Secret, and when its API key is replaced
//! - `confinement`: the roles and permissions of tenants
//! - `keys`, `revocations`: which API keys are revoked, and the list that keeps them revoked after a restore

mod confinement;
mod keys;
mod revocations;
mod role;
mod secret;
mod secret_template;
mod user;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt;
use pliant_crds::{AccountDeletionPolicy, PliantCluster};
use pliantdb_core::access::TENANT_APPLY_VERSION;
use tokio_util::sync::CancellationToken;

use crate::nodes::NodeError;
use crate::runtime::connection::{self, Connection, NotReady};
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::ownership::{self, Manager};
use crate::runtime::resource_loop::{self, KindContext};
use crate::runtime::{intervals, resources, tenants};

/// Only the resource that manages an account has this finalizer, and only with the deletion policy `Delete`.
const FINALIZER: &str = "pliantdb.dev/delete-account";

pub async fn run(shared: Arc<Context>, stop: CancellationToken) {
    tokio::join!(
        resource_loop::run(Arc::clone(&shared), stop.clone(), role::reconcile),
        resource_loop::run(shared, stop, user::reconcile),
    );
}

/// Why an account was not applied.
enum Blocked {
    /// The resource is being deleted, and nothing holds it.
    Released,
    NotReady(NotReady),
    Failed(Error),
}

impl From<Error> for Blocked {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<NotReady> for Blocked {
    fn from(reason: NotReady) -> Self {
        Self::NotReady(reason)
    }
}

impl From<NodeError> for Blocked {
    fn from(error: NodeError) -> Self {
        Self::NotReady(match error {
            NodeError::Refused(message) => ("Refused", message),
            error => (
                "ClusterUnavailable",
                format!("cannot change the accounts; retrying: {error}"),
            ),
        })
    }
}

/// Connects to the cluster of a resource that is not being deleted, unless it may not manage its account.
async fn prepare<K: Manager>(
    context: &KindContext<K>,
    resource: &K,
    policy: AccountDeletionPolicy,
) -> Result<(PliantCluster, Connection), Blocked> {
    let (shared, subject) = (&*context.shared, resource.subject());
    let admission = tenants::admit(shared, &subject).await?;
    if let (Some(_), Err(refusal)) = (subject.tenant, &admission) {
        return Err(refusal.clone().into());
    }
    let owner = ownership::other_owner(resource, context.cached.state().iter().map(AsRef::as_ref));
    let deletes = owner.is_none() && policy == AccountDeletionPolicy::Delete;
    resources::set_finalizer(shared, resource, FINALIZER, deletes).await?;
    if let Some(owner) = owner {
        let (kind, name) = (K::kind(&()), &subject.name);
        let message = format!("the older {kind} {owner} manages {name}; delete one of the two resources");
        return Err(("Conflict", message).into());
    }
    let cluster = admission?.cluster;
    let connection = connection::connect(shared, &cluster).await??;
    if subject.tenant.is_some() && connection.status.apply_version < TENANT_APPLY_VERSION {
        let message = format!(
            "the nodes of the PliantCluster {} are too old to keep tenants apart; ask its owner to upgrade them",
            cluster.name_any()
        );
        return Err(("UpgradeRequired", message).into());
    }
    Ok((cluster, connection))
}

/// Whether the deletion of a resource deletes its account.
fn deletes(resource: &impl Manager, policy: AccountDeletionPolicy) -> bool {
    policy == AccountDeletionPolicy::Delete && resources::has_finalizer(resource, FINALIZER)
}

/// Deletes the account, unless other resources take it over. Returns those. `collection` is `"users"` or `"roles"`.
async fn delete<K: Manager>(context: &Context, resource: &K, collection: &str) -> Result<Vec<K>, Blocked> {
    let subject = resource.subject();
    let Some(cluster) = tenants::cluster(context, &subject).await? else {
        return Ok(Vec::new());
    };
    let mut successors = tenants::duplicates(context, resource).await?;
    successors.retain(|other| other.meta().deletion_timestamp.is_none());
    if successors.is_empty() {
        let deleted = async {
            let Connection { client, node, .. } = connection::connect(context, &cluster).await??;
            Ok(client.delete_account(&node, collection, &subject.name).await?)
        };
        deleted.await.map_err(|blocked| match blocked {
            Blocked::NotReady((_, message)) => {
                let message =
                    format!("{message}. To delete only this resource, set spec.deletionPolicy to Retain");
                Blocked::NotReady(("DeletionBlocked", message))
            }
            blocked => blocked,
        })?;
    }
    Ok(successors)
}

/// Lets the deletion of a resource finish.
async fn release(context: &Context, resource: &impl Manager) -> Result<(), Blocked> {
    resources::set_finalizer(context, resource, FINALIZER, false).await?;
    Err(Blocked::Released)
}

/// The `Ready` condition and the time until the next reconciliation, or `None` if the resource is gone.
fn conclude<T>(
    resource: &impl Manager,
    before: &[Condition],
    outcome: &Result<T, Blocked>,
) -> Option<(Condition, Duration)> {
    let (status, reason, message) = match outcome {
        Ok(_) => ("True", "Applied", "the cluster matches the spec".to_owned()),
        Err(Blocked::Released) => return None,
        Err(Blocked::NotReady((reason, message))) => ("False", *reason, message.clone()),
        Err(Blocked::Failed(error)) => ("False", "Retrying", error.to_string()),
    };
    let ready = resources::condition(
        resource,
        before,
        "Ready",
        (status, reason, &message),
        resources::now(),
    );
    let is_settled = outcome.is_ok() || reason == "InvalidSpec";
    Some((
        ready,
        if is_settled {
            intervals::RESOURCE_REQUEUE_IDLE
        } else {
            intervals::RESOURCE_REQUEUE_PENDING
        },
    ))
}

/// Parses the value of a field of the spec.
fn parse<T: std::str::FromStr<Err: std::fmt::Display>>(field: &str, value: &str) -> Result<T, NotReady> {
    value
        .parse()
        .map_err(|error| ("InvalidSpec", format!("spec.{field}: {error}")))
}
