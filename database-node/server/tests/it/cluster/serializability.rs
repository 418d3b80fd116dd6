//! Endpoints are serializable across shards.

use super::cli::text;
use super::nodes::{TestCluster, is_settled, until};
use crate::declared::serializability::{check, create, number_invoices};

#[test]
fn random_calls_on_four_shards_have_a_serial_order() {
    let cluster = TestCluster::new();
    let nodes = cluster.quorum();
    for (seed, database, placement) in [(3, "spread", "strict: true"), (4, "colocated", "shardBy: room")] {
        create(&nodes[0], database, r#"{"shards": 4}"#, placement);
        until(&nodes[0], is_settled);
        check(&nodes, database, seed, 15);
        number_invoices(&nodes, database);
    }
    std::thread::scope(|scope| {
        let split = scope.spawn(|| text(&nodes[0], &["shards", "split", "spread"]));
        let mut seeds = 5..;
        while !split.is_finished() {
            check(&nodes, "spread", seeds.next().unwrap(), 8);
        }
    });
}
