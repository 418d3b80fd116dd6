//! Cluster metrics.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use pliantdb_cluster::membership::Role;
use pliantdb_cluster::wire::ReplicaReport;
use pliantdb_cluster::{META, Meta, NodeId};
use pliantdb_cluster_member::group_health;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Unit;

use crate::cluster::admin::Cluster;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct NodeLabels {
    node: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReplicaLabels {
    node: String,
    database: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ShardLabels {
    database: String,
    slots: String,
}

type ShardGauges = Family<ShardLabels, Gauge>;
type NodeGauges = Family<NodeLabels, Gauge<f64, std::sync::atomic::AtomicU64>>;
type ReplicaGauges = Family<ReplicaLabels, Gauge<f64, std::sync::atomic::AtomicU64>>;

/// Collects cluster metrics on each scrape, without keeping the cluster alive.
pub(super) struct ClusterCollector(Weak<Cluster>);

impl ClusterCollector {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        Self(Arc::downgrade(cluster))
    }
}

impl fmt::Debug for ClusterCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterCollector")
    }
}

/// This node's replicas and, if it is the meta leader, the other nodes' reports.
struct Sample {
    meta: Arc<Meta>,
    local: Vec<ReplicaReport>,
    /// How many of the local replicas wait for their repair.
    damaged: usize,
    is_meta_leader: bool,
    reports: Vec<(NodeId, Duration, Vec<ReplicaReport>)>,
}

fn take_sample(cluster: &Cluster) -> Option<Sample> {
    let handle = cluster.member().handle();
    let sample = handle.inspect(|node| {
        let reports = node.overview();
        let damage = node.damage_reports().find(|(id, _)| Some(*id) == node.id());
        Some(Sample {
            meta: node.shared_meta()?,
            local: node.replicas(),
            damaged: damage.map_or(0, |(_, report)| report.replicas.len()),
            is_meta_leader: reports.is_some(),
            reports: reports
                .into_iter()
                .flatten()
                .map(|(node, (last_contact, replicas))| (node, last_contact, replicas))
                .collect(),
        })
    });
    sample.ok().flatten()
}

impl Collector for ClusterCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let Some(cluster) = self.0.upgrade() else {
            return Ok(());
        };
        counters(&cluster, &mut encoder)?;
        match take_sample(&cluster) {
            Some(sample) => replicas(&sample, &mut encoder),
            // The node has not joined yet, or has stopped.
            None => Ok(()),
        }
    }
}

fn counters(cluster: &Cluster, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
    let expires = cluster
        .member()
        .certificate_expires()
        .duration_since(SystemTime::now());
    let metric = ConstGauge::new(expires.unwrap_or_default().as_secs_f64());
    let help = "Time until the certificate for traffic between nodes expires";
    let (name, unit) = ("cluster_certificate_expires", Some(Unit::Seconds));
    metric.encode(encoder.encode_descriptor(name, help, unit.as_ref(), metric.metric_type())?)?;
    let metric = ConstGauge::new(cluster.member().handle().background_share());
    let help =
        "The share of their full speed at which moves, index builds and backups run on this node, up to 1";
    metric.encode(encoder.encode_descriptor(
        "cluster_background_share",
        help,
        None,
        metric.metric_type(),
    )?)?;
    let mut counter = |name: &str, help: &str, unit: Option<Unit>, value: u64| {
        let metric = ConstCounter::new(value);
        metric.encode(encoder.encode_descriptor(name, help, unit.as_ref(), metric.metric_type())?)
    };
    let log = cluster.member().handle().log_counters();
    let help = "Disk syncs of the Raft log, which all groups share";
    counter("cluster_log_syncs", help, None, log.syncs)?;
    let help = "Batched writes to the Raft log";
    counter("cluster_log_writes", help, None, log.writes)?;
    let help = "Bytes written to the Raft log";
    counter("cluster_log_written", help, Some(Unit::Bytes), log.bytes)?;
    if let Ok(entries) = cluster
        .member()
        .handle()
        .inspect(pliantdb_cluster::Node::proposed_entries)
    {
        let help = "Entries that this node has appended to the logs of databases as their leader";
        counter("cluster_log_entries", help, None, entries)?;
    }
    let network = cluster.member().network().counters();
    let help = "Requests sent to other nodes";
    counter("cluster_requests_sent", help, None, network.requests_sent)?;
    let help = "Consensus messages sent to other nodes";
    counter("cluster_messages_sent", help, None, network.messages_sent)?;
    let help = "Envelopes (message batches) sent to other nodes";
    counter("cluster_envelopes_sent", help, None, network.envelopes_sent)?;
    let help = "Envelopes (message batches) received from other nodes";
    counter(
        "cluster_envelopes_received",
        help,
        None,
        network.envelopes_received,
    )?;
    let help = "Bytes of envelopes sent to other nodes";
    counter("cluster_sent", help, Some(Unit::Bytes), network.bytes_sent)?;
    let help = "Bytes of envelopes received from other nodes";
    counter(
        "cluster_received",
        help,
        Some(Unit::Bytes),
        network.bytes_received,
    )?;
    let dropped = [
        network.dropped_full,
        network.dropped_no_address,
        network.dropped_no_connection,
        network.dropped_too_large,
    ];
    let help = "Outgoing messages dropped because the queue was full, the node was unreachable or the message was \
         too large";
    counter("cluster_messages_dropped", help, None, dropped.iter().sum())?;
    let help = "Incoming envelopes dropped because the queue was full";
    let dropped = cluster.member().handle().event_loop_counters().dropped;
    counter("cluster_envelopes_dropped", help, None, dropped)?;
    let help = "Failed connection attempts to other nodes";
    counter(
        "cluster_connections_failed",
        help,
        None,
        network.connections_failed,
    )?;
    let help = "Incoming connections from other nodes that were refused";
    counter(
        "cluster_connections_refused",
        help,
        None,
        network.connections_refused,
    )?;
    let events = cluster.member().events();
    let help = "Times that this node became the leader of a group";
    counter("cluster_leaderships", help, None, events.leaderships)?;
    let help = "Times that a replica on this node halted";
    counter("cluster_halts", help, None, events.halted)?;
    let help = "Times that this node found damaged data and began a repair";
    counter("cluster_damage_found", help, None, events.damage_found)?;
    let help = "Damaged replicas that this node rebuilt from other nodes";
    counter("cluster_replicas_rebuilt", help, None, events.replicas_rebuilt)?;
    let help = "Forced failovers of a group to this node's replica. Each may have lost unreplicated writes";
    counter("cluster_forced_failovers", help, None, events.forced)?;
    let help = "Unreplicated log entries on this node that were lost in a forced failover";
    counter("cluster_entries_lost", help, None, events.entries_lost)?;
    let help = "Snapshots installed by replicas on this node";
    counter(
        "cluster_snapshots_installed",
        help,
        None,
        events.snapshots_installed,
    )?;
    let help = "Times that another node's clock was found to exceed the drift bound";
    counter("cluster_clock_drifts", help, None, events.clock_drifts)
}

fn replicas(sample: &Sample, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
    let mut gauge = |name: &str, help: &str, value: usize| {
        let metric = ConstGauge::new(value as f64);
        metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
    };
    let help = "Whether this node is the meta leader: 1 or 0";
    gauge("cluster_is_meta_leader", help, usize::from(sample.is_meta_leader))?;
    let leads = sample
        .local
        .iter()
        .filter(|replica| is_leader(replica) && replica.group != META);
    let help = "Shards that this node leads. A database has one shard by default";
    gauge("cluster_databases_led", help, leads.count())?;
    let held = sample.local.iter().filter(|replica| replica.group != META);
    let help = "Shards of which this node has a replica";
    gauge("cluster_replicas", help, held.count())?;
    let halted = sample.local.iter().filter(|replica| replica.halted.is_some());
    let help = "Halted replicas on this node";
    gauge("cluster_replicas_halted", help, halted.count())?;
    let help = "Replicas on this node that are damaged, or are being rebuilt";
    gauge("cluster_replicas_damaged", help, sample.damaged)?;
    let scrub = sample.meta.integrity().last_scrub.as_ref();
    let help = "When the last scrub finished, in seconds since the Unix epoch; 0 before the first";
    let finished_ms = scrub.and_then(|scrub| scrub.finished_ms).unwrap_or(0);
    gauge(
        "cluster_scrub_finished_timestamp_seconds",
        help,
        (finished_ms / 1000) as usize,
    )?;
    let help = "Replicas that the last scrub found damaged or different, and could not repair";
    gauge(
        "cluster_scrub_replicas_unrepaired",
        help,
        scrub.map_or(0, |scrub| scrub.unrepaired_replicas()),
    )?;
    let help = "Replicas that were unavailable to the last scrub";
    gauge(
        "cluster_scrub_replicas_unchecked",
        help,
        scrub.map_or(0, |scrub| scrub.unchecked_replicas as usize),
    )?;
    gauge("cluster_nodes", "Nodes in the cluster", sample.meta.nodes().len())?;
    let unsettled = sample.meta.groups().values().filter(|group| !group.is_settled());
    let help = "Groups whose leader or membership has not yet reached its target";
    gauge("cluster_groups_unsettled", help, unsettled.count())?;
    let help = "Replica moves and leader transfers that are running in the cluster";
    gauge(
        "cluster_moves_running",
        help,
        sample.meta.rebalancing().moves.len(),
    )?;
    let help = "Whether a mode or leader switch is in progress: 1 or 0";
    gauge(
        "cluster_switching",
        help,
        usize::from(sample.meta.switch().is_some()),
    )?;
    if !sample.is_meta_leader {
        return Ok(());
    }
    let (last_contact, lag) = (NodeGauges::default(), ReplicaGauges::default());
    for (node, since, replicas) in &sample.reports {
        let Some(record) = sample.meta.nodes().get(node) else {
            continue;
        };
        let labels = NodeLabels {
            node: record.name.clone(),
        };
        last_contact.get_or_create(&labels).set(since.as_secs_f64());
        for replica in replicas {
            let group = sample
                .meta
                .group(replica.group)
                .filter(|_| !sample.meta.is_suspended_on(replica.group, *node));
            // A node's last report remains after its replica was removed.
            let group = group.filter(|group| group.replicas.get(node) == Some(&replica.replica));
            if let Some(shard) = group.and_then(|group| group.shard.as_ref()) {
                let labels = ReplicaLabels {
                    node: record.name.clone(),
                    database: shard.database.to_string(),
                };
                // The shards of a database share their labels.
                let gauge = lag.get_or_create(&labels);
                gauge.set(gauge.get().max(replica_lag(sample, replica) as f64));
            }
        }
    }
    let help = "Time since the last contact with a node. Reported by the meta leader only";
    let kind = last_contact.metric_type();
    let descriptor =
        encoder.encode_descriptor("cluster_node_last_contact", help, Some(&Unit::Seconds), kind)?;
    last_contact.encode(descriptor)?;
    let help = "Log entries by which a node's replica of a database lags its leader; with several shards, the largest lag. \
 Reported by the meta leader only";
    let descriptor =
        encoder.encode_descriptor("cluster_replica_lag_entries", help, None, lag.metric_type())?;
    lag.encode(descriptor)?;
    shards(sample, encoder)
}

fn shards(sample: &Sample, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
    let (leaderless, missing) = (ShardGauges::default(), ShardGauges::default());
    let nodes = sample
        .reports
        .iter()
        .map(|(node, since, replicas)| (*node, *since, replicas.as_slice()));
    for group in group_health(&sample.meta, nodes) {
        let Some(database) = &group.database else { continue };
        let labels = ShardLabels {
            database: database.to_string(),
            slots: group.slots.clone(),
        };
        leaderless.get_or_create(&labels).set((!group.has_leader).into());
        missing.get_or_create(&labels).set(group.missing() as i64);
    }
    let mut encode = |name: &str, help: &str, gauges: ShardGauges| {
        gauges.encode(encoder.encode_descriptor(name, help, None, gauges.metric_type())?)
    };
    let help =
        "Whether a shard lacks a reachable leader with a majority: 1 or 0. Reported by the meta leader only";
    encode("cluster_shard_leaderless", help, leaderless)?;
    let help = "Voters of a shard that are lost, unreachable or lagging. Reported by the meta leader only";
    encode("cluster_shard_missing_voters", help, missing)
}

fn is_leader(replica: &ReplicaReport) -> bool {
    replica.role == Role::Leader && replica.halted.is_none()
}

fn replica_lag(sample: &Sample, replica: &ReplicaReport) -> u64 {
    let all = sample.reports.iter().flat_map(|(_, _, replicas)| replicas);
    let leaders = all.filter(|other| {
        other.group == replica.group && other.incarnation == replica.incarnation && is_leader(other)
    });
    let leader = leaders.max_by_key(|leader| leader.term);
    leader.map_or(0, |leader| leader.last.index.saturating_sub(replica.applied))
}
