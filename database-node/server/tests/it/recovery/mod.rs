//! Backups by shard, restores and the archive, through the command line.

mod archive;
mod backups;
mod capacity;
mod commands;
mod data;
mod deletion;
mod gate;
mod guide;
mod histories;
#[cfg(feature = "functions")]
mod history;
mod minio;
mod refusals;
mod restores;
#[cfg(feature = "functions")]
mod writers;

use std::fmt::Debug;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

use jiff::Timestamp;
use pliantdb_testkit::http::request;
use pliantdb_testkit::poll;
use serde_json::Value;

use crate::cluster::nodes::ProcessCluster;

const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[track_caller]
fn wait_for<T: Debug>(read: impl FnMut() -> T, condition: impl Fn(&T) -> bool) -> T {
    poll(TIMEOUT, POLL_INTERVAL, read, condition).expect("timed out")
}

#[track_caller]
fn get(address: SocketAddr, path: &str) -> Value {
    request(address, &format!("GET {path}"), &[], &Value::Null)
}

/// A time that shares its millisecond with neither an earlier nor a later write.
fn between_writes() -> Timestamp {
    sleep(POLL_INTERVAL);
    let time = Timestamp::from_millisecond(Timestamp::now().as_millisecond()).unwrap();
    sleep(POLL_INTERVAL);
    time
}

fn urls(addresses: &[SocketAddr]) -> String {
    Vec::from_iter(addresses.iter().map(|address| format!("http://{address}"))).join(",")
}

/// No node reads or writes the database, at any consistency.
#[track_caller]
fn assert_not_served(cluster: &ProcessCluster, database: &str) {
    let path = format!("/v1/{database}/things");
    for node in &cluster.nodes {
        for response in [
            node.get(&path),
            node.send("GET", &path, &[("Consistency", "local")], ""),
            node.get(&format!("/v1/{database}/_kv/values")),
            node.get(&format!("/v1/{database}/_changes")),
            node.put(&format!("{path}/early"), "1"),
        ] {
            assert!(matches!(response.status, 404 | 503), "{response:?}");
        }
    }
}
