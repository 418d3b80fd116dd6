//! Declared schemas and their migrations.

use std::process::Command;
use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, run, wait_for};
use serde_json::{Value, json};

use crate::maintenance_windows::time;
use crate::rebalancing::{apply, await_reason};

/// A schema whose customers have their name in `name_field`.
fn schema(version: u32, name_field: &str) -> Value {
    json!({
        "version": version,
        "collections": {"customers": {
            "fields": {name_field: {"type": "string"}, "country": {"type": "string"}},
            "indexes": [{"fields": ["country"]}],
        }},
        "endpoints": {"by_country": {
            "parameters": {"country": {"type": "string", "required": true}},
            "from": "customers",
            "where": "doc.country == params.country",
            "access": {"anonymous": true},
        }},
    })
}

/// Waits until the endpoint returns the one German customer, with its name in `name_field`.
#[track_caller]
fn await_customer(cluster: &Database<'_>, name_field: &str) {
    let url = format!(
        "http://{}:6480/api/shop/by_country?country=Germany",
        cluster.address()
    );
    wait_for(
        &format!("a customer with the field {name_field}"),
        Duration::from_secs(30),
        || run(Command::new("curl").args(["--silent", "--show-error", "--max-time", "20", &url])),
        |output| {
            let page: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
            page["items"][0][name_field] == "Alfreds" && page["items"][1].is_null()
        },
    );
}

#[test]
fn schema_is_served_survives_an_invalid_edit_and_converts_in_a_window() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("schemas");
    let cluster = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let declare =
        |schema: &Value| apply(&namespace, "shop", &json!({"cluster": "db", "schema": schema})).ok();
    let await_schema = |reason| await_reason(&namespace, "shop", "SchemaReady", reason);
    let status = || namespace.get("pliantdatabase", "shop")["status"]["schema"].take();
    let kubectl_wait = || {
        namespace
            .kubectl(&[
                "wait",
                "pliantdatabase/shop",
                "--for=condition=SchemaReady",
                "--timeout=120s",
            ])
            .ok()
    };

    let mut invalid = schema(1, "name");
    invalid["collections"]["customers"]["fields"]["country"]["type"] = "text".into();
    declare(&invalid);
    await_schema("InvalidSchema");
    await_reason(&namespace, "shop", "Ready", "SchemaNotApplied");
    namespace.await_event("InvalidSchema");

    declare(&schema(1, "name"));
    kubectl_wait();
    assert_eq!(status()["indexes"][0]["state"], "Ready");
    for (id, name, country) in [("a", "Alfreds", "Germany"), ("b", "Bolido", "Spain")] {
        let body = json!({"name": name, "country": country}).to_string();
        cluster
            .curl(&["-X", "PUT", "--json", &body], &format!("shop/customers/{id}"))
            .ok();
    }
    await_customer(&cluster, "name");

    declare(&invalid);
    let message = await_schema("InvalidSchema");
    assert!(
        message.contains("spec.schema.collections.customers.fields.country.type"),
        "{message}"
    );
    await_reason(&namespace, "shop", "Ready", "Applied");
    await_customer(&cluster, "name");

    let mut risky = schema(1, "name");
    risky["endpoints"]["vips"] =
        json!({"from": "customers", "where": "doc.country == 'Spain' && doc.vip == true"});
    declare(&risky);
    let message = await_schema("Applied");
    assert!(message.contains("its type is not checked"), "{message}");
    namespace.await_event("SchemaWarning");

    // The window is always open, apart from the exclusion.
    let exclude = |from: &str, to: &str| {
        cluster.change(&json!({"maintenance": {
            "windows": [{"name": "always", "start": "0 0 * * *", "duration": "24h", "allow": ["Migration"]}],
            "exclusions": [{"from": from, "to": to}],
        }}));
    };
    let opens = time("2 hours");
    exclude(&time("1 hour ago"), &opens);
    let mut renamed = schema(2, "company");
    renamed["migration"] =
        json!({"steps": {"customers": [{"rename": "name", "to": "company"}]}, "maintenanceWindow": true});
    declare(&renamed);
    kubectl_wait();
    assert_eq!(status()["nextVersion"], 2);
    await_schema("MigrationOpen");
    await_customer(&cluster, "name");

    // A reverted spec leaves the migration open.
    declare(&schema(1, "name"));
    await_schema("RollbackUnconfirmed");
    assert_eq!(status()["nextVersion"], 2);

    renamed["migration"]["confirmed"] = true.into();
    declare(&renamed);
    let message = await_schema("WaitingForWindow");
    assert!(message.contains(&opens), "{message}");
    assert_eq!(status()["version"], 2);
    await_customer(&cluster, "company");

    exclude(&time("1 hour"), &opens);
    await_schema("Applied");
    await_customer(&cluster, "company");

    apply(&namespace, "shop", &json!({"cluster": "db"})).ok();
    await_reason(&namespace, "shop", "Ready", "Applied");
    assert_eq!(status(), Value::Null);
    await_customer(&cluster, "company");
}

/// Runs a guide's commands for Kubernetes against a new three-node cluster, and returns their output.
pub fn run_guide(guide: &str, namespace: &str, setup: &str, timeout_seconds: &str) -> String {
    const KUBECTL: &str = r#"e2e/kubectl "$@""#;

    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new(namespace);
    Database::create(
        &namespace,
        "quickstart",
        &json!({"nodes": 3, "storage": {"size": "1Gi"}}),
    );
    let parts = Vec::from_iter(guide.split("```sh\n"));
    let blocks = parts
        .windows(2)
        .filter(|pair| !pair[0].ends_with("<!-- run: standalone -->\n"));
    let commands: String = blocks.filter_map(|pair| pair[1].split("```").next()).collect();
    // A guide for the testbed defines this function again.
    let commands = format!("kubectl() {{ {KUBECTL}; }}\n{commands}");
    let in_namespace = format!(r#"e2e/kubectl "$1" --namespace {} "${{@:2}}""#, namespace.name());
    // The trap stops the old client if a command fails.
    let script = format!(
        "trap 'rm -rf \"${{WORK:-}}\"' EXIT\n{setup}\n{}",
        commands.replace(KUBECTL, &in_namespace)
    );
    let mut bash = Command::new("timeout");
    bash.args([timeout_seconds, "bash", "-euc", &script])
        .current_dir(e2e::Testbed::root());
    let output = run(&mut bash).ok();
    println!("{output}");
    output
}

#[test]
fn queries_guide_works_as_written() {
    let output = run_guide(
        include_str!("../../../../docs/develop/queries.md"),
        "queries-guide",
        "",
        "330",
    );

    let customers = "Alder & Ash Joinery (2), Brine Works (2), Ember Roasters (2)\n";
    assert_eq!(
        output.matches(customers).count(),
        3,
        "from the old client, the new one, and the old one under load"
    );
    assert!(!output.contains("FAILED"));
    for expected in [
        r#""company":"Fjord Sailmakers""#,
        "problems/no-match",
        "problems/unknown-schema-version",
    ] {
        assert!(output.contains(expected), "{expected}");
    }
}
