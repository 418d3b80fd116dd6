//! Sizes and counters of the stores, the disk and the process.

use std::fmt;
use std::sync::Weak;
use std::time::Instant;

use pliantdb_storage::{Stats, Storage};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use crate::cluster::node::ClusterNode;

pub(super) enum Source {
    Storage(Storage),
    /// Weak, so that metrics do not keep the node alive.
    Node(Weak<ClusterNode>),
}

impl Source {
    /// The storage statistics, and whether writes are accepted. `None` if they are unavailable.
    fn sample(&self) -> Option<(Stats, bool)> {
        match self {
            Self::Storage(storage) => Some((storage.stats().ok()?, storage.writable().is_ok())),
            Self::Node(cluster) => {
                let cluster = cluster.upgrade()?;
                Some((cluster.stats().ok()?, cluster.writable().is_ok()))
            }
        }
    }
}

/// Collects storage and process metrics on each scrape.
pub(super) struct StorageCollector {
    source: Source,
    start: Instant,
}

impl StorageCollector {
    pub(super) fn new(source: Source) -> Self {
        let start = Instant::now();
        Self { source, start }
    }
}

impl fmt::Debug for StorageCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StorageCollector")
    }
}

impl Collector for StorageCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let mut gauge = |name: &str, help: &str, unit: Option<Unit>, value: f64| {
            let metric = ConstGauge::new(value);
            metric.encode(encoder.encode_descriptor(name, help, unit.as_ref(), metric.metric_type())?)
        };
        gauge(
            "uptime",
            "Time since the server started",
            Some(Unit::Seconds),
            self.start.elapsed().as_secs_f64(),
        )?;
        if let Some(bytes) = resident_bytes() {
            gauge(
                "process_resident_memory",
                "Resident memory of the process (RSS)",
                Some(Unit::Bytes),
                bytes as f64,
            )?;
        }
        if let Some(files) = open_files() {
            gauge("process_open_fds", "Open file descriptors", None, files as f64)?;
        }
        let Some((stats, is_writable)) = self.source.sample() else {
            return Ok(());
        };
        let bytes = Some(Unit::Bytes);
        gauge(
            "disk_free",
            "Free space on the disk of the data directory, including deleted files that are still being freed",
            bytes.clone(),
            stats.disk_free as f64,
        )?;
        gauge(
            "disk_reserve",
            "Free space below which writes are refused",
            bytes.clone(),
            stats.disk_reserve as f64,
        )?;
        gauge(
            "subscriptions",
            "Open message subscriptions",
            None,
            stats.subscriptions as f64,
        )?;
        let store = stats.store;
        gauge(
            "snapshots",
            "Open database snapshots, including those that single reads hold",
            None,
            store.snapshots as f64,
        )?;
        gauge(
            "store_tables",
            "Size of RocksDB's table files",
            bytes.clone(),
            store.table_bytes as f64,
        )?;
        gauge(
            "store_memtables",
            "Size of RocksDB's memtables",
            bytes.clone(),
            store.memtable_bytes as f64,
        )?;
        gauge(
            "store_cache",
            "Size of RocksDB's block cache, including memtables",
            bytes,
            store.cache_bytes as f64,
        )?;
        gauge(
            "store_pending_compaction",
            "Estimated bytes that RocksDB compactions still have to rewrite",
            Some(Unit::Bytes),
            store.pending_compaction_bytes as f64,
        )?;
        gauge(
            "store_running_compactions",
            "Running RocksDB compactions",
            None,
            store.running_compactions as f64,
        )?;
        gauge(
            "store_running_flushes",
            "Running memtable flushes",
            None,
            store.running_flushes as f64,
        )?;
        gauge(
            "store_stalled",
            "Whether RocksDB has stopped writes until a compaction or flush finishes: 1 or 0",
            None,
            f64::from(u8::from(store.is_stalled)),
        )?;
        gauge(
            "store_keys",
            "Estimated number of keys in the store",
            None,
            store.estimated_keys as f64,
        )?;
        let writable = f64::from(u8::from(is_writable));
        gauge(
            "store_writable",
            "Whether the node accepts writes: 1 or 0",
            None,
            writable,
        )?;
        let mut counter = |name: &str, help: &str, unit: Option<Unit>, value: u64| {
            let metric = ConstCounter::new(value);
            metric.encode(encoder.encode_descriptor(name, help, unit.as_ref(), metric.metric_type())?)
        };
        counter(
            "store_wal_syncs",
            "Syncs of the write-ahead log to disk",
            None,
            store.wal_syncs,
        )?;
        counter(
            "store_wal_written",
            "Bytes written to the write-ahead log",
            Some(Unit::Bytes),
            store.wal_bytes,
        )?;
        counter(
            "store_background_errors",
            "Failed flushes and compactions",
            None,
            store.background_errors,
        )
    }
}

/// The resident set size. `None` without /proc.
fn resident_bytes() -> Option<u64> {
    let pages: u64 = std::fs::read_to_string("/proc/self/statm")
        .ok()?
        .split_whitespace()
        .nth(1)?
        .parse()
        .ok()?;
    pages.checked_mul(rustix::param::page_size() as u64)
}

/// The number of open file descriptors, excluding the one used for counting. `None` without /proc.
fn open_files() -> Option<usize> {
    let files = std::fs::read_dir("/proc/self/fd").ok()?;
    files.count().checked_sub(1)
}
