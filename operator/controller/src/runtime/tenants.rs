//! Finds the cluster of a database, user or role, and admits the namespaces that the cluster selects.

use k8s_openapi::api::core::v1::Namespace;
use kube::api::ListParams;
use kube::core::{Selector, SelectorExt};
use kube::{Api, ResourceExt};
use pliant_crds::{PliantCluster, Subject, TENANT_SEPARATOR};

use super::connection::NotReady;
use super::context::Context;
use super::error::Error;
use super::ownership::{Manager, is_duplicate};
use super::resources;

/// A cluster that a resource may use.
pub struct Admission {
    pub cluster: PliantCluster,
    /// The limit of a tenant's namespace.
    pub max_databases: Option<i32>,
}

/// The cluster, unless it is missing or being deleted. A resource may delete its subject even if it is no longer admitted.
pub async fn cluster(context: &Context, subject: &Subject<'_>) -> Result<Option<PliantCluster>, Error> {
    if subject.tenant.is_some() && context.settings.namespace.is_some() {
        return Ok(None);
    }
    resources::cluster_in(context, subject.cluster_namespace, subject.cluster).await
}

pub async fn admit(context: &Context, subject: &Subject<'_>) -> Result<Result<Admission, NotReady>, Error> {
    let found = cluster(context, subject).await?;
    let Some(tenant) = subject.tenant else {
        let admission = found.map(|cluster| Admission {
            cluster,
            max_databases: None,
        });
        return Ok(
            admission.ok_or_else(|| ("ClusterNotFound", resources::cluster_not_found(subject.cluster)))
        );
    };
    if let Err(message) = check_name(&subject.name[subject.prefix().len()..]) {
        return Ok(Err(("InvalidSpec", format!("spec.name: {message}"))));
    }
    if let Some(cluster) = found {
        let namespace = Api::<Namespace>::all(context.client.clone()).get(tenant).await;
        let namespace = namespace.map_err(Error::api(format!("read the Namespace {tenant}")))?;
        let entry = cluster.spec.tenants.iter().find(|entry| {
            Selector::try_from(entry.namespace_selector.clone())
                .is_ok_and(|selector| selector.matches(namespace.labels()))
        });
        if let Some(max_databases) = entry.map(|entry| entry.max_databases) {
            return Ok(Ok(Admission {
                cluster,
                max_databases,
            }));
        }
    }
    // The same for a missing cluster, which other namespaces need not know about.
    let message = format!(
        "the namespace {} has no PliantCluster {} whose spec.tenants selects the namespace {tenant}; check spec.cluster and \
         spec.clusterNamespace, or ask the cluster's owner",
        subject.cluster_namespace, subject.cluster
    );
    Ok(Err(("NotAdmitted", message)))
}

/// The other resources with the same subject, in the namespaces of its cluster and of its tenant. Not from the cache,
/// because one that was created a moment ago also keeps the subject from being deleted.
pub async fn duplicates<K: Manager>(context: &Context, resource: &K) -> Result<Vec<K>, Error> {
    let (subject, mut found) = (resource.subject(), Vec::new());
    let tenant = subject
        .name
        .split_once(TENANT_SEPARATOR)
        .map(|(tenant, _)| tenant);
    let tenant =
        tenant.filter(|tenant| *tenant != subject.cluster_namespace && context.settings.namespace.is_none());
    for namespace in tenant.into_iter().chain([subject.cluster_namespace]) {
        let all = context.api::<K>(namespace).list(&ListParams::default()).await;
        found.extend(all.map_err(Error::api(format!("list the {}s", K::kind(&()))))?);
    }
    found.retain(|other| is_duplicate(resource, other));
    Ok(found)
}

/// A name with a prefix would get a second one, and so not name what its author expects.
pub fn check_name(name: &str) -> Result<(), String> {
    if name.contains(TENANT_SEPARATOR) {
        return Err(format!(
            "{name:?} contains {TENANT_SEPARATOR}; a tenant can name only what its namespace has, and omits the prefix"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pliant_crds::PliantDatabase;
    use serde_json::json;

    use super::*;
    use crate::samples;
    use crate::samples::api::Api;

    #[tokio::test]
    async fn owner_and_tenant_see_each_others_resource() {
        let api = Api::default();
        let both = [("store", "a__old"), ("a", "old")].map(|(namespace, name)| {
            let spec = json!({"cluster": "shop", "clusterNamespace": "store", "name": name});
            let database = json!({"metadata": {"name": "x", "namespace": namespace}, "spec": spec});
            let path = format!("/apis/pliantdb.dev/v1alpha1/namespaces/{namespace}/pliantdatabases/x");
            api.objects().by_path.insert(path, database.clone());
            serde_json::from_value::<PliantDatabase>(database).expect("a PliantDatabase")
        });
        for (one, other) in [(0, 1), (1, 0)] {
            let found = duplicates(&samples::context(&api), &both[one])
                .await
                .expect("listed");
            assert_eq!(found, std::slice::from_ref(&both[other]));
        }
    }

    #[tokio::test]
    async fn only_selected_namespaces_are_admitted_with_the_limit_of_their_first_entry() {
        let (api, mut cluster) = (Api::default(), json!(samples::cluster()));
        cluster["spec"]["tenants"] = json!([
            {"namespaceSelector": {"matchExpressions": [{"key": "tier", "operator": "Mistyped"}]}},
            {"namespaceSelector": {"matchLabels": {"tier": "gold"}}, "maxDatabases": 9},
            {"namespaceSelector": {"matchExpressions": [{"key": "tier", "operator": "Exists"}]}, "maxDatabases": 1},
        ]);
        let path = "/apis/pliantdb.dev/v1alpha1/namespaces/store/pliantclusters/shop";
        api.objects().by_path.insert(path.into(), cluster);
        for (namespace, labels, cluster, name, expected) in [
            (
                "a",
                json!({"tier": "gold"}),
                "shop",
                "orders",
                Ok(("a__orders", Some(9))),
            ),
            (
                "b",
                json!({"tier": "tin"}),
                "shop",
                "orders",
                Ok(("b__orders", Some(1))),
            ),
            ("store", json!({}), "shop", "a__orders", Ok(("a__orders", None))),
            ("c", json!({}), "shop", "orders", Err("NotAdmitted")),
            (
                "a",
                json!({"tier": "gold"}),
                "other",
                "orders",
                Err("NotAdmitted"),
            ),
            (
                "b",
                json!({"tier": "tin"}),
                "shop",
                "a__orders",
                Err("InvalidSpec"),
            ),
        ] {
            let object = json!({"metadata": {"name": namespace, "labels": labels}});
            api.objects()
                .by_path
                .insert(format!("/api/v1/namespaces/{namespace}"), object);
            let spec = json!({"cluster": cluster, "clusterNamespace": "store", "name": name});
            let database = json!({"metadata": {"name": "x", "namespace": namespace}, "spec": spec});
            let database: PliantDatabase = serde_json::from_value(database).expect("a PliantDatabase");
            let subject = database.subject();
            let found = admit(&samples::context(&api), &subject).await.expect("read");
            let found = found.map(|admission| (subject.name.as_str(), admission.max_databases));
            assert_eq!(
                found.map_err(|(reason, _)| reason),
                expected,
                "{namespace} {name}"
            );
        }
    }
}
