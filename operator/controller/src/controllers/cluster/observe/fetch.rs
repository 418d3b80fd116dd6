//! Reads the observed state of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Service, ServiceAccount};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::ListParams;
use kube::{Resource, ResourceExt};
use pliant_crds::{PliantCluster, Quantity};
use serde::de::DeserializeOwned;

use super::diagnosis::Diagnosis;
use super::inventory::Inventory;
use super::master_key::MasterKey;
use super::pods;
use crate::controllers::cluster::build::{RECORD_KEY, max_unavailable};
use crate::controllers::cluster::plan::release::Record;
use crate::controllers::cluster::plan::volumes;
use crate::controllers::cluster::roles::ObservedRoles;
use crate::controllers::cluster::sizing::SizeRecord;
use crate::nodes::NodeReport;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::names;

/// The observed state of a cluster. Sub-reconcilers only read it.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The desired StatefulSets and those left from earlier specs, by name.
    pub sets: BTreeMap<String, NodeSet>,
    /// The metadata of the other objects with the cluster's labels.
    pub inventory: Inventory,
    pub services: Vec<Service>,
    /// Whether the nodes' PodDisruptionBudget allows no eviction; `None` if the cluster owns none.
    pub is_budget_closed: Option<bool>,
    /// Why objects are stuck, according to their Events.
    pub diagnosis: Diagnosis,
    /// The names of the nodes with a bound PVC, including those of removed groups.
    pub volumes: BTreeSet<String>,
    /// The scheduled pods by name, regardless of their owner.
    pub scheduled: BTreeMap<String, ScheduledPod>,
    /// Each node's own report, by pod name.
    pub nodes: BTreeMap<String, NodeReport>,
    pub roles: ObservedRoles,
    pub master_key: MasterKey,
}

/// Where a pod is scheduled.
#[derive(Clone, Debug)]
pub struct ScheduledPod {
    /// The name of the Kubernetes node.
    pub kubernetes_node: String,
    /// Whether the pod's process may be running, as far as Kubernetes knows.
    pub may_run: bool,
}

/// A StatefulSet with its pods and PVCs.
#[derive(Clone, Debug, Default)]
pub struct NodeSet {
    pub stateful_set: Option<StatefulSet>,
    pub pods: Vec<Pod>,
    /// The nodes' PVCs, matched by name so that manually restored ones count too.
    pub pvcs: Vec<PersistentVolumeClaim>,
    /// The release that the operator last chose for these nodes.
    pub record: Option<Record>,
    /// The desired volume size; `None` if the group was removed.
    pub volume_size: Option<Quantity>,
    /// How many more nodes than in the spec it should have.
    pub added_nodes: i32,
    /// Set if the cluster sizes itself.
    pub size_record: Option<SizeRecord>,
}

impl NodeSet {
    /// The PVCs that are being expanded and have not reached the spec's size.
    pub fn growing_pvcs(&self) -> impl Iterator<Item = &PersistentVolumeClaim> {
        let size = self.volume_size.as_ref();
        self.pvcs
            .iter()
            .filter(move |pvc| size.is_some_and(|size| volumes::is_growing(size, pvc)))
    }

    /// Whether the StatefulSet was deleted for recreation, leaving its pods running.
    pub fn is_being_recreated(&self) -> bool {
        self.stateful_set.is_none() && !self.pods.is_empty()
    }

    /// The StatefulSet's replica count, or the number of pods while it is missing.
    pub fn replicas(&self) -> i32 {
        let spec = self.stateful_set.as_ref().and_then(|set| set.spec.as_ref());
        let pods = i32::try_from(self.pods.len()).unwrap_or(i32::MAX);
        spec.map_or(pods, |spec| spec.replicas.unwrap_or(1))
    }
}

impl Observed {
    /// A copy with the StatefulSets as this reconciliation has written them.
    pub fn with_sets(&self, sets: BTreeMap<String, NodeSet>) -> Self {
        Self { sets, ..self.clone() }
    }

    /// The number of nodes that each StatefulSet of the spec should have, by name.
    pub fn desired_sets(&self, cluster: &PliantCluster) -> BTreeMap<String, i32> {
        let sets = spec_sets(cluster).into_iter().map(|(name, nodes)| {
            let added = self.sets.get(&name).map_or(0, |set| set.added_nodes);
            (name, nodes + added)
        });
        sets.collect()
    }

    pub fn desired_nodes(&self, cluster: &PliantCluster) -> i32 {
        self.desired_sets(cluster).values().sum()
    }

    pub fn pods(&self) -> impl Iterator<Item = &Pod> {
        self.sets.values().flat_map(|set| &set.pods)
    }

    pub fn pvcs(&self) -> impl Iterator<Item = &PersistentVolumeClaim> {
        self.sets.values().flat_map(|set| &set.pvcs)
    }

    /// The first PVC that is being expanded and has not reached the spec's size.
    pub fn growing_pvc(&self) -> Option<&PersistentVolumeClaim> {
        self.sets.values().flat_map(NodeSet::growing_pvcs).next()
    }
}

/// Reads the cluster's objects from the API server.
pub async fn fetch(context: &Context, cluster: &PliantCluster) -> Result<Observed, Error> {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let (own_selector, candidates) = (
        [names::cluster_selector(&name)],
        names::candidate_selectors(&name),
    );
    let own = ListParams::default().labels(&own_selector[0]);
    // A restored PVC may have no labels and is recognized only by name. Such PVCs are therefore listed before bootstrap,
    // which must not ignore existing data, and whenever a pod seems to have no PVC.
    let is_bootstrapped = cluster
        .status
        .as_ref()
        .is_some_and(|status| status.cluster.is_some());
    let pvc_selectors = if is_bootstrapped {
        &own_selector[..]
    } else {
        &candidates
    };
    // All at once: a consistent list waits up to 100 ms for the API server's cache to reach etcd's revision.
    let (stateful_sets, pods, mut pvcs, config_maps, services, accounts, budgets) = tokio::try_join!(
        list::<StatefulSet>(context, &namespace, &own),
        list::<Pod>(context, &namespace, &own),
        list_pvcs(context, &namespace, &name, pvc_selectors),
        list::<ConfigMap>(context, &namespace, &own),
        list::<Service>(context, &namespace, &own),
        list_metadata::<ServiceAccount>(context, &namespace, &own),
        list::<PodDisruptionBudget>(context, &namespace, &own),
    )?;
    if is_bootstrapped && !pods.iter().all(|pod| has_pvc(pod, &pvcs)) {
        pvcs = list_pvcs(context, &namespace, &name, &candidates).await?;
    }

    let mut sets: BTreeMap<String, NodeSet> = spec_sets(cluster)
        .into_iter()
        .map(|(name, _)| {
            let size = own_volume_size(cluster, &name).unwrap_or(&cluster.spec.storage.size);
            (
                name,
                NodeSet {
                    volume_size: Some(size.clone()),
                    ..NodeSet::default()
                },
            )
        })
        .collect();
    for stateful_set in stateful_sets {
        let set = sets.entry(stateful_set.name_any()).or_default();
        set.stateful_set = Some(stateful_set);
    }
    for (name, set) in &mut sets {
        let is_own = |pod: &&Pod| is_node(pod, name, set.stateful_set.as_ref());
        set.pods = pods.iter().filter(is_own).cloned().collect();
        let is_own_pvc = |pvc: &&PersistentVolumeClaim| {
            let pod_name = pvc.metadata.name.as_deref().and_then(names::pod_of_pvc);
            pod_name.is_some_and(|pod| names::ordinal(pod, name).is_some())
        };
        set.pvcs = pvcs.iter().filter(is_own_pvc).cloned().collect();
        let record = names::release(name);
        let record = config_maps.iter().find(|found| found.name_any() == record);
        set.record = record.and_then(read_record);
    }
    let scheduled = pods.iter().filter_map(|pod| {
        let scheduled = ScheduledPod {
            kubernetes_node: pod.spec.as_ref()?.node_name.clone()?,
            may_run: pods::may_run(pod),
        };
        Some((pod.name_any(), scheduled))
    });
    let volumes = pvcs.iter().filter(|pvc| {
        // PVCs created by a StatefulSet carry the cluster's labels. Others are recognized by name.
        let is_labelled = names::is_of_cluster(pvc.labels(), &name);
        let mut found = sets.values().flat_map(|set| &set.pvcs);
        volumes::is_bound(pvc) && (is_labelled || found.any(|found| found.metadata.name == pvc.metadata.name))
    });
    let volumes =
        volumes.filter_map(|pvc| names::pod_of_pvc(pvc.metadata.name.as_deref()?).map(str::to_string));
    let (scheduled, volumes) = (scheduled.collect(), volumes.collect());
    let mut inventory = Inventory::default();
    inventory.add::<ConfigMap>(config_maps.into_iter().map(|found| found.metadata));
    inventory.add::<Service>(services.iter().map(|service| service.metadata.clone()));
    inventory.add::<ServiceAccount>(accounts);
    let is_budget_closed = budgets.iter().find_map(|budget| {
        let mut owners = budget.owner_references().iter();
        let is_own = budget.name_any() == names::main(&name)
            && owners.any(|owner| Some(&owner.uid) == cluster.metadata.uid.as_ref());
        is_own.then_some(budget.spec.as_ref()?.max_unavailable == Some(max_unavailable(true)))
    });
    inventory.add::<PodDisruptionBudget>(budgets.into_iter().map(|budget| budget.metadata));
    Ok(Observed {
        sets,
        inventory,
        services,
        is_budget_closed,
        diagnosis: Diagnosis::default(),
        volumes,
        scheduled,
        nodes: BTreeMap::new(),
        roles: ObservedRoles::default(),
        master_key: MasterKey::default(),
    })
}

async fn list<K>(context: &Context, namespace: &str, params: &ListParams) -> Result<Vec<K>, Error>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let found = context.api::<K>(namespace).list(params).await;
    let found = found.map_err(Error::api(format!("list the {}s", K::kind(&()))))?;
    Ok(found.items)
}

/// Lists the PVCs that may belong to the cluster. The rest are dropped early, because a namespace may have hundreds.
async fn list_pvcs(
    context: &Context,
    namespace: &str,
    cluster: &str,
    selectors: &[String],
) -> Result<Vec<PersistentVolumeClaim>, Error> {
    let prefix = names::pvc(&format!("{cluster}-"));
    let mut pvcs = BTreeMap::new();
    for selector in selectors {
        let params = ListParams::default().labels(selector);
        for pvc in list::<PersistentVolumeClaim>(context, namespace, &params).await? {
            if pvc.name_any().starts_with(&prefix) && names::foreign_label(pvc.labels(), cluster).is_none() {
                pvcs.insert(pvc.name_any(), pvc);
            }
        }
    }
    Ok(pvcs.into_values().collect())
}

async fn list_metadata<K>(
    context: &Context,
    namespace: &str,
    params: &ListParams,
) -> Result<Vec<ObjectMeta>, Error>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let found = context.api::<K>(namespace).list_metadata(params).await;
    let found = found.map_err(Error::api(format!("list the {}s", K::kind(&()))))?;
    Ok(found.items.into_iter().map(|found| found.metadata).collect())
}

fn has_pvc(pod: &Pod, pvcs: &[PersistentVolumeClaim]) -> bool {
    let name = names::pvc(&pod.name_any());
    pvcs.iter().any(|pvc| pvc.name_any() == name)
}

/// The name and the node count of each StatefulSet in the spec, in its order. The spec need not be valid.
pub fn spec_sets(cluster: &PliantCluster) -> Vec<(String, i32)> {
    let (name, spec) = (cluster.name_any(), &cluster.spec);
    if spec.node_groups.is_empty() {
        return vec![(names::main(&name), spec.total_nodes())];
    }
    let sets = spec
        .node_groups
        .iter()
        .map(|group| names::group(&name, &group.name));
    sets.zip(spec.group_nodes()).collect()
}

/// The volume size of the node group that has the StatefulSet `set`, if the group sets one.
pub fn own_volume_size<'a>(cluster: &'a PliantCluster, set: &str) -> Option<&'a Quantity> {
    let mut groups = cluster.spec.node_groups.iter();
    let group = groups.find(|group| names::group(&cluster.name_any(), &group.name) == set)?;
    group.storage.as_ref()?.size.as_ref()
}

/// Whether a pod belongs to the StatefulSet `set`. Labels prove nothing, since anyone can set them. An ownerless pod is
/// matched by name, because pods are orphaned while their StatefulSet is recreated.
fn is_node(pod: &Pod, set: &str, stateful_set: Option<&StatefulSet>) -> bool {
    let owner = pod
        .owner_references()
        .iter()
        .find(|owner| owner.controller == Some(true));
    match (owner, stateful_set) {
        (Some(owner), Some(set)) => Some(&owner.uid) == set.metadata.uid.as_ref(),
        (Some(_), None) => false,
        (None, _) => names::ordinal(&pod.name_any(), set).is_some(),
    }
}

/// Parses the release record. A corrupt one is logged and ignored.
fn read_record(config_map: &ConfigMap) -> Option<Record> {
    let record = serde_json::from_str(config_map.data.as_ref()?.get(RECORD_KEY)?);
    record
        .inspect_err(|error| tracing::warn!(%error, "Cannot parse a release record"))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(name: &str, owner: Option<&str>) -> Pod {
        let owners: Vec<Value> = owner
            .iter()
            .map(|uid| json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "shop", "uid": uid, "controller": true}))
            .collect();
        serde_json::from_value(json!({"metadata": {"name": name, "ownerReferences": owners}})).expect("a Pod")
    }

    #[test]
    fn pods_are_matched_by_owner_not_labels() {
        let set: StatefulSet = serde_json::from_value(json!({"metadata": {"name": "shop", "uid": "s-1"}}))
            .expect("a StatefulSet");
        assert!(is_node(&pod("shop-0", Some("s-1")), "shop", Some(&set)));
        assert!(
            !is_node(&pod("shop-0", Some("s-0")), "shop", Some(&set)),
            "owned by an earlier StatefulSet"
        );
        assert!(!is_node(&pod("stray", None), "shop", Some(&set)));
        assert!(
            is_node(&pod("shop-0", None), "shop", None),
            "orphaned while the StatefulSet is recreated"
        );
        assert!(
            !is_node(&pod("shop-0", Some("s-1")), "shop", None),
            "owned by a deleted StatefulSet"
        );
    }
}
