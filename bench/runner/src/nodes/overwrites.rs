//! The rate at which a quorum of three nodes overwrites random documents, most of which are not cached, in two builds.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use load::comparison::rate_line;
use load::{Failure, env_number};
use tokio::runtime::Runtime;

use super::cgroup::Limit;
use super::cluster::Cluster;
use super::foreground::Workload;
use super::rounds::wait_until_idle;
use super::shards::setup;

const CLIENTS: usize = 64;
const MEMORY_LIMIT: Limit = Limit::MemoryBytes(512 << 20);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
const GOAL: f64 = 5.0;

pub fn run(
    runtime: &Runtime,
    [node, baseline]: [&Path; 2],
    go_programs: &Path,
    directory: &Path,
) -> Result<Vec<String>, Failure> {
    let workload = Workload {
        go_programs,
        mib: env_number("OVERWRITES_MIB", 900)?,
        writes_per_second: 0,
    };
    let url = |cluster: &Cluster| Ok::<_, Failure>(format!("http://{}", cluster.leader_http()?));
    let start = |program, name: &str| {
        let cluster = setup::cluster(
            runtime,
            program,
            &directory.join(name),
            setup::REPLICAS,
            Some(MEMORY_LIMIT),
        )?;
        workload.fill(&url(&cluster)?)?;
        Ok::<_, Failure>(cluster)
    };
    let (ours, theirs) = (start(node, "node")?, start(baseline, "baseline")?);
    let pids: BTreeSet<u32> = ours
        .nodes()
        .chain(theirs.nodes())
        .map(|(_, node)| node.pid())
        .collect();
    let milliseconds = env_number("OVERWRITES_SECONDS", 10)? * 1000;
    let rate = |cluster: &Cluster| {
        wait_until_idle(&pids, SETTLE_TIMEOUT)?;
        let run = workload
            .client(&url(cluster)?)
            .measure("replace", CLIENTS, milliseconds)?;
        cluster.check_alive().map(|()| run.per_second)
    };
    let rounds = (0..env_number("OVERWRITES_ROUNDS", 3)?).map(|_| Ok((rate(&ours)?, rate(&theirs)?)));
    let rounds = rounds.collect::<Result<Vec<_>, Failure>>()?;
    Ok(Vec::from_iter(rate_line(
        "overwrites",
        "uncached_per_s",
        "the baseline",
        &rounds,
        Some(GOAL),
    )))
}
