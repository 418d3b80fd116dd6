//! The controller of `PliantDatabase`.
//!
//! - `reconcile`: creation, placement and deletion
//! - `ownership`: which of several resources manages a database
//! - `layout`: whether the database can have the spec's shards and slots
//! - `schema`: the declared schema and its migrations
//! - `functions`: the WebAssembly functions
//! - `status`: the conditions

mod functions;
mod layout;
mod ownership;
mod reconcile;
mod schema;
mod status;

use std::sync::Arc;

use futures::StreamExt;
use kube::api::ListParams;
use kube::runtime::controller::{self, Action};
use kube::runtime::reflector::{self, Store};
use kube::runtime::{Controller, PredicateConfig, WatchStreamExt, predicates, watcher};
use pliant_crds::PliantDatabase;
use tokio_util::sync::CancellationToken;

use super::context::Context;
use super::error::api_message;
use super::intervals;
use super::watch_backoff::WatchBackoff;

/// How many resources are reconciled at once.
const CONCURRENCY: u16 = 8;

struct DatabaseContext {
    shared: Arc<Context>,
    cached: Store<PliantDatabase>,
    attempts: schema::Attempts,
}

/// Runs the controller until `stop`. It starts once the CRD is installed.
pub async fn run(shared: Arc<Context>, stop: CancellationToken) {
    if stop.run_until_cancelled(await_crd(&shared)).await.is_none() {
        return;
    }
    let (cached, writer) = reflector::store();
    // With pages, the controller would see resources before the cache has them, and skip them.
    let unpaged = watcher::Config {
        page_size: None,
        ..watcher::Config::default()
    };
    let specs = watcher(shared.watched::<PliantDatabase>(), unpaged)
        .modify(|database| {
            database.metadata.managed_fields = None;
            database.metadata.annotations = None;
            database.status = None;
        })
        .reflect(writer)
        .applied_objects()
        .predicate_filter(predicates::generation, PredicateConfig::default());
    Controller::for_stream(specs, cached.clone())
        .with_config(controller::Config::default().concurrency(CONCURRENCY))
        .trigger_backoff(WatchBackoff::default())
        .graceful_shutdown_on(stop.cancelled_owned())
        .run(
            reconcile::reconcile,
            |_, _, _| Action::requeue(intervals::DATABASE_BACKOFF),
            Arc::new(DatabaseContext {
                shared,
                cached,
                attempts: schema::Attempts::default(),
            }),
        )
        .for_each(|result| {
            match result {
                Ok(_) | Err(controller::Error::ObjectNotFound(_)) => {}
                Err(controller::Error::ReconcilerFailed(error, database)) => {
                    tracing::warn!(%database, %error, "Cannot reconcile a PliantDatabase; retrying");
                }
                Err(error) => tracing::warn!(%error, "Cannot watch the PliantDatabases; retrying"),
            }
            std::future::ready(())
        })
        .await;
}

async fn await_crd(context: &Context) {
    let api = context.watched::<PliantDatabase>();
    let mut is_logged = false;
    while let Err(error) = api.list_metadata(&ListParams::default().limit(1)).await {
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!(
                error = api_message(&error),
                "Cannot list PliantDatabases; waiting for their CRD and RBAC rules"
            );
        }
        tokio::time::sleep(intervals::POLL_DATABASE_CRD).await;
    }
}
