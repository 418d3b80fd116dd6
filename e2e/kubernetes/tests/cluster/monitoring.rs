//! The chart's PodMonitors, alerts and Grafana dashboard, with a real Prometheus.

#[path = "../rendering/mod.rs"]
mod rendering;

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command};
use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, Testbed, run, wait_for};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::rendering::{alerts, items, panel_queries, render, string, with_kind};
use crate::rebalancing::{apply, await_reason};

const TIMEOUT: Duration = Duration::from_secs(300);

#[test]
fn prometheus_finds_every_metric_and_alerts_when_all_nodes_are_down() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("monitoring");
    let objects = render(&[
        "podMonitor.enabled=true",
        "prometheusRule.enabled=true",
        "grafanaDashboard.enabled=true",
        &format!("watchNamespace={:?}", namespace.name()),
    ]);
    let spec = json!({
        "nodes": 3, "mode": "Quorum", "metrics": {"enabled": true}, "roles": "ServerWorker", "servers": {"replicas": 1}
    });
    let cluster = Database::create(&namespace, "db", &spec);
    let prometheus = Prometheus::start(&objects);
    let selector = format!(r#"cluster_namespace="{}", cluster_name="db""#, namespace.name());
    for (component, count) in [("node", 3), ("server", 1), ("worker", 1)] {
        prometheus.await_series(&format!(
            r#"sum(up{{{selector}, component="{component}"}}) == {count}"#
        ));
    }

    produce_samples(&cluster);
    let panels = panel_queries(&objects);
    let rules = alerts(&objects).into_iter().map(|alert| string(&alert["expr"]));
    let queries = rules.chain(panels.iter().map(String::as_str));
    for metric in BTreeSet::from_iter(queries.flat_map(metric_names)) {
        prometheus.await_series(metric);
    }
    for query in &panels {
        let query = query
            .replace("$namespace", namespace.name())
            .replace("$cluster", "db")
            .replace("$__rate_interval", "1m");
        prometheus.await_series(&query);
    }
    let quorum_lost = format!(r#"ALERTS{{{selector}, alertname="PliantDBQuorumLost"}}"#);
    prometheus.await_series(&format!("absent({quorum_lost})"));

    // Without pods there are no targets, so no series of the nodes is left to alert on.
    cluster.change(&json!({"paused": true}));
    namespace.await_condition("db", "Progressing", "False", "Paused");
    namespace
        .kubectl(&["scale", "statefulset/db", "--replicas=0"])
        .ok();
    prometheus.await_series(&format!(r#"absent(up{{{selector}, component="node"}})"#));
    let firing_alert = || {
        let response = prometheus.get("alerts", &[]);
        let found = items(&response["alerts"]).iter().find(|alert| {
            alert["state"] == "firing"
                && alert["labels"]["alertname"] == "PliantDBQuorumLost"
                && alert["labels"]["namespace"] == namespace.name()
        });
        found.cloned().unwrap_or_default()
    };
    let alert = wait_for("the alert to fire", TIMEOUT, firing_alert, Value::is_object);
    let description = string(&alert["annotations"]["description"]);
    assert!(
        description.contains(&format!("{}/db ", namespace.name())),
        "{alert}"
    );

    let hibernate = json!({"spec": {"paused": false, "hibernated": true}});
    namespace.patch("db", &hibernate).ok();
    prometheus.await_series(&format!(
        "pliant_operator_cluster_hibernated{{{selector}}} == 1 unless on () ALERTS{{{selector}}}"
    ));
    for group in items(&prometheus.get("rules", &[])["groups"]) {
        for rule in items(&group["rules"]) {
            assert_eq!(rule["health"], "ok", "{rule}");
        }
    }
}

/// A metric with labels exists only once it has a sample. This causes a request, an error, a plan and a backup.
fn produce_samples(cluster: &Database<'_>) {
    let namespace = cluster.namespace;
    cluster.put("one", &json!({}));
    assert!(cluster.curl(&[], "missing/things/one").failed_with(404));
    for shards in [1, 2] {
        apply(namespace, "orders", &json!({"cluster": "db", "shards": shards})).ok();
        await_reason(namespace, "orders", "Ready", "Applied");
    }
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "256Mi"}}}
    });
    let schedule = json!({
        "apiVersion": "pliantdb.dev/v1alpha1", "kind": "PliantBackupSchedule", "metadata": {"name": "often"},
        "spec": {"cluster": "db", "schedule": "* * * * *", "destination": {"volume": {"claimName": "backups"}}, "continuous": {"enabled": true}}
    });
    for manifest in [volume, schedule] {
        namespace.apply(&manifest).ok();
    }
}

/// The names of PliantDB's metrics in a query.
fn metric_names(query: &str) -> impl Iterator<Item = &str> {
    let words = query.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    words.filter(|word| word.starts_with("pliantdb_") || word.starts_with("pliant_operator_"))
}

/// Translates a PodMonitor to a scrape configuration, as the Prometheus Operator does.
fn scrape_config(monitor: &Value, kubeconfig: &str) -> Value {
    let (metadata, spec) = (&monitor["metadata"], &monitor["spec"]);
    let endpoint = &spec["podMetricsEndpoints"][0];
    let keep =
        |source: &str, regex: &str| json!({"action": "keep", "source_labels": [source], "regex": regex});
    let pod_label = |key: &str| {
        format!(
            "__meta_kubernetes_pod_label_{}",
            key.replace(['.', '/', '-'], "_")
        )
    };

    let mut relabelings = vec![keep(
        "__meta_kubernetes_pod_container_port_name",
        string(&endpoint["port"]),
    )];
    for (key, value) in spec["selector"]["matchLabels"].as_object().expect("labels") {
        relabelings.push(keep(&pod_label(key), string(value)));
    }
    for expression in items(&spec["selector"]["matchExpressions"]) {
        assert_eq!(expression["operator"], "In");
        let values = Vec::from_iter(items(&expression["values"]).iter().map(string));
        relabelings.push(keep(&pod_label(string(&expression["key"])), &values.join("|")));
    }
    relabelings.extend([
        json!({"action": "drop", "source_labels": ["__meta_kubernetes_pod_phase"], "regex": "Failed|Succeeded"}),
        json!({"source_labels": ["__meta_kubernetes_namespace"], "target_label": "namespace"}),
        json!({"source_labels": ["__meta_kubernetes_pod_container_name"], "target_label": "container"}),
        json!({"source_labels": ["__meta_kubernetes_pod_name"], "target_label": "pod"}),
    ]);
    relabelings.extend(items(&endpoint["relabelings"]).iter().map(|rule| {
        json!({"action": rule["action"], "source_labels": rule["sourceLabels"], "target_label": rule["targetLabel"]})
    }));
    json!({
        "job_name": format!("{}/{}", string(&metadata["namespace"]), string(&metadata["name"])),
        "kubernetes_sd_configs": [{
            "role": "pod",
            "kubeconfig_file": kubeconfig,
            "namespaces": {"names": spec["namespaceSelector"]["matchNames"]},
        }],
        "relabel_configs": relabelings,
    })
}

/// A Prometheus on the host, which can reach the testbed's pods. It is stopped on drop.
struct Prometheus {
    process: Child,
    directory: TempDir,
    address: SocketAddr,
}

impl Prometheus {
    fn start(objects: &[Value]) -> Self {
        let program = std::env::var("PLIANT_E2E_PROMETHEUS")
            .expect("PLIANT_E2E_PROMETHEUS is not set: run this test with e2e/test cluster");
        let testbed = std::env::var("PLIANT_TESTBED").expect("PLIANT_TESTBED is set");
        let kubeconfig =
            run(Testbed::command("testbed/testbed").args(["--name", &testbed, "kubeconfig"])).ok();
        let monitors = with_kind(objects, "PodMonitor").into_iter();
        let config = json!({
            "global": {"scrape_interval": "5s", "evaluation_interval": "5s"},
            "rule_files": ["rules.json"],
            "scrape_configs": Vec::from_iter(monitors.map(|monitor| scrape_config(monitor, kubeconfig.trim()))),
        });
        let directory = tempfile::tempdir().expect("a directory");
        let rules = &with_kind(objects, "PrometheusRule")[0]["spec"];
        for (name, content) in [("config.json", &config), ("rules.json", rules)] {
            std::fs::write(directory.path().join(name), content.to_string()).expect("a writable file");
        }
        // Prometheus does not report a port that it chose. No other socket uses this address, so the port stays free.
        let listener = TcpListener::bind("127.0.0.2:0");
        let address = listener
            .and_then(|listener| listener.local_addr())
            .expect("a free port");
        let process = Command::new(program)
            .args([
                "--config.file=config.json",
                &format!("--web.listen-address={address}"),
            ])
            .current_dir(&directory)
            .stderr(File::create(directory.path().join("log")).expect("a log file"))
            .spawn()
            .expect("Prometheus starts");
        let prometheus = Self {
            process,
            directory,
            address,
        };
        wait_for(
            "Prometheus to start",
            TIMEOUT,
            || prometheus.log(),
            |log| log.contains("Server is ready"),
        );
        prometheus
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    /// The `data` of a response from the HTTP API.
    #[track_caller]
    fn get(&self, path: &str, arguments: &[&str]) -> Value {
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--show-error",
            "--fail-with-body",
            "--max-time",
            "60",
            "--get",
        ])
        .args(arguments)
        .arg(format!("http://{}/api/v1/{path}", self.address));
        run(&mut curl).json()["data"].take()
    }

    /// Waits until the query returns a series.
    #[track_caller]
    fn await_series(&self, query: &str) {
        wait_for(
            &format!("a result of {query}"),
            TIMEOUT,
            || self.get("query", &["--data-urlencode", &format!("query={query}")]),
            |data| !items(&data["result"]).is_empty(),
        );
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("--- the log of Prometheus\n{}", self.log());
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
