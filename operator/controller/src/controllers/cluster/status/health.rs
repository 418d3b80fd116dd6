//! Describes outages and lost redundancy that the pods' readiness does not show. Pure.

use jiff::Timestamp;
use pliantdb_core::admin::ClusterStatus;
use pliantdb_core::admin::health::GroupHealth;

use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::observe::pods;
use crate::controllers::cluster::plan;
use crate::nodes::NodeReport;
use crate::runtime::names;

const RUNBOOKS: &str = concat!(env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/runbooks");
/// The most shards that a message names.
const NAMED_SHARDS: usize = 5;
/// How long a voter may be unreachable before it counts as missing, so that a restart does not degrade the cluster.
const RESTART_SECONDS: f64 = 60.0;

/// The reason and message of a condition.
pub type Finding = (&'static str, String);

/// Names the shards that have lost their majority, of one database or of all.
pub fn unavailable_shards(status: &ClusterStatus, database: Option<&str>) -> Option<Finding> {
    let shards = list(status, |shard| {
        !shard.has_quorum
            && database.is_none_or(|name| shard.database.as_ref().is_some_and(|own| own.as_str() == name))
    })?;
    let runbook = if status.leader.is_some() {
        "lost-leader"
    } else {
        "lost-quorum"
    };
    Some((
        "ShardsUnavailable",
        format!("requests fail for shards without a leader: {shards}. See {RUNBOOKS}/{runbook}.md"),
    ))
}

pub fn under_replicated_shards(status: &ClusterStatus) -> Option<Finding> {
    let may_be_restarting = |name: &&String| {
        let mut nodes = status.nodes.iter();
        nodes.any(|node| {
            node.name == **name
                && node
                    .silent_seconds
                    .is_none_or(|seconds| seconds < RESTART_SECONDS)
        })
    };
    let shards = list(status, |shard| {
        shard.has_quorum && shard.missing() > shard.behind.iter().filter(may_be_restarting).count()
    })?;
    let message = format!(
        "under-replicated shards: {shards}. Evictions and restarts wait while they would cost a majority. See \
         {RUNBOOKS}/under-replicated-shards.md"
    );
    Some(("ShardsUnderReplicated", message))
}

/// Names the nodes that reject writes for lack of space.
pub fn full_disks(observed: &Observed) -> Option<Finding> {
    let full = observed.nodes.iter().filter(|(_, report)| report.has_full_disk());
    let full = Vec::from_iter(full.map(|(node, _)| format!("{node} (PVC {})", names::pvc(node))));
    (!full.is_empty()).then(|| {
        let message = format!(
            "the disk is full on {}, so writes to the shards led there fail. Raise storage.size, or see \
             {RUNBOOKS}/full-disk.md",
            full.join(", ")
        );
        ("DiskFull", message)
    })
}

/// Reports a missing meta leader, unless all nodes are still starting. A node does not become ready without a meta leader.
pub fn lost_quorum(observed: &Observed, now: Timestamp) -> Option<Finding> {
    let status = plan::cluster_status(&observed.nodes)?;
    let has_lost_volume = |name| matches!(observed.nodes.get(name), Some(NodeReport::Uninitialized { .. }));
    let has_waited = |since: Timestamp| now.duration_since(since).as_secs_f64() >= RESTART_SECONDS;
    let has_started = observed.pods().any(pods::is_serving)
        || observed.pods().filter_map(pods::unready_since).any(has_waited)
        || status.nodes.iter().any(|node| has_lost_volume(&node.name));
    (!status.supervised && has_started).then(|| {
        let message = format!(
            "the meta group has no leader, because too many nodes are down or cannot reach each other. See \
             {RUNBOOKS}/lost-quorum.md"
        );
        ("QuorumLost", message)
    })
}

fn list(status: &ClusterStatus, is_selected: impl Fn(&GroupHealth) -> bool) -> Option<String> {
    let mut shards = status
        .unhealthy()
        .iter()
        .filter(|group| group.database.is_some() && is_selected(group));
    let named: Vec<String> = shards
        .by_ref()
        .take(NAMED_SHARDS)
        .map(ToString::to_string)
        .collect();
    let rest = match shards.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!named.is_empty()).then(|| named.join(", ") + &rest)
}
