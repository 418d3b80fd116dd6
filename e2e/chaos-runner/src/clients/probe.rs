//! Health checks for nodes, subscribers and followers.

use std::collections::BTreeMap;
use std::time::Duration;

use load::Failure;
use pliantdb_core::sync::Mutex;
use tokio::time::timeout;

use super::Shared;
use super::command::DATABASE;
use super::http::{Connection, Request};

/// The limit for the write and the read together.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Writes and reads a document on a node.
///
/// # Errors
/// If the node is not serving.
pub async fn serves(shared: &Shared, node: usize) -> Result<(), Failure> {
    let endpoint = shared.endpoint(node).ok_or("no such node")?;
    let path = format!("/v1/{DATABASE}/probes/{}", endpoint.name);
    let probe = async {
        let mut connection = Connection::open(endpoint.http(), &shared.token).await?;
        let write = Request {
            method: "PUT",
            path: path.clone(),
            body: "{}".to_owned(),
            ..Request::default()
        };
        for request in [write, Request::get(path)] {
            let response = connection.round_trip(&request).await?;
            if !(200..300).contains(&response.status) {
                let body = String::from_utf8_lossy(&response.body);
                return Err(format!("{} responded {}: {body}", endpoint.name, response.status).into());
            }
        }
        Ok::<_, Failure>(())
    };
    timeout(PROBE_TIMEOUT, probe).await?
}

/// For each subscriber and follower, when the latest data it received was published or requested, in nanoseconds since
/// the start.
#[derive(Debug, Default)]
pub struct LastContact(Mutex<BTreeMap<String, u64>>);

impl LastContact {
    /// Registers a subscriber or follower.
    pub fn register(&self, name: &str) {
        self.0.lock().entry(name.to_owned()).or_default();
    }

    /// Records that `name` received data that was published or requested at `at`.
    pub fn record(&self, name: &str, at: u64) {
        let mut contacts = self.0.lock();
        let last = contacts.entry(name.to_owned()).or_default();
        *last = at.max(*last);
    }

    /// The subscribers and followers that have received no data from `time` or later.
    #[must_use]
    pub fn stalled_since(&self, time: u64) -> Vec<String> {
        let contacts = self.0.lock();
        let stalled = contacts.iter().filter(|(_, last)| **last < time);
        stalled.map(|(name, _)| name.clone()).collect()
    }
}
