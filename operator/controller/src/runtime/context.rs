//! State shared by all reconciliations.

use std::sync::Arc;

use k8s_openapi::NamespaceResourceScope;
use kube::{Api, Client, Resource};
use tokio::sync::{OnceCell, Semaphore};

use super::apply_cache::ApplyCache;
use super::backoff::Failures;
use super::event_recorder::EventRecorder;
use super::intervals;
use crate::controllers::cluster::execute::zones::ZoneCache;
use crate::controllers::cluster::observe::poller::StatusPoller;
use crate::metrics::Metrics;
use crate::settings::Settings;

const MAX_CONCURRENT_RECONCILES: usize = 16;

/// State shared by all reconciliations.
pub struct Context {
    pub client: Client,
    pub settings: Settings,
    pub metrics: Arc<Metrics>,
    pub recorder: EventRecorder,
    pub apply_cache: ApplyCache,
    /// The backoff of clusters whose reconciliation failed.
    pub failures: Failures,
    /// A separate backoff for auxiliary objects such as Services, so that their failures do not block the nodes'
    /// reconciliation.
    pub auxiliary_failures: Failures,
    /// Polls the nodes of idle clusters.
    pub poller: StatusPoller,
    /// The zones and regions of Kubernetes nodes.
    pub zones: ZoneCache,
    /// Whether this is an OpenShift cluster, once that is known.
    pub is_openshift: OnceCell<bool>,
    /// Limits concurrent reconciliations in FIFO order. The controller's own limit is unordered, and could starve a
    /// cluster.
    pub reconcile_slots: Semaphore,
    /// Held while a tenant's databases are counted and another is created.
    pub database_creation: tokio::sync::Mutex<()>,
}

impl Context {
    pub fn new(client: Client, settings: Settings, metrics: Arc<Metrics>, poller: StatusPoller) -> Arc<Self> {
        Arc::new(Self {
            client,
            settings,
            metrics,
            recorder: EventRecorder::default(),
            apply_cache: ApplyCache::default(),
            failures: Failures::new(intervals::MAX_BACKOFF),
            auxiliary_failures: Failures::new(intervals::MAX_AUXILIARY_BACKOFF),
            poller,
            zones: ZoneCache::default(),
            is_openshift: OnceCell::new(),
            reconcile_slots: Semaphore::new(MAX_CONCURRENT_RECONCILES),
            database_creation: tokio::sync::Mutex::default(),
        })
    }

    /// The API of one kind across the watched namespaces.
    pub fn watched<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        match &self.settings.namespace {
            Some(namespace) => Api::namespaced(self.client.clone(), namespace),
            None => Api::all(self.client.clone()),
        }
    }

    /// The API of one kind in one namespace.
    pub fn api<K>(&self, namespace: &str) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Drops all state of a deleted cluster.
    pub fn forget(&self, namespace: &str, name: &str) {
        self.apply_cache.forget(namespace, name);
        self.failures.forget(namespace, name);
        self.auxiliary_failures.forget(namespace, name);
        self.poller.forget(namespace, name);
        self.metrics.forget_cluster(namespace, name);
    }
}
