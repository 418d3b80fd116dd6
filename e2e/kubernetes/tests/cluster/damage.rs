//! A cluster finds and repairs flipped bits without its owner.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::Duration;

use e2e::{Database, Ledger, Namespace, TESTBED_LOCK, run, wait_for};
use serde_json::{Value, json};

use crate::rebalancing::{apply, await_reason};

const PODS: [&str; 3] = ["db-0", "db-1", "db-2"];
const DOCUMENTS: u64 = 400;
const TIMEOUT: Duration = Duration::from_secs(180);

fn document(number: u64) -> (String, String) {
    (
        format!("orders/notes/{number}"),
        json!(load::text(number, 8_000)).to_string(),
    )
}

/// Flips a bit in the middle of a running node's largest table.
fn flip_bit(cluster: &Database<'_>, pod: &str) {
    let files = fs::read_dir(cluster.path(pod, "/var/lib/pliantdb/data")).expect("a table file");
    // A node that has cleared its store continues in `state.N`.
    let stores = files
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("state"));
    let tables = stores.flat_map(|store| fs::read_dir(store.path()).expect("a table file").flatten());
    let tables = tables.filter(|entry| {
        entry
            .path()
            .extension()
            .is_some_and(|extension| extension == "sst")
    });
    let (size, path) = tables
        .filter_map(|entry| Some((entry.metadata().ok()?.len(), entry.path())))
        .max()
        .expect("a table file");
    assert!(size > 100_000, "{} has no documents", path.display());
    let (file, mut byte) = (
        File::options()
            .read(true)
            .write(true)
            .open(path)
            .expect("a table file"),
        [0],
    );
    file.read_exact_at(&mut byte, size / 2).expect("a table file");
    file.write_all_at(&[byte[0] ^ 1], size / 2).expect("a table file");
}

fn repair_events(namespace: &Namespace, pod: &str) -> usize {
    let events = namespace.events("DamageRepaired");
    let is_of_pod =
        |note: &&String| note.starts_with(pod) && note.contains("orders") && note.contains(".sst");
    events.iter().filter(is_of_pod).count()
}

/// Damages these nodes at once, and waits for the events of their repairs.
fn damage(cluster: &Database<'_>, pods: &[&str]) {
    let repairs = || Vec::from_iter(pods.iter().map(|pod| repair_events(cluster.namespace, pod)));
    let before = repairs();
    for pod in pods {
        flip_bit(cluster, pod);
    }
    wait_for(&format!("the repairs of {pods:?}"), TIMEOUT, repairs, |now| {
        now.iter().zip(&before).all(|(now, before)| now > before)
    });
}

/// Runs `work` while a client reads and checks all documents again and again. Returns the reads that failed.
fn failed_reads(cluster: &Database<'_>, work: impl FnOnce() + Send) -> Vec<String> {
    let (address, token) = (cluster.address(), cluster.token());
    thread::scope(|scope| {
        let worker = scope.spawn(work);
        let mut failures = Vec::new();
        for (path, body) in (0..DOCUMENTS).cycle().map(document) {
            let response = run(&mut Database::curl_command(&address, &token, &[], &path));
            if response.success {
                assert!(response.stdout == body, "{path} has changed");
            } else {
                failures.push(format!("{path}: {response:?}"));
            }
            if worker.is_finished() {
                break;
            }
            thread::sleep(Duration::from_millis(20));
        }
        failures
    })
}

#[test]
fn flipped_bits_on_every_node_are_repaired_under_load() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("damage");
    apply(&namespace, "orders", &json!({"cluster": "db", "shards": 4})).ok();
    // The interval stands in for a week. No read notices damage to a block that is cached.
    let env = json!([{"name": "PLIANT_SCRUB_INTERVAL", "value": "20s"}]);
    let spec = json!({"nodes": 3, "mode": "Quorum", "podTemplate": {"env": env}});
    let cluster = Database::create(&namespace, "db", &spec);
    await_reason(&namespace, "orders", "Placed", "Placed");
    let (address, token) = (cluster.address(), cluster.token());
    for (path, body) in (0..DOCUMENTS).map(document) {
        let put = ["--retry", "5", "--retry-all-errors", "-X", "PUT", "--json", &body];
        run(&mut Database::curl_command(&address, &token, &put, &path)).ok();
    }
    // A node that stops writes its memtables to files.
    for pod in PODS {
        namespace.kubectl(&["delete", "pod", pod]).ok();
        namespace
            .kubectl(&["wait", "--for=create", "--timeout=120s", "pod", pod])
            .ok();
        namespace
            .kubectl(&["wait", "--for=condition=Ready", "--timeout=120s", "pod", pod])
            .ok();
    }
    cluster.await_ready();

    let ledger = Ledger::start(&cluster, "orders", 0);
    let failed = failed_reads(&cluster, || PODS.iter().for_each(|pod| damage(&cluster, &[pod])));
    assert_eq!(failed, Vec::<String>::new());
    let written = ledger.count();
    assert_eq!(ledger.finish(), Vec::<String>::new());

    let ledger = Ledger::start(&cluster, "orders", written);
    failed_reads(&cluster, || damage(&cluster, &PODS[..2]));
    ledger.await_writes();
    let repaired_during = cluster.cluster_status()["integrity"]["lastScrub"]["number"]
        .as_i64()
        .unwrap()
        + 1;
    let is_clean = |scrub: &Value| {
        scrub["number"].as_i64() > Some(repaired_during)
            && scrub["faultyReplicas"] == 0
            && scrub["uncheckedReplicas"] == 0
    };
    wait_for(
        "a scrub that finds every replica intact",
        TIMEOUT,
        || cluster.status()["lastScrub"].clone(),
        is_clean,
    );
    ledger.verify(&cluster);
    ledger.finish();
    for (path, body) in (0..DOCUMENTS).map(document) {
        assert!(
            run(&mut Database::curl_command(&address, &token, &[], &path)).ok() == body,
            "{path} has changed"
        );
    }
    namespace.await_event("ScrubFinished");
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
    assert_eq!(PODS.map(|pod| cluster.restarts(pod)), [0; 3]);
}
