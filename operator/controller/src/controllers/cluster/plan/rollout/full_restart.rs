//! Upgrades a cluster below [`MIN_APPLY_VERSION`], whose nodes cannot be upgraded one at a time. Pure.
//!
//! An upgraded node of such a cluster serves no client until all are upgraded, so a rolling restart would stall at the first
//! pod. Restarting all pods interrupts the service, and needs the owner's approval:
//!
//! 1. Without it, the pod template stays as it is, so that not even an evicted pod is upgraded.
//! 2. With it, the spec's template applies at once, and one pod restarts. A bad image or setting stops only that pod.
//! 3. When a pod with the new template reports that it waits for the others, they all restart together.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliant_crds::PliantCluster;
use pliantdb_core::MIN_APPLY_VERSION;

use super::{current_revision, old_pods, order};
use crate::controllers::cluster::build;
use crate::controllers::cluster::observe::fetch::NodeSet;
use crate::controllers::cluster::observe::pods;
use crate::controllers::cluster::plan::{Next, cluster_status};
use crate::controllers::cluster::reconcile_result::Problem;
use crate::nodes::NodeReport;
use crate::runtime::names::RESTART_ALL_ANNOTATION;

/// The upgrade that a cluster below [`MIN_APPLY_VERSION`] needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FullRestart {
    pub is_approved: bool,
    /// What the owner must do.
    instructions: String,
}

/// The cluster's apply version, or the last known one while no node responds.
pub fn apply_version(cluster: &PliantCluster, reports: &BTreeMap<String, NodeReport>) -> Option<i32> {
    let reported = cluster_status(reports).map(|status| status.apply_version.into());
    reported.or_else(|| cluster.status.as_ref()?.apply_version)
}

impl FullRestart {
    /// `None` if the cluster's nodes can restart one at a time.
    pub fn of(cluster: &PliantCluster, reports: &BTreeMap<String, NodeReport>) -> Option<Self> {
        let version =
            apply_version(cluster, reports).filter(|version| *version < i32::from(MIN_APPLY_VERSION))?;
        let (name, namespace) = (cluster.name_any(), cluster.namespace().unwrap_or_default());
        let approval = cluster.annotations().get(RESTART_ALL_ANNOTATION);
        Some(Self {
            is_approved: approval.is_some_and(|value| value == "true"),
            instructions: format!(
                "the cluster is at apply version {version}, and below {MIN_APPLY_VERSION} its nodes upgrade only by restarting \
                 together, which interrupts all clients. Set spec.version or spec.image to the operator's release, remove \
                 PLIANT_MAX_APPLY_VERSION from spec.podTemplate.env if it is set, and then run: kubectl annotate pliantcluster \
                 {name} --namespace {namespace} {RESTART_ALL_ANNOTATION}=true"
            ),
        })
    }

    /// Chooses the next step, in place of [`super::next`].
    pub fn next(&self, sets: &BTreeMap<String, NodeSet>, reports: &BTreeMap<String, NodeReport>) -> Next {
        let instruct = || Next::Problem(Problem::UpgradeRequired(self.instructions.clone()));
        if !self.is_approved {
            return instruct();
        }
        if !have_same_image(sets) {
            return Next::Wait(
                "waiting until all StatefulSets have the new image before restarting the nodes".into(),
            );
        }
        let all = || sets.values().flat_map(|set| &set.pods);
        let old: Vec<&Pod> = sets.values().flat_map(old_pods).collect();
        let outdated = || old.iter().copied().filter(|pod| !pods::is_terminating(pod));
        let upgraded = || all().filter(|pod| !old.contains(pod));
        // A new template may still have an old release, which is no reason to interrupt the clients.
        let awaits_others = |pod: &Pod| {
            let report = reports.get(&pod.name_any());
            !pods::is_terminating(pod)
                && matches!(report, Some(NodeReport::Member(status)) if status.upgrade_pending.is_some())
        };
        let is_proven = upgraded().any(awaits_others);
        // An unready pod serves nobody, and may be the first one, which a corrected spec has outdated again.
        let due: Vec<Pod> = outdated()
            .filter(|pod| is_proven || !pods::is_ready(pod))
            .cloned()
            .collect();
        if !due.is_empty() {
            return Next::RestartAll(due);
        }
        let is_complete =
            |set: &NodeSet| i32::try_from(set.pods.len()).is_ok_and(|pods| pods >= set.replicas());
        if sets.values().all(is_complete) && all().all(pods::is_serving) {
            let first = outdated().min_by_key(|pod| order(pod, cluster_status(reports)));
            // An upgraded node would be unready, so without outdated pods the spec still has an old release.
            return first.map_or_else(instruct, |pod| Next::RestartAll(vec![pod.clone()]));
        }
        Next::Wait(if old.is_empty() {
            "waiting for all nodes to report their upgrade".into()
        } else {
            "waiting for the first upgraded node to start before restarting the others".into()
        })
    }
}

/// Whether the StatefulSet controller has seen every template, and all have one image. Admission may have refused that of one
/// group, whose nodes would then keep the others from serving.
fn have_same_image(sets: &BTreeMap<String, NodeSet>) -> bool {
    let images = sets.values().map(|set| {
        let live = set.stateful_set.as_ref()?;
        current_revision(live).map(|_| build::node_image(live))
    });
    images
        .collect::<Option<BTreeSet<_>>>()
        .is_some_and(|images| images.len() <= 1)
}
