//! Restores to a time, gaps in the archive, and retention.

use std::fs;
use std::path::Path;
use std::time::Duration;

use pliantdb_testkit::cluster::node_name;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::commands::{Process, Store, parse_time};
use super::data::{DOCUMENT_BYTES, DOCUMENTS, contents, fill, shop};
use super::gate::Gate;
use super::{between_writes, request, wait_for};
use crate::cluster::nodes::{is_settled, start_cluster, until};
use crate::node::{Node, agent, http_request};

#[test]
fn deleted_document_is_restored_beside_the_running_database() {
    let ((cluster, _), store) = (shop(3, 2), Store::directory());
    let archiver = store.archive(&cluster.urls(), &[]);
    let (before, time) = (fill(cluster.http(), "shop", 0..8), between_writes());
    request(cluster.http(), "DELETE /v1/shop/things/000001", &[], &Value::Null);
    let after = fill(cluster.http(), "shop", 4..12);
    archiver.catch_up();
    archiver.terminate();
    assert_eq!(store.restored_at(&cluster, time), before);
    assert_eq!(store.restored(&cluster, &["--time=latest"]), after);
    assert_eq!(contents(cluster.http(), "shop"), after);
}

#[test]
fn idle_databases_get_no_log_entries_and_stay_recoverable() {
    let ((cluster, before), store) = (shop(3, 2), Store::directory());
    let archiver = store.archive(&cluster.urls(), &[]);
    let entries = || {
        let nodes = cluster.nodes.iter();
        Vec::from_iter(nodes.map(|node| node.metric("pliantdb_cluster_log_entries_total") as u64))
    };
    let three_rounds = || (entries(), [(); 3].map(|()| archiver.catch_up()), entries());
    let (_, [.., idle], _) = wait_for(three_rounds, |(first, _, last)| first == last);

    // Without trims, the shards' own record of their owner expires, so the nodes refuse another before it reaches a log.
    let other = Store::directory();
    let refuse_rival = || {
        let (first, rival) = (entries(), other.spawn_archiver(&cluster.urls(), &[]));
        let is_refused = |status: &Value| status["error"].to_string().contains("another destination");
        wait_for(|| rival.status(), is_refused);
        rival.terminate();
        (first, entries())
    };
    wait_for(refuse_rival, |(first, last)| first == last);

    let after = fill(cluster.http(), "shop", 0..4);
    let written = archiver.catch_up();
    archiver.terminate();
    assert_eq!(store.restored_at(&cluster, idle), before);
    assert_eq!(store.restored_at(&cluster, written), after);

    other
        .spawn(&["archive", "--pull", &cluster.urls(), "--stop"], &[])
        .succeeds();
    other.archive(&cluster.urls(), &[]).terminate();
}

#[test]
fn archive_follows_a_database_that_is_created_deleted_and_recreated() {
    let (cluster, store) = (start_cluster(1), Store::directory());
    let archiver = store.archive(&cluster.urls(), &[]);
    let incarnations = [0..4, 4..8].map(|numbers| {
        cluster.create("shop", 1);
        let has_base = |database: &Value| {
            database["database"] == "shop"
                && database["deleted"] == false
                && database["recoverable"][0].is_object()
        };
        wait_for(
            || store.ranges(),
            |ranges| ranges["databases"].as_array().unwrap().iter().any(has_base),
        );
        let state = (fill(cluster.http(), "shop", numbers), archiver.catch_up());
        cluster.delete("shop");
        archiver.catch_up();
        state
    });
    let deleted = format!("--time={}", archiver.catch_up());
    archiver.terminate();
    store
        .restore_copy(&cluster.urls(), &[&deleted])
        .fails("is not recoverable");
    store.restore_copy(&cluster.urls(), &[]).fails("created again");
    for (written, time) in incarnations {
        assert_eq!(store.restored_at(&cluster, time), written);
        let data = store.scratch(&time.as_millisecond().to_string());
        store
            .restore(&["--data", &data, "--time", &time.to_string()])
            .succeeds();
        let node = Node::start(Path::new(&data));
        assert_eq!(contents(node.address, "shop"), written);
    }
}

#[test]
fn forced_failover_starts_a_new_base_without_the_lost_writes() {
    let ((mut cluster, _), store) = (shop(3, 1), Store::directory());
    cluster.admin(
        "PUT",
        "/mode",
        &json!({"mode": "OneLeader", "leader": node_name(2)}),
    );
    until(&cluster.nodes[0], |status| {
        status["mode"] == "OneLeader" && is_settled(status)
    });
    let archiver = store.archive(&cluster.urls(), &[]);
    let (replicated, before) = (fill(cluster.http(), "shop", 0..4), archiver.catch_up());

    until(&cluster.nodes[0], is_settled);
    cluster.nodes[..2]
        .iter()
        .for_each(|node| node.signal(Signal::STOP));
    // Entries that the leader sends before it gives up on its replicas would arrive when they resume.
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(cluster.nodes[2].put("/v1/shop/things/lost", "1").status, 201);
    cluster.nodes[2].kill();
    cluster.nodes[..2]
        .iter()
        .for_each(|node| node.signal(Signal::CONT));
    cluster.admin(
        "POST",
        "/promote",
        &json!({"node": node_name(0), "force": true, "oldLeaderIsGone": true}),
    );
    until(&cluster.nodes[0], |status| status["leader"] == node_name(0));
    wait_for(|| archiver.status(), |status| !status["lastGap"].is_null());
    archiver.catch_up();
    let (current, after) = (fill(cluster.http(), "shop", 8..12), archiver.catch_up());
    assert!(!current.contains_key("lost"));
    assert!(parse_time(&archiver.status()["recoverable"]["from"]) > Some(before));
    archiver.terminate();

    let target = start_cluster(1);
    assert_eq!(store.restored_at(&target, before), replicated);
    assert_eq!(store.restored_at(&target, after), current);
}

#[test]
fn unreachable_store_causes_a_gap_only_past_the_backlog() {
    let ((cluster, _), store) = (shop(1, 1), Store::directory());
    let archiver = store.archive(&cluster.urls(), &["--max-backlog=4MiB"]);
    // While a file has the directory's name, every access fails.
    let file = store.scratch("file");
    fs::write(&file, "").unwrap();
    let exchange = || {
        renameat_with(
            CWD,
            file.as_str(),
            CWD,
            store.location.as_str(),
            RenameFlags::EXCHANGE,
        )
        .unwrap();
    };
    let write_during_outage = |numbers| {
        exchange();
        wait_for(|| archiver.status(), |status| status["error"].is_string());
        let state = (fill(cluster.http(), "shop", numbers), between_writes());
        exchange();
        archiver.catch_up();
        wait_for(|| archiver.status(), |status| status["error"].is_null());
        state
    };
    let (within_backlog, recorded) = write_during_outage(0..4);
    assert_eq!(archiver.status()["lastGap"], Value::Null);

    let (_, unrecorded) = write_during_outage(0..4 * DOCUMENTS);
    let (current, after) = (fill(cluster.http(), "shop", 0..4), archiver.catch_up());
    let status = archiver.status();
    assert_eq!(status["lastGap"]["database"], "shop", "{status}");
    assert!(
        parse_time(&status["recoverable"]["from"]) > Some(unrecorded),
        "{status}"
    );
    let metrics = http_request(&agent(), archiver.address, "GET", "/metrics", &[], "")
        .unwrap()
        .body;
    assert!(metrics.contains("pliantdb_archive_gaps_total 1\n"), "{metrics}");
    archiver.terminate();

    store
        .restore_copy(&cluster.urls(), &["--time", &unrecorded.to_string()])
        .fails("is not recoverable");
    assert_eq!(store.restored_at(&cluster, recorded), within_backlog);
    assert_eq!(store.restored_at(&cluster, after), current);
}

#[test]
fn retention_keeps_what_recoverable_times_and_running_restores_need() {
    let ((cluster, _), store) = (shop(1, 1), Store::directory());
    let urls = cluster.urls();
    let archiver = store.archive(&urls, &[]);
    let [(expired, old), (kept, recent)] = [(); 2].map(|()| {
        store.backup(&urls, &[]).succeeds();
        let state = (fill(cluster.http(), "shop", 0..DOCUMENTS), archiver.catch_up());
        archiver.catch_up();
        state
    });

    let (target, old) = (start_cluster(1), format!("--time={old}"));
    let gate = Gate::new(&target.admin_addresses());
    let restore = Process::held_at(&gate, || store.restore_copy(&gate.urls(), &[&old]));
    assert_eq!(store.prune()["deferred"], true);
    gate.open();
    restore.succeeds();
    assert_eq!(contents(target.http(), "copy"), expired);
    target.delete("copy");

    let objects = ["files", "archive"].map(|folder| {
        let objects = store.objects(folder).into_iter();
        Vec::from_iter(objects.filter_map(|object| Some((object.metadata().ok()?.len(), object))))
    });
    wait_for(|| store.prune(), |report| report["deferred"] == false);
    for objects in objects {
        let deleted = objects.iter().filter(|(_, object)| !object.exists());
        let bytes: u64 = deleted.map(|(bytes, _)| bytes).sum();
        assert!(
            bytes > (DOCUMENTS * DOCUMENT_BYTES * 9 / 10) as u64,
            "{objects:?}"
        );
    }
    store
        .restore_copy(&target.urls(), &[&old])
        .fails("is not recoverable");
    assert_eq!(store.restored_at(&target, recent), kept);

    // The running archiver continues from the remaining backup.
    let (current, now) = (fill(cluster.http(), "shop", 0..4), archiver.catch_up());
    assert_eq!(archiver.status()["lastGap"], Value::Null);
    assert_eq!(store.restored_at(&target, now), current);
}
