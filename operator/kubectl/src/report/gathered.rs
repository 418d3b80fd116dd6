//! What there is of a cluster, as the API server has it.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{ConfigMap, Event, PersistentVolumeClaim, Pod, Secret, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{ApiResource, DynamicObject, ListParams, LogParams};
use kube::{Api, ResourceExt};
use pliant_crds::PliantCluster;
use serde_json::{Value, json};

use crate::access::Access;
use crate::failure::Failure;
use crate::objects;

/// How many lines of a log are kept: the last.
const LINES: i64 = 2_000;

/// Selects the Deployments and pods of the operator.
const OPERATOR: &str = "app.kubernetes.io/name=pliant-operator";

/// What there is of a cluster, by the names of the files that it goes to.
#[derive(Default)]
pub(super) struct Gathered {
    pub(super) objects: BTreeMap<String, Value>,
    pub(super) logs: BTreeMap<String, String>,
    /// What could not be read, and why.
    pub(super) missing: BTreeMap<String, String>,
}

impl Gathered {
    /// Reads all that can be read.
    pub(super) async fn of(access: &Access, cluster: &str) -> Self {
        let mut gathered = Self::default();
        gathered.read_objects(access, cluster).await;
        gathered.read_logs(access, cluster).await;
        gathered.read_logs_of_operator(access).await;
        let versions = versions(access).await;
        gathered.add("versions.json", versions);
        gathered
    }

    fn add(&mut self, file: impl Into<String>, read: Result<Value, Failure>) {
        match read {
            Ok(value) => drop(self.objects.insert(file.into(), value)),
            Err(failure) => drop(self.missing.insert(file.into(), failure.message)),
        }
    }

    async fn read_objects(&mut self, access: &Access, cluster: &str) {
        let named = ListParams::default().fields(&format!("metadata.name={cluster}"));
        let labelled = ListParams::default().labels(&objects::selector(cluster));
        let kinds = [
            (ApiResource::erase::<PliantCluster>(&()), &named),
            (ApiResource::erase::<StatefulSet>(&()), &labelled),
            (ApiResource::erase::<Pod>(&()), &labelled),
            (ApiResource::erase::<PersistentVolumeClaim>(&()), &labelled),
            (ApiResource::erase::<Service>(&()), &labelled),
            (ApiResource::erase::<ConfigMap>(&()), &labelled),
            (ApiResource::erase::<PodDisruptionBudget>(&()), &labelled),
        ];
        let mut objects = BTreeSet::new();
        for (kind, params) in kinds {
            let api = Api::<DynamicObject>::namespaced_with(access.client.clone(), &access.namespace, &kind);
            let listed = api.list(params).await.map_err(Failure::from);
            let listed = listed.map(|list| {
                objects.extend(list.items.iter().map(|item| (kind.kind.clone(), item.name_any())));
                json!(list.items)
            });
            self.add(format!("{}.json", kind.plural), listed);
        }
        let events = access.api::<Event>().list(&ListParams::default()).await;
        let events = events.map_err(Failure::from).map(|list| {
            let is_of_it = |event: &&Event| {
                let about = &event.involved_object;
                let about = about.kind.clone().zip(about.name.clone());
                about.is_some_and(|about| objects.contains(&about))
            };
            json!(list.items.iter().filter(is_of_it).collect::<Vec<_>>())
        });
        self.add("events.json", events);
        // Only what is said about them is asked for, and of that only this is kept.
        let secrets = access.api::<Secret>().list_metadata(&labelled).await;
        let secrets = secrets.map_err(Failure::from).map(|list| {
            let secrets = list.items.iter().map(
                |secret| json!({"name": secret.name_any(), "created": secret.metadata.creation_timestamp}),
            );
            secrets.collect()
        });
        self.add("secrets.json", secrets);
    }

    async fn read_logs(&mut self, access: &Access, cluster: &str) {
        let pods = match access.pods(cluster).await {
            Ok(pods) => pods,
            Err(failure) => return drop(self.missing.insert("logs".to_owned(), failure.message)),
        };
        for pod in pods {
            self.read_logs_of(&access.api(), &pod, objects::CONTAINER).await;
        }
    }

    /// It may run in any namespace, and is not everybody's to read.
    async fn read_logs_of_operator(&mut self, access: &Access) {
        let everywhere = Api::<Pod>::all(access.client.clone());
        let pods = everywhere.list(&ListParams::default().labels(OPERATOR)).await;
        let pods = match pods {
            Ok(pods) => pods.items,
            Err(error) => {
                let reason = Failure::from(error).message;
                return drop(self.missing.insert("logs of the operator".to_owned(), reason));
            }
        };
        for pod in pods {
            let namespace = pod.namespace().unwrap_or_default();
            let beside = Api::namespaced(access.client.clone(), &namespace);
            self.read_logs_of(&beside, &pod, "operator").await;
        }
    }

    async fn read_logs_of(&mut self, pods: &Api<Pod>, pod: &Pod, container: &str) {
        let name = pod.name_any();
        let statuses = pod
            .status
            .iter()
            .flat_map(|status| status.container_statuses.iter().flatten());
        let has_restarted = statuses.map(|status| status.restart_count).any(|count| count > 0);
        let logs = [("log", false), ("previous.log", true)];
        for (end, previous) in logs
            .into_iter()
            .filter(|(_, previous)| has_restarted || !previous)
        {
            let params = LogParams {
                container: Some(container.to_owned()),
                tail_lines: Some(LINES),
                previous,
                ..LogParams::default()
            };
            let file = format!("{name}.{end}");
            match pods.logs(&name, &params).await {
                Ok(log) => drop(self.logs.insert(file, log)),
                Err(error) => drop(self.missing.insert(file, Failure::from(error).message)),
            }
        }
    }
}

/// What runs here, there, and as the operator.
async fn versions(access: &Access) -> Result<Value, Failure> {
    let kubernetes = access.client.apiserver_version().await?;
    let operators = Api::<Deployment>::all(access.client.clone());
    let operators = operators
        .list(&ListParams::default().labels(OPERATOR))
        .await?
        .items;
    let pods = operators
        .iter()
        .filter_map(|operator| operator.spec.as_ref()?.template.spec.as_ref());
    let images: Vec<_> = pods
        .flat_map(|pod| &pod.containers)
        .filter_map(|container| container.image.as_ref())
        .collect();
    Ok(json!({
        "kubectl-pliant": env!("CARGO_PKG_VERSION"),
        "kubernetes": kubernetes.git_version,
        "operator": images,
    }))
}
