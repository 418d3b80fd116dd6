//! Custom node binaries with their own schemas and APIs.

use std::time::Duration;

use e2e::{Database, Namespace, Subscription, TESTBED_LOCK, run, wait_for};
use serde_json::json;

#[test]
fn custom_image_serves_its_apis_on_every_node_in_both_modes() {
    let image = std::env::var("PLIANT_E2E_SHOP_IMAGE");
    let image = image.expect("PLIANT_E2E_SHOP_IMAGE is not set: run these tests with e2e/test cluster");
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("programs");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3, "image": image}));
    let token = database.token();
    let nodes = || ["db-0", "db-1", "db-2"].map(|pod| database.pod_ip(pod));
    database
        .curl(&["-X", "PUT", "--json", r#"{"schema": "shop"}"#], "shop")
        .ok();
    let sell = |node: &str| {
        // The call is not idempotent, so wait out the node's own retries instead of resending.
        let order = ["--max-time", "30", "--json", r#"{"country": "FR", "cents": 100}"#];
        // Custom APIs are served outside /v1.
        run(&mut Database::curl_command(
            node,
            &token,
            &order,
            "../api/shop/sell",
        ))
        .ok()
    };
    let mut sold = 0;
    for mode in ["OneLeader", "Quorum"] {
        database.change(&json!({"mode": mode}));
        namespace.await_condition("db", "ModeReached", "True", "AsWanted");
        let [first, second, third] = nodes();
        // A handler reads its own writes, and its messages reach subscribers on other nodes.
        let mut subscription = Subscription::open(&second, &token, "shop/_subscribe?topic=sales");
        let probe = ["--json", "0"];
        wait_for(
            "a subscriber",
            Duration::from_secs(30),
            || {
                run(&mut Database::curl_command(
                    &first,
                    &token,
                    &probe,
                    "shop/_topics/sales",
                ))
                .stdout
            },
            |response| response.contains('1'),
        );
        for node in [&first, &second, &third] {
            sold += 100;
            assert_eq!(sell(node), sold.to_string(), "{mode}");
        }
        for _ in 0..3 {
            subscription.await_line(r#""country":"FR""#);
        }
    }
}
