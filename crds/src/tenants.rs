//! Tenants: namespaces that have databases, users and roles in the cluster of another namespace.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Follows a tenant's namespace in the names that it has in the cluster. No namespace's name contains it.
pub const TENANT_SEPARATOR: &str = "__";

/// Namespaces that may use the cluster, and their limits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Tenants {
    /// Selects namespaces by their labels. An empty selector selects all.
    pub namespace_selector: LabelSelector,

    /// The most databases of each namespace, including retained ones. By default there is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub max_databases: Option<i32>,
}

/// The database, user or role that a resource manages. All its parts are immutable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject<'a> {
    /// The namespace of the cluster.
    pub cluster_namespace: &'a str,
    /// The name of the cluster.
    pub cluster: &'a str,
    /// The name in the cluster.
    pub name: String,
    /// The namespace of the resource, unless it is that of the cluster.
    pub tenant: Option<&'a str>,
}

impl<'a> Subject<'a> {
    pub(crate) fn new(
        metadata: &'a ObjectMeta,
        cluster: &'a str,
        cluster_namespace: Option<&'a str>,
        name: Option<&str>,
    ) -> Self {
        let own = metadata.namespace.as_deref().unwrap_or_default();
        let mut subject = Self {
            cluster_namespace: cluster_namespace.unwrap_or(own),
            cluster,
            name: String::new(),
            tenant: cluster_namespace.filter(|other| *other != own).map(|_| own),
        };
        subject.name = subject.prefix() + name.or(metadata.name.as_deref()).unwrap_or_default();
        subject
    }

    /// The start of all names of the tenant. Empty in the cluster's own namespace.
    pub fn prefix(&self) -> String {
        let prefix = self.tenant.map(|tenant| format!("{tenant}{TENANT_SEPARATOR}"));
        prefix.unwrap_or_default()
    }

    /// Whether both name the same object of one cluster.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.cluster_namespace, self.cluster, &self.name)
            == (other.cluster_namespace, other.cluster, &other.name)
    }
}
