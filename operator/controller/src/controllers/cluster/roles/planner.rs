//! Decides the next step of a switch between the values of `spec.roles`, and the number of workers. Pure.
//!
//! ```text
//! to ServerWorker: start the Deployments ─► move the Service ─► restart the nodes as storage
//! to AllInOne:     restart the nodes as all ─► move the Service ─► delete the Deployments
//! ```
//!
//! In both directions the nodes restart behind the servers, which retry requests, and some process always runs tasks.

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliant_crds::{PliantCluster, Roles, RolesStatus};

use pliantdb_queue::Load;

use crate::controllers::cluster::build;
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::observe::pods;
use crate::controllers::cluster::status::health::Finding;
use crate::controllers::cluster::validate::ValidCluster;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::names::{COMPONENT_LABEL, Component};

#[derive(Clone, Debug, Default)]
pub struct ObservedRoles {
    pub servers: Option<Deployment>,
    pub workers: Option<Deployment>,
    /// The pods of both Deployments. They are listed only while one of them is incomplete.
    pub pods: Vec<Pod>,
    /// Whether the main Service selects the servers.
    pub routes_to_servers: bool,
    /// Whether the nodes respond, and have an apply version at which they serve.
    pub has_upgraded_nodes: bool,
    /// During the scale-down delay.
    pub load: Option<Load>,
}

/// What to build in this reconciliation. The default is all-in-one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RolePlan {
    pub has_storage_nodes: bool,
    pub routes_to_servers: bool,
    /// The image of the Deployments, if they should exist. It follows the nodes, and so their maintenance windows.
    pub image: Option<String>,
    /// The settings of the nodes' release, while its image is not the spec's. That image may refuse the spec's flags.
    pub held_identity: Option<build::IdentitySettings>,
    pub workers: i32,
    pub deletes_deployments: bool,
    /// The step of a switch that is in progress, apart from node restarts.
    pub progress: Option<String>,
}

fn ready(deployment: Option<&Deployment>) -> i32 {
    deployment
        .and_then(|deployment| deployment.status.as_ref()?.ready_replicas)
        .unwrap_or(0)
}

fn replicas(deployment: Option<&Deployment>) -> i32 {
    deployment
        .and_then(|deployment| deployment.spec.as_ref()?.replicas)
        .unwrap_or(0)
}

impl ObservedRoles {
    pub fn has_deployments(&self) -> bool {
        self.servers.is_some() || self.workers.is_some()
    }

    pub fn deployment(&self, component: Component) -> Option<&Deployment> {
        match component {
            Component::Server => self.servers.as_ref(),
            Component::Worker => self.workers.as_ref(),
        }
    }

    pub fn pods_of(&self, component: Component) -> impl Iterator<Item = &Pod> {
        let is_own = move |pod: &&Pod| {
            pod.labels()
                .get(COMPONENT_LABEL)
                .is_some_and(|label| label == component.name())
        };
        self.pods.iter().filter(is_own)
    }

    /// Whether a Deployment has missing, unready or outdated pods.
    pub fn is_incomplete(&self, component: Component) -> bool {
        let live = self.deployment(component);
        live.and_then(|live| live.status.as_ref()).is_some_and(|status| {
            [status.replicas, status.ready_replicas, status.updated_replicas]
                .iter()
                .any(|count| count.unwrap_or(0) != replicas(live))
        })
    }

    /// Why a pod of a Deployment cannot be created, scheduled or started.
    pub fn failure_of(&self, component: Component) -> Option<String> {
        self.pods_of(component)
            .find_map(pods::failure_message)
            .or_else(|| {
                let live = self.deployment(component)?;
                let mut conditions = live.status.as_ref()?.conditions.iter().flatten();
                let failure =
                    conditions.find(|found| found.type_ == "ReplicaFailure" && found.status == "True")?;
                Some(format!(
                    "{} cannot create a pod: {}",
                    live.name_any(),
                    failure.message.as_ref()?
                ))
            })
    }

    pub fn failure(&self) -> Option<Finding> {
        let reasons = [
            ("ServersFailing", Component::Server),
            ("WorkersFailing", Component::Worker),
        ];
        reasons
            .into_iter()
            .find_map(|(reason, component)| Some((reason, self.failure_of(component)?)))
    }

    /// Whether the Service has no endpoint because no server is ready.
    pub fn lacks_servers(&self) -> bool {
        self.routes_to_servers && ready(self.servers.as_ref()) == 0
    }
}

impl RolePlan {
    /// Sets the cluster's role plan. A change of the nodes' role counts as a change of their spec.
    pub fn choose(cluster: &mut ValidCluster, observed: &Observed) {
        cluster.role_plan = Self::next(cluster, observed);
        if cluster
            .role_plan
            .image
            .as_ref()
            .is_some_and(|image| *image != cluster.image)
        {
            let mut sets = observed.sets.values().filter_map(|set| set.stateful_set.as_ref());
            cluster.role_plan.held_identity = sets.find_map(build::IdentitySettings::of);
        }
        for group in cluster
            .groups
            .iter_mut()
            .filter(|_| cluster.role_plan.has_storage_nodes)
        {
            for hash in [&mut group.spec_fingerprint, &mut group.resized_fingerprint] {
                *hash = fingerprint(&(&hash, "storage"));
            }
        }
    }

    fn next(cluster: &ValidCluster, observed: &Observed) -> Self {
        let (roles, spec) = (&observed.roles, &cluster.roles);
        let sets = || observed.sets.values().filter_map(|set| set.stateful_set.as_ref());
        let has_storage_template = sets().any(|set| {
            set.spec
                .iter()
                .flat_map(|spec| &spec.template.spec)
                .any(build::is_storage)
        });
        let image = sets().find_map(build::node_image).map(str::to_owned);
        let (load, concurrency) = (
            roles.load.unwrap_or_default(),
            spec.workers.concurrency.unsigned_abs().max(1),
        );
        let wanted = i32::try_from(load.peak.div_ceil(concurrency.into())).unwrap_or(i32::MAX);
        let workers = if load.is_complete {
            wanted
        } else {
            wanted.max(replicas(roles.workers.as_ref()))
        };
        let workers = workers.clamp(*spec.worker_range.start(), *spec.worker_range.end());
        let moving = |to| Some(format!("moving the Service {} to the {to}", cluster.name));

        if spec.desired == Roles::AllInOne {
            let is_restarting =
                has_storage_template || observed.pods().any(|pod| pod.spec.iter().any(build::is_storage));
            let has_ready_node = observed
                .pods()
                .any(|pod| pods::is_ready(pod) && !pods::is_terminating(pod));
            let routes_to_servers =
                roles.routes_to_servers && !roles.lacks_servers() && (is_restarting || !has_ready_node);
            let deletes_deployments = !roles.routes_to_servers && !is_restarting && roles.has_deployments();
            let progress = if roles.routes_to_servers && !routes_to_servers {
                moving("nodes")
            } else {
                deletes_deployments.then(|| "deleting the servers and workers".to_owned())
            };
            let image = image.filter(|_| roles.has_deployments() && !deletes_deployments);
            return Self {
                has_storage_nodes: false,
                routes_to_servers,
                image,
                held_identity: None,
                workers,
                deletes_deployments,
                progress,
            };
        }

        let is_supported = roles.has_deployments() || roles.has_upgraded_nodes;
        let is_ready = ready(roles.servers.as_ref()) > 0 && ready(roles.workers.as_ref()) > 0;
        let progress = match (is_supported, is_ready) {
            _ if roles.routes_to_servers => None,
            (false, _) => None,
            (true, false) => Some(format!(
                "waiting for a ready pod of the Deployments {0}-servers and {0}-workers",
                cluster.name
            )),
            (true, true) => moving("servers"),
        };
        // A new cluster has no clients yet, so its nodes need no second start.
        let is_new = sets().next().is_none() && observed.pods().next().is_none();
        Self {
            has_storage_nodes: roles.routes_to_servers || has_storage_template || is_new,
            routes_to_servers: roles.routes_to_servers || is_ready,
            image: image.filter(|_| is_supported),
            held_identity: None,
            workers,
            deletes_deployments: false,
            progress,
        }
    }
}

pub fn status(cluster: &PliantCluster, roles: &ObservedRoles) -> Option<RolesStatus> {
    let (servers, workers) = (roles.servers.as_ref(), roles.workers.as_ref());
    (cluster.spec.roles == Roles::ServerWorker || roles.has_deployments()).then(|| RolesStatus {
        current: if roles.routes_to_servers {
            Roles::ServerWorker
        } else {
            Roles::AllInOne
        },
        servers: replicas(servers),
        ready_servers: ready(servers),
        workers: replicas(workers),
        ready_workers: ready(workers),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::controllers::cluster::observe::fetch::NodeSet;
    use crate::samples;

    fn cluster(desired: Roles) -> ValidCluster {
        let mut cluster = samples::valid_cluster();
        (cluster.roles.desired, cluster.roles.worker_range) = (desired, 1..=5);
        cluster
    }

    /// The roles are those of the StatefulSet's template and of its pod.
    fn observed(roles: [&str; 2], ready: Option<i32>, routes_to_servers: bool) -> Observed {
        let [template, pod] = roles.map(|role| json!({"containers": [{"name": "node", "image": "i", "env": [{"name": "PLIANT_ROLE", "value": role}]}]}));
        let set = NodeSet {
            stateful_set: serde_json::from_value(
                json!({"spec": {"selector": {}, "template": {"spec": template}}}),
            )
            .unwrap(),
            pods: vec![
                serde_json::from_value(
                    json!({"spec": pod, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
                )
                .unwrap(),
            ],
            ..NodeSet::default()
        };
        let deployment = ready.map(|ready| json!({"spec": {"replicas": 3, "selector": {}, "template": {}}, "status": {"readyReplicas": ready}}));
        let deployment: Option<Deployment> = serde_json::from_value(json!(deployment)).unwrap();
        let roles = ObservedRoles {
            pods: Vec::new(),
            servers: deployment.clone(),
            workers: deployment,
            routes_to_servers,
            has_upgraded_nodes: true,
            load: None,
        };
        Observed {
            sets: [("shop".to_owned(), set)].into(),
            roles,
            ..Observed::default()
        }
    }

    /// Whether there are Deployments, whether the Service selects the servers, and whether the nodes only store.
    fn next(desired: Roles, observed: &Observed) -> (bool, bool, bool) {
        let plan = RolePlan::next(&cluster(desired), observed);
        (
            plan.image.is_some(),
            plan.routes_to_servers,
            plan.has_storage_nodes,
        )
    }

    #[test]
    fn nodes_restart_only_behind_ready_servers() {
        let next = |observed| next(Roles::ServerWorker, &observed);
        assert_eq!(next(observed(["all"; 2], None, false)), (true, false, false));
        assert_eq!(next(observed(["all"; 2], Some(0), false)), (true, false, false));
        assert_eq!(next(observed(["all"; 2], Some(1), false)), (true, true, false));
        assert_eq!(next(observed(["all"; 2], Some(1), true)), (true, true, true));
        assert_eq!(next(Observed::default()), (false, false, true), "a new cluster");
        let mut old = observed(["all"; 2], None, false);
        old.roles.has_upgraded_nodes = false;
        assert_eq!(next(old), (false, false, false));
    }

    #[test]
    fn workers_stay_until_the_nodes_run_tasks_again() {
        let next = |observed| next(Roles::AllInOne, &observed);
        assert_eq!(next(observed(["storage"; 2], Some(1), true)), (true, true, false));
        assert_eq!(
            next(observed(["all", "storage"], Some(1), true)),
            (true, true, false)
        );
        assert_eq!(next(observed(["all"; 2], Some(1), true)), (true, false, false));
        assert_eq!(next(observed(["all"; 2], Some(1), false)), (false, false, false));
        assert_eq!(
            next(observed(["storage"; 2], Some(0), true)),
            (true, false, false),
            "broken servers"
        );
    }

    #[test]
    fn workers_follow_the_load_within_their_range() {
        for (peak, is_complete, workers) in [
            (0, true, 1),
            (4, true, 1),
            (5, true, 2),
            (u64::MAX, true, 5),
            (0, false, 3),
            (16, false, 4),
        ] {
            let mut observed = observed(["storage"; 2], Some(1), true);
            observed.roles.load = Some(Load {
                peak,
                is_complete,
                ..Load::default()
            });
            assert_eq!(
                RolePlan::next(&cluster(Roles::ServerWorker), &observed).workers,
                workers
            );
        }
    }

    #[test]
    fn deployments_take_their_jwt_settings_from_the_release_of_their_image() {
        let with_jwt = |image: &str, jwt: serde_json::Value| {
            let mut valid = cluster(Roles::ServerWorker);
            valid.image = image.into();
            valid.jwt = serde_json::from_value(jwt).expect("jwt");
            valid
        };
        let old = with_jwt(
            "node:1",
            json!({"issuer": "https://a.test", "audience": "a", "rolesClaim": "r"}),
        );
        let new = with_jwt(
            "node:2",
            json!({"issuer": "https://b.test", "audience": "b", "roleMapping": {"ops": "writer"}}),
        );
        let servers = |spec: &ValidCluster, nodes: &ValidCluster| {
            let template = build::release(nodes, &nodes.groups[0]).template;
            let mut state = observed(["storage", "storage"], Some(1), true);
            for set in state.sets.values_mut() {
                let live = json!({"spec": {"selector": {}, "template": template}});
                set.stateful_set = serde_json::from_value(live).expect("a StatefulSet");
            }
            let mut valid = spec.clone();
            RolePlan::choose(&mut valid, &state);
            let built = build::deployment(&valid, Component::Server).expect("a Deployment");
            json!(built)["spec"]["template"]["spec"]["containers"][0].take()
        };
        assert_eq!(servers(&new, &old), servers(&old, &old));
        assert!(
            servers(&new, &new)["args"]
                .to_string()
                .contains("--jwt-role-mapping")
        );
    }
}
