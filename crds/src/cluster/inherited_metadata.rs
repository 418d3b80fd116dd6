//! Labels and annotations for all objects of a cluster.

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::metadata_rules::{label_value, valid_keys};

/// Labels and annotations for the objects that the operator creates. An object's own entry with the same key takes precedence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct InheritedMetadata {
    /// The labels. The prefixes app.kubernetes.io/ and pliantdb.dev/ are reserved.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend(
        "maxProperties" = 32,
        "additionalProperties" = label_value()
    ))]
    #[x_kube(
        validation = valid_keys(),
        validation = Rule::new("self.all(key, !key.startsWith('app.kubernetes.io/') && !key.startsWith('pliantdb.dev/'))")
            .message("labels that start with app.kubernetes.io/ or pliantdb.dev/ are reserved for the operator")
    )]
    pub labels: BTreeMap<String, String>,

    /// The annotations. The prefixes app.kubernetes.io/ and pliantdb.dev/ are reserved.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    #[x_kube(
        validation = valid_keys(),
        validation = Rule::new("self.all(key, !key.startsWith('app.kubernetes.io/') && !key.startsWith('pliantdb.dev/'))")
            .message("annotations that start with app.kubernetes.io/ or pliantdb.dev/ are reserved for the operator")
    )]
    pub annotations: BTreeMap<String, String>,
}
