//! The test hosts: a network namespace per node and one for all clients. A user-space emulator (go/network) forwards
//! packets between them, because the kernel may lack netem.

use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use load::Failure;
use pliantdb_core::sync::Mutex;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::Serialize;

use super::{PREFIX, child_command, run};
use crate::plan::{Host, Link};

/// The directory of `ip netns`.
const NAMESPACES: &str = "/run/netns";

/// The faults on a link. The default passes all packets unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct Impairment {
    /// Whether all packets are dropped.
    pub cut: bool,
    /// The fraction of packets dropped, from 0 to 1.
    pub loss: f64,
    /// The fraction of packets duplicated, from 0 to 1.
    pub repeat: f64,
    /// The base delay.
    pub delay_ms: u64,
    /// The maximum additional delay.
    pub jitter_ms: u64,
    /// The bandwidth limit, or 0 for none.
    pub bytes_per_second: u64,
}

#[derive(Serialize)]
struct Rule {
    from: String,
    to: String,
    #[serde(flatten)]
    impairment: Impairment,
}

/// The hosts. Dropping this deletes their namespaces.
pub struct Hosts {
    nodes: usize,
    prefix: String,
    emulator: Mutex<Option<Emulator>>,
}

struct Emulator {
    child: Child,
    rules: ChildStdin,
    responses: BufReader<ChildStdout>,
}

impl Drop for Emulator {
    fn drop(&mut self) {
        // Best effort: `drop` cannot return errors.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Hosts {
    /// Creates fully connected hosts for `nodes` nodes and the clients.
    ///
    /// # Errors
    /// If not run as root, or if iproute2, util-linux or /dev/net/tun is missing.
    pub fn new(program: &Path, nodes: usize, seed: u64) -> Result<Self, Failure> {
        let hosts = Self {
            nodes,
            prefix: format!("{PREFIX}{}-", std::process::id()),
            emulator: Mutex::new(None),
        };
        for host in hosts.all() {
            run("ip", &["netns", "add", &hosts.namespace(host)])?;
        }
        let emulator = hosts.connect(program, seed)?;
        *hosts.emulator.lock() = Some(emulator);
        let clients = hosts.namespace(Host::Clients);
        for host in hosts.all() {
            let (namespace, device) = (hosts.namespace(host), host.to_string());
            if host != Host::Clients {
                run(
                    "ip",
                    &["-n", &clients, "link", "set", &device, "netns", &namespace],
                )?;
            }
            let address = format!("{}/24", Self::address(host));
            run(
                "ip",
                &["-n", &namespace, "address", "add", &address, "dev", &device],
            )?;
            run("ip", &["-n", &namespace, "link", "set", &device, "up"])?;
            run("ip", &["-n", &namespace, "link", "set", "lo", "up"])?;
        }
        Ok(hosts)
    }

    fn connect(&self, program: &Path, seed: u64) -> Result<Emulator, Failure> {
        let endpoints = self
            .all()
            .into_iter()
            .map(|host| format!("{host}={}", Self::address(host)));
        let mut child = child_command("nsenter")
            .arg(format!("--net={}", self.path(Host::Clients).display()))
            .arg("--")
            .arg(program)
            .args(["-seed", &seed.to_string()])
            .args(endpoints)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let (rules, responses) = (child.stdin.take(), child.stdout.take());
        let mut emulator = Emulator {
            child,
            rules: rules.ok_or("the network emulator has no stdin")?,
            responses: BufReader::new(responses.ok_or("the network emulator has no stdout")?),
        };
        emulator.expect_line("ready")?;
        Ok(emulator)
    }

    fn all(&self) -> Vec<Host> {
        std::iter::once(Host::Clients)
            .chain((0..self.nodes).map(Host::Node))
            .collect()
    }

    fn namespace(&self, host: Host) -> String {
        format!("{}{host}", self.prefix)
    }

    fn path(&self, host: Host) -> PathBuf {
        Path::new(NAMESPACES).join(self.namespace(host))
    }

    /// The file of a node's network namespace.
    #[must_use]
    pub fn namespace_path(&self, node: usize) -> PathBuf {
        self.path(Host::Node(node))
    }

    /// A host's address, in the range reserved for benchmarks (RFC 2544).
    #[must_use]
    pub fn address(host: Host) -> Ipv4Addr {
        let last = match host {
            Host::Node(index) => u8::try_from(index + 1).unwrap_or(u8::MAX),
            Host::Clients => 254,
        };
        Ipv4Addr::new(198, 18, 0, last)
    }

    /// Opens the clients' network namespace, for [`enter_namespace`].
    ///
    /// # Errors
    /// If the namespace no longer exists.
    pub fn clients(&self) -> Result<std::fs::File, Failure> {
        Ok(std::fs::File::open(self.path(Host::Clients))?)
    }

    /// Sets the impairment of these links.
    ///
    /// # Errors
    /// If the network emulator has exited.
    pub fn impair(&self, links: &[Link], impairment: Impairment) -> Result<(), Failure> {
        let mut emulator = self.emulator.lock();
        let emulator = emulator.as_mut().ok_or("the network emulator is not running")?;
        for (from, to) in links {
            let rule = Rule {
                from: from.to_string(),
                to: to.to_string(),
                impairment,
            };
            writeln!(emulator.rules, "{}", serde_json::to_string(&rule)?)?;
            emulator.expect_line("ok")?;
        }
        Ok(())
    }
}

impl Emulator {
    fn expect_line(&mut self, expected: &str) -> Result<(), Failure> {
        let mut line = String::new();
        self.responses.read_line(&mut line)?;
        if line.trim() == expected {
            Ok(())
        } else {
            Err(format!("the network emulator responded {line:?}, expected {expected:?}").into())
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        *self.emulator.lock() = None;
        for host in self.all() {
            // The namespace may not have been created.
            let _ = run("ip", &["netns", "delete", &self.namespace(host)]);
        }
    }
}

/// Moves the current thread into a network namespace. Its new sockets and child processes inherit the namespace.
///
/// # Errors
/// If not run as root.
pub fn enter_namespace(namespace: &std::fs::File) -> Result<(), Failure> {
    use std::os::fd::AsFd;
    Ok(move_into_link_name_space(
        namespace.as_fd(),
        Some(LinkNameSpaceType::Network),
    )?)
}
