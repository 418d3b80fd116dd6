//! The controller of `PliantCluster`.
//!
//! [`reconcile`](reconcile::reconcile) reads as a sentence: fetch → validate → build → apply → status. What
//! decides is pure and knows no API server; what talks to it decides nothing.

mod access;
mod applied;
mod apply;
mod build;
mod certificates;
mod claims;
mod context;
mod databases;
mod diagnosis;
mod dry_run;
mod error;
mod events;
mod eviction;
mod failures;
mod fetch;
mod fingerprint;
mod known;
mod lookout;
mod machines;
mod members;
mod names;
mod pause;
mod platform;
mod pod_additions;
mod pods;
mod proceed;
mod quota;
mod rebalance;
mod reconcile;
mod release;
mod rollout;
#[cfg(test)]
mod samples;
mod schedule;
mod sets;
mod status;
mod steering;
mod steps;
#[cfg(test)]
mod tests;
mod token;
mod topology;
mod validate;
mod verdict;
mod volumes;
mod windows;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service, ServiceAccount};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::ListParams;
use kube::runtime::controller::Action;
use kube::runtime::reflector::{self, ObjectRef};
use kube::runtime::{Controller, PredicateConfig, WatchStreamExt, predicates, watcher};
use kube::{Client, ResourceExt};
use pliant_crds::PliantCluster;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::metrics::Metrics;
use crate::settings::Settings;

use context::Context;
use error::{Error, answer};
use lookout::Lookout;

/// How soon to see again whether PliantClusters can be read.
const RETRY: Duration = Duration::from_secs(5);
/// How many of the clusters' objects a watch reads at once when it begins: they are in memory together.
const PAGE: u32 = 25;

/// Runs the controller until `stop`; a reconciliation that has begun is finished. `ready` says whether all
/// PliantClusters have been seen.
pub async fn run(
    client: Client,
    settings: Settings,
    metrics: Arc<Metrics>,
    ready: Arc<AtomicBool>,
    stop: CancellationToken,
) {
    let (lookout, woken) = Lookout::new();
    let context = Context::new(client, settings, metrics, lookout);
    let managed = || {
        watcher::Config::default()
            .labels(&names::managed_selector())
            .page_size(PAGE)
    };
    // Not in pages: the store has what is read anew only after the last, and a cluster that it has not is passed over.
    let all = watcher::Config {
        page_size: None,
        ..watcher::Config::default()
    };
    let (clusters, writer) = reflector::store();
    let specs = watcher(context.watched::<PliantCluster>(), all)
        // A reconciliation reads its cluster anew, so what is large of it is not kept.
        .modify(|cluster| {
            cluster.metadata.managed_fields = None;
            cluster.metadata.annotations = None;
            cluster.status = None;
        })
        .reflect(writer)
        .applied_objects()
        // Another spec, and the end, are another generation. Another status is not: the operator has written it itself.
        .predicate_filter(predicates::generation, PredicateConfig::default());
    let databases = databases::run(Arc::clone(&context), stop.clone());
    let stopping = {
        let context = Arc::clone(&context);
        stop.cancelled_owned().map(move |()| context.turns.close())
    };
    let controller = Controller::for_stream(specs, clusters)
        .owns(context.watched::<StatefulSet>(), managed())
        .owns(context.watched::<Service>(), managed())
        .owns(context.watched::<ConfigMap>(), managed())
        .owns(context.watched::<ServiceAccount>(), managed())
        .owns(context.watched::<PodDisruptionBudget>(), managed())
        .watches(context.watched::<Pod>(), managed(), cluster_of)
        .trigger_backoff(pause::Pause::default())
        .reconcile_on(woken)
        .graceful_shutdown_on(stopping);
    ready.store(false, Ordering::Relaxed);
    tokio::spawn(watch_readiness(Arc::clone(&context), ready));
    let looking = Arc::clone(&context);
    let looking = AbortOnDropHandle::new(tokio::spawn(async move { looking.lookout.run().await }));
    let clusters = controller
        .run(reconcile::reconcile, on_error, Arc::clone(&context))
        .for_each(|result| {
            match result {
                Ok((cluster, _)) => tracing::debug!(%cluster, "reconciled"),
                // A failed reconciliation was logged with its pause.
                Err(kube::runtime::controller::Error::ReconcilerFailed(..)) => {}
                // The cluster is gone, or one of its objects has changed after it was.
                Err(kube::runtime::controller::Error::ObjectNotFound(gone)) => {
                    context.forget(gone.namespace.as_deref().unwrap_or_default(), &gone.name);
                }
                Err(error) => tracing::warn!("{error}"),
            }
            std::future::ready(())
        });
    tokio::join!(clusters, databases);
    drop(looking);
}

/// Says that the operator is ready once PliantClusters can be read, which takes the definition to be there and
/// the rights to be given. The controller's own store cannot be asked: it wakes only one who waits for it
/// (kube-runtime 5.0), and that is the controller.
async fn watch_readiness(context: Arc<Context>, ready: Arc<AtomicBool>) {
    let clusters = context.watched::<PliantCluster>();
    while let Err(error) = clusters.list_metadata(&ListParams::default().limit(1)).await {
        tracing::warn!("PliantClusters cannot be read: {}", answer(&error));
        tokio::time::sleep(RETRY).await;
    }
    ready.store(true, Ordering::Relaxed);
}

/// The cluster that a pod belongs to. Its owner is the StatefulSet; its labels name the cluster.
fn cluster_of(pod: Pod) -> Option<ObjectRef<PliantCluster>> {
    let name = pod.labels().get(names::INSTANCE_LABEL)?;
    Some(ObjectRef::new(name).within(&pod.namespace()?))
}

fn on_error(cluster: Arc<PliantCluster>, error: &Error, context: Arc<Context>) -> Action {
    Action::requeue(reconcile::note_failure(&context.failures, &cluster, error).again)
}
