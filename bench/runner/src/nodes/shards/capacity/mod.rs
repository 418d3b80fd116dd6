//! Measures how much more load a larger cluster serves than three nodes, when every node has the same CPU quota.
//!
//! Each contender runs at the same moment as a baseline of three nodes with one shard, so that both meet the same noise. Its
//! *gain* is its rate divided by the baseline's. Two cores cannot run PliantDB's and MongoDB's larger clusters at once, so
//! those two are compared by their gains.
//!
//! The Go program `shop-load` defines the requests, generates all load and checks the results.

mod mongodb;
mod pliantdb;
mod report;
mod rows;
mod shop;

use std::path::Path;
use std::time::Duration;

use load::{Failure, env_number};
use tokio::runtime::Runtime;

use super::setup::REPLICAS;
use crate::nodes::cgroup::Cgroup;
use crate::nodes::metrics::Metrics;
use mongodb::MongoDbServers;
use pliantdb::PliantDbServers;
use rows::Row;
use shop::{Run, Shop};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Contender {
    /// PliantDB with one shard per node.
    Shards,
    /// PliantDB in the layout that its planner chooses after it has seen the row's load.
    Planner,
    MongoDb,
}

impl Contender {
    const ALL: [Self; 3] = [Self::Shards, Self::Planner, Self::MongoDb];

    fn name(self) -> &'static str {
        match self {
            Self::Shards => "shards",
            Self::Planner => "planner",
            Self::MongoDb => "mongodb",
        }
    }
}

/// A running cluster.
trait Servers: Sync {
    /// One for each node.
    fn cgroups(&self) -> Vec<&Cgroup>;

    /// Creates an empty database, and returns the arguments with which `shop-load` reaches it.
    fn create_database(&self, name: &str) -> Result<Vec<String>, Failure>;

    /// Lets the cluster change the layout of a filled database. `run_load` runs the row's requests for some time. Returns the predicted gain.
    fn adapt(
        &self,
        _name: &str,
        _run_load: &dyn Fn(Duration) -> Result<(), Failure>,
    ) -> Result<Option<f64>, Failure> {
        Ok(None)
    }

    fn delete_database(&self, name: &str) -> Result<(), Failure>;

    fn metrics(&self) -> Result<Vec<Metrics>, Failure> {
        Ok(Vec::new())
    }

    /// Runs work that is not measured without the quotas.
    fn without_quotas(&self, work: &dyn Fn() -> Result<(), Failure>) -> Result<(), Failure> {
        let set_enforced = |is_enforced| {
            let mut cgroups = self.cgroups().into_iter();
            cgroups.try_for_each(|cgroup| cgroup.set_enforced(is_enforced))
        };
        set_enforced(false)?;
        work()?;
        set_enforced(true)
    }
}

struct Config<'a> {
    runtime: &'a Runtime,
    node: &'a Path,
    go_programs: &'a Path,
    mongod: Option<&'a Path>,
    millicores: u64,
    rounds: u64,
    duration: Duration,
    /// How long the planner sees a row's load.
    observation: Duration,
}

/// The runs of a contender and of its baseline, by round.
type Rounds = Vec<(Run, Run)>;

pub fn run(
    runtime: &Runtime,
    node: &Path,
    go_programs: &Path,
    mongod: Option<&Path>,
    directory: &Path,
) -> Result<(), Failure> {
    let config = Config {
        runtime,
        node,
        go_programs,
        mongod,
        millicores: env_number("CAPACITY_MILLICORES", 100)?,
        rounds: env_number("CAPACITY_ROUNDS", 3)?.max(1),
        duration: Duration::from_secs(env_number("CAPACITY_SECONDS", 8)?),
        observation: Duration::from_secs(env_number("CAPACITY_OBSERVED_SECONDS", 90)?),
    };
    let rows = rows::selected()?;
    let contenders = env_list("CAPACITY_CONTENDERS", "shards planner mongodb", |name| {
        Contender::ALL.into_iter().find(|known| known.name() == name)
    })?;
    let sizes = env_list("CAPACITY_NODES", "6 9", |nodes| {
        let nodes = nodes.parse::<usize>().ok();
        nodes.filter(|nodes| *nodes > 0 && nodes.is_multiple_of(REPLICAS))
    })?;
    for nodes in sizes {
        let mut results = Vec::new();
        for &contender in &contenders {
            let data = tempfile::tempdir_in(directory)?;
            let rounds = measure(&config, contender, nodes, &rows, data.path())?;
            for line in report::against_baseline(nodes, contender, &rows, &rounds) {
                println!("{line}");
            }
            results.push((contender, rounds));
        }
        for line in report::against_mongodb(nodes, &rows, &results) {
            println!("{line}");
        }
    }
    Ok(())
}

/// Returns the rounds of each row.
fn measure(
    config: &Config<'_>,
    contender: Contender,
    nodes: usize,
    rows: &[Row],
    directory: &Path,
) -> Result<Vec<Rounds>, Failure> {
    let baseline = PliantDbServers::start(config, &directory.join("baseline"), REPLICAS)?;
    let servers: Box<dyn Servers + '_> = match contender {
        Contender::Shards => Box::new(PliantDbServers::start(config, directory, nodes)?.with_shards(nodes)),
        Contender::Planner => Box::new(PliantDbServers::start(config, directory, nodes)?.with_planner()),
        Contender::MongoDb => Box::new(MongoDbServers::start(config, directory, nodes)?),
    };
    let measure_row = |(number, row): (usize, &Row)| {
        eprintln!("{nodes} nodes, {}: {}", contender.name(), row.name);
        // Every row gets new databases, because the planner remembers their load and writes grow them.
        let name = format!("shop{number}");
        let ours = Shop::fill(config, servers.as_ref(), &name, row)?;
        let base = Shop::fill(config, &baseline, &name, row)?;
        let rounds = (0..config.rounds).map(|_| {
            let runs = run_together(&ours, &base, config.duration)?;
            eprintln!("  contender: {}\n  baseline:  {}", runs.0, runs.1);
            Ok(runs)
        });
        let rounds = rounds.collect::<Result<Rounds, Failure>>()?;
        ours.verify_and_delete()?;
        base.verify_and_delete()?;
        Ok(rounds)
    };
    rows.iter().enumerate().map(measure_row).collect()
}

fn run_together(first: &Shop<'_>, second: &Shop<'_>, duration: Duration) -> Result<(Run, Run), Failure> {
    std::thread::scope(|scope| {
        let other = scope.spawn(|| second.run(duration));
        Ok((
            first.run(duration)?,
            other.join().map_err(|_| "the baseline's thread panicked")??,
        ))
    })
}

/// Parses the words of an environment variable.
fn env_list<T>(variable: &str, default: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, Failure> {
    let words = std::env::var(variable).unwrap_or_else(|_| default.to_owned());
    let parse = |word| {
        parse(word)
            .ok_or_else(|| format!("{variable} contains '{word}': use words such as '{default}'").into())
    };
    words.split_whitespace().map(parse).collect()
}
