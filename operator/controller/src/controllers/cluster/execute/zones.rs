//! Reports zones and regions to nodes that cannot read them from their pod.
//!
//! Kubernetes copies the topology labels of a Kubernetes node to its pods only since 1.35.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::{Api, ResourceExt};
use pliant_crds::PliantCluster;
use pliantdb_core::admin::NodeStatus;
use pliantdb_core::admin::placement::Topology;
use pliantdb_core::sync::{Mutex, MutexGuard};

use super::steps::Nodes;
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::{plan, rebalance};
use crate::runtime::context::Context;
use crate::runtime::error::{Error, is_not_found, is_refusal};
use crate::runtime::{events, names};

/// Each attribute with the label that it comes from.
const LABELS: [(&str, &str); 2] = [("zone", names::ZONE_LABEL), ("region", names::REGION_LABEL)];
/// How long the labels of a Kubernetes node are cached.
const CACHE_LIFETIME: Duration = Duration::from_secs(300);

type Attributes = BTreeMap<String, String>;

/// The zone and region of each pod's Kubernetes node, by the pod's UID. A new pod reads the labels again, because its
/// Kubernetes node may have been labelled since the last read, or replaced by one of the same name.
#[derive(Default)]
pub struct ZoneCache(Mutex<HashMap<String, (Instant, Attributes)>>);

impl ZoneCache {
    fn entries(&self) -> MutexGuard<'_, HashMap<String, (Instant, Attributes)>> {
        let mut entries = self.0.lock();
        entries.retain(|_, (read, _)| read.elapsed() < CACHE_LIFETIME);
        entries
    }
}

/// Sets the topology of every member that lacks it, or whose pod has moved to another zone.
///
/// # Errors
/// When a request to the API server or to a node fails.
pub async fn reconcile(
    context: &Context,
    cluster: &PliantCluster,
    observed: &Observed,
    nodes: &Nodes,
) -> Result<(), Error> {
    let status = plan::cluster_status(&observed.nodes);
    let Some(status) = status.filter(|status| status.supervised && rebalance::is_supported(status)) else {
        return Ok(());
    };
    for member in &status.nodes {
        let pod = observed.pods().find(|pod| pod.name_any() == member.name);
        let (Some(pod), Some(scheduled)) = (pod, observed.scheduled.get(&member.name)) else {
            continue;
        };
        let managed = managed_attributes(cluster, pod, member);
        if managed.is_empty() {
            continue;
        }
        let attributes = read(context, pod, &scheduled.kubernetes_node).await?;
        let differs = |name: &&str| {
            attributes
                .get(*name)
                .is_some_and(|value| member.attributes.get(*name) != Some(value))
        };
        if !managed.iter().any(differs) {
            continue;
        }
        let values: Vec<_> = attributes
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let note = format!(
            "set {} for {} from the Kubernetes node {}",
            values.join(", "),
            member.name,
            scheduled.kubernetes_node
        );
        let sent = async {
            let node = nodes.coordinator(&observed.nodes)?;
            nodes
                .client
                .set_topology(node, &member.name, &Topology { attributes })
                .await
        };
        if let Err(source) = sent.await {
            return Err(Error::Node { action: note, source });
        }
        events::publish_action(context, cluster, "SettingTopology", note).await;
    }
    Ok(())
}

/// The attributes that the member gets from neither its pod nor its node group.
fn managed_attributes(cluster: &PliantCluster, pod: &Pod, member: &NodeStatus) -> Vec<&'static str> {
    let mut groups = cluster.spec.node_groups.iter();
    let group = groups.find(|group| pod.labels().get(names::GROUP_LABEL) == Some(&group.name));
    let managed = LABELS.into_iter().filter(|(name, label)| {
        let is_own =
            pod.labels().contains_key(*label) || group.is_some_and(|group| group.labels.contains_key(*name));
        !is_own || !member.attributes.contains_key(*name)
    });
    managed.map(|(name, _)| name).collect()
}

async fn read(context: &Context, pod: &Pod, kubernetes_node: &str) -> Result<Attributes, Error> {
    let uid = pod.uid().unwrap_or_default();
    if let Some((_, attributes)) = context.zones.entries().get(&uid) {
        return Ok(attributes.clone());
    }
    let labels = match Api::<Node>::all(context.client.clone())
        .get_metadata(kubernetes_node)
        .await
    {
        Ok(node) => node.metadata.labels.unwrap_or_default(),
        // An operator that is limited to one namespace may not read Kubernetes nodes.
        Err(error) if is_refusal(&error) || is_not_found(&error) => BTreeMap::new(),
        Err(error) => return Err(Error::api(format!("read the Node {kubernetes_node}"))(error)),
    };
    let attribute = |(name, label): (&str, &str)| {
        let value = labels.get(label).filter(|value| !value.is_empty())?;
        Some((name.to_owned(), value.clone()))
    };
    let attributes: Attributes = LABELS.into_iter().filter_map(attribute).collect();
    context
        .zones
        .entries()
        .insert(uid, (Instant::now(), attributes.clone()));
    Ok(attributes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use crate::samples::api::Api;
    use serde_json::{Value, json};

    #[test]
    fn attributes_from_the_pod_or_the_node_group_are_left_alone() {
        let mut cluster = samples::cluster();
        let groups = json!([{"name": "east", "nodes": 3, "labels": {"zone": "z1"}}]);
        cluster.spec.node_groups = serde_json::from_value(groups).expect("groups");
        let member = plan::samples::quorum(&["shop-0"]).nodes.remove(0);
        let managed = |labels: Value| {
            let pod = serde_json::from_value(json!({"metadata": {"labels": labels}})).expect("a Pod");
            managed_attributes(&cluster, &pod, &member)
        };
        assert_eq!(managed(json!({})), ["zone", "region"]);
        assert_eq!(managed(json!({names::ZONE_LABEL: "z1"})), ["region"]);
        assert_eq!(managed(json!({names::GROUP_LABEL: "east"})), ["region"]);
    }

    #[tokio::test]
    async fn each_pod_reads_the_current_labels_of_its_kubernetes_node_once() {
        let api = Api::default();
        let context = samples::context(&api);
        for (uid, zone) in [("first", None), ("second", Some("z1")), ("third", Some("z2"))] {
            let labels = json!({names::ZONE_LABEL: zone.unwrap_or_default(), "other": "x"});
            let node = json!({"metadata": {"name": "m1", "labels": labels}});
            api.objects().by_path.insert("/api/v1/nodes/m1".into(), node);
            let pod = serde_json::from_value(json!({"metadata": {"uid": uid}})).expect("a Pod");
            let expected = Attributes::from_iter(zone.map(|zone| ("zone".to_owned(), zone.to_owned())));
            for _ in 0..2 {
                assert_eq!(read(&context, &pod, "m1").await.expect("read"), expected);
            }
        }
        assert_eq!(api.objects().reads.len(), 3);
    }
}
