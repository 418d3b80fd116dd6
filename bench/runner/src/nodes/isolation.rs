//! Measures a quiet database alone and beside an abuser of another one, on servers with a memory limit.
//!
//! The Go program `isolation-load` drives PliantDB and MongoDB. `e2e/bench isolation` describes its abusers.

use std::path::Path;

use load::comparison::round;
use load::process::Process;
use load::{Failure, env_number};
use pliantdb_testkit::{NodeProcess, serve_command};
use serde::Deserialize;
use serde_json::json;

use super::cgroup::{Cgroup, Limit};
use super::cluster::{Cluster, Mode};
use super::mongodb::MongoDb;
use super::peer::LoadProgram;

/// The only abuser that needs three servers.
const STALLED_FOLLOWERS: &str = "stalled_followers";
const ABUSERS: [&str; 9] = [
    "slow_documents",
    "slow_pages",
    "expanding_string",
    "nested_loop",
    "index_builds",
    STALLED_FOLLOWERS,
    "deleted_jobs",
    "overload",
    "overload_large",
];

#[derive(Default, Deserialize)]
struct Measurement {
    p99_ms: Option<f64>,
    failed: Option<f64>,
}

/// The measurements are missing if a server died before they began.
#[derive(Default, Deserialize)]
struct Outcome {
    alone: Measurement,
    beside: Measurement,
    #[serde(skip)]
    killed: usize,
    #[serde(skip)]
    peak_mib: Option<f64>,
}

/// A metric's name, its inclusive upper bound, and its accessor.
type Metric = (&'static str, Option<f64>, fn(&Outcome) -> Option<f64>);

const METRICS: [Metric; 7] = [
    ("alone_failed", Some(0.0), |outcome| outcome.alone.failed),
    ("alone_p99_ms", None, |outcome| outcome.alone.p99_ms),
    ("failed", Some(0.0), |outcome| outcome.beside.failed),
    ("p99_ms", None, |outcome| outcome.beside.p99_ms),
    ("p99_factor", Some(3.0), |outcome| {
        Some(outcome.beside.p99_ms? / outcome.alone.p99_ms?)
    }),
    ("killed", Some(0.0), |outcome| Some(outcome.killed as f64)),
    ("peak_memory_mib", None, |outcome| outcome.peak_mib),
];

struct Trial<'a> {
    abuser: &'a str,
    go_programs: &'a Path,
    directory: &'a Path,
    memory_limit: u64,
}

pub fn run(node: &Path, go_programs: &Path, mongod: Option<&Path>, directory: &Path) -> Result<(), Failure> {
    let selected = std::env::var("ISOLATION_ABUSERS").unwrap_or_else(|_| ABUSERS.join(" "));
    if let Some(unknown) = selected.split_whitespace().find(|name| !ABUSERS.contains(name)) {
        return Err(format!(
            "ISOLATION_ABUSERS contains '{unknown}': use {}",
            ABUSERS.join(", ")
        )
        .into());
    }
    for abuser in selected.split_whitespace() {
        let data = tempfile::tempdir_in(directory)?;
        let trial = Trial {
            abuser,
            go_programs,
            directory: data.path(),
            memory_limit: env_number("ISOLATION_MEMORY_MIB", 512)? << 20,
        };
        let ours = trial.pliantdb(node)?;
        let peer = mongod.map(|mongod| trial.mongodb(mongod)).transpose()?;
        for (name, goal, value) in METRICS {
            let line = json!({
                "bench": "isolation", "metric": format!("{abuser}_{name}"), "pliantdb": value(&ours).map(round),
                "peer": peer.as_ref().and_then(value).map(round), "peer_name": mongod.map(|_| "mongodb"), "ratio": null,
                "goal": goal, "met": goal.map(|goal| value(&ours).is_some_and(|value| value <= goal)),
            });
            println!("{line}");
        }
    }
    Ok(())
}

impl Trial<'_> {
    fn pliantdb(&self, program: &Path) -> Result<Outcome, Failure> {
        let directory = self.directory.join("pliantdb");
        let member = |node: &NodeProcess| (node.address.to_string(), node.pid());
        let limit = Limit::MemoryBytes(self.memory_limit);
        if self.abuser == STALLED_FOLLOWERS {
            let cluster = Cluster::with_limit(program, &directory, Mode::Quorum, Some(limit))?;
            let members: Vec<_> = cluster.nodes().map(|(_, node)| member(node)).collect();
            return self.measure(&format!("http://{}", cluster.leader_http()?), &members);
        }
        let cgroup = Cgroup::create(limit)?;
        let any_port = || ([127, 0, 0, 1], 0).into();
        let mut node =
            NodeProcess::launch(serve_command(cgroup.command(program), &directory, &[], any_port))?;
        node.wait_for_listeners()?;
        self.measure(&format!("http://{}", node.address), &[member(&node)])
    }

    fn mongodb(&self, mongod: &Path) -> Result<Outcome, Failure> {
        let (directory, is_replicated) = (self.directory.join("mongodb"), self.abuser == STALLED_FOLLOWERS);
        let (name, count) = if is_replicated { ("bench", 3) } else { ("", 1) };
        let servers = MongoDb::with_memory_limit(mongod, &directory, (name, count), self.memory_limit)?;
        if is_replicated {
            LoadProgram::new(self.go_programs.join("document-load"), &["-url", &servers.url()])
                .run("initiate", &[])?;
        }
        self.measure(&servers.url(), &servers.members())
    }

    /// `members` are the address and the process id of each server.
    fn measure(&self, url: &str, members: &[(String, u32)]) -> Result<Outcome, Failure> {
        eprintln!("isolation: {} on {url}", self.abuser);
        let list = Vec::from_iter(members.iter().map(|(address, pid)| format!("{address}={pid}"))).join(",");
        let seconds = env_number("ISOLATION_SECONDS", 20)?.to_string();
        let documents = env_number("ISOLATION_DOCUMENTS", 200_000)?.to_string();
        let program = LoadProgram::new(
            self.go_programs.join("isolation-load"),
            &["-url", url, "-members", &list],
        );
        let output = program.run_with_log(self.abuser, &["-seconds", &seconds, "-documents", &documents]);
        // A zombie has no resident set.
        let peaks = members
            .iter()
            .filter_map(|(_, pid)| Process::with_pid(*pid).peak().ok());
        let peaks: Vec<_> = peaks.collect();
        let killed = members.len() - peaks.len();
        Ok(Outcome {
            killed,
            peak_mib: peaks
                .into_iter()
                .max()
                .filter(|_| killed == 0)
                .map(|bytes| (bytes >> 20) as f64),
            ..match output {
                Err(_) if killed > 0 => Outcome::default(),
                output => serde_json::from_str(&output?)?,
            }
        })
    }
}
