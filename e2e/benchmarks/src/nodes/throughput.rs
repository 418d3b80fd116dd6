//! Measures write and read throughput.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use load::clients::Run;
use load::comparison::{Sample, Samples};
use load::{Failure, env_number};
use pliantdb_client::AsyncRemoteDatabase;
use pliantdb_testkit::NodeProcess;
use tokio::runtime::Runtime;

use super::Programs;
use super::clients::{Operation, connect_library, fill, run_http, run_library};
use super::cluster::{Cluster, Mode};
use super::etcd::Etcd;
use crate::postgres::{INSERT, Postgres, TABLE};

/// HTTP without TLS, against the leader.
const HTTP: &str = "http";
/// The same, spread over all nodes.
const HTTP_SPREAD: &str = "http_spread";
/// The client library, which uses TLS.
const LIBRARY: &str = "library";
const ETCD: &str = "etcd 3.6";
const ETCD_SPREAD: &str = "etcd 3.6 at all members";
const POSTGRES: &str = "PostgreSQL 15 with a synchronous replica";
const STANDALONE: &str = "pliant-node alone";

#[derive(Clone, Copy)]
struct Job {
    name: &'static str,
    clients: usize,
    operation: Operation,
}

const fn job(name: &'static str, clients: usize, operation: Operation) -> Job {
    Job {
        name,
        clients,
        operation,
    }
}

const PUT_64: Job = job("put_64", 64, Operation::Put);
const PUT_256: Job = job("put_256", 256, Operation::Put);
const GET_64: Job = job("get_64", 64, Operation::Get);

/// The job, the PliantDB contender, the peer, and the target ratios by metric.
type Goal = (
    &'static str,
    &'static str,
    &'static str,
    &'static [(&'static str, f64)],
);

const GOALS: [Goal; 13] = [
    ("put_64", HTTP, ETCD, &[("per_s", 3.0), ("p99_us", 1.0)]),
    ("put_256", HTTP, ETCD, &[("per_s", 3.0), ("p99_us", 1.0)]),
    ("put_64", HTTP, POSTGRES, &[("per_s", 1.5)]),
    ("get_64", HTTP, ETCD, &[("per_s", 3.0)]),
    ("put_64", HTTP_SPREAD, ETCD_SPREAD, &[]),
    ("put_256", HTTP_SPREAD, ETCD_SPREAD, &[]),
    ("put_64", HTTP_SPREAD, POSTGRES, &[]),
    ("get_64", HTTP_SPREAD, ETCD_SPREAD, &[]),
    ("put_64", LIBRARY, ETCD, &[]),
    ("put_256", LIBRARY, ETCD, &[]),
    ("put_64", LIBRARY, POSTGRES, &[]),
    ("get_64", LIBRARY, ETCD, &[]),
    ("put_64", HTTP, STANDALONE, &[("per_s", 0.8)]),
];

/// Compares PliantDB in quorum mode with etcd and with PostgreSQL with a synchronous replica.
pub fn quorum(runtime: &Runtime, programs: &Programs, directory: &Path) -> Result<Vec<String>, Failure> {
    let cluster = Cluster::bootstrap(&programs.node, &directory.join("pliantdb"), Mode::Quorum)?;
    let etcd = Etcd::start(&programs.etcd, &programs.etcd_load, &directory.join("etcd"))?;
    let mut postgres = Postgres::start(directory.join("postgres"), programs.postgres.clone())?;
    postgres.sql(TABLE)?;
    postgres.add_synchronous_replica()?;
    let leader = leader(&cluster)?;
    runtime.block_on(fill(leader))?;
    cluster.wait_until_settled()?;
    let all = [
        Contender::Http(HTTP, &cluster, vec![leader]),
        Contender::Http(HTTP_SPREAD, &cluster, addresses(&cluster)),
        Contender::Library(&cluster, runtime.block_on(connect_library(&cluster.quic()))?),
        Contender::Etcd(ETCD, &etcd, true),
        Contender::Etcd(ETCD_SPREAD, &etcd, false),
        Contender::Postgres(&postgres),
    ];
    run_jobs(runtime, &[PUT_64, PUT_256, GET_64], &all)
}

/// Compares PliantDB in one-leader mode with a standalone node.
pub fn one_leader(runtime: &Runtime, programs: &Programs, directory: &Path) -> Result<Vec<String>, Failure> {
    let cluster = Cluster::bootstrap(&programs.node, &directory.join("pliantdb"), Mode::OneLeader)?;
    let standalone = NodeProcess::start(&programs.node, &directory.join("alone"), &[])?;
    let leader = leader(&cluster)?;
    for address in [leader, standalone.address] {
        runtime.block_on(fill(address))?;
    }
    cluster.wait_until_settled()?;
    let all = [
        Contender::Http(HTTP, &cluster, vec![leader]),
        Contender::Standalone(&standalone),
    ];
    run_jobs(runtime, &[PUT_64], &all)
}

/// The comma-separated values of an environment variable. Empty if it is unset.
fn names(variable: &str) -> Vec<String> {
    let value = std::env::var(variable).unwrap_or_default();
    let names = value.split(',').map(str::trim).filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

fn addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.http().into_iter().map(|(_, address)| address).collect()
}

fn leader(cluster: &Cluster) -> Result<SocketAddr, Failure> {
    let leader = cluster.leader()?;
    let nodes = cluster.http();
    let found = nodes.iter().find(|(index, _)| *index == leader);
    Ok(found.ok_or("the leader is not running")?.1)
}

enum Contender<'c> {
    Http(&'static str, &'c Cluster, Vec<SocketAddr>),
    Library(&'c Cluster, AsyncRemoteDatabase),
    Etcd(&'static str, &'c Etcd, bool),
    Postgres(&'c Postgres),
    Standalone(&'c NodeProcess),
}

impl Contender<'_> {
    fn name(&self) -> &'static str {
        match self {
            Self::Http(name, ..) | Self::Etcd(name, ..) => name,
            Self::Library(..) => LIBRARY,
            Self::Postgres(_) => POSTGRES,
            Self::Standalone(_) => STANDALONE,
        }
    }

    /// The total CPU seconds of each of its servers.
    fn cpu(&self) -> Vec<f64> {
        match self {
            Self::Http(_, cluster, _) | Self::Library(cluster, _) => cluster.cpu(),
            Self::Etcd(_, etcd, _) => etcd.cpu(),
            Self::Standalone(node) => vec![
                load::process::Process::with_pid(node.pid())
                    .cpu()
                    .unwrap_or(f64::NAN),
            ],
            Self::Postgres(_) => Vec::new(),
        }
    }

    /// Runs a job. Returns `None` if this contender does not support it.
    async fn run(&self, job: Job, milliseconds: u64) -> Option<Result<Run, Failure>> {
        let Job {
            clients, operation, ..
        } = job;
        match self {
            Self::Http(_, _, at) => Some(run_http(at, clients, milliseconds, operation).await),
            Self::Library(_, database) => Some(run_library(database, clients, milliseconds, operation).await),
            Self::Standalone(node) => Some(run_http(&[node.address], clients, milliseconds, operation).await),
            Self::Etcd(_, etcd, at_leader) => {
                let name = match operation {
                    Operation::Put => "put",
                    Operation::Get => "get",
                };
                Some(etcd.run(name, clients, milliseconds, *at_leader))
            }
            Self::Postgres(postgres) => {
                (job.name == PUT_64.name).then(|| postgres.bench(INSERT, clients, milliseconds))
            }
        }
    }
}

/// Runs every job on every contender in turn, for several rounds.
fn run_jobs(runtime: &Runtime, jobs: &[Job], contenders: &[Contender<'_>]) -> Result<Vec<String>, Failure> {
    let rounds = env_number("NODES_ROUNDS", 5)?.max(1);
    let milliseconds = env_number("NODES_MILLISECONDS", 3000)?;
    let (job_filter, contender_filter) = (names("NODES_JOBS"), names("NODES_CONTENDERS"));
    let is_selected =
        |names: &[String], name: &str| names.is_empty() || names.iter().any(|selected| selected == name);
    let mut samples = Samples::default();
    for job in jobs.iter().filter(|job| is_selected(&job_filter, job.name)) {
        for round in 0..rounds {
            for contender in contenders {
                if !is_selected(&contender_filter, contender.name()) {
                    continue;
                }
                // Flush the previous contender's dirty pages, so that they do not slow down this one's syncs.
                Command::new("sync").status()?;
                let before = contender.cpu();
                let Some(run) = runtime.block_on(contender.run(*job, milliseconds)) else {
                    continue;
                };
                let run = run.map_err(|error| format!("{}, {}: {error}", job.name, contender.name()))?;
                let used: Vec<f64> = contender
                    .cpu()
                    .iter()
                    .zip(&before)
                    .map(|(after, before)| after - before)
                    .collect();
                let cpu_per_operation = used.iter().sum::<f64>() / run.all_operations as f64 * 1e6;
                let used: Vec<String> = used.iter().map(|seconds| format!("{seconds:.2}")).collect();
                eprintln!(
                    "{}, round {round}, {}: {:.0}/s, p50 {:.0} us, p99 {:.0} us; CPU: {cpu_per_operation:.0} us per \
                     operation, {} s per server",
                    job.name,
                    contender.name(),
                    run.per_second,
                    run.p50,
                    run.p99,
                    used.join(" "),
                );
                let sample = Sample {
                    run,
                    bytes_per_byte: None,
                    syncs_per_1000: None,
                };
                samples.add(job.name, contender.name(), round, sample);
            }
        }
    }
    let goals = GOALS.iter();
    Ok(goals
        .flat_map(|(job, ours, peer, goals)| samples.lines("nodes", job, ours, peer, goals))
        .collect())
}
