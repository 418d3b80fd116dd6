//! Starts the servers and creates the empty databases.

use std::collections::BTreeSet;
use std::path::Path;

use load::Failure;
use tokio::runtime::Runtime;

use super::Schema;
use crate::nodes::admin::Admin;
use crate::nodes::cluster::{Cluster, Mode};
use crate::nodes::mongodb::{MongoDb, Mongos};
use crate::nodes::peer::LoadProgram;
use crate::nodes::shards::database::create_over_http;

pub const REPLICAS: usize = 3;

pub fn cluster(
    runtime: &Runtime,
    node: &Path,
    directory: &Path,
    nodes: usize,
    memory_limit: Option<u64>,
) -> Result<Cluster, Failure> {
    let mut cluster = Cluster::with_memory_limit(node, directory, Mode::Quorum, memory_limit)?;
    // Without a permit, the planner neither splits nor moves a shard during the runs.
    runtime.block_on(Admin::new(cluster.admin()?).require_permits(None))?;
    for _ in cluster.nodes().count()..nodes {
        cluster.add_node()?;
    }
    cluster.wait_until_settled()?;
    for (index, node) in cluster.nodes() {
        eprintln!(
            "db-{}: pid {}, http {}, admin {}",
            index + 1,
            node.pid(),
            node.address,
            node.admin
        );
    }
    Ok(cluster)
}

/// Creates a database, checks that its replicas and leaders are spread, and returns its name.
pub(super) fn database(
    runtime: &Runtime,
    cluster: &Cluster,
    schema: Schema,
    count: usize,
) -> Result<String, Failure> {
    let name = match schema {
        Schema::Plain => format!("shop{count}"),
        Schema::ShardBy => format!("shardby{count}"),
    };
    runtime.block_on(create_over_http(cluster.leader_http()?, &name, count))?;
    cluster.wait_until_settled()?;
    let shards = runtime.block_on(Admin::new(cluster.admin()?).shards(&name))?;
    for shard in &shards {
        let leader = shard.leader.as_deref().unwrap_or("none");
        eprintln!("{name}: leader {leader}, voters {}", shard.voters.join(" "));
    }
    let leaders: BTreeSet<_> = shards.iter().filter_map(|shard| shard.leader.as_ref()).collect();
    let voters: BTreeSet<_> = shards.iter().flat_map(|shard| &shard.voters).collect();
    let nodes = cluster.nodes().count();
    if shards.len() != count
        || shards.iter().any(|shard| shard.voters.len() != REPLICAS)
        || leaders.len() < nodes.min(count)
        || voters.len() < nodes.min(count * REPLICAS)
    {
        return Err(format!("{name} does not have {count} shards spread over {nodes} nodes").into());
    }
    Ok(name)
}

/// One `mongod` with data per PliantDB node, plus a config server and a `mongos`. Dropping this kills them.
pub struct ShardedMongoDb {
    pub mongos: Mongos,
    pub shards: Vec<MongoDb>,
    config: MongoDb,
}

impl ShardedMongoDb {
    pub fn start(mongod: &Path, go_programs: &Path, directory: &Path, nodes: usize) -> Result<Self, Failure> {
        let replica_set = |name: &str, members: usize, role: &str| {
            eprintln!("starting the MongoDB replica set {name}");
            let set = MongoDb::start_set(mongod, &directory.join(name), name, members, &[role])?;
            LoadProgram::new(go_programs.join("document-load"), &["-url", &set.url()])
                .run("initiate-empty", &[])?;
            Ok::<_, Failure>(set)
        };
        let config = replica_set("config", 1, "--configsvr")?;
        let mongos = Mongos::start(&mongod.with_file_name("mongos"), directory, &config)?;
        let shards = (0..nodes / REPLICAS)
            .map(|number| replica_set(&format!("shard{number}"), REPLICAS, "--shardsvr"))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            mongos,
            shards,
            config,
        })
    }

    pub fn pids(&self) -> Vec<u32> {
        let sets = self.shards.iter().chain([&self.config]);
        sets.flat_map(MongoDb::pids).chain(self.mongos.pids()).collect()
    }
}
