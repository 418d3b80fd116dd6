//! The PrometheusRule, checked with promtool.
#![allow(clippy::expect_used)]

use std::collections::BTreeSet;
use std::process::Command;

use e2e::{Testbed, run};
use serde_json::{Value, json};

use crate::rendering::{alerts, items, panel_queries, parse_yaml, render, string, with_kind};

const OPERATOR_JOB: &str = "pliant-system/pliant-operator";
const POD_JOB: &str = "pliant-system/pliant-operator-clusters";
const FIRING: &str = r#"sum without (alertstate, severity) (ALERTS{alertstate="firing"})"#;

#[test]
fn alerts_fire_only_in_their_scenarios() {
    let objects = render(&["prometheusRule.enabled=true", "grafanaDashboard.enabled=true"]);
    let scenarios = parse_yaml(include_str!("scenarios.yaml")).remove(0);
    let tests = Vec::from_iter(items(&scenarios).iter().map(unit_test));
    let panels = panel_queries(&objects)
        .into_iter()
        .map(|query| json!({"record": "panel", "expr": query.replace("$__rate_interval", "1m")}));

    let directory = tempfile::tempdir().expect("a directory");
    let write = |name: &str, content: &Value| {
        std::fs::write(directory.path().join(name), content.to_string()).expect("a writable file");
    };
    write("rules.json", &with_kind(&objects, "PrometheusRule")[0]["spec"]);
    write(
        "tests.json",
        &json!({"rule_files": ["rules.json"], "tests": tests}),
    );
    write(
        "panels.json",
        &json!({"groups": [{"name": "panels", "rules": Vec::from_iter(panels)}]}),
    );
    let promtool =
        |arguments: &[&str]| run(Command::new("promtool").args(arguments).current_dir(&directory)).ok();
    promtool(&["check", "rules", "--lint-fatal", "rules.json"]);
    promtool(&["check", "rules", "--lint=none", "panels.json"]);
    promtool(&["test", "rules", "tests.json"]);

    let tested: BTreeSet<&str> = items(&scenarios)
        .iter()
        .flat_map(|scenario| entries(&scenario["firing"]))
        .flat_map(|(_, firing)| items(firing))
        .filter_map(|alert| string(alert).split(' ').next())
        .collect();
    let documentation = read("docs/kubernetes/monitoring.md");
    for alert in alerts(&objects) {
        let name = string(&alert["alert"]);
        assert!(tested.contains(name), "{name} fires in no scenario");
        let url = string(&alert["annotations"]["runbook_url"]);
        let (_, runbook) = url.split_once("/docs/").expect("a link to the documentation");
        // The link checker verifies the documentation's links, including their anchors.
        let is_documented =
            |line: &str| line.contains(&format!("`{name}`")) && line.contains(&format!("](../{runbook})"));
        assert!(
            documentation.lines().any(is_documented),
            "docs/kubernetes/monitoring.md does not list {name} with a link to {runbook}"
        );
    }
}

#[test]
fn alerts_are_configurable() {
    let objects = render(&[
        "prometheusRule.enabled=true",
        r#"prometheusRule.labels={"release": "prometheus"}"#,
        r#"prometheusRule.alertLabels={"team": "data", "severity": "none"}"#,
        r#"prometheusRule.disabledAlerts=["PliantDBQuorumLost"]"#,
        r#"prometheusRule.runbookUrl="https://wiki.example.com/""#,
        "prometheusRule.thresholds.replicationLagEntries=5000000",
    ]);
    let labels = &with_kind(&objects, "PrometheusRule")[0]["metadata"]["labels"];
    assert_eq!(labels["release"], "prometheus");
    let alerts = alerts(&objects);
    let find = |name: &str| alerts.iter().find(|alert| alert["alert"] == name);
    assert_eq!(find("PliantDBQuorumLost"), None);
    let lag = find("PliantDBReplicationLag").expect("the alert");
    assert!(string(&lag["expr"]).contains("> 5000000\n"), "{lag}");
    assert_eq!(lag["labels"]["team"], "data");
    assert_eq!(lag["labels"]["severity"], "warning");
    assert_eq!(
        lag["annotations"]["runbook_url"],
        "https://wiki.example.com/replication-lag.md"
    );
}

/// Converts a scenario to a test group of promtool.
fn unit_test(scenario: &Value) -> Value {
    let mut series = Vec::new();
    let mut hibernated = BTreeSet::new();
    for target in items(&scenario["targets"]) {
        let source = match target["pod"].as_str() {
            Some(pod) => format!(r#"job="{POD_JOB}", component="node", pod="{pod}""#),
            None => format!(r#"job="{OPERATOR_JOB}""#),
        };
        let Some(cluster) = target["cluster"].as_str() else {
            series.extend(input_series(target, &source));
            continue;
        };
        let copy = cluster_labels(&format!("{cluster}-hibernated"));
        for labels in [&cluster_labels(cluster), &copy] {
            series.extend(input_series(target, &format!("{source}, {labels}")));
        }
        hibernated.insert((cluster_labels(cluster), "0x99"));
        hibernated.insert((copy, "1x99"));
    }
    for (labels, values) in hibernated {
        let target = json!({"pliant_operator_cluster_hibernated": values});
        series.extend(input_series(
            &target,
            &format!(r#"job="{OPERATOR_JOB}", {labels}"#),
        ));
    }
    if !scenario.to_string().contains("pliant_operator_leader") {
        let target = json!({"pliant_operator_leader": "1x99"});
        series.extend(input_series(&target, &format!(r#"job="{OPERATOR_JOB}""#)));
    }
    let checks = entries(&scenario["firing"]).map(|(time, firing)| {
        let samples = items(firing).iter().map(|alert| expected_sample(string(alert)));
        // promtool reports a failure with the expression, but without the name of the group.
        let expression = format!("{FIRING} # {}", string(&scenario["name"]));
        json!({"expr": expression, "eval_time": time, "exp_samples": Vec::from_iter(samples)})
    });
    json!({"interval": "1m", "input_series": series, "promql_expr_test": Vec::from_iter(checks)})
}

fn input_series(target: &Value, labels: &str) -> Vec<Value> {
    let metrics = entries(target).filter(|(key, _)| !["cluster", "pod"].contains(&key.as_str()));
    let series = metrics.map(|(metric, values)| {
        let (name, rest) = metric.split_once('{').unwrap_or((metric, "}"));
        json!({"series": format!("{name}{{{labels}, {rest}"), "values": string(values)})
    });
    series.collect()
}

fn expected_sample(alert: &str) -> Value {
    let mut words = alert.split(' ');
    let mut labels = vec![format!(r#"alertname="{}""#, words.next().expect("a name"))];
    let cluster = words.next();
    let namespace = cluster.and_then(|cluster| cluster.split('/').next());
    labels.push(format!(
        r#"namespace="{}""#,
        namespace.unwrap_or(Testbed::OPERATOR_NAMESPACE)
    ));
    labels.extend(cluster.map(cluster_labels));
    labels.extend(words.map(|label| format!("{}\"", label.replace('=', "=\""))));
    json!({"labels": format!("{{{}}}", labels.join(", ")), "value": 1})
}

fn cluster_labels(cluster: &str) -> String {
    let (namespace, name) = cluster.split_once('/').expect("NAMESPACE/CLUSTER");
    format!(r#"cluster_namespace="{namespace}", cluster_name="{name}""#)
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().expect("an object").iter()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(Testbed::root().join(path)).expect("a readable file")
}
