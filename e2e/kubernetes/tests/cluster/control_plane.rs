//! Tests that kill the API server. `e2e/test` gives them a testbed of their own, because DNS and kube-proxy can take a minute
//! to reconnect, which would fail other tests.

use e2e::{Database, Load, Namespace, TESTBED_LOCK, Testbed};
use serde_json::json;

use crate::mode_switch::{for_each_timing, switch_while};

#[test]
fn mode_switch_survives_operator_and_api_server_crashes() {
    let shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("interrupted");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    drop(shared);

    let exclusive = Testbed::exclusive();
    let load = Load::on(&database);
    for kill in [Testbed::kill_operator, Testbed::kill_api_server] {
        for_each_timing(|timing| switch_while(&database, timing, kill));
    }
    database.await_ready();
    let summary = load.end();
    drop(exclusive);
    println!("switches with operator and API server crashes: {summary:?}");
    assert!(summary.operations > 100, "{summary:?}");
    summary.assert_no_outage();
}
