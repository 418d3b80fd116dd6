//! The mode of a new cluster.

use serde_json::json;

use super::nodes::{TestCluster, is_settled, names, send, token_without_mode, until};

#[test]
fn three_nodes_enter_quorum_mode_and_keep_writes_when_the_first_is_lost() {
    let cluster = TestCluster::new();
    let mut a = cluster.start("a", &[]);
    let b = cluster.join("b", &token_without_mode(&a), &[]);
    until(&a, |status| names(status) == ["a", "b"] && is_settled(status));
    // A premature request does not count as a choice.
    send(&a, "PUT", "/mode", &json!({"mode": "Quorum"})).problem(409, "refused");
    let _c = cluster.join("c", &token_without_mode(&a), &[]);
    until(&a, |status| {
        status["survivesMinorities"] == true && is_settled(status)
    });

    assert_eq!(a.put("/v1/default/people/ada", "36").status, 201);
    a.kill();
    assert_eq!(b.get("/v1/default/people/ada").body, "36");
}

#[test]
fn return_to_one_leader_mode_is_final() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let [b, _c] = ["b", "c"].map(|name| cluster.join(name, &token_without_mode(&a), &[]));
    until(&b, |status| status["mode"] == "Quorum" && is_settled(status));
    let one_leader = json!({"mode": "OneLeader", "leader": "b"});
    assert_eq!(send(&b, "PUT", "/mode", &one_leader).status, 202);
    until(&b, |status| status["leader"] == "b" && is_settled(status));

    let _d = cluster.join("d", &token_without_mode(&b), &[]);
    let status = until(&b, |status| names(status).len() == 4 && is_settled(status));
    assert_eq!(status["mode"], "OneLeader");
}
