//! Backups and restores in combination with other changes.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, run, wait_for};
use serde_json::{Value, json};

use crate::backups::{ObjectStore, SECRET_KEY, credentials};
use crate::maintenance_windows::time;
use crate::users::{await_status, resource};

const TIMEOUT: Duration = Duration::from_secs(300);

/// Takes a backup of `cluster` as the schedule `yearly` would, and returns its final status.
#[track_caller]
fn try_back_up(namespace: &Namespace, cluster: &str, destination: &Value, name: &str) -> Value {
    namespace.apply(&credentials(SECRET_KEY)).ok();
    let mut backup = resource(
        "PliantBackup",
        name,
        &json!({"cluster": cluster, "destination": destination}),
    );
    backup["metadata"]["labels"] = json!({"pliantdb.dev/schedule": "yearly"});
    namespace.apply(&backup).ok();
    let status = || namespace.get("pliantbackup", name)["status"].take();
    wait_for("the backup", TIMEOUT, status, |status| {
        status["finishedAt"].is_string()
    })
}

/// Takes a backup of `shop`, and returns its id.
#[track_caller]
fn back_up(namespace: &Namespace, destination: &Value, name: &str) -> String {
    let status = try_back_up(namespace, "shop", destination, name);
    assert_eq!(status["phase"], "Completed", "{status}");
    status["id"].as_str().expect("an id").to_owned()
}

/// Deletes `shop` with its volume, and creates it again.
fn recreate(namespace: &Namespace, spec: &Value) {
    namespace
        .kubectl(&["delete", "pliantcluster/shop", "--cascade=foreground"])
        .ok();
    namespace.kubectl(&["delete", "pvc/data-shop-0"]).ok();
    Database::create(namespace, "shop", spec);
}

#[test]
fn recreated_cluster_is_reported_and_expires_no_earlier_backup() {
    let _shared = TESTBED_LOCK.read();
    let store = ObjectStore::start("recreated-store");
    let namespace = Namespace::new("recreated");
    let cluster = Database::create(&namespace, "shop", &json!({}));
    namespace
        .apply(&resource("PliantDatabase", "orders", &json!({"cluster": "shop"})))
        .ok();
    await_status(&namespace, "pliantdatabase/orders", "Ready", "Applied");
    cluster.put("ada", &json!(1815));
    let good = back_up(&namespace, &store.location(), "good");

    let mut replacing = store.location();
    replacing["replaces"] = json!([cluster.status()["cluster"]]);
    recreate(&namespace, &json!({}));
    let message = await_status(&namespace, "pliantdatabase/orders", "Ready", "DataLost");
    assert!(cluster.curl(&[], "orders/things").failed_with(404));
    let annotation = message.rsplit(' ').next().expect("an annotation");
    namespace
        .kubectl(&["annotate", "pliantdatabase/orders", annotation])
        .ok();
    await_status(&namespace, "pliantdatabase/orders", "Ready", "Applied");
    let [_, empty] = ["expired", "newest"].map(|name| back_up(&namespace, &replacing, name));
    let schedule = json!({"cluster": "shop", "schedule": "@yearly", "destination": store.location(), "retention": {"count": 1}});
    namespace
        .apply(&resource("PliantBackupSchedule", "yearly", &schedule))
        .ok();
    wait_for(
        "the expiry",
        TIMEOUT,
        || namespace.get("pliantbackup", "expired"),
        Value::is_null,
    );
    assert!(namespace.get("pliantbackup", "good").is_object());
    assert!(
        await_status(
            &namespace,
            "pliantbackupschedule/yearly",
            "ForeignBackups",
            "OtherClusterId"
        )
        .contains(&good)
    );

    let from = |id: Option<&str>| json!({"bootstrap": {"backup": {"source": store.location(), "id": id}}});
    namespace.apply(&Database::manifest("newest", &from(None))).ok();
    let origin = cluster.status()["cluster"].take();
    let expected = format!("{empty} of the cluster {}", origin.as_str().expect("an id"));
    namespace.await_condition("newest", "Ready", "True", "NodesReady");
    assert!(namespace.events("RestoredBackup")[0].contains(&expected));
    Database::create(&namespace, "good", &from(Some(&good))).await_document("ada", &json!(1815));
    for reason in ["DatabaseCreated", "BackupCompleted", "BackupsPruned"] {
        namespace.await_event(reason);
    }
}

#[test]
fn clone_cannot_write_to_the_path_that_its_recreated_source_takes_over() {
    let _shared = TESTBED_LOCK.read();
    let store = ObjectStore::start("clone-store");
    let (namespace, location) = (Namespace::new("clone"), store.location());
    let cluster = Database::create(&namespace, "shop", &json!({}));
    cluster.put("ada", &json!(1815));
    back_up(&namespace, &location, "first");

    let spec = json!({"bootstrap": {"backup": {"source": location}}});
    Database::create(&namespace, "staging", &spec).put("ada", &json!(0));
    let refused = try_back_up(&namespace, "staging", &location, "staging");
    let message = refused["message"].as_str().unwrap_or_default();
    assert!(
        refused["phase"] == "Failed" && message.contains("clone/shop@"),
        "{refused}"
    );

    recreate(&namespace, &spec);
    cluster.await_document("ada", &json!(1815));
    cluster.put("ada", &json!(1852));
    back_up(&namespace, &location, "second");
    recreate(&namespace, &spec);
    cluster.await_document("ada", &json!(1852));
}

#[test]
fn restore_skips_no_migration_and_revives_no_revoked_key() {
    let _shared = TESTBED_LOCK.read();
    let store = ObjectStore::start("rewind-store");
    let namespace = Namespace::new("rewind");
    let key = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}, "stringData": {"key": "a1".repeat(32)}});
    namespace.apply(&key).ok();
    let mut spec = json!({"encryption": {"secretName": "key"}});
    let cluster = Database::create(&namespace, "shop", &spec);
    let declare = |version: u32, reason: &str| {
        let mut schema =
            json!({"version": version, "collections": {"items": {"fields": {"price": {"type": "integer"}}}}});
        if version == 20 {
            let step = json!({"changeType": "price", "up": "doc.price * 100", "down": "doc.price / 100"});
            schema["migration"] = json!({"steps": {"items": [step]}, "confirmed": true});
        }
        namespace
            .apply(&resource(
                "PliantDatabase",
                "orders",
                &json!({"cluster": "shop", "schema": schema}),
            ))
            .ok();
        await_status(&namespace, "pliantdatabase/orders", "SchemaReady", reason)
    };
    let user = |name: &str, role: &str, rotation: Value, reason: &str| {
        let spec =
            json!({"cluster": "shop", "roles": [role], "rotation": rotation, "deletionPolicy": "Delete"});
        namespace.apply(&resource("PliantUser", name, &spec)).ok();
        await_status(&namespace, &format!("pliantuser/{name}"), "Ready", reason);
        let secret = format!("secret/{name}-credentials");
        namespace
            .kubectl(&["get", &secret, "-o", "go-template={{.data.token | base64decode}}"])
            .ok()
    };
    let write = |token: &str| {
        run(&mut Database::curl_command(
            &cluster.address(),
            token,
            &["-X", "PUT", "--json", "1"],
            "default/things/a",
        ))
    };
    let price = || cluster.curl(&[], "orders/items/a").json()["price"].take();

    declare(10, "Applied");
    cluster
        .curl(&["-X", "PUT", "--json", r#"{"price": 7}"#], "orders/items/a")
        .ok();
    let [leaked, deleted, kept] =
        ["app", "deleted", "kept"].map(|name| user(name, "writer", json!({}), "Applied"));
    back_up(&namespace, &store.location(), "early");

    declare(20, "Applied");
    declare(30, "Applied");
    assert_eq!(price(), 700);
    let replacement = user(
        "app",
        "writr",
        json!({"revision": 1, "gracePeriod": "0s"}),
        "Refused",
    );
    assert!(write(&leaked).failed_with(401) && write(&replacement).success);
    namespace.await_event("KeyRevoked");
    user("app", "writer", json!({"revision": 1}), "Applied");
    namespace.kubectl(&["delete", "pliantuser/deleted"]).ok();

    spec["bootstrap"] = json!({"backup": {"source": store.location()}});
    recreate(&namespace, &spec);
    assert!(write(&leaked).failed_with(401) && write(&deleted).failed_with(401));
    write(&kept).ok();
    write(&user(
        "app",
        "writer",
        json!({"revision": 1, "gracePeriod": "1h"}),
        "Applied",
    ))
    .ok();

    let message = declare(30, "MigrationMissing");
    assert!(message.contains("lacks the migration of version 20"), "{message}");
    assert_eq!(
        namespace.get("pliantdatabase", "orders")["status"]["schema"]["version"],
        10
    );
    declare(20, "Applied");
    declare(30, "Applied");
    assert_eq!(price(), 700);
}

#[test]
fn backup_uses_the_running_template_while_another_is_staged() {
    let _shared = TESTBED_LOCK.read();
    let store = ObjectStore::start("staged-store");
    let namespace = Namespace::new("staged");
    let variable = json!({"name": "AWS_TIMEOUT", "value": "1m"});
    let cluster = Database::create(&namespace, "shop", &json!({"podTemplate": {"env": [variable]}}));
    cluster.change(&json!({
        "podTemplate": {"nodeSelector": {"pool": "next"}},
        "maintenance": {
            "windows": [{"name": "always", "start": "0 0 * * *", "duration": "24h"}],
            "exclusions": [{"from": time("1 hour ago"), "to": time("2 hours")}],
            "apply": {"upgrade": "InWindow"},
        },
    }));
    namespace.await_condition("shop", "Progressing", "False", "WaitingForWindow");
    back_up(&namespace, &store.location(), "staged");
    let pod = namespace.get("job", "staged-backup")["spec"]["template"].take();
    assert_eq!(pod["metadata"]["labels"]["sidecar.istio.io/inject"], "false");
    assert!(
        pod["spec"]["containers"][0]["env"]
            .as_array()
            .expect("a list")
            .contains(&variable)
    );
}

#[test]
fn start_empty_manifest_uses_its_kept_volume_only_with_its_master_key() {
    let _shared = TESTBED_LOCK.read();
    let store = ObjectStore::start("kept-store");
    let namespace = Namespace::new("kept");
    let set_key = |digits: &str| {
        let key = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}, "stringData": {"key": digits.repeat(32)}});
        namespace.apply(&key).ok();
    };
    set_key("a1");
    namespace.apply(&credentials(SECRET_KEY)).ok();
    let bootstrap = json!({"backup": {"source": store.location(), "ifMissing": "StartEmpty"}});
    let spec = json!({"encryption": {"secretName": "key"}, "bootstrap": bootstrap});
    let cluster = Database::create(&namespace, "shop", &spec);
    cluster.put("ada", &json!(1815));

    let pod = cluster.pod_uid();
    set_key("b2");
    let restart = json!({"spec": {"podTemplate": {"labels": {"restart": "now"}}}});
    namespace.patch("shop", &restart).ok();
    namespace.await_condition("shop", "Degraded", "True", "MasterKeyChanged");
    assert_eq!(cluster.pod_uid(), pod);

    namespace
        .kubectl(&["delete", "pliantcluster/shop", "--cascade=foreground"])
        .ok();
    namespace.apply(&Database::manifest("shop", &spec)).ok();
    namespace.await_condition("shop", "Degraded", "True", "MasterKeyChanged");
    set_key("a1");
    cluster.await_ready();
    cluster.await_document("ada", &json!(1815));
}
