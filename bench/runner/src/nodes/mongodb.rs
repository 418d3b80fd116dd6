//! Local MongoDB replica sets, and the router of a sharded cluster.
//!
//! The cache and the oplog have their default sizes. The other settings remove work that MongoDB would do only because
//! three members share a saturated machine. Unlike PliantDB's nodes, the members replicate without TLS.
//!
//! Do not enable TCMalloc's per-CPU caches (`glibc.pthread.rseq=0`): MongoDB 8.3 then refuses to start on Linux 6.19
//! and newer.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use load::Failure;

use super::cgroup::{Cgroup, Limit};
use super::peer::Members;

/// A replica set or a standalone server. Dropping this kills its members.
pub struct MongoDb {
    /// Empty for a standalone server.
    name: String,
    members: Members,
    addresses: Vec<String>,
    /// Dropped after `members`, because only an empty cgroup can be removed.
    _cgroups: Vec<Cgroup>,
}

/// A `mongos` process. Dropping this kills it.
pub struct Mongos {
    process: Members,
    address: String,
}

/// A `mongod` or `mongos` command that listens on a free port, and its address.
fn server(mut command: Command) -> Result<(Command, String), Failure> {
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    command
        .args(["--bind_ip", "127.0.0.1", "--nounixsocket"])
        .args(["--port", &address.port().to_string()])
        // At saturation, many operations exceed the default threshold of the slow query log.
        .args(["--quiet", "--slowms", "10000"])
        // Compression on loopback only costs CPU.
        .args(["--networkMessageCompressors", "disabled"])
        // The collector uses CPU while MongoDB is idle and PliantDB is measured.
        .args(["--setParameter", "diagnosticDataCollectionEnabled=false"]);
    Ok((command, address.to_string()))
}

impl MongoDb {
    /// Starts three members in a new directory. The load program initiates the replica set.
    pub fn start(mongod: &Path, directory: &Path) -> Result<Self, Failure> {
        Self::start_set(mongod, directory, "bench", 3, &[])
    }

    pub fn standalone(mongod: &Path, directory: &Path) -> Result<Self, Failure> {
        Self::start_set(mongod, directory, "", 1, &[])
    }

    /// Like [`MongoDb::start`], with a name, a number of members and further arguments.
    pub fn start_set(
        mongod: &Path,
        directory: &Path,
        name: &str,
        count: usize,
        arguments: &[&str],
    ) -> Result<Self, Failure> {
        Self::launch(mongod, directory, (name, count), arguments, None)
    }

    /// Like [`MongoDb::start_set`], with a limit in bytes for each member.
    pub fn with_memory_limit(
        mongod: &Path,
        directory: &Path,
        set: (&str, usize),
        bytes: u64,
    ) -> Result<Self, Failure> {
        // The default cache for that much memory, in case MongoDB misses the limit of a nested cgroup.
        let cache = ((bytes as f64 / f64::from(1 << 30) - 1.0) / 2.0)
            .max(0.256)
            .to_string();
        Self::launch(
            mongod,
            directory,
            set,
            &["--wiredTigerCacheSizeGB", &cache],
            Some(bytes),
        )
    }

    fn launch(
        mongod: &Path,
        directory: &Path,
        (name, count): (&str, usize),
        arguments: &[&str],
        memory_limit: Option<u64>,
    ) -> Result<Self, Failure> {
        let (mut cgroups, mut members, mut addresses) = (Vec::new(), Members::default(), Vec::new());
        for number in 1..=count {
            let data = directory.join(format!("mongod-{number}"));
            std::fs::create_dir_all(&data)?;
            let cgroup = memory_limit.map(|bytes| Cgroup::create(Limit::MemoryBytes(bytes)));
            cgroups.extend(cgroup.transpose()?);
            let limited = cgroups.last().map(|cgroup| cgroup.command(mongod));
            let (mut command, address) = server(limited.unwrap_or_else(|| Command::new(mongod)))?;
            command.args(arguments).arg("--dbpath").arg(&data);
            if !name.is_empty() {
                command.args(["--replSet", name]);
            }
            members.spawn(&mut command, &data.with_extension("log"))?;
            addresses.push(address);
        }
        Ok(Self {
            name: name.to_owned(),
            members,
            addresses,
            _cgroups: cgroups,
        })
    }

    pub fn url(&self) -> String {
        let hosts = self.addresses.join(",");
        match self.name.as_str() {
            "" => format!("mongodb://{hosts}"),
            name => format!("mongodb://{hosts}/?replicaSet={name}"),
        }
    }

    /// The form in which `addShard` and `--configdb` take a replica set.
    pub fn seed_list(&self) -> String {
        format!("{}/{}", self.name, self.addresses.join(","))
    }

    pub fn pids(&self) -> Vec<u32> {
        self.members.pids()
    }

    /// The address and the process id of each member.
    pub fn members(&self) -> Vec<(String, u32)> {
        self.addresses.iter().cloned().zip(self.pids()).collect()
    }
}

impl Mongos {
    pub fn start(mongos: &Path, directory: &Path, config: &MongoDb) -> Result<Self, Failure> {
        let (mut command, address) = server(Command::new(mongos))?;
        let mut process = Members::default();
        process.spawn(
            command
                .args(["--configdb", &config.seed_list()])
                // Reads from the nearest member then use all of them, even if a CPU quota delays their pings.
                .args(["--localThreshold", "10000"]),
            &directory.join(format!("mongos-{address}.log")),
        )?;
        Ok(Self { process, address })
    }

    pub fn url(&self) -> String {
        format!("mongodb://{}", self.address)
    }

    pub fn pids(&self) -> Vec<u32> {
        self.process.pids()
    }
}
