//! Tests that kill the API server. `e2e/test` gives them a testbed of their own, because DNS and kube-proxy can take a minute
//! to reconnect, which would fail other tests.

use e2e::{Bed, CALM, Database, Load, Namespace};
use serde_json::json;

use crate::switching::{at_each_moment, switch_while};

#[test]
fn the_mode_changes_though_the_operator_or_the_api_server_goes() {
    let calm = CALM.read();
    let namespace = Namespace::new("interrupted");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    drop(calm);

    let alone = Bed::alone();
    let load = Load::on(&database);
    for kill in [Bed::kill_operator, Bed::kill_api_server] {
        at_each_moment(|moment| switch_while(&database, moment, kill));
    }
    database.await_ready();
    let came = load.end();
    drop(alone);
    println!("switched without the operator or the API server for a while: {came:?}");
    assert!(came.operations > 100, "{came:?}");
    came.without_a_stop();
}
