//! Measures key-value write and read throughput.

use std::net::SocketAddr;
use std::path::Path;

use load::Failure;
use load::clients::Run;
use load::metric::{Goal, json_line};
use pliantdb_testkit::NodeProcess;
use tokio::runtime::Runtime;

use super::clients::{Operation, connect_library, fill, run_http, run_library};
use super::cluster::{Cluster, Mode};
use super::etcd::Etcd;
use super::metrics::elections;
use super::profile::Role;
use super::rounds::{
    Comparison, Contender, ETCD, HTTP, HTTP_SPREAD, Job, LIBRARY, POSTGRES, STANDALONE, Servers, Settings,
    run_jobs,
};
use crate::postgres::{INSERT, Postgres, TABLE};

const PUT_64: Job = Job::new("put_64", 64, Operation::Put);
const PUT_256: Job = Job::new("put_256", 256, Operation::Put);
const GET_64: Job = Job::new("get_64", 64, Operation::Get);
pub const QUORUM_JOBS: &[Job] = &[PUT_64, PUT_256, GET_64];
/// The same load as [`PUT_64`]. The name keeps its metrics apart from those of quorum mode.
pub const ONE_LEADER_PUT_64: Job = Job::new("one_leader_put_64", 64, Operation::Put);

const QUORUM_COMPARISONS: &[Comparison] = &[
    (PUT_64, HTTP, ETCD, &[("per_s", 2.5), ("p99_us", 1.0)]),
    (PUT_256, HTTP, ETCD, &[("per_s", 2.5), ("p99_us", 1.0)]),
    (GET_64, HTTP, ETCD, &[("per_s", 3.0)]),
    (PUT_64, HTTP, POSTGRES, &[("per_s", 1.5)]),
    (PUT_64, HTTP_SPREAD, HTTP, &[("per_s", 0.9)]),
    (PUT_64, LIBRARY, ETCD, &[]),
    (GET_64, LIBRARY, ETCD, &[]),
];

/// The target for the leader's CPU per write in one-leader mode, as a multiple of a standalone node's.
const LEADER_CPU_GOAL: Goal = Goal::AtMost(1.25);

/// Compares PliantDB in quorum mode with etcd and with PostgreSQL with a synchronous replica. Also counts PliantDB's
/// elections from the first run to the last.
pub fn quorum(
    runtime: &Runtime,
    node: &Path,
    go_programs: &Path,
    postgres_programs: &Path,
    directory: &Path,
) -> Result<Vec<String>, Failure> {
    let settings = Settings::from_env()?;
    let milliseconds = settings.milliseconds;
    let etcd = settings
        .selects(ETCD, QUORUM_JOBS)
        .then(|| Etcd::start(go_programs, &directory.join("etcd")))
        .transpose()?;
    let postgres = settings
        .selects(POSTGRES, &[PUT_64])
        .then(|| start_postgres(postgres_programs, directory))
        .transpose()?;
    let cluster = start_cluster(runtime, node, directory, Mode::Quorum)?;
    let all_nodes: Vec<SocketAddr> = cluster.nodes().map(|(_, node)| node.address).collect();
    let library = runtime.block_on(connect_library(&cluster.quic()))?;
    let mut contenders = vec![
        Contender::new(HTTP, QUORUM_JOBS, Servers::Cluster(&cluster), |job| {
            http(runtime, &[cluster.leader_http()?], job, milliseconds)
        }),
        Contender::new(HTTP_SPREAD, &[PUT_64], Servers::Cluster(&cluster), |job| {
            http(runtime, &all_nodes, job, milliseconds)
        }),
        Contender::new(LIBRARY, &[PUT_64, GET_64], Servers::Cluster(&cluster), |job| {
            runtime.block_on(run_library(&library, job.clients, milliseconds, job.operation))
        }),
    ];
    if let Some(etcd) = &etcd {
        let run = |job| etcd.run(job, milliseconds);
        contenders.push(Contender::new(ETCD, QUORUM_JOBS, Servers::Peer(etcd.pids()), run));
    }
    if let Some(postgres) = &postgres {
        let run = |job: Job| postgres.bench(INSERT, job.clients, milliseconds);
        contenders.push(Contender::new(
            POSTGRES,
            &[PUT_64],
            Servers::Peer(postgres.pids()?),
            run,
        ));
    }
    let elections_before = runtime.block_on(elections(&cluster))?;
    let mut lines = run_jobs(runtime, &settings, QUORUM_JOBS, &contenders)?.lines(QUORUM_COMPARISONS);
    if !lines.is_empty() {
        // An election that the last run caused counts only when it has a winner.
        cluster.wait_until_settled()?;
        let count = runtime.block_on(elections(&cluster))? - elections_before;
        if count > 0.0 {
            // The logs say when the elections happened, and in which groups.
            for (index, node) in cluster.nodes() {
                eprintln!("the log of db-{}:\n{}", index + 1, node.log());
            }
        }
        lines.extend(json_line(
            "nodes",
            "elections_under_load",
            &[count],
            Goal::AtMost(0.0),
        ));
    }
    Ok(lines)
}

/// Compares PliantDB in one-leader mode with a standalone node. The rates have no goal, because the cluster's followers
/// share the leader's cores.
pub fn one_leader(runtime: &Runtime, node: &Path, directory: &Path) -> Result<Vec<String>, Failure> {
    let settings = Settings::from_env()?;
    let milliseconds = settings.milliseconds;
    let cluster = start_cluster(runtime, node, directory, Mode::OneLeader)?;
    let standalone = settings
        .selects(STANDALONE, &[ONE_LEADER_PUT_64])
        .then(|| NodeProcess::start(node, &directory.join("standalone"), &[]))
        .transpose()?;
    let mut contenders = vec![Contender::new(
        HTTP,
        &[ONE_LEADER_PUT_64],
        Servers::Cluster(&cluster),
        |job| http(runtime, &[cluster.leader_http()?], job, milliseconds),
    )];
    if let Some(node) = &standalone {
        runtime.block_on(fill(node.address, "default"))?;
        let run = |job| http(runtime, &[node.address], job, milliseconds);
        contenders.push(Contender::new(
            STANDALONE,
            &[ONE_LEADER_PUT_64],
            Servers::Standalone(node),
            run,
        ));
    }
    let results = run_jobs(runtime, &settings, &[ONE_LEADER_PUT_64], &contenders)?;
    let ratios: Vec<f64> = std::iter::zip(
        results.profiles(ONE_LEADER_PUT_64, HTTP),
        results.profiles(ONE_LEADER_PUT_64, STANDALONE),
    )
    .map(|(cluster, standalone)| cluster.cpu(Role::Leader) / standalone.cpu(Role::Standalone))
    .collect();
    let mut lines = results.lines(&[(ONE_LEADER_PUT_64, HTTP, STANDALONE, &[])]);
    lines.extend(json_line(
        "nodes",
        "leader_cpu_over_standalone",
        &ratios,
        LEADER_CPU_GOAL,
    ));
    Ok(lines)
}

/// Bootstraps a cluster and sets every key once.
fn start_cluster(runtime: &Runtime, node: &Path, directory: &Path, mode: Mode) -> Result<Cluster, Failure> {
    let cluster = Cluster::bootstrap(node, &directory.join("pliantdb"), mode)?;
    runtime.block_on(fill(cluster.leader_http()?, "default"))?;
    cluster.wait_until_settled()?;
    Ok(cluster)
}

fn start_postgres(programs: &Path, directory: &Path) -> Result<Postgres, Failure> {
    let mut postgres = Postgres::start(directory.join("postgres"), programs.to_owned())?;
    postgres.sql(TABLE)?;
    postgres.add_synchronous_replica()?;
    Ok(postgres)
}

fn http(runtime: &Runtime, addresses: &[SocketAddr], job: Job, milliseconds: u64) -> Result<Run, Failure> {
    runtime.block_on(run_http(addresses, job.clients, milliseconds, job.operation))
}
