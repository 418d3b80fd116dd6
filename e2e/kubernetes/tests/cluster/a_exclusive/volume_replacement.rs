//! The replacement of a whole node pool with local volumes, under load.

use std::time::Duration;

use e2e::{Database, Ledger, Load, Namespace, SampleData, Testbed};
use serde_json::json;

use crate::disruptions::await_ready_pod;
use crate::rebalancing::{apply, await_reason};

const TIMEOUT: Duration = Duration::from_secs(300);

#[test]
fn every_volume_is_replaced_while_a_window_rebalances_and_no_write_fails() {
    let _exclusive = Testbed::exclusive();
    let namespace = Namespace::new("node-pool");
    let window = json!({"name": "always", "start": "0 0 * * *", "duration": "24h", "allow": ["Rebalance"]});
    let spec = json!({"nodes": 3, "mode": "Quorum", "maintenance": {"windows": [window]}});
    let cluster = Database::create(&namespace, "db", &spec);
    apply(&namespace, "shop", &json!({"cluster": "db", "shards": 4})).ok();
    await_reason(&namespace, "shop", "Placed", "Placed");
    cluster.plugin(&["shards", "split", "db", "default"]).ok();
    let data = SampleData::create(&cluster, 5);
    let (load, ledger) = (Load::on(&cluster), Ledger::start(&cluster, "shop", 0));
    // The low bandwidth keeps the plan running until the first eviction.
    cluster.change(&json!({"nodes": 5, "rebalance": {"bandwidth": "16Ki"}}));
    cluster.await_members(5, TIMEOUT);
    cluster.await_phase("Running");

    let volumes = || {
        namespace
            .kubectl(&["get", "pvc", "-o", "jsonpath={.items[*].metadata.uid}"])
            .ok()
    };
    let before = volumes();
    for pod in namespace.names("pods") {
        let evicted = namespace.evict(&pod, TIMEOUT).expect("an eviction");
        cluster.change(&json!({"rebalance": {"bandwidth": "1Mi"}}));
        ledger.await_writes();
        evicted.replace_volume();
    }
    await_ready_pod(&namespace, "db-4");
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
    cluster.await_balanced(5);
    cluster.await_ready();
    assert!(volumes().split(' ').all(|volume| !before.contains(volume)));
    assert_eq!(cluster.status()["mode"]["forced"], 0);
    ledger.verify(&cluster);
    println!("{} writes without retries; {:?}", ledger.count(), load.end());
    assert_eq!(ledger.finish(), [""; 0]);
    data.verify(&cluster);
}
