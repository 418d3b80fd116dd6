//! The testkit's shop during a scale-out. Its clients use the Service, and do not retry.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use e2e::{AdminApi, Database, Namespace, Testbed, run_with_input, wait_for};
use pliantdb_testkit::Balancer;
use pliantdb_testkit::shop::Shop;
use pliantdb_testkit::shop::workload::{self, Config};
use serde_json::{Value, json};

use crate::maintenance_windows::time;
use crate::rebalancing::{apply, await_reason};

const TIMEOUT: Duration = Duration::from_secs(180);
const SHARD_SIZE: u64 = 1 << 20;
/// These notes fill four shards to about 60%, which leaves capacity for the clients' writes.
const NOTES: usize = 586;
/// About 16 requests per second.
const CONFIG: Config = Config {
    database: "shop",
    shard_by: true,
    seed: 1,
    clients: 4,
    max_delay_ms: 1000,
};

fn schema() -> Value {
    const HEADER: &str = "apiVersion: pliantdb.dev/v1alpha1\nkind: PliantDatabase\nmetadata: {name: shop}";
    let yaml = workload::schema(CONFIG.shard_by).replace('\n', "\n    ");
    let manifest = format!("{HEADER}\nspec:\n  cluster: db\n  schema:\n    {yaml}");
    let mut to_json = Testbed::command("kubectl");
    to_json.args([
        "create",
        "--dry-run=client",
        "--validate=false",
        "-o=json",
        "-f",
        "-",
    ]);
    run_with_input(&mut to_json, &manifest).json()["spec"]["schema"].take()
}

fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

fn has_split(plan: &Value) -> bool {
    elements(&plan["moves"])
        .iter()
        .any(|step| step["kind"] == "Split")
}

#[test]
fn shop_serves_every_request_while_a_window_splits_and_spreads_it() {
    let _exclusive = Testbed::exclusive();
    let namespace = Namespace::new("shop-scale-out");
    // The window is always open, apart from the exclusion.
    let spec = json!({
        "nodes": 3, "mode": "Quorum", "rebalance": {"shardSize": SHARD_SIZE.to_string()},
        "maintenance": {
            "windows": [{"name": "always", "start": "0 0 * * *", "duration": "24h"}],
            "exclusions": [{"from": time("1 hour ago"), "to": time("2 hours")}],
        },
    });
    let cluster = Database::create(&namespace, "db", &spec);
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let admin = AdminApi::of(&cluster);
    let shards = || admin.get("db-0", "shards?database=shop")["shards"].take();

    let schema = schema();
    let limited = json!({"cluster": "db", "schema": schema, "maxShards": 1});
    apply(&namespace, "shop", &limited).ok();
    await_reason(&namespace, "shop", "SchemaReady", "Applied");
    await_reason(&namespace, "shop", "Placed", "Placed");
    let limits = || admin.get("db-0", "databases/shop/shards");
    wait_for("maxShards at the node", TIMEOUT, limits, |limits| {
        *limits == json!({"minimum": 1, "maxShards": 1})
    });
    let mut balancer = Balancer::new([SocketAddr::new(cluster.address().parse().unwrap(), 6480)]);
    balancer.token = Some(cluster.token());
    let shop = Shop::fill(balancer, CONFIG, NOTES);
    shop.serve_during(|| {
        shop.await_progress();
        wait_for("an oversized shard", TIMEOUT, shards, |shards| {
            shards[0]["bytes"].as_u64() > Some(2 * SHARD_SIZE)
        });

        cluster.change(&json!({"nodes": 6}));
        cluster.await_members(6, TIMEOUT);
        let planner = || admin.get("db-0", "rebalance");
        let planner = wait_for("the planner's result for six nodes", TIMEOUT, planner, |it| {
            elements(&it["plan"]["nodes"]).len() == 6 || it["state"] == "Balanced" || it["state"] == "Blocked"
        });
        assert!(!has_split(&planner["plan"]), "{planner:#}");

        apply(&namespace, "shop", &json!({"cluster": "db", "schema": schema})).ok();
        let plan = cluster.await_plan("a scheduled split with a warning", |plan| {
            plan["phase"] == "Scheduled"
                && has_split(plan)
                && plan["warnings"].to_string().contains("every shard")
        });
        let warnings = plan["warnings"].to_string();
        let named = ["inventory", "by_email", "history", "reviews"].map(|name| warnings.contains(name));
        assert_eq!(named, [true, false, false, false], "{warnings}");
        shop.await_progress();
        let before = wait_for("the shards", TIMEOUT, shards, Value::is_array);
        assert_eq!(elements(&before).len(), 1, "split before the window: {before:#}");

        cluster.change(&json!({"maintenance": {"exclusions": null}}));
        wait_for("several shards on six nodes", TIMEOUT, shards, |shards| {
            let shards = elements(shards);
            let voters = shards.iter().flat_map(|shard| elements(&shard["voters"]));
            shards.len() > 2 && voters.filter_map(Value::as_str).collect::<BTreeSet<_>>().len() == 6
        });
        cluster.await_balanced(6);
    });
    shop.verify();
}
