//! The size of every node group.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use pliant_crds::{PliantCluster, Quantity};
use pliantdb_core::admin::capacity::{CapacityStatus, Disk, NodeCapacity};

use super::Sizing;
use super::record::{SIZE_ANNOTATION, SizeRecord};
use crate::controllers::cluster::observe::fetch::{NodeSet, Observed, own_volume_size, spec_sets};
use crate::controllers::cluster::plan::{self, volumes};
use crate::controllers::cluster::validate::ValidCluster;
use crate::runtime::names;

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

pub(super) fn bytes(size: &Quantity) -> u64 {
    size.milli()
        .map_or(0, |milli| u64::try_from(milli / 1_000).unwrap_or(u64::MAX))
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
        minimum: 0,
        expansion: None,
        failures: 0,
        removal_day: None,
        step: None,
    }
}

/// The record of a StatefulSet, or `None` if it is new.
fn read_record(name: &str, observed: &Observed, spec_size: &Quantity) -> Option<SizeRecord> {
    let set = observed
        .sets
        .get(name)
        .filter(|set| set.stateful_set.is_some() || !set.pvcs.is_empty())?;
    let annotation = set
        .stateful_set
        .as_ref()
        .and_then(|live| live.annotations().get(SIZE_ANNOTATION));
    let recorded = annotation.and_then(|json| serde_json::from_str(json).ok());
    Some(recorded.unwrap_or_else(|| derive(name, set, observed, spec_size)))
}

impl SizeRecord {
    /// `joined` is the number of nodes up to the last member, if the members are known.
    fn fit_nodes(&mut self, min_nodes: i32, joined: Option<i32>, has_autoscaling: bool) {
        // Nodes that a higher minimum asked for, and that never joined, go with it.
        if let Some(joined) = joined.filter(|_| min_nodes < self.minimum) {
            (self.nodes, self.minimum) = (self.nodes.min(joined), min_nodes);
        }
        self.minimum = self.minimum.max(min_nodes);
        self.nodes = if has_autoscaling {
            self.nodes.max(min_nodes)
        } else {
            min_nodes
        };
        let nodes = self.nodes;
        self.step
            .take_if(|step| !has_autoscaling || step.nodes < min_nodes || step.nodes == nodes);
    }

    fn fit_volumes(&mut self, spec_size: &Quantity, max_size: Option<&Quantity>) {
        let grown = [Some(&self.volume_size), max_size].map(|size| size.unwrap_or(spec_size));
        let grown = grown.into_iter().min_by_key(|size| bytes(size));
        self.volume_size = grown
            .filter(|grown| bytes(grown) > bytes(spec_size))
            .unwrap_or(spec_size)
            .clone();
    }
}

impl Size {
    /// Reads the records, and fits them into the limits of the spec. New groups inherit the size of those that they replace.
    pub fn read(cluster: &PliantCluster, observed: &Observed) -> Self {
        let (spec, sets) = (&cluster.spec, spec_sets(cluster));
        let retiring = observed
            .sets
            .keys()
            .filter(|name| sets.iter().all(|(kept, _)| kept != *name));
        let retiring =
            Vec::from_iter(retiring.filter_map(|name| read_record(name, observed, &spec.storage.size)));
        let inherited = retiring
            .iter()
            .map(|record| &record.volume_size)
            .max_by_key(|size| bytes(size));
        let (mut groups, mut has_new_group) = (Vec::new(), false);
        for (set, min_nodes) in sets {
            let spec_size = own_volume_size(cluster, &set).unwrap_or(&spec.storage.size);
            let mut record = read_record(&set, observed, spec_size).unwrap_or_else(|| {
                has_new_group = true;
                derive(
                    &set,
                    &NodeSet::default(),
                    observed,
                    inherited.unwrap_or(spec_size),
                )
            });
            let members = plan::cluster_status(&observed.nodes).filter(|status| status.supervised);
            let joined = members
                .and(observed.sets.get(&set))
                .map(|live| derive(&set, live, observed, spec_size).nodes);
            record.fit_nodes(min_nodes, joined, spec.autoscaling.is_some());
            record.fit_volumes(spec_size, spec.storage.max_size.as_ref());
            groups.push(GroupSize {
                set,
                min_nodes,
                record,
            });
        }
        let mut size = Self { groups };
        if let Some(limits) = spec.autoscaling.as_ref().filter(|_| has_new_group) {
            let members = plan::cluster_status(&observed.nodes).map_or(0, |status| status.nodes.len());
            let before = i32::try_from(members)
                .unwrap_or(0)
                .max(retiring.iter().map(SizeRecord::members).sum());
            let counts = size.spread(before.min(limits.max_nodes).max(size.members()));
            for (group, nodes) in size.groups.iter_mut().zip(counts) {
                if nodes > group.record.members() {
                    (group.record.nodes, group.record.step) = (nodes, None);
                }
            }
        }
        size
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
    pub fn nodes_in<'a>(&'a self, status: &'a CapacityStatus) -> impl Iterator<Item = &'a NodeCapacity> {
        let nodes = status.nodes.iter();
        nodes.filter(|node| names::ordinal(&node.name, &self.set).is_some())
    }

    /// The measured disks, with the names of their nodes.
    pub fn disks<'a>(&'a self, status: &'a CapacityStatus) -> impl Iterator<Item = (&'a str, Disk)> {
        self.nodes_in(status)
            .filter_map(|node| Some((node.name.as_str(), node.disk?)))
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
