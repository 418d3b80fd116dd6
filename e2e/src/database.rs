//! A database as its users meet it: over HTTP, through its Service.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::command::{Output, run, wait_for};
use crate::namespace::Namespace;
use crate::process;

/// Has curl ask for what a node's own replica has.
const LOCAL: [&str; 2] = ["--header", "Consistency: local"];

/// A PliantCluster of one node with a small volume.
#[derive(Debug)]
pub struct Database<'a> {
    /// The namespace it lives in.
    pub namespace: &'a Namespace,
    /// Its name.
    pub name: &'a str,
}

impl<'a> Database<'a> {
    /// The manifest of a small database with a `spec` of its own on top.
    pub fn manifest(name: &str, spec: &Value) -> Value {
        let mut whole = json!({
            "storage": {"size": "256Mi"},
            "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}, "limits": {"memory": "256Mi"}}
        });
        if let (Some(whole), Some(spec)) = (whole.as_object_mut(), spec.as_object()) {
            whole.extend(spec.clone());
        }
        json!({
            "apiVersion": "pliantdb.dev/v1alpha1", "kind": "PliantCluster",
            "metadata": {"name": name}, "spec": whole
        })
    }

    /// Makes a small database with a `spec` of its own on top, and waits until it is Ready.
    pub fn create(namespace: &'a Namespace, name: &'a str, spec: &Value) -> Self {
        namespace.apply(&Self::manifest(name, spec)).ok();
        let database = Self { namespace, name };
        database.await_ready();
        database
    }

    /// Waits until the database is Ready and at rest, and the Service leads to it: the machines' routes follow
    /// the readiness of a pod a moment later.
    ///
    /// # Panics
    /// When that does not come about in two minutes.
    #[track_caller]
    pub fn await_ready(&self) {
        self.namespace
            .await_condition(self.name, "Ready", "True", "NodesReady");
        self.namespace
            .await_condition(self.name, "Progressing", "False", "UpToDate");
        wait_for(
            "an answer through the Service",
            Duration::from_secs(30),
            || self.curl(&[], "default/things"),
            |answer| answer.success,
        );
    }

    /// The name of its first pod.
    pub fn pod(&self) -> String {
        format!("{}-0", self.name)
    }

    /// The first pod's identity: another pod of the same name has another.
    pub fn pod_uid(&self) -> String {
        self.namespace.get("pod", &self.pod())["metadata"]["uid"]
            .as_str()
            .unwrap_or_default()
            .to_string()
    }

    /// How often a pod's container was restarted.
    pub fn restarts(&self, pod: &str) -> i64 {
        let pod = self.namespace.get("pod", pod);
        pod["status"]["containerStatuses"][0]["restartCount"]
            .as_i64()
            .unwrap_or_default()
    }

    /// Kills a node's process as the kernel would when memory runs out.
    pub fn kill(&self, pod: &str) {
        self.signal(pod, "KILL");
    }

    /// Sends a node's process a signal.
    ///
    /// # Panics
    /// When it does not run.
    pub fn signal(&self, pod: &str, signal: &str) {
        process::signal(&self.namespace.get("pod", pod), "pliant-node", signal);
    }

    /// Does something while a thread of a node's process stands still; the others go on.
    ///
    /// # Panics
    /// When there is none of that name.
    pub fn without_thread<T>(&self, pod: &str, thread: &str, run: impl FnOnce() -> T) -> T {
        process::without_thread(&self.namespace.get("pod", pod), "pliant-node", thread, run)
    }

    /// Where a file is that a node's process has at `path`.
    ///
    /// # Panics
    /// When it does not run.
    pub fn path(&self, pod: &str, path: &str) -> PathBuf {
        process::path(&self.namespace.get("pod", pod), "pliant-node", path)
    }

    /// Says what becomes of the volumes with the database, and waits until the operator has seen to it.
    #[track_caller]
    pub fn set_retention(&self, policy: &str) {
        let retention = json!({"spec": {"storage": {"retention": policy}}});
        self.namespace.patch(self.name, &retention).ok();
        wait_for(
            "the retention policy",
            Duration::from_secs(60),
            || {
                self.namespace.get("statefulset", self.name)["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"].clone()
            },
            |found| *found == policy,
        );
    }

    /// The address of the Service that leads to any node.
    pub fn address(&self) -> String {
        let service = self.namespace.get("service", self.name);
        service["spec"]["clusterIP"]
            .as_str()
            .unwrap_or("0.0.0.0")
            .to_string()
    }

    /// The administrator's token.
    pub fn token(&self) -> String {
        let secret = format!("{}-admin", self.name);
        let template = "go-template={{.data.token | base64decode}}";
        let secret = self
            .namespace
            .kubectl(&["get", "secret", &secret, "-o", template]);
        secret.ok()
    }

    /// Its status.
    pub fn status(&self) -> Value {
        self.namespace.get("pliantcluster", self.name)["status"].clone()
    }

    /// The cluster by its own account, as one of its nodes tells it.
    ///
    /// # Panics
    /// When none does.
    #[track_caller]
    pub fn account(&self) -> Value {
        let status = ["--", "pliant-node", "cluster", "status", "--output", "json"];
        let ask = |pod: &String| self.namespace.kubectl(&[&["exec", pod][..], &status].concat());
        let answers = self.members("Active").into_iter().map(|pod| ask(&pod));
        let answer = answers.into_iter().find(|answer| answer.success);
        answer.expect("a node that answers").json()
    }

    /// The node that leads the database `default`, in either mode.
    ///
    /// # Panics
    /// When no node answers.
    #[track_caller]
    pub fn leader(&self) -> Option<String> {
        let account = self.account();
        let databases = account["databases"].as_array().cloned().unwrap_or_default();
        let found = databases.iter().find(|database| database["name"] == "default")?;
        found["leader"].as_str().map(str::to_string)
    }

    /// The names of the nodes of which the cluster says that they are in a state, in order.
    pub fn members(&self, state: &str) -> Vec<String> {
        let status = self.status();
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let are = members.iter().filter(|member| member["state"] == state);
        are.filter_map(|member| Some(member["name"].as_str()?.to_string()))
            .collect()
    }

    /// Waits until so many nodes take part, and no more.
    ///
    /// # Panics
    /// When they do not in time.
    #[track_caller]
    pub fn await_members(&self, count: usize, patience: Duration) {
        wait_for(
            &format!("{count} nodes that take part"),
            patience,
            || self.members("Active"),
            |members| members.len() == count,
        );
    }

    /// The address of one node's pod.
    ///
    /// # Panics
    /// When it has none.
    pub fn node(&self, pod: &str) -> String {
        let pod = self.namespace.get("pod", pod);
        pod["status"]["podIP"].as_str().expect("an address").to_string()
    }

    /// curl through the Service, as an administrator. `path` follows `/v1/`.
    pub fn curl(&self, arguments: &[&str], path: &str) -> Output {
        run(&mut Self::ask(&self.address(), &self.token(), arguments, path))
    }

    /// The same at one node.
    pub fn curl_at(&self, pod: &str, arguments: &[&str], path: &str) -> Output {
        run(&mut Self::ask(&self.node(pod), &self.token(), arguments, path))
    }

    /// Waits until a node's own replica has a document: replicas follow after a write was acknowledged.
    ///
    /// # Panics
    /// When it has not within a minute.
    #[track_caller]
    pub fn await_replica(&self, pod: &str, id: &str) {
        wait_for(
            &format!("the document {id} at {pod}"),
            Duration::from_secs(60),
            || self.curl_at(pod, &LOCAL, &format!("default/things/{id}")),
            |answer| answer.success,
        );
    }

    /// Waits until the replicas of all nodes have the same documents in a collection, with the same revisions; gives how many.
    ///
    /// # Panics
    /// When they have not within a minute.
    #[track_caller]
    pub fn await_equal_replicas(&self, collection: &str) -> usize {
        let documents = |pod: &String| {
            let (mut all, mut after) = (Vec::new(), String::new());
            loop {
                let page = self
                    .curl_at(pod, &LOCAL, &format!("default/{collection}?limit=1000{after}"))
                    .json();
                all.extend(page["documents"].as_array().expect("documents").clone());
                match page["next"].as_str() {
                    Some(next) => after = format!("&after={next}"),
                    None => return all,
                }
            }
        };
        let compare = || {
            let replicas: Vec<_> = self.members("Active").iter().map(documents).collect();
            let counts: Vec<_> = replicas.iter().map(Vec::len).collect();
            (
                replicas.len() > 1 && replicas.iter().all(|replica| *replica == replicas[0]),
                counts,
            )
        };
        let (_, counts) = wait_for(
            "equal replicas",
            Duration::from_secs(60),
            compare,
            |(are_equal, _)| *are_equal,
        );
        counts[0]
    }

    /// curl at an address, by a token, or without if that is empty. `path` follows `/v1/`.
    pub fn ask(address: &str, token: &str, arguments: &[&str], path: &str) -> Command {
        let mut curl = Command::new("curl");
        // A node answers within 15 seconds, whatever it waits for.
        let patience = ["--connect-timeout", "5", "--max-time", "20"];
        curl.args(["--silent", "--show-error", "--fail-with-body"])
            .args(patience)
            .args(arguments)
            .arg(format!("http://{address}:6480/v1/{path}"));
        if !token.is_empty() {
            curl.args(["--header", &format!("Authorization: Bearer {token}")]);
        }
        curl
    }

    /// Runs the nodes' image once in a pod of its own, with what `container` says besides, and gives what it has printed.
    ///
    /// # Panics
    /// When it fails, or has not ended in a minute and a half.
    #[track_caller]
    pub fn run_pod(&self, name: &str, mut container: Value, volumes: &Value) -> String {
        container["name"] = name.into();
        container["image"] = self.status()["image"].take();
        container["securityContext"] = json!({
            "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}
        });
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {
                "restartPolicy": "Never",
                "automountServiceAccountToken": false,
                "securityContext": {
                    "runAsNonRoot": true, "runAsUser": 65532, "fsGroup": 65532, "seccompProfile": {"type": "RuntimeDefault"}
                },
                "containers": [container],
                "volumes": volumes
            }
        });
        self.namespace.apply(&pod).ok();
        let phase = wait_for(
            &format!("the end of the pod {name}"),
            Duration::from_secs(90),
            || self.namespace.get("pod", name)["status"]["phase"].clone(),
            |phase| phase == "Succeeded" || phase == "Failed",
        );
        let said = self.namespace.kubectl(&["logs", name]).ok();
        assert_eq!(phase, "Succeeded", "{said}");
        said
    }

    /// Stores a document.
    ///
    /// # Panics
    /// When the database does not acknowledge it.
    #[track_caller]
    pub fn put(&self, id: &str, document: &Value) {
        let document = document.to_string();
        self.curl(
            &["-X", "PUT", "--json", &document],
            &format!("default/things/{id}"),
        )
        .ok();
    }

    /// Waits until a document can be read and is as it should be.
    ///
    /// # Panics
    /// When it is not within a minute.
    #[track_caller]
    pub fn await_document(&self, id: &str, expected: &Value) {
        wait_for(
            &format!("the document {id}"),
            Duration::from_secs(60),
            || self.curl(&[], &format!("default/things/{id}")),
            |answer| {
                answer.success
                    && serde_json::from_str::<Value>(&answer.stdout).is_ok_and(|it| it == *expected)
            },
        );
    }
}
