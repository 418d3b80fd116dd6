//! The size of every node group, and its translation for `pliant_sizing`.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use pliant_crds::{PliantCluster, Quantity};
use pliant_sizing::{Decision, Input, Policy, Volumes};
use pliantdb_core::admin::capacity::{CapacityStatus, Disk};

use super::record::{SIZE_ANNOTATION, SizeRecord};
use super::{Sizing, start};
use crate::controllers::cluster::observe::fetch::{NodeSet, Observed, own_volume_size, spec_sets};
use crate::controllers::cluster::plan::{self, volumes};
use crate::controllers::cluster::validate::ValidCluster;
use crate::runtime::names;

/// An expansion that takes longer is stuck.
const EXPANSION_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
/// What a recommendation assumes as the largest volume.
const UNLIMITED_BYTES: u64 = 1 << 46;

/// The groups of the spec, in its order.
pub(super) struct Size {
    pub groups: Vec<GroupSize>,
}

pub(super) struct GroupSize {
    pub set: String,
    /// The number of nodes in the spec.
    pub min_nodes: i32,
    pub record: SizeRecord,
}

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

pub(super) fn bytes(size: &Quantity) -> u64 {
    size.milli()
        .map_or(0, |milli| u64::try_from(milli / 1_000).unwrap_or(u64::MAX))
}

fn count(nodes: i32) -> u32 {
    nodes.try_into().unwrap_or(0)
}

/// Whether a PVC has, or has had, the data of a member.
fn has_joined(pvc: &PersistentVolumeClaim) -> bool {
    let annotations = pvc.annotations();
    annotations.contains_key(names::MEMBER_ANNOTATION) || annotations.contains_key(names::REMOVED_ANNOTATION)
}

/// The record of a StatefulSet that has none.
fn derive(name: &str, set: &NodeSet, observed: &Observed, spec_size: &Quantity) -> SizeRecord {
    let kept = set
        .pvcs
        .iter()
        .filter(|pvc| has_joined(pvc) && !pvc.annotations().contains_key(names::REMOVED_ANNOTATION));
    let with_data = kept.filter_map(|pvc| names::pod_of_pvc(pvc.metadata.name.as_deref()?));
    let members = plan::cluster_status(&observed.nodes)
        .into_iter()
        .flat_map(|status| &status.nodes);
    let nodes = with_data.chain(members.map(|node| node.name.as_str()));
    let template = set.stateful_set.as_ref().and_then(volumes::template_size);
    let sizes = set
        .pvcs
        .iter()
        .filter_map(volumes::requested_size)
        .chain(template);
    SizeRecord {
        nodes: nodes
            .filter_map(|node| names::ordinal(node, name))
            .max()
            .map_or(0, |last| last + 1),
        volume_size: sizes.max_by_key(bytes).unwrap_or_else(|| spec_size.clone()),
        grown_at: None,
        step: None,
    }
}

impl Size {
    /// Reads the records, and fits them into the limits of the spec.
    pub fn read(cluster: &PliantCluster, observed: &Observed) -> Self {
        let groups = spec_sets(cluster).into_iter().map(|(name, min_nodes)| {
            let (empty, storage) = (NodeSet::default(), &cluster.spec.storage);
            let set = observed.sets.get(&name).unwrap_or(&empty);
            let spec_size = own_volume_size(cluster, &name).unwrap_or(&storage.size);
            let annotation = set
                .stateful_set
                .as_ref()
                .and_then(|live| live.annotations().get(SIZE_ANNOTATION));
            let recorded = annotation.and_then(|json| serde_json::from_str(json).ok());
            let mut record = recorded.unwrap_or_else(|| derive(&name, set, observed, spec_size));
            if cluster.spec.autoscaling.is_none() {
                (record.nodes, record.step) = (min_nodes, None);
            } else if record.members() < min_nodes {
                (record.nodes, record.step) = (min_nodes.max(record.nodes), None);
            }
            let max_size = storage.max_size.as_ref().unwrap_or(spec_size);
            if bytes(&record.volume_size) > bytes(max_size) {
                record.volume_size = max_size.clone();
            }
            if bytes(&record.volume_size) <= bytes(spec_size) {
                record.volume_size = spec_size.clone();
            }
            GroupSize {
                set: name,
                min_nodes,
                record,
            }
        });
        Self {
            groups: groups.collect(),
        }
    }

    /// The number of nodes that should be members.
    pub fn members(&self) -> i32 {
        self.groups.iter().map(|group| group.record.members()).sum()
    }

    /// The number of nodes in each group, at another total.
    pub fn spread(&self, total: i32) -> Vec<i32> {
        let minimums = Vec::from_iter(self.groups.iter().map(|group| group.min_nodes));
        let counts = self.groups.iter().map(|group| group.record.members());
        pliant_crds::spread_nodes(&minimums, counts.collect(), total)
    }

    /// The nodes in the order in which they would be removed. Without autoscaling, that includes those of the spec.
    pub fn removals(&self, has_autoscaling: bool) -> Vec<String> {
        let mut counts = Vec::from_iter(self.groups.iter().map(|group| group.record.members()));
        let minimums = self
            .groups
            .iter()
            .map(|group| if has_autoscaling { group.min_nodes } else { 1 });
        let (minimums, mut removals) = (Vec::from_iter(minimums), Vec::new());
        for total in (0..self.members()).rev() {
            let fewer = pliant_crds::spread_nodes(&minimums, counts.clone(), total);
            let changed = self
                .groups
                .iter()
                .zip(&fewer)
                .zip(&counts)
                .filter(|((_, after), before)| after < before);
            removals.extend(changed.map(|((group, ordinal), _)| names::pod(&group.set, *ordinal)));
            counts = fewer;
        }
        removals
    }

    pub fn decide<'a>(
        &self,
        cluster: &PliantCluster,
        observed: &Observed,
        status: &'a CapacityStatus,
        now: Timestamp,
    ) -> Outlook<'a> {
        let (spec, nodes) = (&cluster.spec, count(self.members()));
        let max_size = spec.storage.max_size.as_ref().map(bytes);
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
                scale_in_after: limits.scale_in_seconds().unwrap_or(u32::MAX.into()),
            },
            status,
            nodes,
            zones: zones.len() as u32,
            volumes: &volumes,
            windows: start::windows(cluster, now),
        };
        let advice = (max_size.is_none() || spec.autoscaling.is_none()).then(|| {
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

    /// Sets the desired size of each StatefulSet, and hides the pods and PVCs that are not meant to join yet.
    pub fn set_desired(
        &self,
        cluster: &PliantCluster,
        observed: &mut Observed,
        sizing: &mut Sizing,
        now: Timestamp,
    ) {
        let spec = &cluster.spec;
        if spec.autoscaling.is_none() && spec.storage.max_size.is_none() {
            return;
        }
        let status = plan::cluster_status(&observed.nodes).filter(|status| status.supervised);
        let members: Option<BTreeSet<String>> =
            status.map(|status| status.nodes.iter().map(|node| node.name.clone()).collect());
        for GroupSize {
            set: name,
            min_nodes,
            record,
        } in &self.groups
        {
            let Some(set) = observed.sets.get_mut(name) else {
                continue;
            };
            (set.added_nodes, set.volume_size) =
                (record.members() - min_nodes, Some(record.volume_size.clone()));
            set.size_record = Some(record.clone());
            let Some(step) = &record.step else { continue };
            for node in (record.nodes..step.nodes).map(|ordinal| names::pod(name, ordinal)) {
                let pvc = set.pvcs.iter().find(|pvc| pvc.name_any() == names::pvc(&node));
                if members.as_ref().is_some_and(|members| members.contains(&node))
                    || pvc.is_some_and(has_joined)
                {
                    continue;
                }
                // An older PVC may have been restored by hand. The API server rounds its time down to a second.
                let is_unused = |pvc: &&PersistentVolumeClaim| {
                    let created = pvc.creation_timestamp().map(|created| created.0.as_second());
                    let is_past = step.abandoned.as_ref().is_some_and(|(at, _)| *at < now);
                    is_past
                        && members.is_some()
                        && created >= Some(step.since.as_second())
                        && pvc.metadata.deletion_timestamp.is_none()
                };
                sizing
                    .unused_pvcs
                    .extend(pvc.filter(is_unused).map(|pvc| (pvc.name_any(), pvc.uid())));
                set.pvcs.retain(|pvc| pvc.name_any() != names::pvc(&node));
                set.pods.retain(|pod| pod.name_any() != node);
                observed.nodes.remove(&node);
                observed.volumes.remove(&node);
            }
        }
    }
}

impl GroupSize {
    /// The measured disks, with the names of their nodes.
    pub fn disks<'a>(&'a self, status: &'a CapacityStatus) -> impl Iterator<Item = (&'a str, Disk)> {
        let own = status
            .nodes
            .iter()
            .filter(|node| names::ordinal(&node.name, &self.set).is_some());
        own.filter_map(|node| Some((node.name.as_str(), node.disk?)))
    }

    /// Also returns why they cannot grow to `max_size`.
    fn volumes(
        &self,
        observed: &Observed,
        status: &CapacityStatus,
        max_size: Option<u64>,
        now: Timestamp,
    ) -> (Volumes, Option<String>) {
        let (wanted, disks) = (
            bytes(&self.record.volume_size),
            Vec::from_iter(self.disks(status).map(|(_, disk)| disk)),
        );
        let pvcs = observed.sets.get(&self.set).into_iter().flat_map(|set| &set.pvcs);
        let capacities = pvcs.filter_map(|pvc| Some((bytes(&volumes::capacity_size(pvc)?), pvc)));
        let smallest = capacities.min_by_key(|(capacity, _)| *capacity);
        let size = smallest.map_or(wanted, |(capacity, _)| capacity);
        let is_overdue = self
            .record
            .grown_at
            .is_some_and(|at| now.duration_since(at) > EXPANSION_TIMEOUT);
        let obstacle = match smallest.filter(|_| size < wanted) {
            Some((_, pvc))
                if volumes::requested_size(pvc).is_some_and(|request| bytes(&request) < wanted) =>
            {
                (self.record.grown_at.is_some()).then(|| {
                    format!(
                        "the expansion of the PVC {} was refused; see the Degraded condition",
                        pvc.name_any()
                    )
                })
            }
            Some((_, pvc)) if is_overdue || volumes::expansion_error(pvc).is_some() => Some(format!(
                "the expansion of the PVC {} is stuck; see its events",
                pvc.name_any()
            )),
            _ => (disks.iter().any(|disk| disk.size_bytes > 2 * size.max(wanted))).then(|| {
                format!(
                    "the storage class of {} does not enforce the size of volumes, so they do not grow",
                    self.set
                )
            }),
        };
        let max_size = max_size.filter(|_| obstacle.is_none()).unwrap_or(0).max(size);
        (
            Volumes {
                size,
                max_size,
                disks,
            },
            obstacle,
        )
    }
}

/// Gives the validated groups the size that was set in `observed`.
pub fn apply_to(valid: &mut ValidCluster, observed: &Observed) {
    for group in &mut valid.groups {
        let Some(record) = observed
            .sets
            .get(&group.set)
            .and_then(|set| set.size_record.as_ref())
        else {
            continue;
        };
        if record.volume_size != group.volume_size {
            group.size_field = "spec.storage.maxSize".into();
        }
        (group.nodes, group.volume_size) = (record.members(), record.volume_size.clone());
        group.size_record = Some(record.clone());
    }
}
