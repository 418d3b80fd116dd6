//! A sharded MongoDB under CPU quotas.
//!
//! A node is one `mongod` and one `mongos` that share a quota, because a PliantDB node also routes its clients' requests.
//! The config server has no quota.

use std::collections::BTreeSet;
use std::iter::zip;
use std::path::Path;
use std::time::Duration;

use load::Failure;

use super::{Config, Servers};
use crate::nodes::cgroup::{Cgroup, Limit};
use crate::nodes::mongodb::{MongoDb, Mongos};
use crate::nodes::peer::LoadProgram;
use crate::nodes::rounds::cpu;
use crate::nodes::shards::setup::ShardedMongoDb;

const IDLE_SAMPLE: Duration = Duration::from_secs(10);
/// With more idle work, the comparison would say little about the cost of requests.
const MAX_IDLE_PERCENT: f64 = 33.0;

pub struct MongoDbServers {
    cluster: ShardedMongoDb,
    program: LoadProgram,
    /// Dropped after `cluster`, because only an empty cgroup can be removed.
    cgroups: Vec<Cgroup>,
}

impl MongoDbServers {
    pub(super) fn start(config: &Config<'_>, directory: &Path, nodes: usize) -> Result<Self, Failure> {
        let mongod = config
            .mongod
            .ok_or("the contender mongodb needs the path of mongod")?;
        let cgroups = (0..nodes).map(|_| Cgroup::create(Limit::Millicores(config.millicores)));
        let cgroups = cgroups.collect::<Result<Vec<_>, _>>()?;
        let cluster = ShardedMongoDb::start(mongod, config.go_programs, directory, nodes, nodes)?;
        let shards = Vec::from_iter(cluster.shards.iter().map(MongoDb::seed_list)).join(" ");
        let target = ["-mongos", &cluster.routers[0].url()];
        let program = LoadProgram::new(config.go_programs.join("shop-load"), &target);
        program.run("add-shards", &["-shards", &shards])?;

        let members = cluster.shards.iter().flat_map(MongoDb::pids);
        let pids: Vec<_> = zip(members, cluster.routers.iter().flat_map(Mongos::pids)).collect();
        check_idle_work(
            &pids.iter().flat_map(|pair| <[u32; 2]>::from(*pair)).collect(),
            nodes,
            config,
        )?;
        for (cgroup, (member, router)) in zip(&cgroups, pids) {
            cgroup.add(member)?;
            cgroup.add(router)?;
        }
        Ok(Self {
            cluster,
            program,
            cgroups,
        })
    }
}

fn check_idle_work(pids: &BTreeSet<u32>, nodes: usize, config: &Config<'_>) -> Result<(), Failure> {
    let before = cpu(pids)?;
    std::thread::sleep(IDLE_SAMPLE);
    let millicores = 1000.0 * (cpu(pids)? - before) / IDLE_SAMPLE.as_secs_f64() / nodes as f64;
    let percent = 100.0 * millicores / config.millicores as f64;
    let message = format!("an idle MongoDB node uses {percent:.0} % of its quota");
    if percent > MAX_IDLE_PERCENT {
        return Err(format!("{message}: raise CAPACITY_MILLICORES").into());
    }
    eprintln!("{message}");
    Ok(())
}

impl Servers for MongoDbServers {
    fn cgroups(&self) -> Vec<&Cgroup> {
        self.cgroups.iter().collect()
    }

    /// MongoDB creates a database with its first collection.
    fn create_database(&self, _name: &str) -> Result<Vec<String>, Failure> {
        let urls = Vec::from_iter(self.cluster.routers.iter().map(Mongos::url));
        Ok(vec!["-mongos".to_owned(), urls.join(",")])
    }

    fn delete_database(&self, name: &str) -> Result<(), Failure> {
        self.program.run("drop", &["-database", name]).map(drop)
    }
}
