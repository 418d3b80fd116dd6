//! The pods' role labels, which the leader and replicas Services select on.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::controllers::cluster::status::members;
use crate::controllers::cluster::{Reconciliation, plan};
use crate::metrics::Verb;
use crate::runtime::error::{Error, is_conflict, is_not_found, is_replaced};

impl Reconciliation<'_> {
    pub async fn label_pods(&self) -> Result<(), Error> {
        let Some(status) = plan::cluster_status(&self.observed.nodes) else {
            return Ok(());
        };
        for (pod, labels) in members::mislabelled(self.observed.pods(), status) {
            let (name, namespace) = (pod.name_any(), pod.namespace().unwrap_or_default());
            self.context.metrics.record_write(Verb::Patch, "Pod");
            let patch = Patch::Merge(json!({"metadata": {"uid": pod.uid(), "labels": labels}}));
            let api = self.context.api::<Pod>(&namespace);
            match api.patch(&name, &PatchParams::default(), &patch).await {
                Ok(_) => {}
                // The pod was just deleted or replaced.
                Err(error) if is_not_found(&error) || is_conflict(&error) || is_replaced(&error) => {}
                Err(error) => return Err(Error::api(format!("label the pod {name}"))(error)),
            }
        }
        Ok(())
    }
}
