//! A local three-member MongoDB replica set.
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

use super::peer::Members;

const REPLICA_SET: &str = "bench";

/// Three members. Dropping this kills them.
pub struct MongoDb {
    members: Members,
    addresses: Vec<String>,
}

impl MongoDb {
    /// Starts the members in a new directory. The load program initiates the replica set.
    pub fn start(mongod: &Path, directory: &Path) -> Result<Self, Failure> {
        let (mut members, mut addresses) = (Members::default(), Vec::new());
        for number in 1..=3 {
            let data = directory.join(format!("mongod-{number}"));
            std::fs::create_dir_all(&data)?;
            let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
            let mut command = Command::new(mongod);
            command
                .args([
                    "--replSet",
                    REPLICA_SET,
                    "--bind_ip",
                    "127.0.0.1",
                    "--nounixsocket",
                ])
                .args(["--port", &address.port().to_string(), "--dbpath"])
                .arg(&data)
                // At saturation, many operations exceed the default threshold of the slow query log.
                .args(["--quiet", "--slowms", "10000"])
                // Compression on loopback only costs CPU.
                .args(["--networkMessageCompressors", "disabled"])
                // The collector uses CPU while MongoDB is idle and PliantDB is measured.
                .args(["--setParameter", "diagnosticDataCollectionEnabled=false"]);
            members.spawn(&mut command, &data.with_extension("log"))?;
            addresses.push(address.to_string());
        }
        Ok(Self { members, addresses })
    }

    pub fn url(&self) -> String {
        format!("mongodb://{}/?replicaSet={REPLICA_SET}", self.addresses.join(","))
    }

    pub fn pids(&self) -> Vec<u32> {
        self.members.pids()
    }
}
