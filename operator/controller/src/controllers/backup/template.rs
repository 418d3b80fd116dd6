//! The pod template that Jobs derive from.

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodTemplateSpec, Secret};
use kube::ResourceExt;
use pliant_crds::{BackupLocation, PliantCluster, RestorePhase};

use crate::controllers::cluster::build::JobBase;
use crate::controllers::cluster::observe::revisions;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::{names, resources};

/// The template of one of the `ready` pods, preferably of the first node group.
///
/// The spec may be invalid or wait for a window, and the StatefulSet may be stuck in a rollout. The pod itself has the
/// additions of admission webhooks. Its revision has none of these problems.
pub async fn running(
    context: &Context,
    cluster: &PliantCluster,
    ready: &[Pod],
) -> Result<Option<PodTemplateSpec>, Error> {
    let first_group = cluster.spec.node_groups.first().map(|group| &group.name);
    let mut pods = Vec::from_iter(ready);
    pods.sort_by_key(|pod| pod.labels().get(names::GROUP_LABEL) != first_group);
    for pod in pods {
        if let Some(template) = revisions::node_template(context, pod).await? {
            return Ok(Some(template));
        }
    }
    Ok(None)
}

pub async fn job_base(
    context: &Context,
    cluster: &PliantCluster,
    template: PodTemplateSpec,
    location: &BackupLocation,
) -> Result<JobBase, Error> {
    let secret = match &location.credentials_secret {
        Some(name) => resources::read::<Secret>(context, cluster, name).await?,
        None => None,
    };
    let data = secret.and_then(|secret| secret.data).unwrap_or_default();
    let pvc = match &location.volume {
        Some(volume) => {
            resources::read::<PersistentVolumeClaim>(context, cluster, &volume.claim_name).await?
        }
        None => None,
    };
    let modes = pvc.and_then(|pvc| pvc.spec?.access_modes).unwrap_or_default();
    let restore = cluster
        .restore()
        .filter(|restore| restore.phase == RestorePhase::Completed);
    Ok(JobBase {
        cluster: cluster.name_any(),
        namespace: cluster.namespace().unwrap_or_default(),
        domain: context.settings.cluster_domain.clone(),
        template,
        secret_keys: data.into_keys().collect(),
        is_volume_shared: modes.iter().any(|mode| mode.ends_with("Many")),
        writer: writer(context, cluster).await?,
        restored_at: restore.and_then(|restore| Some(restore.finished_at.as_ref()?.0)),
        inherited: cluster.spec.inherited_metadata.clone().unwrap_or_default(),
    })
}

/// `NAMESPACE/NAME@UID`, with the UID of the operator's Lease. Backup locations store it, so the format must not change.
///
/// A clone in another Kubernetes cluster can have the same namespace, name and even CA, but not that UID. The Lease outlives
/// the PliantCluster, its namespace and the Helm release, and reading it needs no cluster-wide permission.
async fn writer(context: &Context, cluster: &PliantCluster) -> Result<Option<String>, Error> {
    let name = &context.settings.lease;
    let lease = context
        .api::<Lease>(context.client.default_namespace())
        .get_opt(name)
        .await
        .map_err(Error::api(format!("read the Lease {name}")))?;
    let namespace = cluster.namespace().unwrap_or_default();
    Ok(lease
        .and_then(|lease| lease.metadata.uid)
        .map(|uid| format!("{namespace}/{}@{uid}", cluster.name_any())))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::samples;
    use crate::samples::api::Api;

    #[tokio::test]
    async fn template_is_that_of_a_ready_pod() {
        let api = Api::default();
        for name in ["running", "staged"] {
            let template =
                json!({"$patch": "replace", "spec": {"containers": [], "nodeSelector": {"pool": name}}});
            api.objects().by_path.insert(
                format!("/apis/apps/v1/namespaces/store/controllerrevisions/{name}"),
                json!({"metadata": {"name": name}, "revision": 1, "data": {"spec": {"template": template}}}),
            );
        }
        let ready = ["deleted", "running"].map(|revision| {
            let pod =
                json!({"metadata": {"namespace": "store", "labels": {"controller-revision-hash": revision}}});
            serde_json::from_value(pod).expect("a Pod")
        });
        let template = running(&samples::context(&api), &samples::cluster(), &ready).await;
        assert_eq!(
            json!(template.expect("read"))["spec"]["nodeSelector"]["pool"],
            "running"
        );
    }

    #[tokio::test]
    async fn writer_differs_between_kubernetes_clusters() {
        let location: BackupLocation = serde_json::from_value(json!({"url": "s3://b"})).expect("a location");
        for (lease_uid, expected) in [
            (Some("production"), Some("store/shop@production")),
            (Some("staging"), Some("store/shop@staging")),
            (None, None),
        ] {
            let api = Api::default();
            if let Some(uid) = lease_uid {
                api.objects().by_path.insert(
                    "/apis/coordination.k8s.io/v1/namespaces/store/leases/pliant-operator".into(),
                    json!({"metadata": {"name": "pliant-operator", "uid": uid}}),
                );
            }
            let (context, cluster) = (samples::context(&api), samples::cluster());
            let base = job_base(&context, &cluster, PodTemplateSpec::default(), &location).await;
            assert_eq!(base.expect("read").writer.as_deref(), expected);
        }
    }
}
