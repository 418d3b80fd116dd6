//! The controller loop of the resources that refer to a cluster: databases, users, roles, backups and schedules.

use std::sync::Arc;

use futures::StreamExt;
use kube::runtime::controller::{self, Action};
use kube::runtime::reflector::{self, Store};
use kube::runtime::{Controller, PredicateConfig, WatchStreamExt, predicates};
use tokio_util::sync::CancellationToken;

use super::context::Context;
use super::error::{Error, api_message};
use super::resources::Namespaced;
use super::watch_backoff::WatchBackoff;
use super::{intervals, tolerant_watch};

/// How many resources of one kind are reconciled at once.
const CONCURRENCY: u16 = 8;

/// The state of one kind's controller.
pub struct KindContext<K: Namespaced, S = ()> {
    pub shared: Arc<Context>,
    /// The resources without their annotations. Their status may be stale.
    pub cached: Store<K>,
    pub state: S,
}

/// Runs a controller until `stop`. It starts once the CRD is installed, and reconciles a resource when its spec changes
/// or it asks to be requeued.
pub async fn run<K, S, F>(
    shared: Arc<Context>,
    stop: CancellationToken,
    reconcile: impl FnMut(Arc<K>, Arc<KindContext<K, S>>) -> F,
) where
    K: Namespaced,
    S: Default,
    F: Future<Output = Result<Action, Error>> + Send + 'static,
{
    if stop.run_until_cancelled(await_crd::<K>(&shared)).await.is_none() {
        return;
    }
    let (cached, writer) = reflector::store();
    let specs = tolerant_watch::watch::<K>(&shared)
        .modify(|resource| {
            resource.meta_mut().managed_fields = None;
            resource.meta_mut().annotations = None;
        })
        .reflect(writer)
        .applied_objects()
        .predicate_filter(predicates::generation, PredicateConfig::default());
    let (kind, metrics) = (K::kind(&()), Arc::clone(&shared.metrics));
    let context = KindContext {
        shared,
        cached: cached.clone(),
        state: S::default(),
    };
    Controller::for_stream(specs, cached)
        .with_config(controller::Config::default().concurrency(CONCURRENCY))
        .trigger_backoff(WatchBackoff::default())
        .graceful_shutdown_on(stop.cancelled_owned())
        .run(
            reconcile,
            |_, _, _| Action::requeue(intervals::RESOURCE_BACKOFF),
            Arc::new(context),
        )
        .for_each(|result| {
            match result {
                Ok(_) => {}
                Err(controller::Error::ObjectNotFound(gone)) => {
                    metrics.forget_resource(&kind, gone.namespace.as_deref().unwrap_or_default(), &gone.name);
                }
                Err(controller::Error::ReconcilerFailed(error, resource)) => {
                    tracing::warn!(%resource, %error, "Cannot reconcile a resource; retrying");
                }
                Err(error) => tracing::warn!(%kind, %error, "Cannot watch resources; retrying"),
            }
            std::future::ready(())
        })
        .await;
}

async fn await_crd<K: Namespaced>(context: &Context) {
    let mut is_logged = false;
    while let Err(error) = tolerant_watch::check_access::<K>(context).await {
        if !std::mem::replace(&mut is_logged, true) {
            let (kind, error) = (K::kind(&()), api_message(&error));
            tracing::warn!(%kind, error, "Cannot list resources; waiting for their CRD and RBAC rules");
        }
        tokio::time::sleep(intervals::POLL_CRD).await;
    }
}
