//! PliantDB as a contender, and the size of its second backup.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use load::{Failure, env_number};
use pliantdb_testkit::NodeProcess;

use super::report::Results;
use super::{Layout, MIB, NODES, Restored, Servers, Setup, archive, run_and_sync};
use crate::nodes::admin::Admin;
use crate::nodes::cgroup::Limit;
use crate::nodes::cluster::Cluster;
use crate::nodes::foreground::timed;
use crate::nodes::shards::database::create_over_http;
use crate::nodes::shards::setup::{REPLICAS, cluster};

const DATABASE: &str = "bench";
const SHARDS: usize = 8;

pub(super) struct PliantDb {
    program: PathBuf,
    nodes: Nodes,
}

enum Nodes {
    Standalone(NodeProcess),
    Sharded(Cluster),
}

pub(super) fn measure(setup: &Setup<'_>, program: &Path) -> Result<Results, Failure> {
    let mut results = Results::default();
    let source = PliantDb::filled(setup, program)?;
    setup.measure_backups(&source, &mut results)?;
    if setup.selects("increment") {
        measure_increments(setup, &source, &mut results)?;
    }
    if setup.selects("archive") && setup.layout == Layout::Sharded {
        archive::measure(setup, &source, &mut results)?;
    }
    drop(source);
    setup.measure_restores(&mut results, |backup, directory| {
        PliantDb::restore(setup, program, backup, directory)
    })?;
    Ok(results)
}

impl PliantDb {
    fn start(setup: &Setup<'_>, program: &Path, directory: &Path) -> Result<Self, Failure> {
        let limit = Some(env_number("BACKUP_MEMORY_MIB", 512)? << 20).filter(|bytes| *bytes > 0);
        let nodes = match setup.layout {
            Layout::Standalone => Nodes::Standalone(NodeProcess::start(program, directory, &[])?),
            Layout::Sharded => Nodes::Sharded(cluster(
                setup.runtime,
                program,
                directory,
                NODES,
                limit.map(Limit::MemoryBytes),
            )?),
        };
        let program = program.to_owned();
        Ok(Self { program, nodes })
    }

    fn filled(setup: &Setup<'_>, program: &Path) -> Result<Self, Failure> {
        let servers = Self::start(setup, program, &setup.vacant_path("servers")?)?;
        let (address, shards) = match &servers.nodes {
            Nodes::Standalone(node) => (node.address, 1),
            Nodes::Sharded(cluster) => (cluster.leader_http()?, SHARDS),
        };
        setup
            .runtime
            .block_on(create_over_http(address, DATABASE, shards))?;
        servers.check_spread(setup)?;
        setup.workload.fill(&servers.url()?)?;
        Ok(servers)
    }

    fn restore(
        setup: &Setup<'_>,
        program: &Path,
        backup: &Path,
        directory: &Path,
    ) -> Result<Restored<Self>, Failure> {
        let mut command = Command::new(program);
        command.args(["restore", "--from"]).arg(backup);
        let start = || Self::start(setup, program, directory);
        let ((client_peak_mib, servers), seconds) = match setup.layout {
            Layout::Standalone => {
                timed(|| Ok((run_and_sync(command.arg("--data").arg(directory))?, start()?)))?
            }
            Layout::Sharded => {
                let servers = start()?;
                command.args(["--into", &servers.admin_urls(), "--database", DATABASE]);
                timed(|| Ok((run_and_sync(&command)?, servers)))?
            }
        };
        servers.check_spread(setup)?;
        Ok(Restored {
            servers,
            seconds,
            client_peak_mib,
        })
    }

    /// Fails unless every shard has all its replicas, and every node holds some shards but not all.
    fn check_spread(&self, setup: &Setup<'_>) -> Result<(), Failure> {
        let Nodes::Sharded(cluster) = &self.nodes else {
            return Ok(());
        };
        cluster.wait_until_settled()?;
        let shards = setup
            .runtime
            .block_on(Admin::new(cluster.admin()?).shards(DATABASE))?;
        let voters: Vec<_> = shards.iter().flat_map(|shard| &shard.voters).collect();
        let holds_all = |node: &&String| shards.iter().all(|shard| shard.voters.contains(node));
        if voters.len() != SHARDS * REPLICAS
            || BTreeSet::from_iter(&voters).len() != NODES
            || voters.iter().any(holds_all)
        {
            return Err(format!(
                "{DATABASE} does not have {SHARDS} shards spread over {NODES} nodes: {shards:?}"
            )
            .into());
        }
        Ok(())
    }

    fn processes(&self) -> Vec<&NodeProcess> {
        match &self.nodes {
            Nodes::Standalone(node) => vec![node],
            Nodes::Sharded(cluster) => cluster.nodes().map(|(_, node)| node).collect(),
        }
    }

    fn admin_urls(&self) -> String {
        Vec::from_iter(
            self.processes()
                .iter()
                .map(|node| format!("http://{}", node.admin)),
        )
        .join(",")
    }

    /// `pliant-node SUBCOMMAND --pull URLS`
    pub(super) fn pull(&self, subcommand: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args([subcommand, "--pull", &self.admin_urls()]);
        command
    }
}

impl Servers for PliantDb {
    fn url(&self) -> Result<String, Failure> {
        let address = self.processes().first().ok_or("no node is running")?.address;
        Ok(format!("http://{address}/v1/{DATABASE}"))
    }

    fn pids(&self) -> BTreeSet<u32> {
        self.processes().into_iter().map(NodeProcess::pid).collect()
    }

    fn back_up(&self, to: &Path) -> Result<f64, Failure> {
        run_and_sync(self.pull("backup").arg("--to").arg(to))
    }
}

/// Each round appends 1 % and backs up to the same directory.
fn measure_increments(setup: &Setup<'_>, source: &PliantDb, results: &mut Results) -> Result<(), Failure> {
    let to = setup.vacant_path("increments")?;
    source.back_up(&to)?;
    let full = bytes_written_since(&to, SystemTime::UNIX_EPOCH)? as f64;
    results.add("first_backup_mib", full / MIB);
    let (documents, client) = (setup.workload.documents(), setup.workload.client(&source.url()?));
    let appended = documents.div_ceil(100);
    for round in 0..setup.rounds {
        let start = SystemTime::now();
        let (first, count) = ((documents + round * appended).to_string(), appended.to_string());
        client.run(
            "bulk-fill",
            &["-clients", "4", "-first", &first, "-documents", &count],
        )?;
        let (_, seconds) = timed(|| source.back_up(&to))?;
        results.add("second_backup_s", seconds);
        results.add(
            "second_backup_percent",
            100.0 * bytes_written_since(&to, start)? as f64 / full,
        );
    }
    Ok(std::fs::remove_dir_all(to)?)
}

/// Unlike the directory's growth, this includes files that were uploaded again.
fn bytes_written_since(directory: &Path, start: SystemTime) -> Result<u64, Failure> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        let metadata = path.metadata()?;
        if metadata.is_dir() {
            bytes += bytes_written_since(&path, start)?;
        } else if metadata.modified()? >= start {
            bytes += metadata.len();
        }
    }
    Ok(bytes)
}
