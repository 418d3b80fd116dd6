//! Tests of the Helm chart that need no Kubernetes cluster. Run by `e2e/test chart`.

mod alerts;
mod rendering;

use std::collections::BTreeSet;

use e2e::{Output, Testbed, run};
use serde_json::{Value, json};

use crate::rendering::{render, with_kind};

/// The placeholders of `manifests/operator`.
const IMAGES: &str = "image.repository=set-your-registry.invalid/pliant-operator,node.image=set-your-registry.invalid/pliant-node";

fn helm(command: &str, values: &[&str]) -> Output {
    helm_with_only(command, &[&[IMAGES], values].concat())
}

fn helm_with_only(command: &str, values: &[&str]) -> Output {
    let mut helm = Testbed::command("helm");
    helm.arg(command);
    if command == "template" {
        helm.arg("release");
    }
    helm.arg(Testbed::root().join("helm/pliant-operator"));
    for value in values {
        helm.args(["--set", value]);
    }
    run(&mut helm)
}

/// The rendered objects as YAML strings. Matching lines is enough here, so they are not parsed.
fn objects(values: &[&str]) -> Vec<String> {
    helm("template", values)
        .ok()
        .split("\n---")
        .map(str::to_string)
        .collect()
}

fn of_kind<'a>(objects: &'a [String], kind: &str) -> Vec<&'a String> {
    let line = format!("\nkind: {kind}\n");
    objects.iter().filter(|object| object.contains(&line)).collect()
}

#[test]
fn chart_passes_helm_lint() {
    let mut lint = Testbed::command("helm");
    lint.args(["lint", "--strict", "--set", IMAGES])
        .arg(Testbed::root().join("helm/pliant-operator"));
    run(&mut lint).ok();
}

/// Flux appends the digest of a chart from an OCI registry to its version.
#[test]
fn version_with_build_metadata_gives_a_valid_label() {
    let (directory, version) = (env!("CARGO_TARGET_TMPDIR"), "1.2.3+9eda57e2abcd");
    let mut package = Testbed::command("helm");
    package
        .args(["package", "--version", version, "--destination", directory])
        .arg(Testbed::root().join("helm/pliant-operator"));
    run(&mut package).ok();
    let chart = format!("{directory}/pliant-operator-{version}.tgz");
    let rendered = run(Testbed::command("helm").args(["template", "release", &chart, "--set", IMAGES])).ok();
    assert!(rendered.contains("helm.sh/chart: pliant-operator-1.2.3_9eda57e2abcd\n"));
    assert!(!rendered.contains(version), "{rendered}");
}

#[test]
fn images_must_be_named_and_not_those_of_a_foreign_registry() {
    let foreign = "node.image=docker.io/pliantdb/pliant-node";
    for (values, expected) in [
        (&[][..], "image.repository is not set"),
        (
            &["image.repository=example.test/operator"],
            "node.image is not set",
        ),
        (&[IMAGES, foreign], "which the project does not control"),
        (
            &[IMAGES, foreign, "image.pullPolicy=Never"],
            "which the project does not control",
        ),
        (
            &[IMAGES, "image.repository=pliantdb/pliant-operator"],
            "which the project does not control",
        ),
    ] {
        let error = helm_with_only("template", values).refused();
        assert!(
            error.contains(expected) && error.contains("docker build --push"),
            "{error}"
        );
    }
    helm_with_only("template", &[Testbed::IMAGES]).ok();
    helm("template", &["node.image=example.test/pliantdb/pliant-node"]).ok();
}

#[test]
fn crds_are_kept_on_uninstall() {
    let objects = objects(&[]);
    let definitions = of_kind(&objects, "CustomResourceDefinition");
    assert_eq!(definitions.len(), 7);
    for definition in definitions {
        assert!(
            definition.contains("helm.sh/resource-policy: keep"),
            "{definition}"
        );
    }
    assert!(
        of_kind(
            &self::objects(&["crds.install=false"]),
            "CustomResourceDefinition"
        )
        .is_empty()
    );
}

#[test]
fn watch_namespace_grants_only_namespaced_roles() {
    let everywhere = objects(&[]);
    assert_eq!(of_kind(&everywhere, "ClusterRole").len(), 3);
    let one = objects(&["watchNamespace=shop"]);
    assert!(of_kind(&one, "ClusterRole").is_empty() && of_kind(&one, "ClusterRoleBinding").is_empty());
    let roles = of_kind(&one, "Role");
    assert!(
        roles.iter().any(|role| role.contains("namespace: \"shop\"")),
        "{roles:#?}"
    );
}

#[test]
fn operator_cannot_list_secrets_and_has_no_wildcards() {
    let objects = objects(&[]);
    for role in of_kind(&objects, "ClusterRole")
        .into_iter()
        .chain(of_kind(&objects, "Role"))
    {
        assert!(!role.contains('*'), "{role}");
        let secrets = role.split("- apiGroups").find(|rule| rule.contains("secrets"));
        if let Some(rule) = secrets {
            let verbs: BTreeSet<&str> = rule
                .split_once("verbs: [")
                .and_then(|(_, rest)| rest.split_once(']'))
                .map(|(verbs, _)| verbs.split(", ").collect())
                .unwrap_or_default();
            assert_eq!(verbs, BTreeSet::from(["create", "delete", "get", "patch"]));
        }
    }
}

#[test]
fn operator_requests_more_cpu_than_a_default_node() {
    let objects = render(&[]);
    let container = &with_kind(&objects, "Deployment")[0]["spec"]["template"]["spec"]["containers"][0];
    let request = rendering::string(&container["resources"]["requests"]["cpu"]);
    let millicores = request.trim_end_matches('m').parse::<u32>();
    assert!(millicores.is_ok_and(|millicores| millicores > 100), "{request}");
}

#[test]
fn operator_pod_names_no_user_unless_configured() {
    let deployment = |values| of_kind(&objects(values), "Deployment")[0].clone();
    let default = deployment(&[]);
    assert!(default.contains("runAsNonRoot: true"), "{default}");
    assert!(
        !default.contains("runAsUser") && !default.contains("runAsGroup"),
        "{default}"
    );
    let configured = deployment(&["podSecurityContext.runAsUser=1000"]);
    assert!(
        configured.contains("runAsUser: 1000") && configured.contains("runAsNonRoot: true"),
        "{configured}"
    );
}

#[test]
fn monitoring_and_network_policies_are_optional() {
    let kinds = ["PodMonitor", "PrometheusRule", "ConfigMap", "NetworkPolicy"];
    // `helm upgrade --reuse-values` from an older chart leaves these values unset.
    let unset = "podMonitor=null,prometheusRule=null,grafanaDashboard=null,networkPolicy=null";
    for objects in [objects(&[]), objects(&[unset])] {
        assert!(kinds.iter().all(|kind| of_kind(&objects, kind).is_empty()));
    }
}

#[test]
fn network_policies_admit_only_the_configured_peers() {
    let objects = render(&[
        "networkPolicy.enabled=true",
        r#"networkPolicy.namespaces=["sales", "123"]"#,
    ]);
    let policies = with_kind(&objects, "NetworkPolicy");
    let namespaces = Vec::from_iter(policies.iter().map(|policy| &policy["metadata"]["namespace"]));
    assert_eq!(namespaces, [Testbed::OPERATOR_NAMESPACE, "sales", "123"]);

    let namespace = |name| json!({"matchLabels": {"kubernetes.io/metadata.name": name}});
    let port = |protocol, port| json!({"protocol": protocol, "port": port});
    let operator = &with_kind(&objects, "Deployment")[0]["spec"]["selector"];
    let scrapers = json!([{"namespaceSelector": namespace("monitoring")}]);
    let internal = json!({
        "ports": [port("UDP", 6482), port("TCP", 6483)],
        "from": [
            {"podSelector": {"matchLabels": {"app.kubernetes.io/name": "pliantdb"}}},
            {"namespaceSelector": namespace(Testbed::OPERATOR_NAMESPACE), "podSelector": operator},
        ],
    });
    assert_eq!(policies[0]["spec"]["podSelector"], *operator);
    assert_eq!(
        policies[0]["spec"]["ingress"],
        json!([{"ports": [port("TCP", 8080)], "from": scrapers}])
    );
    assert_eq!(
        policies[1]["spec"]["ingress"],
        json!([
            internal,
            {"ports": [port("TCP", 6480), port("UDP", 6481)], "from": [{"podSelector": {}}]},
            {"ports": [port("TCP", 6484)], "from": scrapers},
        ])
    );

    // A rule with an empty list of peers would admit everyone.
    let objects = render(&[
        r#"networkPolicy={"enabled": true, "namespaces": ["sales"], "clients": [], "scrapers": []}"#,
    ]);
    let policies = with_kind(&objects, "NetworkPolicy");
    assert_eq!(policies[0]["spec"]["ingress"], Value::Null);
    assert_eq!(policies[1]["spec"]["ingress"], json!([internal]));
}

#[test]
fn invalid_values_are_rejected_by_name() {
    let cases = [
        ("replicas=many", "replicas"),
        ("replicas=-1", "replicas"),
        ("image.repository=", "repository"),
        ("image.repository=a b", "repository"),
        ("image.tag=a b", "tag"),
        ("image.pullPolicy=Sometimes", "pullPolicy"),
        ("node.version=-1-", "version"),
        ("watchNamespace=Not_A_Name", "watchNamespace"),
        (
            "podLabels.app\\.kubernetes\\.io/name=mine",
            "app.kubernetes.io/name",
        ),
        ("resources.limit.memory=1Gi", "resources"),
        ("log.format=xml", "format"),
        ("replica=2", "replica"),
        ("podMonitor.interval=30", "interval"),
        ("networkPolicy.clients[0].matchLabels.app=shop", "matchLabels"),
        (
            "prometheusRule.enabled=true,prometheusRule.disabledAlerts={QuorumLost}",
            "unknown alerts: QuorumLost",
        ),
    ];
    for (value, named) in cases {
        let refused = helm("template", &[value]).refused();
        assert!(refused.contains(named), "{value}: {refused}");
    }
}

#[test]
fn chart_version_matches_crate_version() {
    let chart =
        std::fs::read_to_string(Testbed::root().join("helm/pliant-operator/Chart.yaml")).expect("Chart.yaml");
    let version = env!("CARGO_PKG_VERSION");
    assert!(chart.contains(&format!("\nversion: {version}\n")), "{chart}");
    assert!(chart.contains(&format!("\nappVersion: {version}\n")), "{chart}");
    let schema = std::fs::read_to_string(Testbed::root().join("helm/pliant-operator/values.schema.json"));
    serde_json::from_str::<Value>(&schema.expect("values.schema.json")).expect("JSON");
}

#[test]
fn production_manifest_pins_the_crate_version() {
    let manifest = include_str!("../../../manifests/production.yaml");
    assert!(
        manifest.contains(concat!("\n  version: ", env!("CARGO_PKG_VERSION"), "\n")),
        "{manifest}"
    );
}

#[test]
fn kustomize_manifests_match_the_chart() {
    let mut template = Testbed::command("helm");
    template.args(["template", "pliant-operator"]);
    template.arg(Testbed::root().join("helm/pliant-operator"));
    template.args([
        "--namespace",
        Testbed::OPERATOR_NAMESPACE,
        "--set",
        "crds.install=false",
        "--set",
        IMAGES,
    ]);
    let rendered = run(&mut template).ok();
    let path = Testbed::root().join("manifests/operator/operator.yaml");
    let committed = std::fs::read_to_string(&path).expect("the manifest");
    let (_, committed) = committed.split_once('\n').expect("a header line");
    // Helm versions differ in the blank lines between documents.
    let has_text = |line: &&str| !line.is_empty();
    assert!(
        committed
            .lines()
            .filter(has_text)
            .eq(rendered.lines().filter(has_text)),
        "{} is stale; replace everything after its first line with the output of: e2e/helm template \
         pliant-operator helm/pliant-operator --namespace pliant-system --set crds.install=false --set {IMAGES}",
        path.display()
    );
}
