//! Runs throughput jobs on each contender in turn, for several rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, Instant};

use load::clients::Run;
use load::comparison::{Sample, Samples};
use load::process::Process;
use load::{Failure, env_number};
use pliantdb_testkit::NodeProcess;
use tokio::runtime::Runtime;

use super::clients::Operation;
use super::cluster::Cluster;
use super::profile::{self, Profile, Role, Usage};
use super::{documents, throughput};

/// HTTP without TLS, against the leader.
pub const HTTP: &str = "http";
/// The same, spread over all nodes.
pub const HTTP_SPREAD: &str = "http_spread";
/// The client library, which uses TLS.
pub const LIBRARY: &str = "library";
pub const STANDALONE: &str = "standalone";
pub const ETCD: &str = "etcd 3.6";
pub const POSTGRES: &str = "PostgreSQL 15 with a synchronous replica";
pub const MONGODB: &str = "MongoDB 8.3 replica set";
const CONTENDERS: [&str; 7] = [HTTP, HTTP_SPREAD, LIBRARY, STANDALONE, ETCD, POSTGRES, MONGODB];

/// The servers are idle when together they use less than this many cores during one interval.
const IDLE_CORES: f64 = 0.1;
/// The heartbeats of a larger cluster take more.
const IDLE_CORES_PER_PROCESS: f64 = 0.025;
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub struct Job {
    pub name: &'static str,
    pub clients: usize,
    pub operation: Operation,
}

impl Job {
    pub const fn new(name: &'static str, clients: usize, operation: Operation) -> Self {
        Self {
            name,
            clients,
            operation,
        }
    }
}

/// The job, the PliantDB contender, the contender that it is compared with, and the target ratios by metric.
pub type Comparison = (Job, &'static str, &'static str, &'static [(&'static str, f64)]);

pub struct Settings {
    rounds: u64,
    /// The measured duration of a run.
    pub milliseconds: u64,
    jobs: Vec<String>,
    contenders: Vec<String>,
}

impl Settings {
    pub fn from_env() -> Result<Self, Failure> {
        let jobs = [
            throughput::QUORUM_JOBS,
            &[throughput::ONE_LEADER_PUT_64],
            documents::JOBS,
        ]
        .concat();
        Ok(Self {
            rounds: env_number("NODES_ROUNDS", 3)?.max(1),
            milliseconds: env_number("NODES_MILLISECONDS", 10_000)?,
            jobs: selection("NODES_JOBS", jobs.iter().map(|job| job.name.to_owned()).collect())?,
            contenders: selection("NODES_CONTENDERS", CONTENDERS.map(short_name).into())?,
        })
    }

    /// Whether the filters select this contender and at least one of these jobs.
    pub fn selects(&self, contender: &str, jobs: &[Job]) -> bool {
        let is_selected = |job: &Job| self.jobs.iter().any(|name| name == job.name);
        self.contenders.contains(&short_name(contender)) && jobs.iter().any(is_selected)
    }
}

/// A contender's name in `NODES_CONTENDERS`.
fn short_name(contender: &str) -> String {
    contender.split(' ').next().unwrap_or_default().to_lowercase()
}

/// The comma-separated names in an environment variable, or all `known` names if it has none.
pub fn selection(variable: &str, known: Vec<String>) -> Result<Vec<String>, Failure> {
    let value = std::env::var(variable).unwrap_or_default();
    let names = value.split(',').map(str::trim).filter(|name| !name.is_empty());
    let names: Vec<String> = names.map(str::to_owned).collect();
    if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
        return Err(format!("{variable} contains '{unknown}': use {}", known.join(", ")).into());
    }
    Ok(if names.is_empty() { known } else { names })
}

pub enum Servers<'s> {
    Cluster(&'s Cluster),
    Standalone(&'s NodeProcess),
    /// The process IDs of a peer, which is not profiled.
    Peer(Vec<u32>),
}

impl Servers<'_> {
    fn pids(&self) -> BTreeSet<u32> {
        match self {
            Self::Cluster(cluster) => cluster.nodes().map(|(_, node)| node.pid()).collect(),
            Self::Standalone(node) => [node.pid()].into(),
            Self::Peer(pids) => pids.iter().copied().collect(),
        }
    }

    fn nodes(&self) -> Result<Vec<(Role, &NodeProcess)>, Failure> {
        Ok(match self {
            Self::Cluster(cluster) => {
                let leader = cluster.leader()?;
                let role = |index| {
                    if index == leader {
                        Role::Leader
                    } else {
                        Role::Followers
                    }
                };
                cluster.nodes().map(|(index, node)| (role(index), node)).collect()
            }
            Self::Standalone(node) => vec![(Role::Standalone, *node)],
            Self::Peer(_) => Vec::new(),
        })
    }
}

pub struct Contender<'c> {
    name: &'static str,
    jobs: &'static [Job],
    servers: Servers<'c>,
    run: Box<dyn Fn(Job) -> Result<Run, Failure> + 'c>,
}

impl<'c> Contender<'c> {
    pub fn new(
        name: &'static str,
        jobs: &'static [Job],
        servers: Servers<'c>,
        run: impl Fn(Job) -> Result<Run, Failure> + 'c,
    ) -> Self {
        Self {
            name,
            jobs,
            servers,
            run: Box::new(run),
        }
    }

    /// Runs a job once and prints the outcome. `all_pids` are the servers of all contenders.
    fn measure(
        &self,
        runtime: &Runtime,
        job: Job,
        round: u64,
        all_pids: &BTreeSet<u32>,
    ) -> Result<(Run, Option<Profile>), Failure> {
        let own_pids = self.servers.pids();
        let other_pids = all_pids - &own_pids;
        let mut nodes = Vec::new();
        for (role, node) in self.servers.nodes()? {
            nodes.push((role, node, runtime.block_on(Usage::read(node))?));
        }
        let (began, own_before, others_before) = (Instant::now(), cpu(&own_pids)?, cpu(&other_pids)?);
        let run = (self.run)(job)?;
        let own_cpu = (cpu(&own_pids)? - own_before) / run.all_operations as f64 * 1e6;
        let other_cores = (cpu(&other_pids)? - others_before) / began.elapsed().as_secs_f64();
        let mut profile = Profile::default();
        for (role, node, before) in &nodes {
            let after = runtime.block_on(Usage::read(node))?;
            profile.add(*role, before, &after, run.all_operations);
        }
        eprintln!(
            "{}, round {round}, {}: {:.0}/s, p50 {:.0} us, p99 {:.0} us; server CPU {own_cpu:.0} us per operation; \
             idle servers used {other_cores:.2} cores",
            job.name, self.name, run.per_second, run.p50, run.p99,
        );
        Ok((run, (!nodes.is_empty()).then_some(profile)))
    }
}

#[derive(Default)]
pub struct Results {
    samples: Samples,
    /// The profile of each round, by job and contender.
    profiles: BTreeMap<(&'static str, &'static str), Vec<Profile>>,
}

impl Results {
    pub fn profiles(&self, job: Job, contender: &'static str) -> &[Profile] {
        self.profiles
            .get(&(job.name, contender))
            .map_or(&[], Vec::as_slice)
    }

    /// Formats the profiles and the comparisons as JSON lines, and prints the profiles' tables to stderr.
    pub fn lines(&self, comparisons: &[Comparison]) -> Vec<String> {
        let mut lines = Vec::new();
        for ((job, contender), rounds) in &self.profiles {
            lines.extend(profile::report(&format!("{job}_{contender}"), rounds));
        }
        for (job, ours, peer, goals) in comparisons {
            lines.extend(self.samples.lines("nodes", job.name, ours, peer, goals));
        }
        lines
    }
}

pub fn run_jobs(
    runtime: &Runtime,
    settings: &Settings,
    jobs: &[Job],
    contenders: &[Contender<'_>],
) -> Result<Results, Failure> {
    let pids = contenders
        .iter()
        .flat_map(|contender| contender.servers.pids())
        .collect();
    let mut results = Results::default();
    for &job in jobs {
        let takes_part = |contender: &&Contender<'_>| {
            contender.jobs.iter().any(|own| own.name == job.name) && settings.selects(contender.name, &[job])
        };
        for round in 0..settings.rounds {
            for contender in contenders.iter().filter(takes_part) {
                wait_until_idle(&pids, IDLE_TIMEOUT)?;
                // Flush the previous contender's dirty pages, so that they do not slow down this one's syncs.
                Command::new("sync").status()?;
                let (run, profile) = contender
                    .measure(runtime, job, round, &pids)
                    .map_err(|error| format!("{}, {}: {error}", job.name, contender.name))?;
                let sample = Sample {
                    run,
                    bytes_per_byte: None,
                    syncs_per_1000: None,
                };
                results.samples.add(job.name, contender.name, round, sample);
                if let Some(profile) = profile {
                    results
                        .profiles
                        .entry((job.name, contender.name))
                        .or_default()
                        .push(profile);
                }
            }
        }
    }
    Ok(results)
}

/// Waits for the compactions, checkpoints and replication that the previous run left behind.
pub fn wait_until_idle(pids: &BTreeSet<u32>, timeout: Duration) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let before = cpu(pids)?;
        std::thread::sleep(IDLE_INTERVAL);
        let cores = (cpu(pids)? - before) / IDLE_INTERVAL.as_secs_f64();
        if cores < IDLE_CORES.max(IDLE_CORES_PER_PROCESS * pids.len() as f64) {
            return Ok(());
        }
        if began.elapsed() > timeout {
            eprintln!(
                "the servers still use {cores:.2} cores after {timeout:?}; starting the next run anyway"
            );
            return Ok(());
        }
    }
}

/// The total CPU seconds of these processes and their children.
pub fn cpu(pids: &BTreeSet<u32>) -> Result<f64, Failure> {
    pids.iter().try_fold(0.0, |sum, pid| {
        Ok(sum + Process::with_pid(*pid).cpu_with_children()?)
    })
}
