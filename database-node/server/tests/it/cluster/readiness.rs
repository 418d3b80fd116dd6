//! A restarted node becomes ready once it has caught up.

use rustix::process::Signal;

use super::nodes::{TestCluster, is_settled, status, until};
use crate::queue::eventually;

#[test]
fn not_ready_until_caught_up_with_leader() {
    let cluster = TestCluster::new();
    let [a, mut b] = cluster.two();
    b.stop();
    assert_eq!(a.put("/v1/default/people/ada", "36").status, 201);
    a.signal(Signal::STOP);
    let b = cluster.start("b", &[]);
    b.admin_get("/readyz", &[])
        .explains(503, "not-ready", "has not reached the meta leader");
    assert_eq!(
        status(&b)["node"],
        "b",
        "the admin API works before the node is ready"
    );
    a.signal(Signal::CONT);
    b.wait_until_ready();
    let ada = b.send("GET", "/v1/default/people/ada", &[("Consistency", "local")], "");
    assert_eq!(ada.body, "36");
}

#[test]
fn becomes_ready_without_a_shard_leader_but_not_without_a_meta_leader() {
    let [with_meta_leader, without] = [(); 2].map(|()| TestCluster::new());
    let [mut a, mut b] = without.two();
    b.stop();
    a.kill();
    let isolated = without.start("b", &[]);

    let [mut a, mut b, _c] = with_meta_leader.three();
    b.stop();
    a.kill();
    let b = with_meta_leader.start("b", &[]);
    eventually(|| b.admin_get("/readyz", &[]).status, |status| *status == 200);
    assert!(b.log().contains("reporting ready anyway"), "{}", b.log());
    isolated
        .admin_get("/readyz", &[])
        .explains(503, "not-ready", "has not reached the meta leader");
}

#[test]
fn former_leader_stays_ready_and_serves_local_reads() {
    let cluster = TestCluster::new();
    let [a, b, c] = cluster.quorum();
    assert_eq!(a.put("/v1/default/people/ada", "36").status, 201);
    let leader = until(&a, is_settled)["databases"][0]["leader"].take();
    let mut nodes = vec![("a", a), ("b", b), ("c", c)];
    nodes.retain(|(name, _)| leader == *name);
    let (_, survivor) = &nodes[0];
    // This fails long after the leader has stepped down, usually with an unknown outcome.
    let write = survivor.put("/v1/default/people/alan", "41");
    assert!(matches!(write.status, 500 | 503), "{write:?}");
    let ada = survivor.send("GET", "/v1/default/people/ada", &[("Consistency", "local")], "");
    assert_eq!(ada.body, "36");
    assert_eq!(survivor.admin_get("/readyz", &[]).status, 200);
}
