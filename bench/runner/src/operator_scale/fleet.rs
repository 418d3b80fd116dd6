//! The PliantClusters under test.

use std::time::{Duration, Instant};

use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use load::Failure;
use pliant_crds::PliantCluster;
use serde_json::json;

/// One in this many clusters has three nodes.
const THREE_NODE_STRIDE: usize = 40;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The clusters share one namespace, which is the worst case for an operator that lists more than it needs.
pub struct Fleet {
    api: Api<PliantCluster>,
    pub size: usize,
}

impl Fleet {
    /// Creates the clusters and waits until all are ready.
    pub async fn create(client: Client, size: usize) -> Result<Self, Failure> {
        let api = Api::default_namespaced(client);
        let fleet = Self { api, size };
        for number in 0..size {
            fleet.apply(number, "0").await?;
        }
        fleet.settle().await?;
        Ok(fleet)
    }

    pub fn name(number: usize) -> String {
        format!("shop-{number}")
    }

    /// Creates or updates a cluster with this version.
    pub async fn apply(&self, number: usize, version: &str) -> Result<(), Failure> {
        let name = Self::name(number);
        let nodes = if number.is_multiple_of(THREE_NODE_STRIDE) {
            3
        } else {
            1
        };
        let cluster = Patch::Apply(json!({
            "apiVersion": "pliantdb.dev/v1alpha1",
            "kind": "PliantCluster",
            "metadata": {"name": name},
            "spec": {"mode": "OneLeader", "nodes": nodes, "version": version, "storage": {"size": "1Gi"}},
        }));
        let parameters = PatchParams::apply("operator-scale");
        self.api.patch(&name, &parameters, &cluster).await?;
        Ok(())
    }

    /// Waits until every cluster matches its spec.
    pub async fn settle(&self) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let clusters = self.api.list(&ListParams::default()).await?;
            let Some(cluster) = clusters.iter().find(|cluster| !is_settled(cluster)) else {
                eprintln!("all {} clusters settled after {:?}", self.size, began.elapsed());
                return Ok(());
            };
            if began.elapsed() > SETTLE_TIMEOUT {
                let (name, status) = (cluster.name_any(), json!(cluster.status));
                return Err(format!("{name} did not settle within {SETTLE_TIMEOUT:?}: {status}").into());
            }
        }
    }
}

/// Whether a cluster is ready and not progressing at its latest generation.
fn is_settled(cluster: &PliantCluster) -> bool {
    let status = cluster.status.as_ref();
    let has_condition = |type_: &str, wanted: &str| {
        let mut conditions = status.iter().flat_map(|status| &status.conditions);
        conditions.any(|condition| {
            condition.type_ == type_
                && condition.status == wanted
                && condition.observed_generation == cluster.metadata.generation
        })
    };
    has_condition("Ready", "True") && has_condition("Progressing", "False")
}
