//! Compares two builds of `pliant-node` under the same requests.
//!
//! Both run at once and take short turns, in alternating order, so that a change in the machine's speed affects both.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use load::clients::Run;
use load::comparison::{cost_line, rate_line};
use load::http::Connection;
use load::{Failure, env_number, loaded_id, text};
use pliantdb_client::{AsyncClient, AsyncRemoteDatabase, Options, StorageConnection};
use pliantdb_testkit::NodeProcess;
use tokio::runtime::Runtime;

use super::clients::{KEYS, Operation, VALUE_BYTES, fill, key_path, run_library};
use super::cluster::{Cluster, Mode};
use super::rounds::{cpu, selection, wait_until_idle};
use super::shards::database::create_over_http;
use crate::http_clients::{Request, run_requests};

pub const BENCH: &str = "regression";
pub const BASELINE: &str = "baseline";
/// The lowest acceptable share of the baseline's rate.
pub const GOAL: f64 = 0.9;

const LAYOUTS: [&str; 4] = ["standalone", "one_leader", "quorum", "sharded"];
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const SHARDS: usize = 8;

#[derive(Clone, Copy)]
enum Workload {
    /// Makes a request from the database's name and a random number.
    Http(fn(&str, u64) -> Request),
    Library(Operation),
}

/// The name, the number of clients and the workload. Reads come first, while both builds have the same data.
const JOBS: [(&str, usize, Workload); 10] = [
    ("key_get", 64, Workload::Http(key_get)),
    ("library_get", 64, Workload::Library(Operation::Get)),
    ("get", 64, Workload::Http(get)),
    ("list", 16, Workload::Http(list)),
    ("key_put", 64, Workload::Http(key_put)),
    ("library_put", 64, Workload::Library(Operation::Put)),
    ("put", 64, Workload::Http(put)),
    ("transaction", 64, Workload::Http(transaction)),
    ("insert_1", 1, Workload::Http(insert)),
    ("insert", 64, Workload::Http(insert)),
];

fn document(random: u64) -> String {
    format!(r#"{{"text":"{}"}}"#, text(random, VALUE_BYTES))
}

fn document_path(database: &str, random: u64) -> String {
    format!("/v1/{database}/items/{}", loaded_id(random % KEYS))
}

fn key_get(database: &str, random: u64) -> Request {
    ("GET", key_path(database, random % KEYS), String::new())
}

fn key_put(database: &str, random: u64) -> Request {
    ("PUT", key_path(database, random % KEYS), document(random))
}

fn get(database: &str, random: u64) -> Request {
    ("GET", document_path(database, random), String::new())
}

fn put(database: &str, random: u64) -> Request {
    ("PUT", document_path(database, random), document(random))
}

fn insert(database: &str, random: u64) -> Request {
    ("POST", format!("/v1/{database}/inserted"), document(random))
}

fn list(database: &str, random: u64) -> Request {
    let path = format!("/v1/{database}/items?limit=100&after={:016x}", random / 2);
    ("GET", path, String::new())
}

fn transaction(database: &str, random: u64) -> Request {
    overwrite(
        database,
        random,
        [random % KEYS, (random % KEYS + 1) % KEYS].into_iter(),
    )
}

fn overwrite(database: &str, seed: u64, numbers: impl Iterator<Item = u64>) -> Request {
    let changes = numbers.map(|number| {
        let (id, body) = (loaded_id(number), document(seed ^ number));
        format!(r#"{{"overwrite":{{"collection":"items","id":"{id}","body":{body}}}}}"#)
    });
    let body = format!("[{}]", changes.collect::<Vec<_>>().join(","));
    ("POST", format!("/v1/{database}/_transaction"), body)
}

enum Servers {
    Standalone(NodeProcess),
    Cluster(Cluster),
}

impl Servers {
    fn nodes(&self) -> Vec<&NodeProcess> {
        match self {
            Self::Standalone(node) => vec![node],
            Self::Cluster(cluster) => cluster.nodes().map(|(_, node)| node).collect(),
        }
    }

    fn pids(&self) -> BTreeSet<u32> {
        self.nodes().iter().map(|node| node.pid()).collect()
    }
}

/// The servers of one build, with their data loaded.
struct Build {
    servers: Servers,
    database: &'static str,
    /// The leader, or all nodes of a sharded database.
    addresses: Vec<SocketAddr>,
    library: AsyncRemoteDatabase,
}

impl Build {
    fn start(runtime: &Runtime, layout: &str, node: &Path, directory: &Path) -> Result<Self, Failure> {
        let servers = match layout {
            "standalone" => Servers::Standalone(NodeProcess::start(node, directory, &[])?),
            "one_leader" => Servers::Cluster(Cluster::bootstrap(node, directory, Mode::OneLeader)?),
            _ => Servers::Cluster(Cluster::bootstrap(node, directory, Mode::Quorum)?),
        };
        let all: Vec<_> = servers.nodes().iter().map(|node| node.address).collect();
        let (database, addresses) = match &servers {
            Servers::Cluster(cluster) if layout == "sharded" => {
                runtime.block_on(create_over_http(all[0], "sharded", SHARDS))?;
                cluster.wait_until_settled()?;
                ("sharded", all)
            }
            Servers::Cluster(cluster) => ("default", vec![cluster.leader_http()?]),
            Servers::Standalone(_) => ("default", all),
        };
        let urls: Vec<_> = servers.nodes().iter().map(|node| node.quic_url()).collect();
        let library = runtime.block_on(async {
            fill(addresses[0], database).await?;
            let mut connection = Connection::open(addresses[0]).await?;
            for first in (0..KEYS).step_by(500) {
                let (method, path, body) = overwrite(database, 0, first..KEYS.min(first + 500));
                connection.send(method, &path, &body).await?;
            }
            let client = AsyncClient::connect(&urls.join(","), Options::default()).await?;
            Ok::<_, Failure>(client.database::<()>(database).await?)
        })?;
        Ok(Self {
            servers,
            database,
            addresses,
            library,
        })
    }

    /// Also returns the servers' CPU microseconds per request.
    async fn measure(
        &self,
        clients: usize,
        workload: Workload,
        round: u64,
        milliseconds: u64,
    ) -> Result<(Run, f64), Failure> {
        let (pids, database) = (self.servers.pids(), self.database);
        let before = cpu(&pids)?;
        let run = match workload {
            Workload::Http(request) => {
                // Each round writes different values.
                let request = move |_, random: u64| request(database, random ^ (round << 32));
                run_requests(&self.addresses, clients, milliseconds, request).await?
            }
            Workload::Library(operation) => {
                run_library(&self.library, clients, milliseconds, operation).await?
            }
        };
        let per_request = (cpu(&pids)? - before) / run.all_operations as f64 * 1e6;
        Ok((run, per_request))
    }
}

/// The number of rounds, and the measured milliseconds of a run.
pub fn rounds() -> Result<(u64, u64), Failure> {
    Ok((
        env_number("REGRESSION_ROUNDS", 8)?.max(1),
        env_number("REGRESSION_MILLISECONDS", 700)?,
    ))
}

/// Prints each job's results when it ends, so that a failure of the baseline does not lose the earlier ones.
pub fn run(runtime: &Runtime, node: &Path, baseline: &Path, directory: &Path) -> Result<(), Failure> {
    let (rounds, milliseconds) = rounds()?;
    let jobs = selection("REGRESSION_JOBS", JOBS.map(|job| job.0.to_owned()).into())?;
    for layout in selection("REGRESSION_LAYOUTS", LAYOUTS.map(str::to_owned).into())? {
        let start = |node, name| {
            Build::start(
                runtime,
                &layout,
                node,
                &directory.join(format!("{layout}-{name}")),
            )
        };
        let builds = [start(node, "current")?, start(baseline, BASELINE)?];
        let pids = builds.iter().flat_map(|build| build.servers.pids()).collect();
        for (job, clients, workload) in JOBS {
            if !jobs.iter().any(|name| name == job) {
                continue;
            }
            let mut runs = [Vec::new(), Vec::new()];
            for round in 0..rounds {
                for index in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
                    wait_until_idle(&pids, IDLE_TIMEOUT)?;
                    runs[index].push(runtime.block_on(builds[index].measure(
                        clients,
                        workload,
                        round,
                        milliseconds,
                    ))?);
                }
            }
            let pairs = |value: fn(&(Run, f64)) -> f64| -> Vec<_> {
                runs[0].iter().map(value).zip(runs[1].iter().map(value)).collect()
            };
            let name = |metric| format!("{layout}.{job}.{metric}");
            let lines = [
                rate_line(
                    BENCH,
                    &name("per_s"),
                    BASELINE,
                    &pairs(|run| run.0.per_second),
                    Some(GOAL),
                ),
                cost_line(BENCH, &name("p99_us"), BASELINE, &pairs(|run| run.0.p99), None),
                cost_line(BENCH, &name("cpu_us"), BASELINE, &pairs(|run| run.1), None),
            ];
            for line in lines.iter().flatten() {
                println!("{line}");
            }
        }
    }
    Ok(())
}
