//! A local three-member etcd cluster, with peer TLS like PliantDB's. Its clients run in a separate Go process and share
//! 15 connections.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use load::Failure;
use load::clients::Run;
use load::process::Process;

use super::clients::{KEYS, VALUE_BYTES};

/// Three members. Dropping this kills them.
pub struct Etcd {
    members: Vec<Child>,
    endpoints: String,
    load: PathBuf,
}

impl Etcd {
    /// Starts the members in a new directory, and sets every key once.
    pub fn start(program: &Path, load: &Path, directory: &Path) -> Result<Self, Failure> {
        std::fs::create_dir_all(directory)?;
        let url = |scheme: &str| {
            let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
            Ok::<_, Failure>(format!("{scheme}://{address}"))
        };
        let mut urls = Vec::new();
        for number in 1..=3 {
            urls.push((format!("etcd-{number}"), url("http")?, url("https")?));
        }
        let initial_cluster: Vec<_> = urls
            .iter()
            .map(|(name, _, peer)| format!("{name}={peer}"))
            .collect();
        let endpoints: Vec<_> = urls.iter().map(|(_, client, _)| client.as_str()).collect();
        let mut etcd = Self {
            members: Vec::new(),
            endpoints: endpoints.join(","),
            load: load.to_owned(),
        };
        for (name, client, peer) in &urls {
            let log = File::create(directory.join(format!("{name}.log")))?;
            let member = Command::new(program)
                .args(["--name", name, "--data-dir"])
                .arg(directory.join(name))
                .args(["--listen-client-urls", client, "--advertise-client-urls", client])
                .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
                .arg("--peer-auto-tls")
                .args([
                    "--initial-cluster",
                    &initial_cluster.join(","),
                    "--initial-cluster-state",
                    "new",
                ])
                // etcd keeps every revision, so raise the quota above the total written.
                .args(["--quota-backend-bytes", "8589934592", "--log-level", "error"])
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()?;
            etcd.members.push(member);
        }
        // This blocks until they have elected a leader.
        etcd.run_load(&["-operation", "fill"])?;
        Ok(etcd)
    }

    fn run_load(&self, arguments: &[&str]) -> Result<String, Failure> {
        let output = Command::new(&self.load)
            .args(["-endpoints", &self.endpoints])
            .args(["-keys", &KEYS.to_string(), "-size", &VALUE_BYTES.to_string()])
            .args(arguments)
            .output()?;
        if output.status.success() {
            Ok(String::from_utf8(output.stdout)?)
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned().into())
        }
    }

    /// Runs `put` or linearizable `get` clients, against the leader or spread over all members.
    pub fn run(
        &self,
        operation: &str,
        clients: usize,
        milliseconds: u64,
        at_leader: bool,
    ) -> Result<Run, Failure> {
        let output = self.run_load(&[
            "-operation",
            operation,
            "-clients",
            &clients.to_string(),
            "-milliseconds",
            &milliseconds.to_string(),
            &format!("-leader={at_leader}"),
        ])?;
        Ok(serde_json::from_str(&output)?)
    }

    /// The total CPU seconds of each member.
    pub fn cpu(&self) -> Vec<f64> {
        let members = self.members.iter();
        members
            .map(|member| Process::with_pid(member.id()).cpu().unwrap_or(f64::NAN))
            .collect()
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for member in &mut self.members {
            // Best effort: `drop` cannot return errors.
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}
