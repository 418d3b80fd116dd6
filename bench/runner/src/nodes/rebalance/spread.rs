//! Loads three nodes, then spreads the database to six under a steady write load.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use load::metric::Goal::{self, AtMost, Below};
use load::metric::json_line;
use load::{Failure, env_number};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use super::dataset::Dataset;
use super::import::{check_count, import, peak_rss_mib};
use super::{BENCH, MIB, error_percent, host, positive, progress};
use crate::nodes::admin::Admin;
use crate::nodes::cgroup::Limit;
use crate::nodes::cluster::{Cluster, Mode};
use crate::nodes::open_loop::Writers;
use crate::nodes::profile::{Profile, Role, Usage};

const SOURCES: usize = 3;
/// The writes alone may keep compaction busy.
const MAX_WARM_UPS: usize = 12;
/// How long the sources have to free their disk space.
const CLEANUP: Duration = Duration::from_secs(10);

struct Config {
    bytes: u64,
    writes_per_second: u64,
    rest: Duration,
    bandwidth: Option<u64>,
    memory_limit: Option<u64>,
    delay_ms: Option<u64>,
}

type Figure = (&'static str, f64, Goal);

pub fn run(runtime: &Runtime, node: &Path, directory: &Path) -> Result<Vec<String>, Failure> {
    let optional = |variable, unit| env_number(variable, 0).map(|value| (value > 0).then_some(value * unit));
    let config = Config {
        bytes: positive("REBALANCE_MIB", 2048)? * MIB,
        writes_per_second: positive("REBALANCE_WRITES", 500)?,
        rest: Duration::from_secs(positive("REBALANCE_REST_SECONDS", 30)?),
        bandwidth: optional("REBALANCE_BANDWIDTH_MIB", MIB)?,
        memory_limit: optional("REBALANCE_MEMORY_MIB", MIB)?,
        delay_ms: optional("REBALANCE_DELAY_MS", 1)?,
    };
    // Up to four and a half compressed copies, and their compactions.
    host::check_free_space(directory, config.bytes, 4)?;
    if config.delay_ms.is_some() {
        host::set_round_trip(0)?;
    }
    let mut cluster = Cluster::with_limit(
        node,
        &directory.join("pliantdb"),
        Mode::Quorum,
        config.memory_limit.map(Limit::MemoryBytes),
    )?;
    let outcome = runtime.block_on(load_and_spread(
        &config,
        &mut cluster,
        node,
        &directory.join("orders.jsonl"),
    ));
    // A dead node explains any other error.
    cluster.check_alive()?;
    let line = |(name, value, goal): Figure| json_line(BENCH, &format!("spread.{name}"), &[value], goal);
    Ok(outcome?.into_iter().filter_map(line).collect())
}

async fn load_and_spread(
    config: &Config,
    cluster: &mut Cluster,
    program: &Path,
    file: &Path,
) -> Result<Vec<Figure>, Failure> {
    let admin = Admin::new(cluster.admin()?);
    admin.require_permits(config.bandwidth).await?;
    let dataset = Arc::new(Dataset::new(config.bytes));
    dataset.write(file)?;
    import(cluster, program, file)?;
    std::fs::remove_file(file)?;
    config.delay_ms.map(host::set_round_trip).transpose()?;

    let mut figures = spread(config, cluster, &admin, Arc::clone(&dataset)).await?;
    figures.push(("peak_rss_mib", peak_rss_mib(cluster)?, Goal::None));
    check_count(cluster, &dataset).await?;
    Ok(figures)
}

async fn spread(
    config: &Config,
    cluster: &mut Cluster,
    admin: &Admin,
    dataset: Arc<Dataset>,
) -> Result<Vec<Figure>, Failure> {
    let sources = cluster.data_directories();
    let addresses: Vec<_> = cluster.http().into_iter().map(|(_, address)| address).collect();
    let request = Arc::new(move |random| dataset.overwrite(random));
    let writers = Writers::with_request(&addresses, config.writes_per_second, request);
    eprintln!("rebalance: adding three nodes");
    for _ in 0..SOURCES {
        cluster.add_node()?;
    }
    let pids: Vec<_> = cluster.nodes().map(|(_, node)| node.pid()).collect();
    eprintln!("rebalance: warming up, PIDs {pids:?}");
    // Size scans and the compactions from loading must not count as usage at rest.
    progress::announcement(cluster, admin).await?;
    for _ in 0..MAX_WARM_UPS {
        let before = Usage::compaction_seconds(cluster).await?;
        let period = progress::rest(cluster, admin, &writers, config.rest / 2).await?;
        if Usage::compaction_seconds(cluster).await? - before < 0.1 * seconds(&period) {
            break;
        }
    }

    eprintln!("rebalance: measuring at rest");
    let before = Usage::read_all(cluster).await?;
    let rest = progress::rest(cluster, admin, &writers, config.rest).await?;
    let rest_usage = before..Usage::read_all(cluster).await?;
    let disk_before = host::disk_use(&sources)?;

    let announced = progress::announcement(cluster, admin).await?;
    let before = Usage::read_all(cluster).await?;
    let moved = progress::balance(cluster, admin, &writers).await?;

    eprintln!("rebalance: balanced; waiting for the cleanup");
    progress::rest(cluster, admin, &writers, CLEANUP).await?;
    // The costs include the compactions that the nodes have deferred.
    let usage = before..Usage::read_all(cluster).await?;
    let disk_after = host::disk_use(&sources)?;
    eprintln!("disk use by source: {disk_before:?} MiB before, {disk_after:?} MiB after");
    let disk_ratio = disk_after.iter().sum::<u64>() as f64 / disk_before.iter().sum::<u64>() as f64;
    let writes = writers.stop().await?;

    let p99 = |period| {
        writes
            .p99_ms(period)
            .ok_or("no write succeeded in a measured period")
    };
    let (at_rest, during_move) = (p99(&rest)?, p99(&moved.period)?);
    let (mib, duration) = (moved.bytes as f64 / MIB as f64, seconds(&moved.period));
    let cpu = extra_cpu_per_gib(
        &usage,
        &rest_usage,
        (duration + CLEANUP.as_secs_f64()) / seconds(&rest),
        mib / 1024.0,
    );
    let by_targets = |nodes: &[Usage]| nodes[SOURCES..].iter().map(|node| node.disk_bytes).sum::<u64>();
    let written = (by_targets(&usage.end) - by_targets(&usage.start)) as f64 / moved.bytes as f64;
    let (error, midway_error) = (error_percent(duration, announced), moved.midway_error_percent);
    Ok(vec![
        ("moved_mib", mib, Goal::None),
        ("duration_s", duration, Goal::None),
        ("moved_mib_per_s", mib / duration, Goal::None),
        ("announced_s", announced, Goal::None),
        ("announced_error_percent", error, AtMost(30.0)),
        ("midway_error_percent", midway_error, AtMost(30.0)),
        ("p99_at_rest_ms", at_rest, Goal::None),
        ("p99_during_move_ms", during_move, Goal::None),
        ("p99_factor", during_move / at_rest, Below(2.0)),
        ("failed_writes", writes.failed as f64, AtMost(0.0)),
        ("cpu_s_per_gib", cpu, Goal::None),
        ("targets_written_per_byte", written, AtMost(1.5)),
        ("sources_disk_after_over_before", disk_ratio, Goal::None),
    ])
}

/// Prints and returns the CPU seconds beyond the rate at rest. The move took `rest_periods` times as long as the rest.
fn extra_cpu_per_gib(
    moving: &Range<Vec<Usage>>,
    rest: &Range<Vec<Usage>>,
    rest_periods: f64,
    gib: f64,
) -> f64 {
    let mut profile = Profile::default();
    for (usage, weight) in [(moving, 1.0), (rest, -rest_periods)] {
        for (index, (before, after)) in usage.start.iter().zip(&usage.end).enumerate() {
            let role = if index < SOURCES {
                Role::Sources
            } else {
                Role::Targets
            };
            profile.add_weighted(role, before, after, weight / gib);
        }
    }
    profile.print_cpu_seconds("Extra CPU s per GiB moved", [Role::Sources, Role::Targets]);
    (profile.cpu(Role::Sources) + profile.cpu(Role::Targets)) / 1e6
}

fn seconds(period: &Range<Instant>) -> f64 {
    (period.end - period.start).as_secs_f64()
}
