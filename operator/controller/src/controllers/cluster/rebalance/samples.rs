//! Fixtures for the unit tests.

use pliant_crds::PliantCluster;
use pliantdb_core::admin::rebalance::{AUTOMATIC_BANDWIDTH, AUTOMATIC_MOVES, Plan, RebalanceStatus};
use serde_json::{Value, json};

/// The sample cluster with these fields in its spec.
pub fn cluster(mut spec: Value) -> PliantCluster {
    let mut cluster = crate::samples::cluster();
    spec["storage"] = json!({"size": "1Gi"});
    cluster.spec = serde_json::from_value(spec).expect("a spec");
    cluster
}

/// A proposed plan with one move per duration. The databases are `db0`, `db1` and so on, and each move copies 1 KiB per
/// second from `shop-0` to `shop-3`.
pub fn plan(id: u64, seconds: &[u64]) -> Plan {
    let moves = seconds.iter().enumerate().map(|(index, seconds)| {
        json!({
            "database": format!("db{index}"), "kind": "MoveReplica", "from": "shop-0", "to": "shop-3",
            "reason": "ByteBalance", "state": "Pending", "bytes": seconds * 1024, "bytesMoved": 0, "expectedSeconds": seconds,
        })
    });
    let total: u64 = seconds.iter().sum();
    let plan = json!({
        "id": id, "phase": "Proposed", "reason": "shop-3 is empty", "created": "2026-12-18T00:00:00Z",
        "moves": Vec::from_iter(moves), "bytesTotal": total * 1024, "bytesMoved": 0,
        "expectedSeconds": total, "remainingSeconds": total,
        "nodes": [
            {"name": "shop-0", "bytesBefore": total * 2048, "bytesAfter": total * 1024},
            {"name": "shop-3", "bytesBefore": 0, "bytesAfter": total * 1024},
        ],
    });
    serde_json::from_value(plan).expect("a plan")
}

/// The status of nodes with default settings.
pub fn status(plan: Option<Plan>) -> RebalanceStatus {
    let status = json!({
        "state": "Planned", "message": "", "plan": plan, "history": [], "requiredMoves": [], "blocked": [],
        "settings": {
            "approval": "Manual", "bandwidth": AUTOMATIC_BANDWIDTH, "maxConcurrentMoves": AUTOMATIC_MOVES,
            "repairDelaySeconds": 600, "shardSize": 1 << 30,
        },
        "bytesPerSecond": 0, "nodes": [],
    });
    serde_json::from_value(status).expect("a status")
}
