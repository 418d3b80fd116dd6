//! The scale benchmark at a tiny size.

use std::collections::BTreeMap;

#[test]
fn idle_messages_do_not_grow_with_shards_and_all_shards_fail_over() {
    let [few, many] = [10, 40].map(|shards| {
        let mut metrics = BTreeMap::new();
        let mut record = |name: &str, value| {
            metrics.insert(name.to_owned(), value);
        };
        pliantdb_simulator::scale::measure(1, 5, shards, &mut record).unwrap();
        assert_eq!(metrics["shards"], shards as f64);
        assert!(metrics["failover.lost_leaders"] > 0.0, "{metrics:?}");
        assert!(
            (500.0..5000.0).contains(&metrics["failover.all_shards_written_ms"]),
            "{metrics:?}"
        );
        metrics
    });
    let growth = |name: &str| many[name] / few[name];
    assert!(growth("idle.node_messages_per_s") < 1.5, "{few:?} {many:?}");
    for name in [
        "active.node_messages_per_s",
        "active.largest_report_bytes",
        "meta.state_bytes",
    ] {
        assert!((1.5..5.0).contains(&growth(name)), "{name}: {few:?} {many:?}");
    }
}
