//! A restarted node becomes ready once it has caught up.

use rustix::process::Signal;

use super::nodes::{TestCluster, status};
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
        .explains(503, "not-ready", "still catching up");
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
fn becomes_ready_eventually_without_leader() {
    let cluster = TestCluster::new();
    let [mut a, mut b] = cluster.two();
    b.stop();
    a.kill();
    let b = cluster.start("b", &[]);
    eventually(|| b.admin_get("/readyz", &[]).status, |status| *status == 200);
    assert!(b.log().contains("reporting ready anyway"), "{}", b.log());
}
