//! The watches that trigger the reconciliation of a cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::channel::mpsc::UnboundedReceiver;
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service, ServiceAccount};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt;
use kube::runtime::controller::Action;
use kube::runtime::reflector::{self, ObjectRef};
use kube::runtime::{Controller, PredicateConfig, WatchStreamExt, predicates, watcher};
use pliant_crds::PliantCluster;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{reconcile, record_failure};
use crate::runtime::context::Context;
use crate::runtime::error::{Error, api_message};
use crate::runtime::{intervals, names, tolerant_watch, watch_backoff};

/// The page size of the initial list of owned objects. A whole page is held in memory.
const PAGE_SIZE: u32 = 25;

/// Runs the controller until `stop`. `triggers` yields the clusters in which the status poller found a change.
pub async fn run(
    context: Arc<Context>,
    triggers: UnboundedReceiver<ObjectRef<PliantCluster>>,
    ready: Arc<AtomicBool>,
    stop: CancellationToken,
) {
    let managed = || {
        watcher::Config::default()
            .labels(&names::managed_selector())
            .page_size(PAGE_SIZE)
    };
    let (clusters, writer) = reflector::store();
    let specs = tolerant_watch::watch::<PliantCluster>(&context)
        // Each reconciliation rereads its cluster, so the large fields need not be cached.
        .modify(|cluster| {
            cluster.metadata.managed_fields = None;
            cluster.metadata.annotations = None;
            cluster.status = None;
        })
        .reflect(writer)
        .applied_objects()
        // Spec changes and deletion increment the generation. The operator's own status updates do not.
        .predicate_filter(predicates::generation, PredicateConfig::default());
    let stopping = {
        let context = Arc::clone(&context);
        stop.cancelled_owned()
            .map(move |()| context.reconcile_slots.close())
    };
    let controller = Controller::for_stream(specs, clusters)
        .owns(context.watched::<StatefulSet>(), managed())
        .owns(context.watched::<Service>(), managed())
        .owns(context.watched::<ConfigMap>(), managed())
        .owns(context.watched::<ServiceAccount>(), managed())
        .owns(context.watched::<PodDisruptionBudget>(), managed())
        .watches(context.watched::<Pod>(), managed(), cluster_of)
        .trigger_backoff(watch_backoff::WatchBackoff::default())
        .reconcile_on(triggers)
        .graceful_shutdown_on(stopping);
    ready.store(false, Ordering::Relaxed);
    tokio::spawn(watch_readiness(Arc::clone(&context), ready));
    let polling = Arc::clone(&context);
    let polling = AbortOnDropHandle::new(tokio::spawn(async move { polling.poller.run().await }));
    controller
        .run(reconcile, on_error, Arc::clone(&context))
        .for_each(|result| {
            match result {
                Ok((cluster, _)) => tracing::debug!(%cluster, "reconciled"),
                // The failure was already logged with its backoff.
                Err(kube::runtime::controller::Error::ReconcilerFailed(..)) => {}
                // The cluster was deleted. Its objects can still trigger events afterwards.
                Err(kube::runtime::controller::Error::ObjectNotFound(gone)) => {
                    context.forget(gone.namespace.as_deref().unwrap_or_default(), &gone.name);
                }
                Err(error) => tracing::warn!(%error, "Controller error; retrying"),
            }
            std::future::ready(())
        })
        .await;
    drop(polling);
}

/// Sets `ready` once PliantClusters can be listed, which needs the CRD and RBAC rules. The controller's store cannot be
/// used for this: it wakes only one waiter (kube-runtime 5.0), and that is the controller.
async fn watch_readiness(context: Arc<Context>, ready: Arc<AtomicBool>) {
    while let Err(error) = tolerant_watch::check_access::<PliantCluster>(&context).await {
        tracing::warn!(
            error = api_message(&error),
            "Cannot list PliantClusters; retrying"
        );
        tokio::time::sleep(intervals::POLL_READINESS).await;
    }
    ready.store(true, Ordering::Relaxed);
}

/// The cluster that a pod belongs to. Its owner is the StatefulSet; its labels name the cluster.
fn cluster_of(pod: Pod) -> Option<ObjectRef<PliantCluster>> {
    let name = pod.labels().get(names::INSTANCE_LABEL)?;
    Some(ObjectRef::new(name).within(&pod.namespace()?))
}

fn on_error(cluster: Arc<PliantCluster>, error: &Error, context: Arc<Context>) -> Action {
    Action::requeue(record_failure(&context.failures, &cluster, error).retry_in)
}
