//! The admin API of one node, for rebalancing, shards and scrubs.

use std::net::SocketAddr;
use std::time::Duration;

use load::Failure;
use load::http::Connection;
use pliantdb_core::admin::rebalance::{PlannerState, RebalanceStatus};
use pliantdb_core::admin::shards::{ShardStatus, Shards};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

/// How long a request is retried.
const TIMEOUT: Duration = Duration::from_secs(60);
const BALANCE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const BACKOFF: Duration = Duration::from_millis(200);

pub struct Admin(SocketAddr);

impl Admin {
    pub fn new(address: SocketAddr) -> Self {
        Self(address)
    }

    /// Retries, because a new cluster refuses these requests until all nodes have reported their version.
    async fn request(&self, method: &str, path: &str, body: Option<Value>) -> Result<Vec<u8>, Failure> {
        let path = format!("/admin/v1/cluster{path}");
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let start = Instant::now();
        loop {
            match Connection::open(self.0).await?.send(method, &path, &body).await {
                Ok(response) => return Ok(response.to_vec()),
                Err(error) if start.elapsed() > TIMEOUT => return Err(error),
                Err(_) => sleep(BACKOFF).await,
            }
        }
    }

    pub async fn status(&self) -> Result<RebalanceStatus, Failure> {
        Ok(serde_json::from_slice(
            &self.request("GET", "/rebalance", None).await?,
        )?)
    }

    /// Starts a scrub, and waits until the status shows it.
    pub async fn start_scrub(&self) -> Result<(), Failure> {
        self.request("POST", "/scrub", None).await?;
        while !self.is_scrubbing().await? {
            sleep(BACKOFF).await;
        }
        Ok(())
    }

    pub async fn is_scrubbing(&self) -> Result<bool, Failure> {
        let status: Value = serde_json::from_slice(&self.request("GET", "", None).await?)?;
        Ok(status["integrity"]["runningScrub"].is_object())
    }

    pub async fn await_scrub(&self) -> Result<(), Failure> {
        while self.is_scrubbing().await? {
            sleep(BACKOFF).await;
        }
        Ok(())
    }

    /// Sets manual approval and, if given, the bandwidth in bytes per second.
    pub async fn require_permits(&self, bandwidth: Option<u64>) -> Result<(), Failure> {
        let mut settings = json!({"approval": "Manual"});
        if let Some(bandwidth) = bandwidth {
            settings["bandwidth"] = bandwidth.into();
        }
        self.request("PATCH", "/rebalance/settings", Some(settings))
            .await
            .map(drop)
    }

    /// Runs plans until the cluster is balanced, and then requires permits again.
    pub async fn run_plans(&self) -> Result<(), Failure> {
        let settings = json!({"approval": "Automatic"});
        self.request("PATCH", "/rebalance/settings", Some(settings))
            .await?;
        self.wait_until_at_rest().await?;
        self.require_permits(None).await
    }

    /// Sets the bandwidth in bytes per second, and the number of concurrent moves.
    pub async fn set_move_limits(&self, bandwidth: u64, moves: usize) -> Result<(), Failure> {
        let settings = json!({"bandwidth": bandwidth, "maxConcurrentMoves": moves});
        self.request("PATCH", "/rebalance/settings", Some(settings))
            .await
            .map(drop)
    }

    /// Waits until the cluster is balanced, and has prepared its later splits.
    pub async fn wait_until_at_rest(&self) -> Result<(), Failure> {
        self.wait_until_balanced(0).await?;
        while self.status().await?.plan.is_some() {
            sleep(BACKOFF).await;
            self.wait_until_balanced(0).await?;
        }
        Ok(())
    }

    /// Waits until the planner has nothing to move and at least `nodes` nodes hold data. Returns the bytes of each node,
    /// ordered by name.
    pub async fn wait_until_balanced(&self, nodes: usize) -> Result<Vec<u64>, Failure> {
        let start = Instant::now();
        loop {
            let mut status = self.status().await?;
            status.nodes.sort_by(|a, b| a.name.cmp(&b.name));
            let sizes: Vec<u64> = status.nodes.iter().map(|node| node.bytes).collect();
            if status.state == PlannerState::Balanced
                && sizes.iter().filter(|bytes| **bytes > 0).count() >= nodes
            {
                return Ok(sizes);
            }
            if start.elapsed() > BALANCE_TIMEOUT {
                return Err(format!(
                    "timed out waiting for balance: {}",
                    serde_json::to_string(&status)?
                )
                .into());
            }
            sleep(BACKOFF).await;
        }
    }

    pub async fn shards(&self, database: &str) -> Result<Vec<ShardStatus>, Failure> {
        let path = format!("/shards?database={database}");
        let Shards { shards, .. } = serde_json::from_slice(&self.request("GET", &path, None).await?)?;
        Ok(shards)
    }

    /// Permits a plan from now on.
    pub async fn permit(&self, plan: u64) -> Result<(), Failure> {
        let path = format!("/rebalance/plans/{plan}/permit");
        self.request("PUT", &path, Some(json!({}))).await.map(drop)
    }
}
