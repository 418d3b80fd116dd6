//! Restores to random times equal the acknowledged history.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{JoinHandle, spawn};
use std::time::Duration;

use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::commands::Store;
use super::writers::{State, Writer, assert_derived_data, wait_for_indexes};
use super::{TIMEOUT, between_writes, request, wait_for};
use crate::cluster::nodes::{ProcessCluster, start_cluster};
use crate::node::Node;
use crate::queue::functions::build;

const RESTORES: i64 = 10;
/// Each writer, and the milliseconds between its writes.
const WRITERS: [(Writer, u64); 4] = [
    (Writer::Schemas, 2000),
    (Writer::Transfers("accounts"), 20),
    (Writer::Transfers("savings"), 20),
    (Writer::KeyValues, 20),
];

/// An acknowledged write, which committed between two Unix milliseconds, and the state after it.
#[derive(Debug)]
struct Step {
    earliest: i64,
    latest: i64,
    state: State,
}

fn now() -> i64 {
    Timestamp::now().as_millisecond()
}

/// A restore has the commits before the millisecond `time`. Only a write that was in flight then may be present or absent.
#[track_caller]
fn assert_state_at(history: &[Step], time: i64, found: &State) {
    let certain = history.iter().take_while(|step| step.latest < time).count();
    let possible = history.iter().take_while(|step| step.earliest < time).count();
    let allowed = &history[certain - 1..possible];
    let matching = history.iter().find(|step| step.state == *found);
    assert!(
        allowed.iter().any(|step| step.state == *found),
        "at {time}\nfound: {found:?}\nwhich is: {matching:?}\nallowed: {allowed:?}"
    );
}

/// A writer on its own thread. Dropping this stops it.
struct Client {
    stop: Sender<()>,
    acknowledged: Receiver<()>,
    thread: JoinHandle<Vec<Step>>,
}

impl Client {
    /// Returns after the first write.
    fn start(writer: Writer, node: SocketAddr, interval: Duration) -> Self {
        let ((stop, stopped), (acknowledge, acknowledged)) = (mpsc::channel(), mpsc::channel());
        let thread = spawn(move || {
            let (mut history, mut state) = (Vec::new(), State::new());
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                let sent = now();
                let commit = writer.write(node, history.len() as u64, &mut state);
                history.push(Step {
                    earliest: commit.unwrap_or(sent),
                    latest: commit.unwrap_or_else(now),
                    state: state.clone(),
                });
                let _ = acknowledge.send(());
                if matches!(writer, Writer::Schemas) {
                    wait_for_indexes(node, "shop");
                }
            }
            history
        });
        acknowledged.recv_timeout(TIMEOUT).unwrap();
        Self {
            stop,
            acknowledged,
            thread,
        }
    }

    fn wait_for_a_write(&self) {
        while self.acknowledged.try_recv().is_ok() {}
        self.acknowledged.recv_timeout(TIMEOUT).unwrap();
    }

    fn stop(self) -> Vec<Step> {
        drop(self.stop);
        self.thread.join().unwrap()
    }
}

fn function_command(store: &Store, node: &Node, database: &str, arguments: &[&str]) -> Value {
    store
        .spawn(
            &[&["function"], arguments].concat(),
            &["--database", database, "--server", &node.quic_url()],
        )
        .succeeds()
}

/// The only function's name and version, whether or not it is active yet.
fn deployed_function(store: &Store, node: &Node, database: &str) -> State {
    let listed = function_command(store, node, database, &["list"]);
    let version = [&listed["pending"], &listed["active"]]
        .into_iter()
        .find(|version| !version.is_null());
    State::from_iter(version.map(|version| (listed["name"].to_string(), version.clone())))
}

fn change_function(store: &Store, node: &Node, arguments: &[&str]) -> Step {
    let earliest = now();
    function_command(store, node, "shop", arguments);
    Step {
        earliest,
        latest: now(),
        state: deployed_function(store, node, "shop"),
    }
}

/// Every client writes after each change.
fn disturb(cluster: &mut ProcessCluster, clients: &[Client]) {
    let wait_for_writes = || clients.iter().for_each(Client::wait_for_a_write);
    for _ in 0..2 {
        cluster.split("shop");
        wait_for_writes();
    }
    let killed = cluster.kill_leader("shop");
    // This read needs a leader for every shard.
    Writer::KeyValues.read(&cluster.nodes[(killed + 1) % cluster.nodes.len()], "shop");
    cluster.restart(&[killed]);
    cluster.settle();
    wait_for_writes();
    // The switch copies every shard to every node, and merges them.
    cluster.switch("OneLeader");
    assert_eq!(cluster.shards("shop").len(), 1);
    wait_for_writes();
    cluster.switch("Quorum");
    cluster.split("shop");
    wait_for_writes();
}

#[test]
fn ten_random_times_equal_the_acknowledged_history() {
    let (mut cluster, store) = (start_cluster(4), Store::directory());
    // Another test's build may replace the file.
    let (built, probe) = (
        build("database-node/server/tests/function", "probe"),
        store.scratch("probe.wasm"),
    );
    wait_for(|| std::fs::copy(&built, &probe), Result::is_ok).unwrap();
    cluster.create("shop", 2);
    let mut functions = vec![change_function(&store, &cluster.nodes[0], &["list"])];
    let start_client = |((writer, interval), node): ((Writer, u64), &Node)| {
        Client::start(writer, node.address, Duration::from_millis(interval))
    };
    let clients = Vec::from_iter(WRITERS.into_iter().zip(&cluster.nodes).map(start_client));
    let archiver = store.archive(&cluster.urls(), &[]);
    let start = between_writes().as_millisecond();

    disturb(&mut cluster, &clients);
    // Later times restore from this backup instead of the archiver's base.
    store.backup(&cluster.urls(), &[]).succeeds();
    functions.push(change_function(
        &store,
        &cluster.nodes[0],
        &["deploy", "probe", &probe, "--timeout=5m"],
    ));
    disturb(&mut cluster, &clients);
    let end = between_writes().as_millisecond();
    functions.push(change_function(&store, &cluster.nodes[0], &["delete", "probe"]));
    let histories = Vec::from_iter(clients.into_iter().map(Client::stop));
    let last = archiver.catch_up().as_millisecond();
    assert_eq!(archiver.status()["lastGap"], Value::Null);
    archiver.terminate();

    let option = |time| format!("--time={}", Timestamp::from_millisecond(time).unwrap());
    let assert_history = |node: &Node, database: &str, time| {
        for ((writer, _), history) in WRITERS.iter().zip(&histories) {
            assert_state_at(history, time, &writer.read(node, database));
        }
        assert_state_at(&functions, time, &deployed_function(&store, node, database));
        assert_derived_data(node, database);
    };
    // One random time in each tenth of the run, and one after it.
    let (mut rng, width) = (StdRng::seed_from_u64(1), (end - start) / RESTORES);
    let times = (0..RESTORES).map(|number| start + number * width + rng.random_range(0..width));
    for time in times.chain([last]) {
        store.restore_copy(&cluster.urls(), &[&option(time)]).succeeds();
        assert_history(&cluster.nodes[0], "copy", time);
        cluster.delete("copy");
    }
    drop(cluster);

    let data = store.scratch("restored");
    store.restore(&["--data", &data, &option(end)]).succeeds();
    store.spawn(&["check-data", "--data", &data], &[]).succeeds();
    let node = Node::start(Path::new(&data));
    assert_history(&node, "shop", end);
    let called = request(
        node.address,
        "POST /api/shop/probe",
        &[("Idempotency-Key", "once")],
        &json!({"action": "count"}),
    );
    assert_eq!(called["items"], json!([1]));
}
