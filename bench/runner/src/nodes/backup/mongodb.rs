//! MongoDB as a contender. The differences favor it: it has no memory limit, its ranges are split before a restore starts, and
//! mongodump runs without `--oplog`, so its result is not a snapshot.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use load::Failure;

use super::report::Results;
use super::{Layout, NODES, Restored, Servers, Setup, run_and_sync};
use crate::nodes::foreground::timed;
use crate::nodes::mongodb::MongoDb;
use crate::nodes::shards::setup::ShardedMongoDb;

struct Peer {
    tools: PathBuf,
    nodes: Nodes,
}

enum Nodes {
    Standalone(MongoDb),
    Sharded(ShardedMongoDb),
}

pub(super) fn measure(setup: &Setup<'_>, mongod: &Path, tools: &Path) -> Result<Results, Failure> {
    let mut results = Results::default();
    let source = Peer::start(setup, mongod, tools, &setup.vacant_path("servers")?)?;
    setup.workload.fill(&source.url()?)?;
    setup.measure_backups(&source, &mut results)?;
    drop(source);
    setup.measure_restores(&mut results, |backup, directory| {
        let servers = Peer::start(setup, mongod, tools, directory)?;
        let concern = match setup.layout {
            Layout::Standalone => "--writeConcern={w: 1}",
            Layout::Sharded => "--writeConcern=majority",
        };
        let mut command = Command::new(tools.join("mongorestore"));
        // By default, a collection has one writer, which would wait for each batch to replicate.
        command.args(["--numInsertionWorkersPerCollection=4", "--stopOnError", concern]);
        command.args(["--uri", &servers.url()?, "--dir"]).arg(backup);
        let (client_peak_mib, seconds) = timed(|| run_and_sync(&command))?;
        Ok(Restored {
            servers,
            seconds,
            client_peak_mib,
        })
    })?;
    Ok(results)
}

impl Peer {
    fn start(setup: &Setup<'_>, mongod: &Path, tools: &Path, directory: &Path) -> Result<Self, Failure> {
        let workload = &setup.workload;
        let nodes = match setup.layout {
            Layout::Standalone => {
                let server = MongoDb::standalone(mongod, directory)?;
                // Loading no document only waits for the server.
                workload.client(&server.url()).run("fill", &["-documents", "0"])?;
                Nodes::Standalone(server)
            }
            Layout::Sharded => {
                let cluster = ShardedMongoDb::start(mongod, workload.go_programs, directory, NODES, 1)?;
                let shards = Vec::from_iter(cluster.shards.iter().map(MongoDb::seed_list)).join(" ");
                workload
                    .client(&cluster.routers[0].url())
                    .run("shard-evenly", &["-shard", &shards])?;
                Nodes::Sharded(cluster)
            }
        };
        let tools = tools.to_owned();
        Ok(Self { tools, nodes })
    }
}

impl Servers for Peer {
    fn url(&self) -> Result<String, Failure> {
        Ok(match &self.nodes {
            Nodes::Standalone(server) => server.url(),
            Nodes::Sharded(cluster) => cluster.routers[0].url(),
        })
    }

    fn pids(&self) -> BTreeSet<u32> {
        BTreeSet::from_iter(match &self.nodes {
            Nodes::Standalone(server) => server.pids(),
            Nodes::Sharded(cluster) => cluster.pids(),
        })
    }

    fn back_up(&self, to: &Path) -> Result<f64, Failure> {
        let mut command = Command::new(self.tools.join("mongodump"));
        run_and_sync(
            command
                .args(["--uri", &self.url()?, "--db", "bench", "--out"])
                .arg(to),
        )
    }
}
