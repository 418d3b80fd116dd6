//! Metrics that are sampled from the storage, the cluster and the process on each scrape.

mod cluster;
mod memory;
mod storage;

use std::sync::Arc;

use pliantdb_storage::Storage;

use crate::cluster::node::ClusterNode;
use crate::limits::memory::MemoryBudget;
use crate::telemetry::metrics::Metrics;
use cluster::ClusterCollector;
use memory::MemoryCollector;
use storage::{Source, StorageCollector};

pub(crate) fn register_memory(metrics: &Metrics, memory: &MemoryBudget) {
    metrics.register(MemoryCollector(memory.clone()));
}

/// Adds the storage and process metrics of a standalone node.
pub(crate) fn register_standalone(metrics: &Metrics, storage: &Storage) {
    metrics.register(StorageCollector::new(Source::Storage(storage.clone())));
}

/// Adds the cluster, storage and process metrics of a cluster node.
pub(crate) fn register_clustered(metrics: &Metrics, clustered: &Arc<ClusterNode>) {
    metrics.register(ClusterCollector::new(&clustered.cluster));
    metrics.register(StorageCollector::new(Source::Node(Arc::downgrade(clustered))));
}
