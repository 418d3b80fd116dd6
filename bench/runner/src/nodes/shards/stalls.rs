//! Splits a database's only shard and merges it again, under a light write load over all slots.
//!
//! The writes follow a fixed schedule, so the longest latency in a period is its longest stall. Each split or merge is
//! followed by an equally long period without one. Each includes its repack.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use load::metric::{Goal, json_line};
use load::{Failure, env_number};
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep};

use super::BENCH;
use crate::nodes::admin::Admin;
use crate::nodes::cluster::{Cluster, Mode};
use crate::nodes::open_loop::{self, Writers};

const DATABASE: &str = "default";
/// The size and the load are well below the limits for a merge.
const BYTES: u64 = 32 << 20;
const WRITES_PER_SECOND: u64 = 500;
const DOCUMENT_BYTES: u64 = 1024;
const WARM_UP: Duration = Duration::from_secs(5);
/// A transfer continues after the shard map has changed: it flushes the store, and a merge deletes a group.
const SETTLING: Duration = Duration::from_secs(2);

/// The period of a split or merge, and the period at rest after it.
struct Periods {
    transfer: Range<Instant>,
    rest: Range<Instant>,
}

pub fn run(runtime: &Runtime, node: &Path, directory: &Path) -> Result<Vec<String>, Failure> {
    let rounds = env_number("SHARDS_ROUNDS", 5)?.max(1);
    let cluster = Cluster::bootstrap(node, &directory.join("pliantdb"), Mode::Quorum)?;
    runtime.block_on(measure(&cluster, rounds))
}

async fn measure(cluster: &Cluster, rounds: u64) -> Result<Vec<String>, Failure> {
    let admin = Admin::new(cluster.admin()?);
    let nodes: Vec<_> = cluster.http().into_iter().map(|(_, address)| address).collect();
    // This waits until the cluster supports shards.
    admin.merge(DATABASE).await?;
    open_loop::fill(&nodes, DATABASE, BYTES, DOCUMENT_BYTES).await?;
    let writers = Writers::start(&nodes, DATABASE, WRITES_PER_SECOND);
    sleep(WARM_UP).await;
    let (mut splits, mut merges) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        eprintln!("stalls, round {round}");
        splits.push(observe(admin.split(DATABASE)).await?);
        merges.push(observe(admin.merge(DATABASE)).await?);
    }
    let writes = writers.stop().await?;

    let longest = |period| {
        writes
            .longest_ms(period)
            .ok_or("no write succeeded in a measured period")
    };
    let mut lines = Vec::new();
    for (name, rounds, goal) in [("split", &splits, 50.0), ("merge", &merges, 250.0)] {
        let (mut stalls, mut at_rest) = (Vec::new(), Vec::new());
        for periods in rounds {
            stalls.push(longest(&periods.transfer)?);
            at_rest.push(longest(&periods.rest)?);
        }
        lines.extend(json_line(
            BENCH,
            &format!("{name}.longest_stall_ms"),
            &stalls,
            Goal::Below(goal),
        ));
        lines.extend(json_line(
            BENCH,
            &format!("{name}.longest_stall_at_rest_ms"),
            &at_rest,
            Goal::None,
        ));
    }
    lines.extend(json_line(
        BENCH,
        "split_and_merge.failed_writes",
        &[writes.failed as f64],
        Goal::AtMost(0.0),
    ));
    Ok(lines)
}

async fn observe(transfer: impl Future<Output = Result<(), Failure>>) -> Result<Periods, Failure> {
    let start = Instant::now();
    transfer.await?;
    sleep(SETTLING).await;
    let end = Instant::now();
    sleep(end - start).await;
    Ok(Periods {
        transfer: start..end,
        rest: end..Instant::now(),
    })
}
