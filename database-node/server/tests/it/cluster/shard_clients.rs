//! The Rust client's routing to the leaders of shards.

use std::time::{Duration, Instant};

use pliantdb_client::protocol::{SHARDS_API, ShardLeaders};
use pliantdb_client::{Client, Collection, Connection, Options, RemoteDatabase, StorageConnection};
use pliantdb_core::Request;
use serde::{Deserialize, Serialize};

use super::nodes::{TestCluster, is_settled, node, status};
use crate::node::Node;

/// Long enough for the client's cached leaders to expire several times.
const TIMEOUT: Duration = Duration::from_secs(120);
const NAMES: [&str; 3] = ["a", "b", "c"];

#[derive(Serialize, Deserialize, Collection)]
#[collection(name = "items")]
struct Item {
    number: u64,
}

/// Starts three nodes with the database `shop` of eight shards, and connects to the first.
fn start(cluster: &TestCluster) -> ([Node; 3], RemoteDatabase) {
    let nodes = cluster.quorum();
    let first = &nodes[0];
    let created = first.put("/v1/shop", r#"{"shards":8}"#);
    assert_eq!(created.status, 201, "{}", created.body);
    let client = Client::connect(&first.quic_url(), Options::default()).unwrap();
    (nodes, client.database::<Item>("shop").unwrap())
}

fn shard_map(node: &Node, database: &str) -> Option<ShardLeaders> {
    let response = node.get(&format!("/api/{database}/{SHARDS_API}"));
    assert_eq!(response.status, 200, "{}", response.body);
    serde_json::from_str(&response.body).unwrap()
}

/// How often a node has received an operation from a client. Forwarded requests do not count.
fn count(node: &Node, operation: &str) -> u64 {
    let label = format!("operation=\"{operation}\"");
    let metrics = node.metrics();
    let lines = metrics.lines().filter(|line| {
        line.starts_with("pliantdb_operation_duration_seconds_count") && line.contains(&label)
    });
    lines
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

/// Whether the leader of a shard key has received a request. `send` sends the request and returns that key.
fn reaches_leader(
    nodes: &[Node; 3],
    map: &ShardLeaders,
    operation: &str,
    send: impl FnOnce() -> String,
) -> bool {
    let before = nodes.each_ref().map(|node| count(node, operation));
    let (shard_key, start) = (send(), Instant::now());
    // A node may count a request after it has responded.
    loop {
        if let Some(at) = (0..nodes.len()).find(|at| count(&nodes[*at], operation) > before[*at]) {
            return map.shard_of(shard_key.as_bytes()).unwrap().leader.as_deref() == Some(NAMES[at]);
        }
        assert!(start.elapsed() < TIMEOUT, "no node has counted {operation}");
    }
}

/// Whether one request of each single-shard kind reaches its leader.
fn all_kinds_reach_leaders(
    nodes: &[Node; 3],
    map: &ShardLeaders,
    shop: &RemoteDatabase,
    number: u64,
) -> bool {
    let (items, keys) = (shop.collection::<Item>(), shop.key_value("n"));
    let name = format!("item-{number}");
    let (id, shard_key) = (name.parse().unwrap(), format!("n\0{name}"));
    reaches_leader(nodes, map, "transact", || {
        items.overwrite(&id, Item { number }).unwrap();
        name.clone()
    }) && reaches_leader(nodes, map, "get", || {
        assert_eq!(items.get(&id).unwrap().unwrap().contents.number, number);
        name.clone()
    }) && reaches_leader(nodes, map, "transact", || {
        items.insert(Item { number }).unwrap().id.to_string()
    }) && reaches_leader(nodes, map, "change_key", || {
        keys.set(&name, &number).unwrap();
        shard_key.clone()
    }) && reaches_leader(nodes, map, "get_key", || {
        assert_eq!(keys.get::<u64>(&name).unwrap(), Some(number));
        shard_key.clone()
    })
}

/// Whether the map names every node, and none for more groups than the node reports that it leads.
fn matches_status(map: &ShardLeaders, observer: &Node) -> bool {
    let status = status(observer);
    is_settled(&status)
        && NAMES.into_iter().all(|name| {
            let led = map
                .shards
                .iter()
                .filter(|shard| shard.leader.as_deref() == Some(name));
            (1..=node(&status, name)["leads"].as_u64().unwrap()).contains(&(led.count() as u64))
        })
}

#[test]
fn client_sends_single_shard_requests_to_their_leaders() {
    let cluster = TestCluster::new();
    let (nodes, shop) = start(&cluster);
    assert_eq!(shard_map(&nodes[0], "default"), None);
    // The client learns the map in the background and leaders may still move, so repeat until a whole round succeeds.
    let start = Instant::now();
    loop {
        let map = shard_map(&nodes[0], "shop").unwrap();
        assert_eq!(map.shards.len(), 8);
        if matches_status(&map, &nodes[0])
            && (0..16).all(|number| all_kinds_reach_leaders(&nodes, &map, &shop, number))
        {
            return;
        }
        assert!(start.elapsed() < TIMEOUT, "requests miss the leaders of {map:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn client_writes_to_every_shard_after_a_leader_stops() {
    let cluster = TestCluster::new();
    let (mut nodes, shop) = start(&cluster);
    let increment_all = || {
        for key in 0..64 {
            shop.key_value("n").increment(&key.to_string(), 1).unwrap();
        }
    };
    increment_all();
    nodes[2].stop();
    increment_all();
    for key in 0..64 {
        assert_eq!(shop.key_value("n").get::<u64>(&key.to_string()).unwrap(), Some(2));
    }
}

const ROUTED_SCHEMA: &str = r"
version: 1
collections:
  orders:
    shardBy: customer
    fields: {customer: {type: string, required: true}}
    indexes: [{fields: [customer]}]
endpoints:
  place:
    parameters: {customer: {type: string, required: true}}
    write: [{insert: orders, set: {customer: params.customer}}]
  history:
    parameters: {customer: {type: string, required: true}}
    from: orders
    where: doc.customer == params.customer
";

#[test]
fn client_routes_endpoints_and_prefixed_ids_by_their_shard_key() {
    let cluster = TestCluster::new();
    let (nodes, shop) = start(&cluster);
    crate::declared::ok(crate::declared::apply(&nodes[0], "shop", ROUTED_SCHEMA));
    crate::declared::wait_for(&nodes[0], "shop", "Ready");
    let reach_leaders = |map: &ShardLeaders, customer: String| {
        let call = |endpoint| {
            let parameters = serde_json::json!({ "customer": customer });
            shop.endpoint_response::<serde_json::Value>(endpoint, &parameters)
                .unwrap();
            customer.clone()
        };
        let get = || {
            let (collection, id) = (
                "orders".parse().unwrap(),
                format!("{customer}:1").parse().unwrap(),
            );
            shop.ask(
                Ok(Request::Get {
                    collection,
                    ids: vec![id],
                }),
                Ok,
            )
            .unwrap();
            customer.clone()
        };
        reaches_leader(&nodes, map, "call", || call("place"))
            && reaches_leader(&nodes, map, "call", || call("history"))
            && reaches_leader(&nodes, map, "get", get)
    };
    let start = Instant::now();
    loop {
        let map = shard_map(&nodes[0], "shop").unwrap();
        if (0..16).all(|number| reach_leaders(&map, format!("c{number}"))) {
            return;
        }
        assert!(start.elapsed() < TIMEOUT, "requests miss the leaders of {map:?}");
    }
}
