//! Translates the cluster for `pliant_sizing`, and gets its decision.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pliant_crds::PliantCluster;
use pliant_sizing::{Decision, Input, Policy, Volumes};
use pliantdb_core::admin::capacity::CapacityStatus;

use super::size::{GroupSize, Size, bytes};
use super::start;
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan;

/// What a recommendation assumes as the largest volume.
const UNLIMITED_BYTES: u64 = 1 << 46;

/// A decision with its input.
pub(super) struct Outlook<'a> {
    pub status: &'a CapacityStatus,
    /// By group.
    pub volumes: Vec<Volumes>,
    /// By group, why its volumes cannot grow although the spec allows it.
    pub obstacles: Vec<Option<String>>,
    pub decision: Decision,
    /// The decision without limits, if the spec leaves any part of the size to its owner.
    pub advice: Option<Decision>,
}

fn count(nodes: i32) -> u32 {
    nodes.try_into().unwrap_or(0)
}

impl Size {
    pub fn decide<'a>(
        &self,
        cluster: &PliantCluster,
        observed: &Observed,
        status: &'a CapacityStatus,
        now: Timestamp,
    ) -> Outlook<'a> {
        let (spec, nodes) = (&cluster.spec, count(self.members()));
        let max_size = spec.storage.max_size.as_ref().filter(|_| !spec.paused).map(bytes);
        let of_group = |group: &GroupSize| group.volumes(observed, status, max_size, now);
        let (volumes, obstacles): (Vec<_>, Vec<_>) = self.groups.iter().map(of_group).unzip();
        let limits = spec.autoscaling.clone().unwrap_or_default();
        let members = plan::cluster_status(&observed.nodes)
            .into_iter()
            .flat_map(|status| &status.nodes);
        let zones: BTreeSet<_> = members.filter_map(|node| node.attributes.get("zone")).collect();
        let (min_nodes, max_nodes) = match &spec.autoscaling {
            Some(limits) => (count(spec.total_nodes()), count(limits.max_nodes)),
            None => (nodes, nodes),
        };
        let input = Input {
            policy: Policy {
                min_nodes,
                max_nodes,
                disk_percent: count(limits.target_disk_percent),
                cpu_percent: count(limits.target_cpu_percent),
                // No history is long enough for a value that cannot be parsed.
                scale_in_after: limits.scale_in_after.seconds().unwrap_or(u32::MAX.into()),
            },
            status,
            nodes,
            zones: zones.len() as u32,
            volumes: &volumes,
            windows: start::windows(cluster, now),
        };
        let advice = (spec.storage.max_size.is_none() || spec.autoscaling.is_none()).then(|| {
            let unlimited = self.groups.iter().map(|group| {
                group
                    .volumes(observed, status, max_size.or(Some(UNLIMITED_BYTES)), now)
                    .0
            });
            let policy = Policy {
                min_nodes: count(spec.replication_factor),
                max_nodes: count(limits.max_nodes),
                ..input.policy
            };
            pliant_sizing::decide(&Input {
                policy,
                volumes: &Vec::from_iter(unlimited),
                ..input
            })
        });
        Outlook {
            decision: pliant_sizing::decide(&input),
            status,
            volumes,
            obstacles,
            advice,
        }
    }
}
