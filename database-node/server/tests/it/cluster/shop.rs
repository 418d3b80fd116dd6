//! What the requests of an application cost on shards, and their results under contention.

use std::time::Instant;

use pliantdb_core::SlotCount;
use serde_json::{Value, json};

use super::cli::{refused, text};
use super::nodes::{TestCluster, is_settled, switch_to_quorum, until};
use crate::declared::{apply, ok, wait_for};
use crate::node::{HttpResponse, Node, run_ok};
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
  reviews:
    shardBy: customer
    fields:
      customer: {type: string, required: true, references: customers}
      number: {type: integer}
    indexes: [{fields: [number, customer], unique: true}]
endpoints:
  reviews:
    parameters: {customer: {type: string, required: true}}
    from: reviews
    where: doc.customer == params.customer
  scan_reviews:
    from: reviews
    where: doc.customer == 'ada'
    fallback: {scan: {maxDocuments: 1000}}
  review:
    parameters: {customer: {type: string, required: true}}
    write: [{insert: reviews, set: {customer: params.customer, number: 1}}]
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
  offer:
    parameters: {customer: {type: string, required: true}}
    write:
      - {update: customers, where: doc.id == params.customer, set: {email: doc.email}, required: true}
      - {insert: products, set: {stock: 1}}
  restock:
    queued: true
    write: [{update: products, where: doc.id == 'tea', set: {stock: doc.stock + 1}}]
";
const STOCK: usize = 40;

struct Shop {
    nodes: [Node; 3],
    cluster: TestCluster,
}

impl Shop {
    fn open(cluster: TestCluster, shards: u16) -> Self {
        Self::on(cluster.three(), cluster, shards, SCHEMA)
    }

    fn on(nodes: [Node; 3], cluster: TestCluster, shards: u16, schema: &str) -> Self {
        switch_to_quorum(&nodes[0]);
        ok(nodes[0].put("/v1/shop", &json!({"shards": shards}).to_string()));
        ok(apply(&nodes[0], "shop", schema));
        wait_for(&nodes[0], "shop", "Ready");
        until(&nodes[0], is_settled);
        ok(nodes[0].put("/v1/shop/products/tea", &json!({"stock": STOCK}).to_string()));
        ok(nodes[0].put("/v1/shop/customers/ada", r#"{"email": "ada"}"#));
        Self { nodes, cluster }
    }

    fn node(&self, number: usize) -> &Node {
        &self.nodes[number % self.nodes.len()]
    }

    fn post(&self, number: usize, path: &str, body: &Value) -> HttpResponse {
        self.node(number).send("POST", path, &[], &body.to_string())
    }

    /// How much `work` adds to a counter on each node.
    fn cost(&self, counter: &str, work: impl FnOnce()) -> usize {
        let value = |node: &Node| node.metric(&format!("pliantdb_{counter}_total")) as usize;
        let before: usize = self.nodes.iter().map(value).sum();
        work();
        self.nodes.iter().map(value).sum::<usize>() - before
    }

    fn reviews(&self, customer: usize) -> Vec<Value> {
        let page = ok(self
            .node(customer)
            .get(&format!("/api/shop/reviews?customer=c{customer}")));
        page["items"].as_array().unwrap().clone()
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
    // A sweep of the task queue reads every shard, which would count as the cost of a request.
    let shop = Shop::open(TestCluster::with_env(&[("PLIANT_TEST_NO_SWEEPS", "1")]), shards);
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
            shop.cost("shard_reads", || assert_eq!(look_up(0, "unknown"), json!([]))),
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

    // With shardBy, a review shares its shard with its customer and its unique key.
    for number in 0..8 {
        let customer = json!({"customer": format!("c{number}")});
        for path in ["/api/shop/review", "/v1/shop/reviews"] {
            assert_eq!(
                shop.cost("cluster_log_entries", || drop(ok(
                    shop.post(number, path, &customer)
                ))),
                1
            );
        }
        assert_eq!(
            shop.cost("shard_reads", || assert_eq!(shop.reviews(number).len(), 2)),
            1
        );
    }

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

    // Likewise into the shard of an updated document, unless that is always the same.
    let offer = |number| {
        drop(ok(shop.post(
            number,
            "/api/shop/offer",
            &json!({"customer": format!("c{number}")}),
        )));
    };
    assert_eq!(shop.cost("cluster_log_entries", || (0..8).for_each(offer)), 8);
    assert!(shop.cost("cluster_log_entries", || (0..24).for_each(|_| offer(0))) > 24);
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
            &json!({"customer": if is_known { "ada" } else { "unknown" }}),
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

/// No node has run an endpoint, so none has a copy of the schema to route by.
#[test]
fn routers_learn_shard_by_from_plain_requests() {
    let shop = Shop::open(TestCluster::new(), 8);
    let insert = |_| ok(shop.post(0, "/v1/shop/reviews", &json!({"customer": "ada"})))["id"].take();
    let ids: Vec<_> = (0..6).map(insert).collect();
    for id in &ids {
        assert_eq!(
            ok(shop
                .node(1)
                .get(&format!("/v1/shop/reviews/{}", id.as_str().unwrap())))["customer"],
            "ada"
        );
    }
    let shard = |key: &str| SlotCount::default().slot_of(key.as_bytes()).get() / 2;
    let ids: Vec<_> = (0..)
        .map(|number| format!("ada:{number}"))
        .filter(|id| shard(id) != shard("ada"))
        .take(3)
        .collect();
    for id in &ids {
        ok(shop
            .node(0)
            .put(&format!("/v1/shop/reviews/{id}"), r#"{"customer": "ada"}"#));
    }
    let found = ok(shop.post(2, "/v1/shop/reviews/_get", &json!(ids)));
    assert_eq!(found["documents"].as_array().unwrap().len(), ids.len(), "{found}");
}

#[test]
fn shard_by_holds_under_writes_while_a_database_is_split_and_merged_to_its_maximum() {
    const CUSTOMERS: usize = 8;
    let shop = Shop::open(TestCluster::new(), 1);
    let node = shop.node(0);
    let count = || ok(node.get("/v1/shop"))["shards"].take();
    for number in 0..CUSTOMERS {
        ok(node.put(&format!("/v1/shop/customers/c{number}"), "{}"));
    }
    let reshard = || {
        text(node, &["rebalance", "configure", "--approval", "manual"]);
        text(node, &["shards", "minimum", "shop", "2"]);
        until(node, |_| {
            text(node, &["rebalance", "show"]).contains("will call every shard: product.")
        });
        assert!(refused(node, &["shards", "maximum", "shop", "1"], 1).contains("lower the minimum"));
        text(node, &["rebalance", "configure", "--approval", "automatic"]);
        until(node, |_| count() == 2);
        text(node, &["shards", "minimum", "shop", "1"]);
        text(node, &["shards", "maximum", "shop", "1"]);
        until(node, |_| count() == 1);
        assert!(refused(node, &["shards", "split", "shop"], 1).contains("maxShards"));
        assert!(text(node, &["shards", "maximum", "shop", "--remove"]).contains("not set"));
    };
    std::thread::scope(|scope| {
        let resharding = scope.spawn(reshard);
        for number in (0..).take_while(|_| !resharding.is_finished()) {
            let customer = number % CUSTOMERS;
            let review = ok(shop.post(
                number,
                "/v1/shop/reviews",
                &json!({"customer": format!("c{customer}"), "number": 1}),
            ));
            assert_eq!(shop.reviews(customer)[0]["id"], review["id"]);
            let path = format!("/v1/shop/reviews/{}", review["id"].as_str().unwrap());
            assert_eq!(shop.node(number + 1).send("DELETE", &path, &[], "").status, 204);
        }
    });
}

/// A transaction is acknowledged before its other shards have applied it.
#[test]
fn snapshot_of_one_shard_sees_a_write_whose_home_is_another() {
    const WRITES: usize = 20;
    let shop = Shop::open(TestCluster::new(), 4);
    let snapshots = shop.cost("shard_snapshots", || {
        for number in 1..=WRITES {
            let insert =
                |collection| json!({"insert": {"collection": collection, "body": {"customer": "ada"}}});
            ok(shop.post(
                number,
                "/v1/shop/_transaction",
                &json!(["notes", "reviews"].map(insert)),
            ));
            let page = ok(shop.node(number).get("/api/shop/scan_reviews"));
            assert_eq!(page["items"].as_array().unwrap().len(), number);
        }
    });
    // A read that waits too long for the transaction's locks opens its snapshot again. Reading all shards would take four each.
    assert!((WRITES..2 * WRITES).contains(&snapshots), "{snapshots}");
}

#[test]
fn shard_by_survives_a_restore_and_max_shards_a_restart() {
    let cluster = TestCluster::new();
    let (backups, data) = (cluster.path("backups"), cluster.path("restored"));
    let (backups, data) = (backups.to_str().unwrap(), data.to_str().unwrap());
    let shop = Shop::on(
        cluster.three_with(&["--backup-destinations", backups]),
        cluster,
        4,
        SCHEMA,
    );
    let review = r#"{"customer": "ada", "number": 1}"#;
    ok(shop.node(0).put("/v1/shop/reviews/ada:1", review));
    run_ok(&["backup", "--to", backups, "--server", &shop.node(0).quic_url()]);
    run_ok(&["restore", "--from", backups, "--data", data]);
    run_ok(&["check", "--data", data]);

    let restored = shop.cluster.start("restored", &[]);
    until(&restored, is_settled);
    text(&restored, &["shards", "maximum", "shop", "3"]);
    drop(restored);
    let restored = shop.cluster.start("restored", &[]);
    restored.wait_until_ready();
    assert!(text(&restored, &["shards", "maximum", "shop"]).contains("is 3"));
    assert_eq!(
        ok(restored.get("/api/shop/reviews?customer=ada"))["items"][0]["id"],
        "ada:1"
    );
    assert_eq!(restored.put("/v1/shop/reviews/ada:2", review).status, 409);
}
