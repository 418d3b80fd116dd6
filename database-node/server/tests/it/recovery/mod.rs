//! Backups by shard, restores and the archive, through the command line.

mod archive;
mod backups;
mod capacity;
mod cluster;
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
use pliantdb_testkit::poll;
use serde_json::Value;

use crate::node::{agent, http_request};

const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[track_caller]
fn wait_for<T: Debug>(read: impl FnMut() -> T, condition: impl Fn(&T) -> bool) -> T {
    poll(TIMEOUT, POLL_INTERVAL, read, condition).expect("timed out")
}

/// Repeats `"METHOD PATH"` while the cluster is unavailable or busy with another change.
#[track_caller]
fn request(address: SocketAddr, line: &str, headers: &[(&str, &str)], body: &Value) -> Value {
    let (method, path) = line.split_once(' ').unwrap();
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let send = || http_request(&agent(), address, method, path, headers, &body);
    let response = wait_for(send, |sent| {
        sent.as_ref()
            .is_ok_and(|response| !matches!(response.status, 409 | 500..))
    })
    .unwrap();
    assert!(response.status < 300, "{line}: {}", response.body);
    serde_json::from_str(&response.body).unwrap_or_default()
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
