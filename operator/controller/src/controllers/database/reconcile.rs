//! Creation, placement and deletion of one database.

use std::sync::Arc;

use futures::future::OptionFuture;
use jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::controller::Action;
use pliant_crds::{DeletionPolicy, Mode, PliantCluster, PliantDatabase, PliantDatabaseSpec};
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::placement::{Explanation, Placement};
use pliantdb_core::admin::shards::ShardLimits;

use super::status::{Outcome, status};
use super::{DatabaseContext, bootstrap, data_loss, functions, layout, restored, schema};
use crate::controllers::cluster::status::health;
use crate::nodes::{Layout, NodeError};
use crate::runtime::connection::{self, Connection, NotReady};
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::resources::{self, has_finalizer, set_finalizer};
use crate::runtime::{intervals, ownership, resource_events, tenants};

const KIND: &str = "PliantDatabase";
/// Only the resource that manages a database has this finalizer, and only with the deletion policy `Delete` or during
/// its restore.
pub(super) const FINALIZER: &str = "pliantdb.dev/delete-database";

/// A database that this resource manages, in a reachable cluster. It may not exist yet.
pub(super) struct Target {
    pub(super) cluster: PliantCluster,
    pub(super) connection: Connection,
    pub(super) name: DatabaseName,
    pub(super) rule: Placement,
    /// The limit of a tenant's namespace.
    pub(super) max_databases: Option<i32>,
}

/// How a database compares with its spec.
enum Checked {
    /// The database exists and has the rule.
    Applied(Explanation),
    /// The rule can be set. There is a layout if the database must be created.
    Applicable(Option<Layout>),
    Blocked(Outcome),
}

pub(super) async fn reconcile(
    cached: Arc<PliantDatabase>,
    context: Arc<DatabaseContext>,
) -> Result<Action, Error> {
    let shared = &context.shared;
    let Some(database) = resources::read::<PliantDatabase>(shared, &*cached, &cached.name_any()).await?
    else {
        return Ok(Action::await_change());
    };
    let (mut functions, mut seen_in, now) = (None, None, Timestamp::now());
    let mut restore = database.restore().cloned();
    let (outcome, schema) = if database.metadata.deletion_timestamp.is_some() {
        let blocked = match bootstrap::cancel(shared, &database).await? {
            None => delete(shared, &database).await?.map(|blocked| {
                format!("{blocked}. To delete only this resource, set spec.deletionPolicy to Retain")
            }),
            blocked => blocked,
        };
        let Some(message) = blocked else {
            set_finalizer(shared, &database, FINALIZER, false).await?;
            return Ok(Action::await_change());
        };
        (Outcome::NotReady("DeletionBlocked", message), None)
    } else {
        let all = context.cached.state();
        let owner = ownership::other_owner(&database, all.iter().map(AsRef::as_ref));
        let target = match prepare(shared, &database, owner).await? {
            Ok(target) => {
                let restoring =
                    Box::pin(bootstrap::reconcile(shared, &database, &target, &mut restore)).await;
                match restoring {
                    Some(restoring) => Err(Outcome::from(restoring)),
                    None => Ok(target),
                }
            }
            blocked => blocked,
        };
        match target {
            Ok(target) => {
                let outcome = apply(shared, &database, &target, now).await?;
                let current = target.connection.status.cluster.clone();
                if matches!(outcome, Outcome::NotReady(data_loss::REASON, _)) {
                    // The id records that the database has existed.
                    let before = database
                        .status
                        .as_ref()
                        .and_then(|status| status.cluster_id.clone());
                    seen_in = before.or(Some(current));
                    (outcome, None)
                } else {
                    seen_in = matches!(outcome, Outcome::Applied(_)).then_some(current);
                    functions = functions::reconcile(shared, &database, &target).await;
                    (outcome, schema::reconcile(&context, &database, &target).await)
                }
            }
            Err(blocked) => (blocked, None),
        }
    };
    let mut status = status(&database, &outcome, schema.as_ref(), functions.as_ref(), now);
    status.restore = restore;
    status.cluster_id = seen_in.or(status.cluster_id);
    resources::write_status(shared, &database, database.status.as_ref(), &status).await?;
    let before = database
        .status
        .as_ref()
        .map_or(&[][..], |status| &status.conditions);
    resource_events::conditions(shared, &database, before, &status.conditions).await;
    let is_deploying = functions.is_some_and(|report| report.obstacle.is_some());
    let requeue = if is_deploying {
        intervals::RESOURCE_REQUEUE_PENDING
    } else {
        outcome.requeue()
    };
    Ok(Action::requeue(
        schema.map_or(requeue, |schema| schema.requeue.min(requeue)),
    ))
}

/// Validates the spec and connects to its cluster, or returns the outcome that prevents it.
async fn prepare(
    context: &Context,
    database: &PliantDatabase,
    other_owner: Option<String>,
) -> Result<Result<Target, Outcome>, Error> {
    let deletes = other_owner.is_none() && database.spec.deletion_policy == DeletionPolicy::Delete;
    if !deletes && !database.is_restoring() {
        set_finalizer(context, database, FINALIZER, false).await?;
    }
    let subject = database.subject();
    let admission = tenants::admit(context, &subject).await?;
    if let (Some(owner), true) = (other_owner, admission.is_ok() || subject.tenant.is_none()) {
        let name = &subject.name;
        let message =
            format!("the older {KIND} {owner} manages the database {name}; delete one of the two resources");
        return Ok(Err(Outcome::NotReady("Conflict", message)));
    }
    let (name, rule) = match desired(database) {
        Ok(desired) => desired,
        Err(message) => return Ok(Err(Outcome::NotReady("InvalidSpec", message))),
    };
    let tenants::Admission {
        cluster,
        max_databases,
    } = match admission {
        Ok(admission) => admission,
        Err(refusal) => return Ok(Err(refusal.into())),
    };
    Ok(match connect(context, &cluster).await? {
        Ok(connection) => Ok(Target {
            cluster,
            connection,
            name,
            rule,
            max_databases,
        }),
        Err((reason, message)) => Err(Outcome::NotReady(reason, message)),
    })
}

pub(super) async fn apply(
    context: &Context,
    database: &PliantDatabase,
    target: &Target,
    now: Timestamp,
) -> Result<Outcome, Error> {
    let Target {
        cluster,
        connection,
        name,
        rule,
        max_databases,
    } = target;
    let (client, node) = (&connection.client, &connection.node);
    let (spec, mode) = (&database.spec, cluster.spec.desired_mode());
    let (current, layout) = match check(connection, spec, mode, name, rule).await {
        Ok(Checked::Applied(current)) => (Some(current), None),
        Ok(Checked::Applicable(Some(_))) if spec.bootstrap.is_some() => {
            return Ok(Outcome::NotReady(
                "Restoring",
                format!("the database {name} was just deleted"),
            ));
        }
        Ok(Checked::Applicable(layout)) => (None, layout),
        Ok(Checked::Blocked(refused)) => return Ok(refused),
        Err(error) => return Ok(failed(error)),
    };
    let is_missing = layout.is_some();
    let loss = data_loss::detect(database, cluster, is_missing);
    if let Some(held) = loss.and_then(|loss| data_loss::hold(database, &loss, now)) {
        return Ok(held.into());
    }
    let limit = max_databases.filter(|_| is_missing);
    let creation = OptionFuture::from(limit.map(|_| context.database_creation.lock())).await;
    if let Some(limit) = limit
        && let Some(refusal) = check_count(context, database, cluster, limit).await?
    {
        return Ok(refusal.into());
    }
    if is_missing {
        restored::forget(context, cluster, name).await?;
    }
    // Only an accepted resource may delete its database. The finalizer precedes the creation, so that deleting the
    // resource cannot leave the database behind.
    if spec.deletion_policy == DeletionPolicy::Delete {
        set_finalizer(context, database, FINALIZER, true).await?;
    }
    let applied = async {
        let explanation = match current {
            Some(current) => current,
            None => {
                client
                    .set_placement(node, name, rule, layout.unwrap_or_default(), false)
                    .await?
            }
        };
        drop(creation);
        if is_missing {
            let note = format!("created the empty database {name}");
            resource_events::normal(context, database, "DatabaseCreated", &note).await;
        }
        // A limit that was set through the admin API stays, unless the spec has or had one.
        let status = database.status.as_ref();
        let has_maximum =
            spec.max_shards.is_some() || status.is_some_and(|status| status.max_shards.is_some());
        let has_read_replicas =
            spec.read_replicas.is_some() || status.is_some_and(|status| status.read_replicas.is_some());
        let mut current = ShardLimits::default();
        if has_maximum || has_read_replicas {
            current = client.shard_limits(node, name).await?;
            current.max_shards.take_if(|_| !has_maximum);
            current.read_replicas.take_if(|_| !has_read_replicas);
        }
        if let Some(limits) = layout::changed_limits(spec, &explanation, current) {
            client.set_shard_limits(node, name, limits).await?;
        }
        Ok(explanation)
    };
    let outcome = applied.await.map_or_else(failed, Outcome::Applied);
    let outage = health::unavailable_shards(&connection.status, Some(name.as_str()));
    Ok(outage.map_or(outcome, |(reason, message)| Outcome::NotReady(reason, message)))
}

/// Retained databases count too, so this asks the nodes.
async fn check_count(
    context: &Context,
    database: &PliantDatabase,
    cluster: &PliantCluster,
    limit: i32,
) -> Result<Option<NotReady>, Error> {
    let status = match connection::connect(context, cluster).await? {
        Ok(connection) => connection.status,
        Err(obstacle) => return Ok(Some(obstacle)),
    };
    let prefix = database.subject().prefix();
    let names = status.databases.iter().map(|other| other.name.as_str());
    let own = Vec::from_iter(names.filter_map(|name| name.strip_prefix(&prefix)));
    Ok((own.len() >= usize::try_from(limit).unwrap_or(0)).then(|| {
        let message = format!(
            "maxDatabases of this namespace is {limit}, and it has these databases: [{}]. Delete one through a {KIND} with \
             deletionPolicy Delete, or ask the cluster's owner to raise the limit",
            own.join(", ")
        );
        ("TooManyDatabases", message)
    }))
}

fn failed(error: NodeError) -> Outcome {
    node_failure(error).into()
}

pub(super) fn node_failure(error: NodeError) -> NotReady {
    match error {
        NodeError::Refused(message) => ("Refused", message),
        error => (
            "ClusterUnavailable",
            format!("cannot configure the database; retrying: {error}"),
        ),
    }
}

/// The name and the placement rule.
pub fn desired(database: &PliantDatabase) -> Result<(DatabaseName, Placement), String> {
    let subject = database.subject();
    let name = subject
        .name
        .parse()
        .map_err(|error| format!("spec.name: {error}"))?;
    if subject.tenant.is_some() && database.spec.bootstrap.is_some() {
        return Err("spec.bootstrap: a tenant cannot choose a backup source; remove it, and ask the cluster's owner to restore".into());
    }
    let has_filter = database
        .spec
        .placement
        .as_ref()
        .is_some_and(|given| given.filter.is_some());
    if subject.tenant.is_some() && has_filter {
        return Err(
            "spec.placement.filter: a tenant's filter could block changes of the whole cluster; use prefer"
                .into(),
        );
    }
    let replication_factor = match database.spec.replication_factor {
        None => None,
        Some(factor @ (3 | 5 | 7)) => u8::try_from(factor).ok(),
        Some(factor) => return Err(format!("spec.replicationFactor: {factor} must be 3, 5 or 7")),
    };
    let given = database.spec.placement.clone().unwrap_or_default();
    let rule = Placement {
        replication_factor,
        filter: given.filter,
        prefer: given.prefer,
        spread_by: given.spread_by,
    };
    Ok((name, rule))
}

async fn check(
    connection: &Connection,
    spec: &PliantDatabaseSpec,
    desired_mode: Mode,
    name: &DatabaseName,
    rule: &Placement,
) -> Result<Checked, NodeError> {
    let Connection { client, node, status } = connection;
    let current = client.placement(node, name).await?;
    let obstacle = match &current {
        Some(current) => layout::mismatch(spec, current),
        None => layout::creation_obstacle(spec, desired_mode, status),
    };
    if let Some(obstacle) = obstacle {
        return Ok(Checked::Blocked(obstacle));
    }
    let layout = match current {
        Some(current) if current.placement == *rule => return Ok(Checked::Applied(current)),
        Some(_) => None,
        None => Some(layout::requested(spec, desired_mode)),
    };
    // Unlike an error response, a dry run explains a refusal node by node.
    let trial = client
        .set_placement(node, name, rule, layout.unwrap_or_default(), true)
        .await?;
    Ok(match trial.refusal {
        Some(_) => Checked::Blocked(Outcome::Refused(trial)),
        None => Checked::Applicable(layout),
    })
}

/// Deletes the database if the resource asks for that. Returns the reason if the finalizer must stay.
async fn delete(context: &Context, database: &PliantDatabase) -> Result<Option<String>, Error> {
    let deletes =
        has_finalizer(database, FINALIZER) && database.spec.deletion_policy == DeletionPolicy::Delete;
    let subject = database.subject();
    let (true, Ok(name)) = (deletes, subject.name.parse::<DatabaseName>()) else {
        return Ok(None);
    };
    let Some(cluster) = tenants::cluster(context, &subject).await? else {
        return Ok(None);
    };
    if !tenants::duplicates(context, database).await?.is_empty() {
        return Ok(None);
    }
    Ok(match connect(context, &cluster).await? {
        Ok(Connection { client, node, .. }) => {
            restored::forget(context, &cluster, &name).await?;
            let deleted = client.delete_database(&node, &name).await;
            if deleted.is_ok() {
                let note = format!("deleted the database {name}");
                resource_events::normal(context, database, "DatabaseDeleted", &note).await;
            }
            deleted
                .err()
                .map(|error| format!("cannot delete the database {name}: {error}"))
        }
        Err((_, message)) => Some(message),
    })
}

async fn connect(context: &Context, cluster: &PliantCluster) -> Result<Result<Connection, NotReady>, Error> {
    if cluster.is_restoring() {
        return Ok(Err(connection::restoring(&cluster.name_any())));
    }
    Ok(connection::connect(context, cluster).await?.and_then(|found| {
        connection::upgrade_required(&cluster.name_any(), found.status.apply_version).map_or(Ok(found), Err)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use crate::samples::api::Api;
    use kube::runtime::reflector;
    use serde_json::{Value, json};

    const GROUP: &str = "/apis/pliantdb.dev/v1alpha1/namespaces/store";

    /// Reconciles a resource that is being deleted, beside other objects. No node is reachable.
    async fn deleted(policy: &str, others: &[(&str, Value)]) -> Value {
        let database = json!({
            "metadata": {
                "name": "orders", "namespace": "store", "finalizers": ["example.test/other", FINALIZER],
                "deletionTimestamp": "2026-12-18T00:00:00Z",
            },
            "spec": {"cluster": "shop", "deletionPolicy": policy},
        });
        let api = Api::default();
        let own = ("pliantdatabases/orders", database.clone());
        for (path, object) in others.iter().chain([&own]) {
            api.objects()
                .by_path
                .insert(format!("{GROUP}/{path}"), object.clone());
        }
        let context = DatabaseContext {
            shared: samples::context(&api),
            cached: reflector::store().0,
            state: schema::Attempts::default(),
        };
        let database = serde_json::from_value(database).expect("a PliantDatabase");
        reconcile(Arc::new(database), Arc::new(context))
            .await
            .expect("reconciled");
        api.objects().by_path[&format!("{GROUP}/{}", own.0)].clone()
    }

    #[tokio::test]
    async fn the_finalizer_waits_only_for_a_database_that_must_be_deleted() {
        let cluster = ("pliantclusters/shop", json!(samples::cluster()));
        let copy = json!({"metadata": {"name": "copy", "namespace": "store"}, "spec": {"cluster": "shop", "name": "orders"}});
        let with_copy = [cluster.clone(), ("pliantdatabases/copy", copy)];
        for (policy, others) in [
            ("Delete", &[][..]),
            ("Delete", &with_copy),
            ("Retain", &with_copy[..1]),
        ] {
            let released = deleted(policy, others).await;
            assert_eq!(released["metadata"]["finalizers"], json!(["example.test/other"]));
        }
        let blocked = deleted("Delete", &[cluster]).await;
        assert_eq!(blocked["metadata"]["finalizers"][1], FINALIZER);
        assert_eq!(blocked["status"]["conditions"][0]["reason"], "DeletionBlocked");
    }
}
