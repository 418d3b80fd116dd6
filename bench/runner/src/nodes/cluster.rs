//! A local cluster of `pliant-node` processes.

use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use load::Failure;
use load::process::Process;
pub use pliantdb_testkit::cluster::Mode;
use pliantdb_testkit::cluster::{Join, MemberConfig, is_caught_up};
use pliantdb_testkit::{NodeProcess, poll, serve_command};
use serde_json::Value;

use super::cgroup::{Cgroup, Limit};

const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_LAG: u64 = 99;

struct Member {
    config: MemberConfig,
    data: PathBuf,
    node: Option<NodeProcess>,
    /// Dropped after `node`, because only an empty cgroup can be removed.
    cgroup: Option<Cgroup>,
}

/// Three or more nodes. Dropping the cluster kills them.
pub struct Cluster {
    program: PathBuf,
    directory: PathBuf,
    limit: Option<Limit>,
    members: Vec<Member>,
}

impl Cluster {
    /// Bootstraps a three-node cluster in a new directory, and waits until it has settled.
    pub fn bootstrap(program: &Path, directory: &Path, mode: Mode) -> Result<Self, Failure> {
        Self::with_limit(program, directory, mode, None)
    }

    /// Like [`Self::bootstrap`], with a limit for each node.
    pub fn with_limit(
        program: &Path,
        directory: &Path,
        mode: Mode,
        limit: Option<Limit>,
    ) -> Result<Self, Failure> {
        std::fs::create_dir_all(directory)?;
        let mut cluster = Self {
            program: program.to_owned(),
            directory: directory.to_owned(),
            limit,
            members: Vec::new(),
        };
        cluster.add_node()?;
        cluster.switch(Mode::OneLeader)?;
        for _ in 1..3 {
            cluster.add_node()?;
        }
        if mode == Mode::Quorum {
            cluster.switch(mode)?;
        }
        cluster.wait_until_settled()?;
        Ok(cluster)
    }

    /// Starts the next node, `db-N`. The first bootstraps the cluster, and the others join it.
    pub fn add_node(&mut self) -> Result<(), Failure> {
        let number = self.members.len() + 1;
        let name = format!("db-{number}");
        let token_file = self.directory.join(format!("token-{number}"));
        let mut join = None;
        if let Some(first) = self.members.first() {
            let output: Value = serde_json::from_str(&self.control(&["join", "--name", &name])?)?;
            join = Some(Join {
                seeds: vec![first.config.listen.to_string()],
                ..Join::from_response(&output, token_file)?
            });
        }
        let mut member = Member {
            cgroup: self.limit.map(Cgroup::create).transpose()?,
            data: self.directory.join(&name),
            // Pick a free port up front, because other nodes need the address.
            config: MemberConfig::new(&name, UdpSocket::bind("127.0.0.1:0")?.local_addr()?, join),
            node: None,
        };
        member.start(&self.program)?;
        self.members.push(member);
        Ok(())
    }

    /// The admin address of the first running node.
    pub fn admin(&self) -> Result<SocketAddr, Failure> {
        let node = self.members.iter().find_map(|member| member.node.as_ref());
        Ok(node.ok_or("no node is running")?.admin)
    }

    /// Runs `pliant-node cluster` against each node until one succeeds.
    fn control(&self, arguments: &[&str]) -> Result<String, Failure> {
        let mut last_error = Failure::from("no node is running");
        for node in self.members.iter().filter_map(|member| member.node.as_ref()) {
            let output = Command::new(&self.program)
                .arg("cluster")
                .args(arguments)
                .args(["--output", "json", "--admin", &format!("http://{}", node.admin)])
                .output()?;
            if output.status.success() {
                return Ok(String::from_utf8(output.stdout)?);
            }
            last_error = String::from_utf8_lossy(&output.stderr).into_owned().into();
        }
        Err(last_error)
    }

    /// Switches the mode and waits for completion.
    pub fn switch(&self, mode: Mode) -> Result<(), Failure> {
        self.control(&["switch", mode.name()]).map(drop)
    }

    fn status(&self) -> Result<Value, Failure> {
        Ok(serde_json::from_str(&self.control(&["status"])?)?)
    }

    /// Waits until no change is in progress and every node is reachable and caught up.
    pub fn wait_until_settled(&self) -> Result<(), Failure> {
        let interval = Duration::from_millis(200);
        let is_final = |status: &Result<Value, Failure>| match status {
            Ok(status) => is_caught_up(status, MAX_LAG),
            Err(_) => true,
        };
        match poll(SETTLE_TIMEOUT, interval, || self.status(), is_final) {
            Ok(status) => status.map(drop),
            Err(status) => Err(format!("timed out waiting for the cluster to settle: {}", status?).into()),
        }
    }

    /// The index of the node that leads the `default` database.
    pub fn leader(&self) -> Result<usize, Failure> {
        let status = self.status()?;
        let empty = Vec::new();
        let databases = status["databases"].as_array().unwrap_or(&empty);
        let database = databases.iter().find(|database| database["name"] == "default");
        let leader = database.ok_or("the status does not list the default database")?["leader"].clone();
        let member = self
            .members
            .iter()
            .position(|member| leader == member.config.name.as_str());
        member.ok_or_else(|| format!("the leader {leader} is not one of the started nodes").into())
    }

    /// The index and HTTP address of each running node.
    pub fn http(&self) -> Vec<(usize, SocketAddr)> {
        self.nodes().map(|(index, node)| (index, node.address)).collect()
    }

    /// The comma-separated QUIC URLs of all running nodes.
    pub fn quic(&self) -> String {
        let nodes = self.members.iter().filter_map(|member| member.node.as_ref());
        nodes.map(NodeProcess::quic_url).collect::<Vec<_>>().join(",")
    }

    /// The index and process of each running node.
    pub fn nodes(&self) -> impl Iterator<Item = (usize, &NodeProcess)> {
        let members = self.members.iter().enumerate();
        members.filter_map(|(index, member)| Some((index, member.node.as_ref()?)))
    }

    /// The HTTP address of the node that leads the `default` database.
    pub fn leader_http(&self) -> Result<SocketAddr, Failure> {
        let leader = self.leader()?;
        let node = self.nodes().find(|(index, _)| *index == leader);
        Ok(node.ok_or("the leader is not running")?.1.address)
    }

    pub fn cgroups(&self) -> impl Iterator<Item = &Cgroup> {
        self.members.iter().filter_map(|member| member.cgroup.as_ref())
    }

    pub fn data_directories(&self) -> Vec<PathBuf> {
        self.members.iter().map(|member| member.data.clone()).collect()
    }

    /// Fails if a node has exited unexpectedly, for example at its memory limit.
    pub fn check_alive(&self) -> Result<(), Failure> {
        for (index, node) in self.nodes() {
            // A zombie has no resident set.
            if Process::with_pid(node.pid()).resident().is_err() {
                let log = node.log();
                let last = log.lines().next_back().unwrap_or_default();
                return Err(format!("db-{} has died; its last log line is {last}", index + 1).into());
            }
        }
        Ok(())
    }

    pub fn kill(&mut self, index: usize) {
        if let Some(member) = self.members.get_mut(index) {
            member.node = None;
        }
    }

    /// Restarts a killed node.
    pub fn start(&mut self, index: usize) -> Result<(), Failure> {
        let member = self.members.get_mut(index).ok_or("there is no such node")?;
        member.start(&self.program)
    }
}

impl Member {
    fn start(&mut self, program: &Path) -> Result<(), Failure> {
        let command = match &self.cgroup {
            Some(cgroup) => cgroup.command(program),
            None => Command::new(program),
        };
        let any_port = || ([127, 0, 0, 1], 0).into();
        let mut command = serve_command(command, &self.data, &[], any_port);
        command.args(self.config.arguments());
        // A join token is valid only once.
        self.config.join = None;
        let mut node = NodeProcess::launch(command)?;
        node.wait_for_listeners()?;
        self.node = Some(node);
        Ok(())
    }
}
