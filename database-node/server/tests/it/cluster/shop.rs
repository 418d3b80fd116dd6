//! What the requests of an application cost on shards, and their results under contention.

use std::time::Instant;

use pliantdb_core::SlotCount;
use serde_json::{Value, json};

use super::cli::text;
use super::nodes::{TestCluster, is_settled, until};
use crate::declared::{apply, ok, wait_for};
use crate::node::{HttpResponse, Node};
use crate::queue::eventually;

const SCHEMA: &str = r"
version: 1
collections:
  customers:
    fields: {email: {type: string}}
    indexes: [{fields: [email], unique: true}]
  products:
    fields: {stock: {type: integer}}
    relations:
      sales: {collection: orders, foreignField: product}
  orders:
    fields:
      customer: {type: string, references: customers}
      product: {type: string, references: products}
endpoints:
  by_email:
    parameters: {email: {type: string, required: true}}
    from: customers
    where: doc.email == params.email
  product:
    from: products
    where: doc.id == 'tea'
    include: [sales]
  sign_up:
    parameters: {email: {type: string, required: true}}
    write: [{insert: customers, set: {email: params.email}}]
  buy:
    parameters: {customer: {type: string, required: true}}
    write:
      - {update: products, where: doc.id == 'tea' && doc.stock > 0, set: {stock: doc.stock - 1}, required: true}
      - insert: orders
        set: {customer: params.customer, product: '''tea'''}
  restock:
    queued: true
    write: [{update: products, where: doc.id == 'tea', set: {stock: doc.stock + 1}}]
";
const STOCK: usize = 40;

struct Shop {
    nodes: [Node; 3],
    _cluster: TestCluster,
}

impl Shop {
    fn open(cluster: TestCluster, shards: u16) -> Self {
        let nodes = cluster.three();
        text(&nodes[0], &["switch", "quorum"]);
        until(&nodes[0], is_settled);
        ok(nodes[0].put("/v1/shop", &json!({"shards": shards}).to_string()));
        ok(apply(&nodes[0], "shop", SCHEMA));
        wait_for(&nodes[0], "shop", "Ready");
        until(&nodes[0], is_settled);
        ok(nodes[0].put("/v1/shop/products/tea", &json!({"stock": STOCK}).to_string()));
        ok(nodes[0].put("/v1/shop/customers/ada", r#"{"email": "ada"}"#));
        Self {
            nodes,
            _cluster: cluster,
        }
    }

    fn node(&self, number: usize) -> &Node {
        &self.nodes[number % self.nodes.len()]
    }

    fn post(&self, number: usize, path: &str, body: &Value) -> HttpResponse {
        self.node(number).send("POST", path, &[], &body.to_string())
    }

    /// How much `work` adds to a counter on each node.
    fn cost(&self, counter: &str, work: impl FnOnce()) -> usize {
        let prefix = format!("pliantdb_{counter}_total ");
        let value = |node: &Node| {
            let metrics = node.admin_get("/metrics", &[]).body;
            metrics
                .lines()
                .find_map(|line| line.strip_prefix(&prefix)?.parse::<usize>().ok())
                .unwrap()
        };
        let before: usize = self.nodes.iter().map(value).sum();
        work();
        self.nodes.iter().map(value).sum::<usize>() - before
    }

    /// The stock and the number of orders, from one response.
    fn product(&self, number: usize) -> (usize, usize) {
        let product = ok(self.node(number).get("/api/shop/product"))["items"][0].take();
        (
            product["stock"].as_u64().unwrap() as usize,
            product["sales"].as_array().unwrap().len(),
        )
    }
}

/// Runs `work` for each number below `count`, on `threads` threads.
fn concurrently<T: Send>(threads: usize, count: usize, work: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let work = &work;
    std::thread::scope(|scope| {
        let spawn =
            |first| scope.spawn(move || (first..count).step_by(threads).map(work).collect::<Vec<_>>());
        let threads: Vec<_> = (0..threads).map(spawn).collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    })
}

fn reads_cost_what_they_touch(shards: u16) {
    const CUSTOMERS: usize = 24;
    let shop = Shop::open(TestCluster::new(), shards);
    for number in 0..CUSTOMERS {
        ok(shop.node(number).put(
            &format!("/v1/shop/customers/c{number}"),
            &json!({"email": format!("e{number}")}).to_string(),
        ));
    }
    let look_up = |number: usize, email: &str| {
        ok(shop
            .node(number)
            .get(&format!("/api/shop/by_email?email={email}")))["items"]
            .take()
    };
    let read_everything = |number: usize| {
        assert_eq!(
            look_up(number, &format!("e{number}"))[0]["id"],
            format!("c{number}")
        );
        assert_eq!(shop.product(number), (STOCK, 0));
        ok(shop.node(number).get("/v1/shop/customers"));
        ok(shop.node(number).get("/v1/shop/_changes"));
    };
    // These wait for the last write's intents, and bring the logs of idle shards up to it.
    (0..3).for_each(read_everything);
    assert_eq!(
        shop.cost("cluster_log_entries", || (0..CUSTOMERS).for_each(read_everything)),
        0
    );
    let snapshots = shop.cost("shard_snapshots", || {
        for number in 0..CUSTOMERS {
            assert_eq!(
                shop.cost("shard_reads", || drop(look_up(number, &format!("e{number}")))),
                2
            );
        }
        assert_eq!(
            shop.cost("shard_reads", || assert_eq!(look_up(0, "nobody"), json!([]))),
            1
        );
    });
    assert_eq!(snapshots, 0);

    // Under writes, an idle shard needs an entry twice a second, however many reads there are.
    let started = Instant::now();
    let entries = shop.cost("cluster_log_entries", || {
        for number in 0..CUSTOMERS {
            ok(shop
                .node(number)
                .put("/v1/shop/products/tea", &json!({"stock": number}).to_string()));
            assert_eq!(shop.product(number + 1), (number, 0));
        }
    });
    let reservations = usize::from(shards) * (2 + started.elapsed().as_millis() as usize / 500);
    assert!(entries <= CUSTOMERS + reservations, "{entries} entries");

    // The generated id falls into the shard of the email's owner record.
    let sign_up = |number| {
        drop(ok(shop.post(
            number,
            "/api/shop/sign_up",
            &json!({"email": format!("new{number}")}),
        )));
    };
    assert_eq!(shop.cost("cluster_log_entries", || (0..8).for_each(sign_up)), 8);
    assert_eq!(
        shop.post(0, "/api/shop/sign_up", &json!({"email": "ada"})).status,
        409
    );
}

#[test]
fn reads_cost_what_they_touch_on_4_shards() {
    reads_cost_what_they_touch(4);
}

#[test]
fn reads_cost_what_they_touch_on_16_shards() {
    reads_cost_what_they_touch(16);
}

/// Some buyers are unknown, and the rest want more than there is.
fn sell_out(shop: &Shop) {
    let statuses = concurrently(12, 2 * STOCK, |number| {
        let is_known = number % 7 != 0;
        let response = shop.post(
            number,
            "/api/shop/buy",
            &json!({"customer": if is_known { "ada" } else { "nobody" }}),
        );
        assert!(
            matches!((is_known, response.status), (true, 200) | (false, 422) | (_, 409)),
            "{}",
            response.body
        );
        let (stock, orders) = shop.product(number + 1);
        assert_eq!(stock + orders, STOCK);
        assert!(response.status != 409 || stock == 0, "{}", response.body);
        response.status
    });
    assert_eq!(statuses.iter().filter(|status| **status == 200).count(), STOCK);
    assert_eq!(shop.product(0), (0, STOCK));
}

#[test]
fn contended_calls_get_their_own_results() {
    for shards in [1, 4] {
        sell_out(&Shop::open(TestCluster::new(), shards));
    }
}

#[test]
fn held_back_cluster_serves_contended_calls_from_snapshots() {
    let shop = Shop::open(TestCluster::with_env(&[("PLIANT_MAX_APPLY_VERSION", "5")]), 4);
    assert_eq!(shop.cost("shard_reads", || sell_out(&shop)), 0);
}

#[test]
fn children_of_one_parent_do_not_conflict() {
    const ORDERS: usize = 400;
    let shop = Shop::open(TestCluster::new(), 4);
    let order = r#"{"customer": "ada", "product": "tea"}"#;
    ok(shop.node(0).get("/v1/shop/_changes"));
    let entries = shop.cost("cluster_log_entries", || {
        concurrently(16, ORDERS, |number| {
            ok(shop
                .node(number)
                .put(&format!("/v1/shop/orders/o{number}"), order))
        });
    });
    // A commit, and a prepare and a resolution for each parent in another shard.
    assert!(entries <= 5 * ORDERS, "{entries} entries");
    assert_eq!(shop.product(0), (STOCK, ORDERS));
    shop.node(0)
        .send("DELETE", "/v1/shop/customers/ada", &[], "")
        .problem(409, "still-referenced");
}

#[test]
fn transactions_that_lock_in_different_orders_all_commit() {
    let shop = Shop::open(TestCluster::new(), 4);
    concurrently(6, 36, |number| {
        let put = |offset| json!({"overwrite": {"collection": "notes", "id": format!("n{}", (number + offset) % 6), "body": {"by": number}}});
        ok(shop.post(number, "/v1/shop/_transaction", &(0..6).map(put).collect()));
    });
    let notes: Vec<_> = (0..6)
        .map(|number| ok(shop.node(number).get(&format!("/v1/shop/notes/n{number}"))))
        .collect();
    assert!(notes.iter().all(|note| *note == notes[0]), "{notes:?}");
}

/// There are more of them than one node may send requests to another.
#[test]
fn waiters_for_a_lock_do_not_block_its_holder() {
    const WAITERS: usize = 80;
    let shop = Shop::open(TestCluster::new(), 16);
    let status = ok(shop
        .node(0)
        .admin_get("/admin/v1/cluster/shards?database=shop", &[]));
    let shards = status["shards"].as_array().unwrap();
    let slot = |id: &str| usize::from(SlotCount::default().slot_of(id.as_bytes()).get());
    let led_by = |node: Value| {
        (0..10_000)
            .map(|number| format!("n{number}"))
            .filter(move |id| shards[slot(id)]["leader"] == node)
    };
    let mut leaders = shards.iter().map(|shard| shard["leader"].clone());
    let home = leaders.next().unwrap();
    let mut remote = led_by(leaders.find(|leader| *leader != home).unwrap());
    let first = remote.next().unwrap();
    let second = remote.find(|id| slot(id) != slot(&first)).unwrap();
    let own: Vec<_> = led_by(home).take(WAITERS).collect();
    concurrently(WAITERS, WAITERS, |number| {
        let put = |id| json!({"overwrite": {"collection": "notes", "id": id, "body": {}}});
        ok(shop.post(
            number,
            "/v1/shop/_transaction",
            &json!([&own[number], &first, &second].map(put)),
        ));
    });
}

#[test]
fn contention_does_not_use_up_the_attempts_of_tasks() {
    const TASKS: usize = 120;
    let shop = Shop::open(TestCluster::new(), 4);
    let tasks = concurrently(12, TASKS, |number| {
        let accepted =
            shop.node(number)
                .send("POST", "/api/shop/restock", &[("Prefer", "respond-async")], "{}");
        accepted.header("location").to_owned()
    });
    for task in tasks {
        let task = eventually(
            || shop.node(0).get(&task).json(),
            |task| task["state"] != "queued" && task["state"] != "running",
        );
        assert_eq!(task["state"], "succeeded", "{task}");
    }
    assert_eq!(shop.product(0), (STOCK + TASKS, 0));
}
