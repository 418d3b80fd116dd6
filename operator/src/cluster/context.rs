//! What every reconciliation works with.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use kube::runtime::events::{Recorder, Reporter};
use kube::{Api, Client, Resource};
use tokio::sync::{OnceCell, Semaphore};

use super::applied::Applied;
use super::failures::Failures;
use super::lookout::Lookout;
use super::names;
use super::topology::TopologyCache;
use crate::metrics::Metrics;
use crate::settings::Settings;

/// How many clusters are reconciled at the same time.
const TURNS: usize = 16;
/// The longest pause after a failure.
const PAUSE: Duration = Duration::from_secs(300);
/// The longest pause after one beside the nodes: what else is beside them is not seen to meanwhile.
const PAUSE_BESIDE: Duration = Duration::from_secs(60);

/// What every reconciliation works with.
pub struct Context {
    /// Access to the API server.
    pub client: Client,
    /// The operator's settings.
    pub settings: Settings,
    /// What is counted.
    pub metrics: Arc<Metrics>,
    /// Publishes Kubernetes Events.
    pub recorder: Recorder,
    /// What has been applied, so that it is not applied again.
    pub applied: Applied,
    /// What has failed, and when to try again.
    pub failures: Failures,
    /// What has failed beside the nodes, as of Services, which keeps none of them from being helped.
    pub failures_beside: Failures,
    /// Looks at clusters at rest.
    pub lookout: Lookout,
    /// The zones and regions of Kubernetes nodes.
    pub topology: TopologyCache,
    /// Whether this is an OpenShift cluster, once that is known.
    pub is_openshift: OnceCell<bool>,
    /// The turns that clusters take, in the order in which they have come. The controller would take them in no order, and
    /// one might wait for as long as others come.
    pub turns: Semaphore,
}

impl Context {
    /// The context of a controller, which is woken by `lookout`.
    pub fn new(client: Client, settings: Settings, metrics: Arc<Metrics>, lookout: Lookout) -> Arc<Self> {
        Arc::new(Self {
            recorder: recorder(&client, &settings),
            client,
            settings,
            metrics,
            applied: Applied::default(),
            failures: Failures::new(PAUSE),
            failures_beside: Failures::new(PAUSE_BESIDE),
            lookout,
            topology: TopologyCache::default(),
            is_openshift: OnceCell::new(),
            turns: Semaphore::new(TURNS),
        })
    }

    /// The objects of one kind that the operator looks after: in one namespace or in all.
    pub fn watched<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        match &self.settings.namespace {
            Some(namespace) => Api::namespaced(self.client.clone(), namespace),
            None => Api::all(self.client.clone()),
        }
    }

    /// The objects of one kind in one namespace.
    pub fn api<K>(&self, namespace: &str) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Forgets a cluster that is gone.
    pub fn forget(&self, namespace: &str, name: &str) {
        self.applied.forget(namespace, name);
        self.failures.forget(namespace, name);
        self.failures_beside.forget(namespace, name);
        self.lookout.forget(namespace, name);
        self.metrics.forget_cluster(namespace, name);
    }
}

/// A recorder merges events that have the same reason into one series, which keeps the first message.
pub fn recorder(client: &Client, settings: &Settings) -> Recorder {
    let reporter = Reporter {
        controller: names::FIELD_MANAGER.into(),
        instance: Some(settings.identity.clone()),
    };
    Recorder::new(client.clone(), reporter)
}
