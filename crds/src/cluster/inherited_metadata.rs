//! Labels and annotations for all objects of a cluster.

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Labels and annotations for the objects that the operator creates. An object's own entry with the same key takes precedence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct InheritedMetadata {
    /// The labels. The prefixes app.kubernetes.io/ and pliantdb.dev/ are reserved.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend(
        "maxProperties" = 32,
        "additionalProperties" = {"type": "string", "maxLength": 63, "pattern": "^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$"}
    ))]
    #[x_kube(
        validation = Rule::new("self.all(key, !key.startsWith('app.kubernetes.io/') && !key.startsWith('pliantdb.dev/'))")
            .message("labels that start with app.kubernetes.io/ or pliantdb.dev/ are reserved for the operator")
    )]
    pub labels: BTreeMap<String, String>,

    /// The annotations. The prefixes app.kubernetes.io/ and pliantdb.dev/ are reserved.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    #[x_kube(
        validation = Rule::new("self.all(key, !key.startsWith('app.kubernetes.io/') && !key.startsWith('pliantdb.dev/'))")
            .message("annotations that start with app.kubernetes.io/ or pliantdb.dev/ are reserved for the operator")
    )]
    pub annotations: BTreeMap<String, String>,
}
