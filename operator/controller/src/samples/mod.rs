//! Fixtures and fakes for the controller's unit tests.

pub mod api;
pub mod desired_state;
pub mod model;

use std::sync::Arc;

use clap::Parser;
use jiff::Timestamp;
use pliant_crds::PliantCluster;
use serde_json::{Value, json};

use crate::controllers::cluster::observe::poller::StatusPoller;
use crate::controllers::cluster::validate::{ValidCluster, validate};
use crate::metrics::Metrics;
use crate::runtime::context::Context;
use crate::runtime::names;
use crate::settings::Settings;
use api::Api;

pub fn context(api: &Api) -> Arc<Context> {
    let metrics = Arc::new(Metrics::new());
    Context::new(api.client(), settings(), metrics, StatusPoller::new().0)
}

pub fn settings() -> Settings {
    Settings::parse_from([
        "pliant-operator",
        "--node-image",
        "example.test/pliant-node",
        "--node-version",
        "1.2.3",
    ])
}

pub fn cluster() -> PliantCluster {
    serde_json::from_value(json!({
        "apiVersion": "pliantdb.dev/v1alpha1",
        "kind": "PliantCluster",
        "metadata": {"name": "shop", "namespace": "store", "uid": "u-1", "generation": 4},
        "spec": {"storage": {"size": "1Gi"}}
    }))
    .expect("a PliantCluster")
}

pub fn valid_cluster() -> ValidCluster {
    validate(&cluster(), &settings()).expect("valid")
}

/// Ends the Job at `path` with one pod.
pub fn end_job(api: &Api, path: &str, exit_code: i32, message: &str) {
    let mut objects = api.objects();
    let job = objects.by_path.get_mut(path).expect("the Job");
    let type_ = if exit_code == 0 { "Complete" } else { "Failed" };
    job["status"] = json!({"conditions": [{"type": type_, "status": "True"}]});
    let state = json!({"terminated": {"exitCode": exit_code, "message": message}});
    let pod = json!({
        "metadata": {"name": "attempt", "labels": {"batch.kubernetes.io/controller-uid": job["metadata"]["uid"]}},
        "status": {"containerStatuses": [{"name": "node", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state}]},
    });
    objects
        .by_path
        .insert("/api/v1/namespaces/store/pods/attempt".into(), pod);
}

/// Adds a running sidecar to the pod from [`end_job`].
pub fn keep_job_active(api: &Api, path: &str) {
    let mut objects = api.objects();
    objects.by_path.get_mut(path).expect("the Job")["status"] = json!({"active": 1});
    let pod = objects
        .by_path
        .get_mut("/api/v1/namespaces/store/pods/attempt")
        .expect("the pod");
    let sidecar = json!({"name": "proxy", "image": "", "imageID": "", "ready": true, "restartCount": 0, "state": {"running": {}}});
    pod["status"]["containerStatuses"]
        .as_array_mut()
        .expect("containers")
        .push(sidecar);
}

/// A running pod that started and became unready at these minutes since the Unix epoch.
pub fn unready_pod(started: i64, unready: i64) -> Value {
    let time = |minute: i64| Timestamp::from_second(minute * 60).expect("a time").to_string();
    let state = json!({"running": {"startedAt": time(started)}});
    json!({
        "metadata": {"name": "shop-0", "namespace": "store", "labels": names::labels("shop")},
        "status": {
            "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": time(unready)}],
            "containerStatuses": [{"name": "node", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state}],
        },
    })
}
