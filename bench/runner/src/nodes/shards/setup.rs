//! Starts clusters of more than three servers.

use std::path::Path;

use load::Failure;
use tokio::runtime::Runtime;

use crate::nodes::admin::Admin;
use crate::nodes::cgroup::Limit;
use crate::nodes::cluster::{Cluster, Mode};
use crate::nodes::mongodb::{MongoDb, Mongos};
use crate::nodes::peer::LoadProgram;

pub const REPLICAS: usize = 3;

pub fn cluster(
    runtime: &Runtime,
    node: &Path,
    directory: &Path,
    nodes: usize,
    limit: Option<Limit>,
) -> Result<Cluster, Failure> {
    let mut cluster = Cluster::with_limit(node, directory, Mode::Quorum, limit)?;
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

/// One `mongod` with data per PliantDB node, plus a config server and the routers. Dropping this kills them.
pub struct ShardedMongoDb {
    pub routers: Vec<Mongos>,
    pub shards: Vec<MongoDb>,
    config: MongoDb,
}

impl ShardedMongoDb {
    pub fn start(
        mongod: &Path,
        go_programs: &Path,
        directory: &Path,
        nodes: usize,
        routers: usize,
    ) -> Result<Self, Failure> {
        let replica_set = |name: &str, members: usize, role: &str| {
            eprintln!("starting the MongoDB replica set {name}");
            let set = MongoDb::start_set(mongod, &directory.join(name), name, members, &[role])?;
            LoadProgram::new(go_programs.join("document-load"), &["-url", &set.url()])
                .run("initiate-empty", &[])?;
            Ok::<_, Failure>(set)
        };
        let config = replica_set("config", 1, "--configsvr")?;
        let routers = (0..routers)
            .map(|_| Mongos::start(&mongod.with_file_name("mongos"), directory, &config))
            .collect::<Result<_, _>>()?;
        let shards = (0..nodes / REPLICAS)
            .map(|number| replica_set(&format!("shard{number}"), REPLICAS, "--shardsvr"))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            routers,
            shards,
            config,
        })
    }

    pub fn pids(&self) -> Vec<u32> {
        let sets = self.shards.iter().chain([&self.config]);
        sets.flat_map(MongoDb::pids)
            .chain(self.routers.iter().flat_map(Mongos::pids))
            .collect()
    }
}
