//! The write rate of a saturated quorum of three nodes, without and with a scrub.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use load::comparison::{rate_line, round};
use load::{Failure, env_number};
use pliantdb_testkit::cluster::Mode;
use serde_json::json;
use tokio::runtime::Runtime;

use super::admin::Admin;
use super::cgroup::Limit;
use super::cluster::Cluster;
use super::foreground::Workload;
use super::peer::LoadProgram;
use super::rounds::wait_until_idle;
use super::shards::database::create_over_http;

const DATABASE: &str = "bench";
const CLIENTS: usize = 64;
const MEMORY_LIMIT: Limit = Limit::MemoryBytes(512 << 20);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The least ratio of the rate during a scrub to that without one.
const GOAL: f64 = 0.9;

pub fn run(
    runtime: &Runtime,
    node: &Path,
    go_programs: &Path,
    directory: &Path,
) -> Result<Vec<String>, Failure> {
    let cluster = Cluster::with_limit(node, directory, Mode::Quorum, Some(MEMORY_LIMIT))?;
    runtime.block_on(create_over_http(cluster.leader_http()?, DATABASE, 1))?;
    let url = format!("http://{}/v1/{DATABASE}", cluster.leader_http()?);
    let mib = env_number("SCRUB_MIB", 2048)?;
    let workload = Workload {
        go_programs,
        mib,
        writes_per_second: 0,
    };
    workload.fill(&url)?;
    let pids: BTreeSet<u32> = cluster.nodes().map(|(_, node)| node.pid()).collect();
    let (admin, client) = (
        Admin::new(cluster.admin()?),
        LoadProgram::new(go_programs.join("document-load"), &["-url", &url]),
    );
    let milliseconds = env_number("SCRUB_SECONDS", 15)? * 1000;
    let rate = || {
        client
            .measure("insert", CLIENTS, milliseconds)
            .map(|run| run.per_second)
    };
    let settle = || {
        wait_until_idle(&pids, SETTLE_TIMEOUT)?;
        Command::new("sync").status().map_err(Failure::from)
    };
    let (mut rounds, mut seconds) = (Vec::new(), 0.0);
    for _ in 0..env_number("SCRUB_ROUNDS", 3)? {
        settle()?;
        let without = rate()?;
        settle()?;
        runtime.block_on(admin.start_scrub())?;
        let started = Instant::now();
        let with = rate()?;
        if !runtime.block_on(admin.is_scrubbing())? {
            return Err("the scrub ended before the writes; raise SCRUB_MIB, or lower SCRUB_SECONDS".into());
        }
        runtime.block_on(admin.await_scrub())?;
        seconds = started.elapsed().as_secs_f64();
        eprintln!(
            "{without:.0} inserts/s without a scrub, and {with:.0} with one, which took {seconds:.0} s"
        );
        rounds.push((with, without));
    }
    cluster.check_alive()?;
    let rates = rate_line(
        "isolation",
        "inserts_per_s_during_scrub",
        "without a scrub",
        &rounds,
        Some(GOAL),
    );
    let duration = json!({"bench": "isolation", "metric": "scrub_s", "pliantdb": round(seconds), "mib": mib});
    Ok(rates.into_iter().chain([duration.to_string()]).collect())
}
