//! Keeps the status of a finished backup in an annotation. Tools such as Velero restore a resource without its status.

use kube::ResourceExt;
use pliant_crds::{PliantBackup, PliantBackupStatus};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::resources;

const ANNOTATION: &str = "pliantdb.dev/result";

#[derive(Serialize, Deserialize)]
struct Record {
    /// A copy of the resource with another name or destination asks for a new backup.
    request: String,
    status: PliantBackupStatus,
}

fn request(backup: &PliantBackup) -> String {
    fingerprint(&(backup.name_any(), &backup.spec.cluster, &backup.spec.destination))
}

pub(super) fn read(backup: &PliantBackup) -> Option<PliantBackupStatus> {
    let record: Record = serde_json::from_str(backup.annotations().get(ANNOTATION)?).ok()?;
    (record.request == request(backup) && record.status.phase.is_finished()).then_some(record.status)
}

/// Does nothing while the backup is unfinished, or if it has a record.
pub(super) async fn write(
    context: &Context,
    backup: &PliantBackup,
    status: &PliantBackupStatus,
) -> Result<(), Error> {
    if !status.phase.is_finished() || read(backup).is_some() {
        return Ok(());
    }
    let record = json!(Record {
        request: request(backup),
        status: status.clone(),
    });
    resources::patch_metadata(
        context,
        backup,
        json!({"annotations": {ANNOTATION: record.to_string()}}),
    )
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kube::runtime::reflector;
    use serde_json::Value;

    use super::*;
    use crate::controllers::backup::reconcile::reconcile;
    use crate::runtime::resource_loop::KindContext;
    use crate::samples;
    use crate::samples::api::Api;

    async fn reconciled(backup: Value) -> Value {
        let (api, name) = (
            Api::default(),
            backup["metadata"]["name"].as_str().expect("a name"),
        );
        let path = format!("/apis/pliantdb.dev/v1alpha1/namespaces/store/pliantbackups/{name}");
        api.objects().by_path.insert(path.clone(), backup.clone());
        let context = KindContext {
            shared: samples::context(&api),
            cached: reflector::store().0,
            state: (),
        };
        let backup = serde_json::from_value(backup).expect("a PliantBackup");
        reconcile(Arc::new(backup), Arc::new(context))
            .await
            .expect("reconciled");
        api.objects().by_path[&path].clone()
    }

    #[tokio::test]
    async fn backup_that_lost_its_status_is_the_same_unless_it_is_renamed() {
        let mut backup = reconciled(json!({
            "metadata": {"name": "first", "namespace": "store", "creationTimestamp": resources::now()},
            "spec": {"cluster": "shop", "destination": {"url": "s3://b"}},
            "status": {"phase": "Completed", "id": "b1"},
        }))
        .await;
        backup["status"].take();
        let status = reconciled(backup.clone()).await["status"].take();
        assert_eq!(
            (&status["phase"], &status["id"]),
            (&json!("Completed"), &json!("b1"))
        );
        backup["metadata"]["name"] = "second".into();
        assert_eq!(reconciled(backup).await["status"]["phase"], "Pending");
    }
}
