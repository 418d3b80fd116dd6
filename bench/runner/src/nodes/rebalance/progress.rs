//! Permits plans until the cluster is balanced, and records their progress.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use load::Failure;
use pliantdb_core::admin::rebalance::{Move, PlannerState, RebalanceStatus};
use tokio::time::{Instant, sleep};

use super::{MIB, POLL_INTERVAL, error_percent};
use crate::nodes::admin::Admin;
use crate::nodes::cluster::Cluster;
use crate::nodes::open_loop::Writers;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The longest wait for a plan, or for more bytes to move.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

pub struct Progress {
    /// From the first permit until the state `Balanced`.
    pub period: Range<Instant>,
    /// See [`transferred_bytes`].
    pub bytes: u64,
    /// The error of the remaining time that the status showed halfway through the period.
    pub midway_error_percent: f64,
}

/// The bytes that reached another node. A plan's own progress includes repacks, which would flatter every figure per byte moved.
pub fn transferred_bytes<'m>(moves: impl Iterator<Item = &'m Move>) -> u64 {
    moves
        .filter(|step| !step.is_repack())
        .map(|step| step.bytes_moved)
        .sum()
}

/// Waits for a plan that includes all nodes, and returns its announced seconds.
pub async fn announcement(cluster: &Cluster, admin: &Admin) -> Result<f64, Failure> {
    let start = Instant::now();
    loop {
        cluster.check_alive()?;
        let status = admin.status().await?;
        match &status.plan {
            Some(plan) if plan.nodes.len() == cluster.nodes().count() => {
                return Ok(plan.expected_seconds as f64);
            }
            _ if start.elapsed() > STALL_TIMEOUT => {
                return Err(format!("no plan includes the new nodes: {status:?}").into());
            }
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Lets the writers run. It polls like [`balance`], so that the polling does not count as a cost of moving.
pub async fn rest(
    cluster: &Cluster,
    admin: &Admin,
    writers: &Writers,
    duration: Duration,
) -> Result<Range<Instant>, Failure> {
    let mut poller = Poller::new(cluster, admin, writers);
    while poller.start.elapsed() < duration {
        poller.poll().await?;
    }
    Ok(poller.start..Instant::now())
}

pub async fn balance(cluster: &Cluster, admin: &Admin, writers: &Writers) -> Result<Progress, Failure> {
    let mut poller = Poller::new(cluster, admin, writers);
    let (mut bytes_by_plan, mut estimates) = (BTreeMap::new(), Vec::new());
    let mut last_progress = Instant::now();
    let bytes = loop {
        let status = poller.poll().await?;
        let remaining = status.plan.as_ref().map_or(0, |plan| plan.remaining_seconds);
        estimates.push((Instant::now(), remaining));
        if let Some(plan) = status
            .plan
            .as_ref()
            .filter(|plan| !bytes_by_plan.contains_key(&plan.id))
        {
            let (id, mib, seconds) = (plan.id, plan.bytes_total / MIB, plan.expected_seconds);
            eprintln!("rebalance: permitting plan {id}: {mib} MiB in {seconds} s");
            admin.permit(id).await?;
            bytes_by_plan.insert(id, 0);
        }
        for plan in status.plan.iter().chain(&status.history) {
            if let Some(bytes) = bytes_by_plan
                .get_mut(&plan.id)
                .filter(|bytes| **bytes != plan.bytes_moved)
            {
                (*bytes, last_progress) = (plan.bytes_moved, Instant::now());
            }
        }
        if status.state == PlannerState::Balanced {
            let plans = status.plan.iter().chain(&status.history);
            let permitted = plans.filter(|plan| bytes_by_plan.contains_key(&plan.id));
            break transferred_bytes(permitted.flat_map(|plan| &plan.moves));
        }
        if last_progress.elapsed() > STALL_TIMEOUT {
            return Err(format!("rebalancing has stalled: {status:?}").into());
        }
    };
    if bytes == 0 {
        return Err("the cluster is balanced without moving data; raise REBALANCE_MIB".into());
    }
    let (start, end) = (estimates[0].0, Instant::now());
    let midway = estimates.iter().rfind(|(at, _)| *at - start <= end - *at);
    let (at, remaining) = *midway.ok_or("no estimate was recorded")?;
    Ok(Progress {
        period: start..end,
        bytes,
        midway_error_percent: error_percent((end - at).as_secs_f64(), remaining as f64),
    })
}

/// Reads the status, and prints it periodically.
struct Poller<'p> {
    cluster: &'p Cluster,
    admin: &'p Admin,
    writers: &'p Writers,
    start: Instant,
    reported: Instant,
}

impl<'p> Poller<'p> {
    fn new(cluster: &'p Cluster, admin: &'p Admin, writers: &'p Writers) -> Self {
        let start = Instant::now();
        Self {
            cluster,
            admin,
            writers,
            start,
            reported: start,
        }
    }

    async fn poll(&mut self) -> Result<RebalanceStatus, Failure> {
        sleep(POLL_INTERVAL).await;
        self.cluster.check_alive()?;
        let status = self.admin.status().await?;
        if self.reported.elapsed() >= REPORT_INTERVAL {
            let p99 = self.writers.recent_p99_ms(self.reported).unwrap_or(f64::NAN);
            let detail = status.plan.as_ref().map_or(status.message.clone(), |plan| {
                let (moved, total) = (plan.bytes_moved / MIB, plan.bytes_total / MIB);
                format!("{moved} of {total} MiB, {} s left", plan.remaining_seconds)
            });
            let seconds = self.start.elapsed().as_secs();
            eprintln!("{seconds:>5} s  p99 {p99:>7.1} ms  {:?}: {detail}", status.state);
            self.reported = Instant::now();
        }
        Ok(status)
    }
}
