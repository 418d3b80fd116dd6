//! Everything that a reconciliation reads before it decides.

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

use super::build::RECORD_KEY;
use super::context::Context;
use super::diagnosis::Diagnosis;
use super::error::Error;
use super::known::Known;
use super::names;
use super::rebalance;
use super::release::Record;
use super::{pods, volumes};
use crate::nodes::Standing;

/// What there is of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The StatefulSets that the spec asks for and those that are left of an earlier one, by name.
    pub sets: BTreeMap<String, NodeSet>,
    /// What else carries the cluster's labels.
    pub known: Known,
    /// The Services.
    pub services: Vec<Service>,
    /// Why objects are stuck, according to their Events.
    pub diagnosis: Diagnosis,
    /// The nodes that have a volume, of groups too that are no longer wanted.
    pub volumes: BTreeSet<String>,
    /// Where the pods are that have a machine, whoever owns them, by their names.
    pub placed: BTreeMap<String, Placed>,
    /// What each node says of itself, by the names of their pods.
    pub nodes: BTreeMap<String, Standing>,
    /// The state of rebalancing; `None` if the nodes did not report it.
    pub rebalance: Option<rebalance::Report>,
}

/// Where a pod is.
#[derive(Clone, Debug)]
pub struct Placed {
    /// The machine, by the name of its Node.
    pub machine: String,
    /// Whether its process may be running there, as far as Kubernetes knows.
    pub may_run: bool,
}

/// What there is of a StatefulSet.
#[derive(Clone, Debug, Default)]
pub struct NodeSet {
    /// The StatefulSet itself.
    pub stateful_set: Option<StatefulSet>,
    /// Its pods.
    pub pods: Vec<Pod>,
    /// The claims of its nodes' volumes, whoever made them: a volume that was restored from elsewhere counts.
    pub claims: Vec<PersistentVolumeClaim>,
    /// What the operator last let its nodes run.
    pub record: Option<Record>,
    /// The size that the spec asks of its volumes; `None` if the group was removed.
    pub volume_size: Option<Quantity>,
}

impl NodeSet {
    /// The PVCs that are being expanded and have not reached the spec's size.
    pub fn growing_claims(&self) -> impl Iterator<Item = &PersistentVolumeClaim> {
        let size = self.volume_size.as_ref();
        self.claims
            .iter()
            .filter(move |claim| size.is_some_and(|size| volumes::is_growing(size, claim)))
    }

    /// Whether the StatefulSet was removed to be made anew, and its pods go on without it.
    pub fn is_being_remade(&self) -> bool {
        self.stateful_set.is_none() && !self.pods.is_empty()
    }

    /// How many pods it is to have now.
    pub fn replicas(&self) -> i32 {
        let spec = self.stateful_set.as_ref().and_then(|set| set.spec.as_ref());
        let pods = i32::try_from(self.pods.len()).unwrap_or(i32::MAX);
        spec.map_or(pods, |spec| spec.replicas.unwrap_or(1))
    }
}

impl Observed {
    /// The pods of all nodes.
    pub fn pods(&self) -> impl Iterator<Item = &Pod> {
        self.sets.values().flat_map(|set| &set.pods)
    }

    /// The claims of all nodes' volumes.
    pub fn claims(&self) -> impl Iterator<Item = &PersistentVolumeClaim> {
        self.sets.values().flat_map(|set| &set.claims)
    }

    /// The first PVC that is being expanded and has not reached the spec's size.
    pub fn growing_claim(&self) -> Option<&PersistentVolumeClaim> {
        self.sets.values().flat_map(NodeSet::growing_claims).next()
    }
}

/// Reads what there is of the cluster.
///
/// # Errors
/// When the API server does not answer, or refuses.
pub async fn fetch(context: &Context, cluster: &PliantCluster) -> Result<Observed, Error> {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let (own, all) = (
        ListParams::default().labels(&names::cluster_selector(&name)),
        ListParams::default(),
    );
    // A volume that somebody has restored may have no labels. Its claim is known by its name, and so looked for among all:
    // before there is a database, which must not begin beside one of an earlier time, and when a node seems to have none.
    let is_founded = cluster
        .status
        .as_ref()
        .is_some_and(|status| status.cluster.is_some());
    // In two rounds: each request that is under way has a connection of its own, and that keeps its buffers.
    let (stateful_sets, pods, mut claims) = tokio::try_join!(
        list::<StatefulSet>(context, &namespace, &own),
        list::<Pod>(context, &namespace, &own),
        list_claims(context, &namespace, &name, if is_founded { &own } else { &all }),
    )?;
    let (config_maps, services, accounts, budgets) = tokio::try_join!(
        list::<ConfigMap>(context, &namespace, &own),
        list::<Service>(context, &namespace, &own),
        list_metadata::<ServiceAccount>(context, &namespace, &own),
        list_metadata::<PodDisruptionBudget>(context, &namespace, &own)
    )?;
    if is_founded && !pods.iter().all(|pod| has_claim(pod, &claims)) {
        claims = list_claims(context, &namespace, &name, &all).await?;
    }

    let mut sets: BTreeMap<String, NodeSet> = wanted(cluster)
        .into_keys()
        .map(|name| {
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
        let is_claim = |claim: &&PersistentVolumeClaim| {
            let name_of_pod = claim.metadata.name.as_deref().and_then(names::pod_of_claim);
            name_of_pod.is_some_and(|pod| names::ordinal(pod, name).is_some())
        };
        set.claims = claims.iter().filter(is_claim).cloned().collect();
        let record = names::release(name);
        let record = config_maps.iter().find(|found| found.name_any() == record);
        set.record = record.and_then(read_record);
    }
    let placed = pods.iter().filter_map(|pod| {
        let placed = Placed {
            machine: pod.spec.as_ref()?.node_name.clone()?,
            may_run: pods::may_run(pod),
        };
        Some((pod.name_any(), placed))
    });
    let volumes = claims.iter().filter(|claim| {
        // Those that were made for a node say whose they are; others are known by the names of nodes.
        let is_labelled = names::is_of_cluster(claim.labels(), &name);
        let mut found = sets.values().flat_map(|set| &set.claims);
        volumes::is_bound(claim)
            && (is_labelled || found.any(|found| found.metadata.name == claim.metadata.name))
    });
    let volumes =
        volumes.filter_map(|claim| names::pod_of_claim(claim.metadata.name.as_deref()?).map(str::to_string));
    let (placed, volumes) = (placed.collect(), volumes.collect());
    let mut known = Known::default();
    known.add::<ConfigMap>(config_maps.into_iter().map(|found| found.metadata));
    known.add::<Service>(services.iter().map(|service| service.metadata.clone()));
    known.add::<ServiceAccount>(accounts);
    known.add::<PodDisruptionBudget>(budgets);
    Ok(Observed {
        sets,
        known,
        services,
        diagnosis: Diagnosis::default(),
        volumes,
        placed,
        nodes: BTreeMap::new(),
        rebalance: None,
    })
}

async fn list<K>(context: &Context, namespace: &str, which: &ListParams) -> Result<Vec<K>, Error>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let found = context.api::<K>(namespace).list(which).await;
    let found = found.map_err(Error::api(format!("list the {}s", K::kind(&()))))?;
    Ok(found.items)
}

/// The claims that may be a cluster's. Those of others are dropped at once: a namespace may have hundreds.
async fn list_claims(
    context: &Context,
    namespace: &str,
    cluster: &str,
    which: &ListParams,
) -> Result<Vec<PersistentVolumeClaim>, Error> {
    let prefix = names::claim(&format!("{cluster}-"));
    let mut claims: Vec<PersistentVolumeClaim> = list(context, namespace, which).await?;
    claims.retain(|claim| {
        claim.name_any().starts_with(&prefix) && names::foreign_label(claim.labels(), cluster).is_none()
    });
    claims.shrink_to_fit();
    Ok(claims)
}

async fn list_metadata<K>(
    context: &Context,
    namespace: &str,
    which: &ListParams,
) -> Result<Vec<ObjectMeta>, Error>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let found = context.api::<K>(namespace).list_metadata(which).await;
    let found = found.map_err(Error::api(format!("list the {}s", K::kind(&()))))?;
    Ok(found.items.into_iter().map(|found| found.metadata).collect())
}

/// Whether the claim of a pod's volume is among these.
fn has_claim(pod: &Pod, claims: &[PersistentVolumeClaim]) -> bool {
    let name = names::claim(&pod.name_any());
    claims.iter().any(|claim| claim.name_any() == name)
}

/// The StatefulSets that a spec asks for, right or wrong, by their names, and how many nodes each is to have.
pub fn wanted(cluster: &PliantCluster) -> BTreeMap<String, i32> {
    let name = cluster.name_any();
    match cluster.spec.node_groups.as_slice() {
        [] => [(names::main(&name), cluster.spec.total_nodes())].into(),
        groups => groups
            .iter()
            .map(|group| (names::group(&name, &group.name), group.nodes))
            .collect(),
    }
}

/// The volume size of the node group that has the StatefulSet `set`, if the group sets one.
pub fn own_volume_size<'a>(cluster: &'a PliantCluster, set: &str) -> Option<&'a Quantity> {
    let mut groups = cluster.spec.node_groups.iter();
    let group = groups.find(|group| names::group(&cluster.name_any(), &group.name) == set)?;
    group.storage.as_ref()?.size.as_ref()
}

/// Whether a pod is a node of the StatefulSet `set`. Labels alone prove nothing: anybody may set them. A pod without an
/// owner counts by its name: it has one while its StatefulSet is made anew.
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

/// The record, unless somebody has made something else of it.
fn read_record(config_map: &ConfigMap) -> Option<Record> {
    let record = serde_json::from_str(config_map.data.as_ref()?.get(RECORD_KEY)?);
    record
        .inspect_err(|error| tracing::warn!("the record of a release cannot be read: {error}"))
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
    fn labels_do_not_make_a_node() {
        let set: StatefulSet = serde_json::from_value(json!({"metadata": {"name": "shop", "uid": "s-1"}}))
            .expect("a StatefulSet");
        assert!(is_node(&pod("shop-0", Some("s-1")), "shop", Some(&set)));
        assert!(
            !is_node(&pod("shop-0", Some("s-0")), "shop", Some(&set)),
            "of an earlier StatefulSet"
        );
        assert!(!is_node(&pod("stray", None), "shop", Some(&set)));
        assert!(
            is_node(&pod("shop-0", None), "shop", None),
            "while the StatefulSet is made anew"
        );
        assert!(
            !is_node(&pod("shop-0", Some("s-1")), "shop", None),
            "of a StatefulSet that is gone"
        );
    }
}
