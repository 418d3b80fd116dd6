//! Backups, schedules and restores.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, Testbed, restricted_pod, run, wait_for};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::schemas::run_guide;
use crate::users::{await_status, resource};

const TIMEOUT: Duration = Duration::from_secs(300);
const ACCESS_KEY: &str = "backups";
pub const SECRET_KEY: &str = "a-secret-of-the-store";

/// A MinIO server in its own namespace, with the bucket `backups`.
pub struct ObjectStore {
    namespace: Namespace,
}

impl ObjectStore {
    pub fn start(name: &str) -> Self {
        let image =
            std::env::var("PLIANT_E2E_S3_IMAGE").expect("PLIANT_E2E_S3_IMAGE is set by e2e/test cluster");
        let store = Self {
            namespace: Namespace::new(name),
        };
        let variables = [
            ("MINIO_ROOT_USER", ACCESS_KEY),
            ("MINIO_ROOT_PASSWORD", SECRET_KEY),
            ("MINIO_UPDATE", "off"),
            ("MINIO_BROWSER", "off"),
            ("HOME", "/tmp"),
        ];
        let container = json!({
            "name": "s3", "image": image, "args": ["server", "/data"],
            "env": variables.map(|(name, value)| json!({"name": name, "value": value})),
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        });
        store
            .namespace
            .apply(&restricted_pod(
                "s3",
                container,
                &json!([{"name": "data", "emptyDir": {}}]),
            ))
            .ok();
        wait_for(
            "the bucket",
            TIMEOUT,
            || store.request("PUT", ""),
            |output| output.success || output.failed_with(409),
        );
        store
    }

    fn endpoint(&self) -> String {
        let pod = || self.namespace.get("pod", "s3")["status"]["podIP"].take();
        let address = wait_for("the address of the S3 server", TIMEOUT, pod, Value::is_string);
        format!("http://{}:9000", address.as_str().expect("an address"))
    }

    fn request(&self, method: &str, query: &str) -> e2e::Output {
        run(Command::new("curl")
            .args([
                "--silent",
                "--show-error",
                "--fail-with-body",
                "--max-time",
                "20",
                "-X",
                method,
            ])
            .args([
                "--aws-sigv4",
                "aws:amz:us-east-1:s3",
                "--user",
                &format!("{ACCESS_KEY}:{SECRET_KEY}"),
            ])
            .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .arg(format!("{}/backups{query}", self.endpoint())))
    }

    pub fn signal(&self, signal: &str) {
        e2e::signal(&self.namespace.get("pod", "s3"), "minio", signal);
    }

    pub fn location(&self) -> Value {
        json!({"url": "s3://backups/shop", "endpoint": self.endpoint(), "credentialsSecret": "s3"})
    }
}

fn secret(name: &str, data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data})
}

pub fn credentials(secret_key: &str) -> Value {
    secret(
        "s3",
        &json!({"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": secret_key}),
    )
}

/// Everything that a team keeps in its repository, as one manifest.
fn manifest(cluster: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "items": [
        credentials(SECRET_KEY),
        secret("master-key", &json!({"key": "a1".repeat(32)})),
        Database::manifest("shop", cluster),
        resource("PliantDatabase", "orders", &json!({"cluster": "shop", "shards": 4})),
        resource("PliantUser", "app", &json!({"cluster": "shop", "roles": ["reader"], "deletionPolicy": "Delete"})),
    ]})
}

fn backups(namespace: &Namespace) -> Vec<Value> {
    let mut list = namespace.kubectl(&["get", "pliantbackups", "-o", "json"]).json();
    serde_json::from_value(list["items"].take()).expect("a list")
}

#[test]
fn cluster_is_restored_from_a_scheduled_backup_after_its_namespace_is_deleted() {
    let _shared = TESTBED_LOCK.read();
    let store = ObjectStore::start("drill-store");
    let namespace = Namespace::new("drill");
    let mut spec = json!({"nodes": 3, "mode": "Quorum", "encryption": {"secretName": "master-key"}});
    namespace.apply(&manifest(&spec)).ok();
    await_status(&namespace, "pliantdatabase/orders", "Placed", "Placed");
    let cluster = Database {
        namespace: &namespace,
        name: "shop",
    };
    cluster.await_ready();

    let (address, token) = (cluster.address(), cluster.token());
    let (running, stopped) = mpsc::channel::<()>();
    let writer = std::thread::spawn(move || {
        let ids = (0..).take_while(|_: &u32| stopped.try_recv() == Err(TryRecvError::Empty));
        let acknowledged = ids.filter_map(|id| {
            std::thread::sleep(Duration::from_millis(20));
            let put = ["-X", "PUT", "--json", "{}"];
            let written = run(&mut Database::curl_command(
                &address,
                &token,
                &put,
                &format!("orders/things/{id}"),
            ));
            written.success.then(|| (id.to_string(), Timestamp::now()))
        });
        acknowledged.collect::<Vec<_>>()
    });
    let schedule = json!({"cluster": "shop", "schedule": "* * * * *", "destination": store.location(), "retention": {"count": 1}, "verify": true});
    namespace
        .apply(&resource("PliantBackupSchedule", "often", &schedule))
        .ok();
    let last_success = || namespace.get("pliantbackupschedule", "often")["status"]["lastSuccess"].take();
    let first = wait_for("a scheduled backup", TIMEOUT, last_success, Value::is_object)["id"].take();
    let is_pruned = |backups: &Vec<Value>| backups.iter().all(|backup| backup["status"]["id"] != first);
    wait_for(
        "the first backup to expire",
        TIMEOUT,
        || backups(&namespace),
        is_pruned,
    );
    let objects = store.request("GET", "").ok();
    assert!(
        !objects.contains(first.as_str().expect("an id")) && objects.contains("shop/backups/"),
        "{objects}"
    );
    await_status(
        &namespace,
        "pliantbackupschedule/often",
        "BackupMissed",
        "OnSchedule",
    );
    let last = last_success();
    assert!(
        last["bytes"].as_i64() > Some(0) && last["duration"].is_string() && last["verified"] == true,
        "{last}"
    );
    drop(running);
    let began: Timestamp = serde_json::from_value(last["startedAt"].clone()).expect("a time");
    let acknowledged = writer.join().expect("the writer does not panic");
    let expected = BTreeSet::from_iter(
        acknowledged
            .into_iter()
            .filter(|(_, at)| *at < began)
            .map(|(id, _)| id),
    );
    assert!(!expected.is_empty());
    Testbed::kubectl(&["delete", "namespace", namespace.name(), "--timeout=5m"]).ok();

    let namespace = Namespace::new("drill-restored");
    spec["nodes"] = 4.into();
    spec["tls"] = json!({"issuer": "SelfManaged"});
    spec["bootstrap"] = json!({"backup": {"source": store.location()}});
    namespace.apply(&manifest(&spec)).ok();
    await_status(&namespace, "pliantuser/app", "Ready", "Applied");
    let shards = || namespace.get("pliantdatabase", "orders")["status"]["shards"].take();
    wait_for("four shards", TIMEOUT, shards, |shards| *shards == 4);
    namespace.await_condition("shop", "Ready", "True", "NodesReady");
    let application = json!({
        "args": ["export", "things", "--database", "orders", "--to", "-", "--format", "jsonl", "--token-file", "/db/token", "--ca-file", "/db/ca.crt"],
        "env": [{"name": "PLIANT_SERVER", "valueFrom": {"secretKeyRef": {"name": "app-credentials", "key": "quic-url"}}}],
        "volumeMounts": [{"name": "db", "mountPath": "/db"}],
    });
    let volumes = json!([{"name": "db", "secret": {"secretName": "app-credentials"}}]);
    let log = Database {
        namespace: &namespace,
        name: "shop",
    }
    .run_pod("app", application, &volumes);
    let documents = log
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let found =
        BTreeSet::from_iter(documents.filter_map(|document| Some(document["_id"].as_str()?.to_owned())));
    assert!(
        found.is_superset(&expected),
        "lost: {:?}",
        expected.difference(&found)
    );
    println!(
        "found all {} writes that were acknowledged before the backup",
        expected.len()
    );
}

#[test]
fn failed_backup_and_restore_are_reported_and_can_be_corrected() {
    let _shared = TESTBED_LOCK.read();
    let store = ObjectStore::start("backup-errors-store");
    let namespace = Namespace::new("backup-errors");
    let cluster = Database::create(&namespace, "shop", &json!({}));
    cluster.put("ada", &json!(1815));
    let mut schedule = json!({"cluster": "shop", "schedule": "0 * * * * *", "destination": store.location()});
    let apply = |schedule: &Value| namespace.apply(&resource("PliantBackupSchedule", "often", schedule));
    assert!(apply(&schedule).refused().contains("five fields"));
    namespace.apply(&credentials("a-wrong-secret")).ok();
    schedule["schedule"] = "* * * * *".into();
    apply(&schedule).ok();
    let message = await_status(
        &namespace,
        "pliantbackupschedule/often",
        "BackupMissed",
        "BackupFailed",
    );
    assert!(
        message.contains("SignatureDoesNotMatch") && !message.contains("a-wrong-secret"),
        "{message}"
    );
    namespace.apply(&credentials(SECRET_KEY)).ok();
    await_status(
        &namespace,
        "pliantbackupschedule/often",
        "BackupMissed",
        "OnSchedule",
    );
    let id = namespace.get("pliantbackupschedule", "often")["status"]["lastSuccess"]["id"].take();
    namespace
        .kubectl(&["delete", "pliantbackupschedule/often", "pliantcluster/shop"])
        .ok();

    // The earlier cluster's volume is retained.
    let bootstrap = |id: &Value| json!({"bootstrap": {"backup": {"source": store.location(), "id": id}}});
    namespace
        .apply(&Database::manifest("shop", &bootstrap(&"unknown".into())))
        .ok();
    let degraded = || namespace.condition("shop", "Degraded").2;
    wait_for("the refusal", TIMEOUT, degraded, |message| {
        message.contains("PVCs already exist: data-shop-0")
    });
    namespace.kubectl(&["delete", "pvc", "data-shop-0"]).ok();
    wait_for("the error", TIMEOUT, degraded, |message| {
        message.contains(r#"there is no backup "unknown""#)
    });
    Database::create(&namespace, "shop", &bootstrap(&id)).await_document("ada", &json!(1815));
}

#[test]
fn backup_page_works_as_written() {
    let check = "```sh\nkubectl exec restored-0 -- pliant-node shell -c 'get people ada'\n```";
    let guide = format!("{}{check}", include_str!("../../../../docs/kubernetes/backup.md"));
    let write = r#"e2e/kubectl exec --namespace e2e-backup-page quickstart-0 -- pliant-node shell -c 'put people ada {"name": "Lovelace"}' >/dev/null"#;
    let output = run_guide(&guide, "backup-page", write, "600");
    assert!(output.contains(" completed: ") && output.contains("Lovelace"));
}
