//! Applies `spec.schema` and drives its migrations.
//!
//! - `planner`: the next schema change
//! - `history`: whether that change would skip a migration
//! - `rollback`: whether it would end a migration without the owner's confirmation
//! - `permit`: when stored documents may be converted
//! - `report`: the `SchemaReady` condition and `status.schema`
//! - `empty_keys`: the keys without a value that kubectl has removed
//! - `attempts`: the last change of each resource

mod attempts;
mod empty_keys;
pub(super) mod history;
mod permit;
mod planner;
mod report;
mod rollback;

use std::collections::BTreeSet;

use jiff::Timestamp;
use pliant_crds::{PliantDatabase, RawObject};
use pliantdb_query::admin::Command;

pub(super) use self::attempts::Attempts;
use self::planner::{Attempt, Desired, Observed};
pub(super) use self::report::Report;
use super::DatabaseContext;
use super::reconcile::Target;
use crate::nodes::{NodeError, SchemaDiagnostics};
use crate::runtime::connection::Connection;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::resource_events;

/// The longest sequences are a rollback and an apply, or an apply that opens a migration and one that confirms it.
const MAX_CHANGES: usize = 2;

/// Returns `None` if the spec has no schema, or the database does not exist.
pub(super) async fn reconcile(
    context: &DatabaseContext,
    database: &PliantDatabase,
    target: &Target,
) -> Option<Report> {
    let schema = database.spec.schema.as_ref()?;
    let Connection { client, node, .. } = &target.connection;
    let result = match client.placement(node, &target.name).await {
        Ok(None) => return None,
        Ok(Some(_)) => converge(context, database, schema, target).await,
        Err(error) => Err(error),
    };
    Some(result.unwrap_or_else(|error| Report::retrying(&error)))
}

async fn converge(
    context: &DatabaseContext,
    database: &PliantDatabase,
    schema: &RawObject,
    target: &Target,
) -> Result<Report, NodeError> {
    let (Connection { client, node, .. }, name) = (&target.connection, &target.name);
    let desired = Desired::of(&empty_keys::restored(database, schema));
    let mut last = context.state.get(database);
    let mut observed = observe(database, target).await?;
    let is_restored = target.cluster.is_from_backup() || database.spec.bootstrap.is_some();
    let live = observed.status.version.or(is_restored.then_some(0));
    // A migration that is already open can be finished.
    let live = live.filter(|_| observed.status.next_version != desired.version);
    let obstacle = live.and_then(|live| history::obstacle(database, &desired, live, is_restored));
    let obstacle = obstacle
        .map(|message| Report::migration_missing(message, &observed.status))
        .or_else(|| {
            let message = rollback::obstacle(database, &desired, &observed.status)?;
            Some(Report::rollback_unconfirmed(message, &observed.status))
        });
    let changes = if obstacle.is_some() { 0 } else { MAX_CHANGES };
    for _ in 0..changes {
        let now = Timestamp::now();
        let Some(command) = planner::next(&desired, &observed, last.as_ref(), now) else {
            break;
        };
        let state = observed.status.state;
        let SchemaDiagnostics { errors, warnings } = client.change_schema(node, name, &command).await?;
        if !warnings.is_empty() && last.as_ref().is_none_or(|last| last.warnings != warnings) {
            resource_events::warning(&context.shared, database, "SchemaWarning", &warnings.join("; ")).await;
        }
        observed = observe(database, target).await?;
        // After a rollback, the spec still has to be applied.
        if command != Command::Rollback || !errors.is_empty() {
            let attempt = Attempt {
                fingerprint: observed.fingerprint.clone(),
                state,
                at: now,
                errors,
                warnings,
            };
            context.state.record(database, attempt.clone(), &context.cached);
            last = Some(attempt);
        }
    }
    let last = last.filter(|last| last.fingerprint == observed.fingerprint);
    let (errors, warnings) = last.map(|last| (last.errors, last.warnings)).unwrap_or_default();

    // The conversion belongs to the schema that is served, so an invalid spec does not hold it up.
    let (status, now) = (&observed.status, Timestamp::now());
    let maintenance = target.cluster.spec.maintenance.as_ref();
    let permit = permit::decide(desired.maintenance_window, status, maintenance, now);
    if let Some(command) = permit.command(status, now) {
        // The nodes refuse this only if the conversion has just finished.
        client.change_schema(node, name, &command).await?;
    }
    Ok(match obstacle {
        Some(held) => held,
        None => Report::new(&desired, status, &errors, permit, now).with_warnings(&warnings),
    })
}

async fn observe(database: &PliantDatabase, target: &Target) -> Result<Observed, NodeError> {
    let Connection { client, node, status } = &target.connection;
    let versions = BTreeSet::from_iter(status.nodes.iter().map(|node| &node.version));
    let stored = client.stored_schema(node, &target.name).await?;
    let metadata = &database.metadata;
    let spec = (&metadata.uid, metadata.generation, empty_keys::manifest(database));
    Ok(Observed {
        // An apply at a higher apply version can rebuild indexes.
        fingerprint: fingerprint(&(spec, stored, versions, status.apply_version)),
        status: client.schema_status(node, &target.name).await?,
    })
}
