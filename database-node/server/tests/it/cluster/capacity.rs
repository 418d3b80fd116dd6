//! The capacity status on real nodes.

use std::time::Duration;

use pliantdb_testkit::poll;
use serde_json::{Value, json};

use super::cli::text;
use super::nodes::{TestCluster, is_settled, names, send, token, until};

#[test]
fn every_node_reports_disks_databases_and_projections() {
    let cluster = TestCluster::new();
    let [a, b, _c] = cluster.quorum();
    let _d = cluster.join("d", &token(&a), &[]);
    until(&a, |status| names(status).len() == 4 && is_settled(status));
    let sizes = |status: &Value| {
        let projections = status["projections"].as_array().into_iter().flatten();
        json!(Vec::from_iter(
            projections.map(|projection| &projection["nodes"]).take(3)
        ))
    };
    let status = poll(
        Duration::from_secs(60),
        Duration::from_millis(200),
        || send(&b, "GET", "/capacity?remove=d,c", &Value::Null).json(),
        |status| sizes(status) == json!([3, 4, 5]) && status["nodes"][3]["disk"].is_object(),
    )
    .unwrap();
    let disk = |field: &str| status["nodes"][3]["disk"][field].as_u64().unwrap();
    assert!(
        disk("usedBytes") > 0 && disk("usableBytes") < disk("sizeBytes"),
        "{status}"
    );

    let shown = text(&a, &["capacity"]);
    assert!(
        shown.contains("One copy of the data") && shown.contains("default"),
        "{shown}"
    );
    for removals in ["e", "d,d"] {
        let refusal = send(&a, "GET", &format!("/capacity?remove={removals}"), &Value::Null);
        assert!(
            refusal.status == 400 && refusal.json().to_string().contains("list members"),
            "{refusal:?}"
        );
    }
}
