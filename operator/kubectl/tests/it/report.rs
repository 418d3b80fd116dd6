//! The contents of a report, and its redaction.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use crate::api::Api;

const SECRET: &str = "4f2b8c5e9a7d1036 \"with quotes\"";

#[test]
fn a_report_has_everything_but_secrets() {
    let env = json!([{"name": "AWS_SECRET_ACCESS_KEY", "value": SECRET}]);
    let api = Api::with(&json!({"podTemplate": { "env": env }}), Value::Null);
    api.put_node("shop-0", true, &format!("the key {SECRET} is wrong\n"));
    let core = "/api/v1/namespaces/sales";
    let record = json!({"template": {"spec": {"containers": [{ "env": env }]}}}).to_string();
    api.put(
        &format!("{core}/configmaps/shop-release"),
        json!({"metadata": {"name": "shop-release"}, "data": {"release.json": record}}),
    );
    api.put(
        &format!("{core}/secrets/shop-admin"),
        json!({
            "metadata": {"name": "shop-admin", "creationTimestamp": "2026-12-18T12:00:00Z", "annotations": {"a": SECRET}},
            "data": {"token": SECRET},
        }),
    );
    let event = |name, message| json!({"metadata": {}, "involvedObject": {"kind": "Pod", "name": name}, "message": message});
    api.put(&format!("{core}/events/a"), event("shop-0", SECRET));
    api.put(
        &format!("{core}/events/b"),
        event("another", "not of this cluster"),
    );
    api.put(
        &format!("{core}/events/c"),
        event("shop", "a pod that only shares the cluster's name"),
    );
    api.put("/version", json!({
        "major": "1", "minor": "36", "gitVersion": "v1.36.0", "gitCommit": "", "gitTreeState": "", "buildDate": "",
        "goVersion": "", "compiler": "", "platform": "",
    }));

    let temp_dir = tempfile::tempdir().unwrap();
    let folder = temp_dir.path().join("report");
    let report = ["report", "shop", "--to", folder.to_str().unwrap()];
    let output = api.run(&report);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_eq!(fs::metadata(&folder).unwrap().permissions().mode() & 0o777, 0o700);
    let read = |file: &str| fs::read_to_string(folder.join(file)).unwrap();
    for file in fs::read_dir(&folder).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        assert!(
            !read(&name).contains("4f2b8c5e9a7d1036"),
            "{name}: {}",
            read(&name)
        );
    }
    let json = |file| serde_json::from_str::<Value>(&read(file)).unwrap();
    assert_eq!(read("shop-0.log"), "the key (redacted) is wrong\n");
    assert_eq!(
        json("secrets.json"),
        json!([{"name": "shop-admin", "created": "2026-12-18T12:00:00Z"}])
    );
    assert_eq!(json("events.json").as_array().unwrap().len(), 1);
    assert_eq!(json("versions.json")["kubernetes"], "v1.36.0");
    assert_eq!(json("pliantclusters.json")[0]["spec"]["storage"]["size"], "1Gi");

    let output = api.run(&report);
    assert_eq!(output.code, Some(3), "the directory already exists: {output:?}");
}

#[test]
fn unreadable_items_are_listed() {
    let api = Api::with(&json!({}), Value::Null);
    api.put("/version", json!({}));
    api.deny("/api/v1/namespaces/sales/events");
    let temp_dir = tempfile::tempdir().unwrap();
    let folder = temp_dir.path().join("report");
    let output = api.run(&["report", "shop", "--to", folder.to_str().unwrap()]);
    assert_eq!(output.code, Some(2), "{output:?}");
    let missing: Value =
        serde_json::from_str(&fs::read_to_string(folder.join("missing.json")).unwrap()).unwrap();
    assert_eq!(missing["events.json"], "Forbidden");
}
