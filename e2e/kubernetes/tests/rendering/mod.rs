//! The chart's objects as JSON, for the chart tests and the Kubernetes tests.
#![allow(clippy::expect_used, clippy::panic)]

use std::process::Command;

use e2e::{Testbed, run, run_with_input};
use serde_json::Value;

/// Renders the release that `e2e/up` installs, without the CRDs. Each value is `name=JSON`.
pub fn render(values: &[&str]) -> Vec<Value> {
    let mut helm = Testbed::command("helm");
    helm.args(["template", "pliant-operator"])
        .arg(Testbed::root().join("helm/pliant-operator"))
        .args(["--namespace", Testbed::OPERATOR_NAMESPACE])
        .args(["--set", "crds.install=false", "--set", Testbed::IMAGES]);
    for value in values {
        helm.args(["--set-json", value]);
    }
    parse_yaml(&run(&mut helm).ok())
}

/// Parses a stream of YAML documents with Debian's yq. An unrelated program has the same name.
pub fn parse_yaml(yaml: &str) -> Vec<Value> {
    let documents = run_with_input(Command::new("/usr/bin/yq").args(["--slurp", "."]), yaml).json();
    items(&documents).to_vec()
}

/// The elements of an array. A missing array has none.
pub fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

pub fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("not a string: {value}"))
}

pub fn with_kind<'a>(objects: &'a [Value], kind: &str) -> Vec<&'a Value> {
    objects.iter().filter(|object| object["kind"] == kind).collect()
}

/// The rules of the PrometheusRule.
pub fn alerts(objects: &[Value]) -> Vec<&Value> {
    let groups = items(&with_kind(objects, "PrometheusRule")[0]["spec"]["groups"]);
    groups.iter().flat_map(|group| items(&group["rules"])).collect()
}

/// The queries of the Grafana dashboard's panels.
pub fn panel_queries(objects: &[Value]) -> Vec<String> {
    let dashboard = string(&with_kind(objects, "ConfigMap")[0]["data"]["pliantdb.json"]);
    let dashboard: Value = serde_json::from_str(dashboard).expect("the dashboard is JSON");
    let targets = items(&dashboard["panels"])
        .iter()
        .flat_map(|panel| items(&panel["targets"]));
    targets
        .map(|target| string(&target["expr"]).to_string())
        .collect()
}
