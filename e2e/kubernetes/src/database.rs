//! A database under test, accessed over HTTP through its Service.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::command::{Output, run, wait_for};
use crate::namespace::Namespace;
use crate::pod::{CPU_REQUEST, restricted_pod};
use crate::process;

/// The curl arguments for reading from a node's local replica.
const LOCAL: [&str; 2] = ["--header", "Consistency: local"];

/// A PliantCluster. By default it has one node and a small volume.
#[derive(Debug)]
pub struct Database<'a> {
    pub namespace: &'a Namespace,
    pub name: &'a str,
}

impl<'a> Database<'a> {
    /// The manifest of a small database in OneLeader mode, with `spec` merged over the defaults. Null removes a field.
    pub fn manifest(name: &str, spec: &Value) -> Value {
        let mut merged = json!({
            "mode": "OneLeader",
            "storage": {"size": "256Mi"},
            "resources": {"requests": {"cpu": CPU_REQUEST, "memory": "64Mi"}, "limits": {"memory": "256Mi"}}
        });
        if let (Some(merged), Some(spec)) = (merged.as_object_mut(), spec.as_object()) {
            merged.extend(spec.clone());
            merged.retain(|_, value| !value.is_null());
        }
        json!({
            "apiVersion": "pliantdb.dev/v1alpha1", "kind": "PliantCluster",
            "metadata": {"name": name}, "spec": merged
        })
    }

    /// Creates a small database with `spec` merged over the defaults, and waits until it is ready.
    pub fn create(namespace: &'a Namespace, name: &'a str, spec: &Value) -> Self {
        namespace.apply(&Self::manifest(name, spec)).ok();
        let database = Self { namespace, name };
        database.await_ready();
        database
    }

    /// Waits until the database is ready, up to date and reachable through its Service. Service routing lags behind pod
    /// readiness.
    ///
    /// # Panics
    /// If a condition is not reached within two minutes.
    #[track_caller]
    pub fn await_ready(&self) {
        self.namespace
            .await_condition(self.name, "Ready", "True", "NodesReady");
        self.namespace
            .await_condition(self.name, "Progressing", "False", "UpToDate");
        wait_for(
            "a response through the Service",
            Duration::from_secs(30),
            || self.curl(&[], "default/things"),
            |output| output.success,
        );
    }

    /// The name of its first pod.
    pub fn pod(&self) -> String {
        format!("{}-0", self.name)
    }

    /// The UID of the first pod, which changes when the pod is recreated.
    pub fn pod_uid(&self) -> String {
        self.namespace.get("pod", &self.pod())["metadata"]["uid"]
            .as_str()
            .unwrap_or_default()
            .to_string()
    }

    /// The restart count of a pod's container.
    pub fn restarts(&self, pod: &str) -> i64 {
        let pod = self.namespace.get("pod", pod);
        pod["status"]["containerStatuses"][0]["restartCount"]
            .as_i64()
            .unwrap_or_default()
    }

    /// Kills a node's process with SIGKILL, like the OOM killer.
    pub fn kill(&self, pod: &str) {
        self.signal(pod, "KILL");
    }

    /// Sends a signal to a node's process.
    ///
    /// # Panics
    /// If the process is not running.
    pub fn signal(&self, pod: &str, signal: &str) {
        process::signal(&self.namespace.get("pod", pod), "pliant-node", signal);
    }

    /// Calls `run` while one thread of a node's process is suspended.
    ///
    /// # Panics
    /// If no thread has that name.
    pub fn with_thread_suspended<T>(&self, pod: &str, thread: &str, run: impl FnOnce() -> T) -> T {
        process::with_thread_suspended(&self.namespace.get("pod", pod), "pliant-node", thread, run)
    }

    /// The host path of the file that a node's process sees at `path`.
    ///
    /// # Panics
    /// If the process is not running.
    pub fn path(&self, pod: &str, path: &str) -> PathBuf {
        process::path(&self.namespace.get("pod", pod), "pliant-node", path)
    }

    /// Sets the volume retention policy, and waits until the operator has applied it.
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

    /// The cluster IP of the Service that routes to any node.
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

    pub fn status(&self) -> Value {
        self.namespace.get("pliantcluster", self.name)["status"].clone()
    }

    /// The output of `pliant-node cluster status` from the first node that responds.
    ///
    /// # Panics
    /// If no node responds.
    #[track_caller]
    pub fn cluster_status(&self) -> Value {
        let status = ["--", "pliant-node", "cluster", "status", "--output", "json"];
        let query = |pod: &String| self.namespace.kubectl(&[&["exec", pod][..], &status].concat());
        let outputs = self.members("Active").into_iter().map(|pod| query(&pod));
        let output = outputs.into_iter().find(|output| output.success);
        output.expect("a node that responds").json()
    }

    /// The node that leads the database `default`, in either mode.
    ///
    /// # Panics
    /// If no node responds.
    #[track_caller]
    pub fn leader(&self) -> Option<String> {
        let status = self.cluster_status();
        let databases = status["databases"].as_array().cloned().unwrap_or_default();
        let found = databases.iter().find(|database| database["name"] == "default")?;
        found["leader"].as_str().map(str::to_string)
    }

    /// The names of the members in `state`, in order.
    pub fn members(&self, state: &str) -> Vec<String> {
        let status = self.status();
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let matching = members.iter().filter(|member| member["state"] == state);
        matching
            .filter_map(|member| Some(member["name"].as_str()?.to_string()))
            .collect()
    }

    /// Waits until there are exactly `count` active members.
    ///
    /// # Panics
    /// After `timeout`.
    #[track_caller]
    pub fn await_members(&self, count: usize, timeout: Duration) {
        wait_for(
            &format!("{count} active members"),
            timeout,
            || self.members("Active"),
            |members| members.len() == count,
        );
    }

    /// The IP address of a pod.
    ///
    /// # Panics
    /// If it has none.
    pub fn pod_ip(&self, pod: &str) -> String {
        let pod = self.namespace.get("pod", pod);
        pod["status"]["podIP"].as_str().expect("an address").to_string()
    }

    /// Runs curl through the Service with the admin token. `path` is relative to `/v1/`.
    pub fn curl(&self, arguments: &[&str], path: &str) -> Output {
        run(&mut Self::curl_command(
            &self.address(),
            &self.token(),
            arguments,
            path,
        ))
    }

    /// Like [`Self::curl`], but against one pod.
    pub fn curl_at(&self, pod: &str, arguments: &[&str], path: &str) -> Output {
        run(&mut Self::curl_command(
            &self.pod_ip(pod),
            &self.token(),
            arguments,
            path,
        ))
    }

    /// Waits until a node's local replica has a document. Replicas may lag behind the acknowledgement.
    ///
    /// # Panics
    /// After a minute.
    #[track_caller]
    pub fn await_replica(&self, pod: &str, id: &str) {
        wait_for(
            &format!("the document {id} at {pod}"),
            Duration::from_secs(60),
            || self.curl_at(pod, &LOCAL, &format!("default/things/{id}")),
            |output| output.success,
        );
    }

    /// Waits until all replicas have the same documents and revisions in a collection. Returns the document count.
    ///
    /// # Panics
    /// After a minute.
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

    /// Builds a curl command. An empty `token` sends no credentials. `path` is relative to `/v1/`.
    pub fn curl_command(address: &str, token: &str, arguments: &[&str], path: &str) -> Command {
        let mut curl = Command::new("curl");
        // A node responds within 15 seconds, even if the request is blocked.
        let timeouts = ["--connect-timeout", "5", "--max-time", "20"];
        curl.args(["--silent", "--show-error", "--fail-with-body"])
            .args(timeouts)
            .args(arguments)
            .arg(format!("http://{address}:6480/v1/{path}"));
        if !token.is_empty() {
            curl.args(["--header", &format!("Authorization: Bearer {token}")]);
        }
        curl
    }

    /// Runs the node image in a one-off pod with the settings in `container`, and returns its log.
    ///
    /// # Panics
    /// If the pod fails or does not finish within 90 seconds.
    #[track_caller]
    pub fn run_pod(&self, name: &str, mut container: Value, volumes: &Value) -> String {
        container["name"] = name.into();
        container["image"] = self.status()["image"].take();
        container["securityContext"]["readOnlyRootFilesystem"] = true.into();
        let mut pod = restricted_pod(name, container, volumes);
        pod["spec"]["restartPolicy"] = "Never".into();
        pod["spec"]["automountServiceAccountToken"] = false.into();
        self.namespace.apply(&pod).ok();
        let phase = wait_for(
            &format!("the pod {name} to finish"),
            Duration::from_secs(90),
            || self.namespace.get("pod", name)["status"]["phase"].clone(),
            |phase| phase == "Succeeded" || phase == "Failed",
        );
        let log = self.namespace.kubectl(&["logs", name]).ok();
        assert_eq!(phase, "Succeeded", "{log}");
        log
    }

    /// Stores a document.
    ///
    /// # Panics
    /// If the write is not acknowledged.
    #[track_caller]
    pub fn put(&self, id: &str, document: &Value) {
        let document = document.to_string();
        self.curl(
            &["-X", "PUT", "--json", &document],
            &format!("default/things/{id}"),
        )
        .ok();
    }

    /// Waits until a document has the expected contents.
    ///
    /// # Panics
    /// After a minute.
    #[track_caller]
    pub fn await_document(&self, id: &str, expected: &Value) {
        wait_for(
            &format!("the document {id}"),
            Duration::from_secs(60),
            || self.curl(&[], &format!("default/things/{id}")),
            |output| {
                output.success
                    && serde_json::from_str::<Value>(&output.stdout).is_ok_and(|it| it == *expected)
            },
        );
    }
}
