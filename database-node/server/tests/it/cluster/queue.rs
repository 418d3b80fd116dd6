//! The task queue in a cluster.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::nodes::{self, TestCluster, is_settled, switch_to_quorum, until};
use crate::declared::ok;
use crate::node::Node;
use crate::queue::schema_changes::confirm_under_load;
use crate::queue::{
    ADMIN, Processes, SCHEMA, TOKEN, await_state, counter, eventually, prepare, send, submit,
};

#[test]
fn tasks_take_effect_once_on_shards_while_nodes_and_workers_are_killed() {
    let (cluster, processes) = (TestCluster::new(), Processes::new());
    let token = processes.path("token");
    let arguments = ["--role", "storage", "--token-file", token.to_str().unwrap()];
    let mut first = cluster.start("a", &arguments);
    first.token = Some(TOKEN);
    let [b, c] = ["b", "c"].map(|name| cluster.join(name, &nodes::token(&first), &arguments));
    until(&first, |status| {
        nodes::names(status).len() == 3 && is_settled(status)
    });
    switch_to_quorum(&first);
    let mut storage = [first, b, c];
    let stateless = |role| processes.stateless(role, &storage.each_ref());
    let (server, mut doomed, _worker) = (stateless("server"), stateless("worker"), stateless("worker"));
    ok(send(&server, "PUT /v1/shop", r#"{"shards": 2}"#));
    prepare(&server, "shop", SCHEMA);

    let (is_running, submitted) = (AtomicBool::new(true), AtomicU64::new(0));
    let await_progress = || {
        let before = submitted.load(Ordering::Relaxed);
        eventually(|| submitted.load(Ordering::Relaxed), |now| *now >= before + 10);
    };
    let tasks = std::thread::scope(|scope| {
        let submitting = scope.spawn(|| {
            let mut tasks = Vec::new();
            while is_running.load(Ordering::Relaxed) {
                tasks.push(submit(&server, ADMIN, "/api/shop/increment", "{}"));
                submitted.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(std::time::Duration::from_millis(50));
            }
            tasks
        });
        await_progress();
        doomed.kill();
        let has_workers = |node: &Node| !node.metrics().contains("pliantdb_task_workers 0");
        let broker = eventually(|| storage.iter().position(has_workers), Option::is_some);
        storage[broker.unwrap()].kill();
        await_progress();
        is_running.store(false, Ordering::Relaxed);
        submitting.join().unwrap()
    });
    for task in &tasks {
        await_state(&server, task, "succeeded");
    }
    assert_eq!(counter(&server, "shop"), tasks.len());
    confirm_under_load(&server, "shop");
}
