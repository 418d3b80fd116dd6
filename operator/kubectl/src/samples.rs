//! Unit test fixtures.

use pliant_crds::PliantCluster;
use serde_json::{Value, json};

/// The PliantCluster `shop` at generation 4, with these additional spec and status fields.
pub(crate) fn cluster(spec: Value, status: Value) -> PliantCluster {
    let mut cluster = json!({
        "apiVersion": "pliantdb.dev/v1alpha1", "kind": "PliantCluster",
        "metadata": {"name": "shop", "namespace": "sales", "generation": 4},
        "spec": {"storage": {"size": "1Gi"}}, "status": {"observedGeneration": 4},
    });
    for (part, fields) in [("spec", spec), ("status", status)] {
        let fields = fields.as_object().cloned().unwrap_or_default();
        cluster[part].as_object_mut().expect("a mapping").extend(fields);
    }
    serde_json::from_value(cluster).expect("a cluster")
}
