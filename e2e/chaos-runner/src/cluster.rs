//! The set of nodes: bootstrap and fault injection.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use load::Failure;
use pliantdb_testkit::cluster::{Join, MemberConfig, Mode, is_settled, nodes};

use crate::builds::Builds;
use crate::nemesis::progress;
use crate::plan::{Fault, Host};
use crate::resharding::Resharding;
use crate::testbed::clock::WallClock;
use crate::testbed::control::{Control, NODES_PORT, leader};
use crate::testbed::disk::Disk;
use crate::testbed::hosts::{Hosts, Impairment};
use crate::testbed::node::{Endpoint, Node};

/// The configuration of a [`Cluster`].
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    pub nodes: usize,
    /// The replication mode, if there are several nodes.
    pub mode: Mode,
    /// The binary under test.
    pub program: PathBuf,
    /// A second binary, which some nodes run first.
    pub other_program: Option<PathBuf>,
    /// The highest apply version that `other_program` supports.
    pub other_apply_version: u16,
    /// The nodes that start with `other_program`.
    pub others: Vec<usize>,
    /// Whether each start instead chooses one of the binaries at random.
    pub mixed: bool,
    /// The network emulator binary.
    pub network: PathBuf,
    /// The preload library that skews clocks.
    pub clock: PathBuf,
    /// The size of each disk in bytes.
    pub disk_size: u64,
    /// The seed for packet loss and binary choice.
    pub seed: u64,
    /// The run's working directory.
    pub folder: PathBuf,
}

/// The nodes and their hosts. Dropping it tears everything down.
pub struct Cluster {
    // Declared before `hosts`, so that processes are killed before their namespaces are deleted.
    nodes: Vec<Node>,
    hosts: Hosts,
    mode: Mode,
    builds: Builds,
    other_apply_version: u16,
    folder: PathBuf,
    token_file: PathBuf,
    /// The administrator's token.
    pub token: String,
    /// The node that the current fault wiped. It differs from the planned node if that was the leader.
    wiped: Option<usize>,
    tokens: usize,
    /// The requested splits and merges.
    pub resharding: Resharding,
}

/// Logs a rejected admin request, which does not fail the run.
fn log_rejection(fault: &Fault, result: Result<(), Failure>) -> Result<(), Failure> {
    if let Err(error) = result {
        progress(&format!("{fault}: {error}"));
    }
    Ok(())
}

impl Cluster {
    /// Creates hosts, disks and clocks, without starting any node.
    ///
    /// # Errors
    /// If any of them cannot be created.
    pub fn new(config: &ClusterConfig) -> Result<Self, Failure> {
        let token = format!("chaos-{:016x}", config.seed);
        let token_file = config.folder.join("token");
        std::fs::write(&token_file, &token)?;
        let hosts = Hosts::new(&config.network, config.nodes, config.seed)?;
        let (program, other) = (config.program.clone(), config.other_program.clone());
        let builds = Builds::new(program, other, config.mixed, config.seed);
        let node = |index: usize| {
            let name = Host::Node(index).to_string();
            let disk = Disk::mount(&config.folder.join(&name), config.disk_size)?;
            let wall_clock = WallClock::new(&config.clock, config.folder.join(format!("{name}.clock")))?;
            let program = builds.first(config.others.contains(&index));
            Ok::<_, Failure>(Node::new(
                index,
                &config.folder,
                disk,
                wall_clock,
                program,
                token_file.clone(),
            ))
        };
        let namespaces = (0..config.nodes).map(|node| hosts.namespace_path(node)).collect();
        Ok(Self {
            resharding: Resharding::new(namespaces, token.clone()),
            nodes: (0..config.nodes).map(node).collect::<Result<_, _>>()?,
            hosts,
            mode: config.mode,
            builds,
            other_apply_version: config.other_apply_version,
            folder: config.folder.clone(),
            token_file,
            token,
            wiped: None,
            tokens: 0,
        })
    }

    /// Opens the network namespace for client threads.
    ///
    /// # Errors
    /// If the namespace no longer exists.
    pub fn clients(&self) -> Result<std::fs::File, Failure> {
        self.hosts.clients()
    }

    /// The endpoints of all nodes.
    #[must_use]
    pub fn endpoints(&self) -> Vec<Arc<Endpoint>> {
        self.nodes.iter().map(|node| Arc::clone(&node.endpoint)).collect()
    }

    /// The number of nodes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there are no nodes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    fn node(&mut self, index: usize) -> Result<(&mut Node, &Hosts), Failure> {
        let node = self
            .nodes
            .get_mut(index)
            .ok_or_else(|| format!("there is no node {index}"))?;
        Ok((node, &self.hosts))
    }

    fn control<'c>(&'c self, node: usize, program: &'c Path) -> Control<'c> {
        Control {
            program,
            hosts: &self.hosts,
            node,
            token_file: &self.token_file,
        }
    }

    /// Starts a node for the first time. With several nodes, the first bootstraps the cluster and the others join it.
    ///
    /// # Errors
    /// If the process cannot be started or no node issues a join token.
    pub fn start(&mut self, index: usize) -> Result<(), Failure> {
        if index == 1 && self.mode == Mode::OneLeader {
            self.on_any_node(|control| control.switch(Mode::OneLeader))?;
        }
        self.start_empty(index, index > 0)
    }

    /// Starts a node on an empty disk. A single node runs standalone.
    fn start_empty(&mut self, index: usize, joins: bool) -> Result<(), Failure> {
        if self.nodes.len() > 1 {
            let join = joins.then(|| self.join()).transpose()?;
            let listen = (Hosts::address(Host::Node(index)), NODES_PORT).into();
            let (node, _) = self.node(index)?;
            node.member = Some(MemberConfig::new(node.name(), listen, join));
        }
        self.launch(index)
    }

    /// Starts a node's process with the binary selected for this start.
    fn launch(&mut self, index: usize) -> Result<(), Failure> {
        let (drawn, has_other) = (self.builds.draw(), self.builds.has_other());
        let version = self.other_apply_version;
        let (node, hosts) = self.node(index)?;
        // A bootstrap node of the newer build would raise the version before nodes of the older one have joined.
        let allows_rollback = drawn.is_some() || (has_other && node.endpoint.starts() == 0);
        node.max_apply_version = allows_rollback.then_some(version);
        if let Some(program) = drawn {
            progress(&format!("{} starts as {}", node.name(), program.display()));
            node.program = program;
        }
        node.start(hosts)
    }

    /// Gets a join token from any node.
    fn join(&mut self) -> Result<Join, Failure> {
        let join_token = self.on_any_node(|control| control.create_join_token())?;
        self.tokens += 1;
        let token_file = self.folder.join(format!("join-{}", self.tokens));
        Join::from_response(&join_token, token_file)
    }

    /// Switches a multi-node cluster to the configured mode.
    ///
    /// # Errors
    /// If the switch is rejected or times out.
    pub fn switch(&self) -> Result<(), Failure> {
        match (self.nodes.len(), self.mode) {
            (1, _) | (_, Mode::OneLeader) => Ok(()),
            _ => self.control(0, &self.builds.program).switch(self.mode),
        }
    }

    /// Enables automatic failover with a delay of `seconds`.
    ///
    /// # Errors
    /// If the request is rejected.
    pub fn enable_auto_failover(&self, seconds: u64) -> Result<(), Failure> {
        self.on_any_node(|control| control.enable_auto_failover(seconds))
    }

    /// Tries the request on each node until one succeeds, since any node may be down.
    fn on_any_node<T>(&self, request: impl Fn(&Control<'_>) -> Result<T, Failure>) -> Result<T, Failure> {
        let mut last = None;
        for node in 0..self.nodes.len() {
            match request(&self.control(node, &self.builds.program)) {
                Ok(done) => return Ok(done),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or_else(|| "the cluster has no nodes".into()))
    }

    /// Whether every node reports that no mode switch, membership change or repair is in progress.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_settled = |node| {
            self.control(node, &self.builds.program)
                .status()
                .is_ok_and(|status| {
                    is_settled(&status) && nodes(&status).all(|node| node["damage"].is_null())
                })
        };
        self.nodes.len() == 1 || (0..self.nodes.len()).all(is_settled)
    }

    /// Injects a fault.
    ///
    /// # Errors
    /// If the injection fails or a process does not exit cleanly.
    pub fn inject(&mut self, fault: &Fault) -> Result<(), Failure> {
        match fault {
            Fault::Kill(node) => self.node(*node)?.0.kill(),
            Fault::Stop(node) => self.node(*node)?.0.pause(),
            Fault::Cut(links) => {
                let cut = Impairment {
                    cut: true,
                    ..Impairment::default()
                };
                self.hosts.impair(links, cut)
            }
            Fault::Slow {
                links,
                delay_ms,
                jitter_ms,
                bytes_per_second,
            } => {
                let slow = Impairment {
                    delay_ms: *delay_ms,
                    jitter_ms: *jitter_ms,
                    bytes_per_second: *bytes_per_second,
                    ..Impairment::default()
                };
                self.hosts.impair(links, slow)
            }
            Fault::Lossy {
                links,
                loss,
                duplicate: repeat,
            } => {
                #[allow(clippy::cast_precision_loss, reason = "a number below 100")]
                let share = |percent: &u64| *percent as f64 / 100.0;
                let lossy = Impairment {
                    loss: share(loss),
                    repeat: share(repeat),
                    ..Impairment::default()
                };
                self.hosts.impair(links, lossy)
            }
            Fault::Disk { node, free_bytes } => {
                let (node, _) = self.node(*node)?;
                node.was_full = true;
                node.disk.fill(*free_bytes)
            }
            Fault::Clock { node, step_ms } => self.node(*node)?.0.wall_clock.set_offset(*step_ms),
            Fault::Wipe(node) => self.wipe(*node),
            Fault::Restart { node, upgrades } => {
                let program = upgrades.then(|| self.builds.program.clone());
                let (ending, _) = self.node(*node)?;
                let ended = ending.terminate();
                if let Some(program) = program {
                    ending.program = program;
                }
                self.launch(*node)?;
                ended
            }
            Fault::Corrupt { node, bit } => {
                let (damaged, _) = self.node(*node)?;
                let result = damaged.terminate().and_then(|()| damaged.disk.flip_bit(*bit));
                self.launch(*node)?;
                result
            }
            // Admin requests may be rejected: the node may be down, or too few nodes may remain.
            Fault::Promote(node) => {
                let name = Host::Node(*node).to_string();
                log_rejection(fault, self.on_any_node(|control| control.promote(&name)))
            }
            Fault::Drain(node) => {
                let name = Host::Node(*node).to_string();
                log_rejection(fault, self.on_any_node(|control| control.drain(&name)))
            }
            Fault::Switch => log_rejection(
                fault,
                self.on_any_node(|control| control.begin_switch(self.mode.other())),
            ),
            Fault::Split => {
                self.resharding.split();
                Ok(())
            }
            Fault::Merge => {
                self.resharding.merge();
                Ok(())
            }
        }
    }

    /// Heals a fault.
    ///
    /// # Errors
    /// If the fault cannot be undone.
    pub fn heal(&mut self, fault: &Fault) -> Result<(), Failure> {
        match fault {
            Fault::Kill(node) => self.launch(*node),
            Fault::Stop(node) => self.node(*node)?.0.resume(),
            Fault::Cut(links) | Fault::Slow { links, .. } | Fault::Lossy { links, .. } => {
                self.hosts.impair(links, Impairment::default())
            }
            Fault::Disk { node, .. } => {
                let (full, _) = self.node(*node)?;
                full.disk.free()?;
                // A node may exit when its disk is completely full.
                match full.exit_status() {
                    Some(_) => self.launch(*node),
                    None => Ok(()),
                }
            }
            Fault::Clock { node, .. } => self.node(*node)?.0.wall_clock.set_offset(0),
            Fault::Wipe(_) => self.rejoin_wiped(),
            Fault::Restart { .. }
            | Fault::Corrupt { .. }
            | Fault::Promote(_)
            | Fault::Split
            | Fault::Merge => Ok(()),
            Fault::Drain(node) => {
                let name = Host::Node(*node).to_string();
                self.on_any_node(|control| control.undrain(&name))
            }
            // Do not wait for the switch: the round's other fault may still be active. The nemesis waits during
            // recovery.
            Fault::Switch => self.on_any_node(|control| control.begin_switch(self.mode)),
        }
    }

    /// Wipes a node's disk. In one-leader mode the leader may hold unreplicated writes, so the next node is wiped
    /// instead.
    fn wipe(&mut self, index: usize) -> Result<(), Failure> {
        let count = self.nodes.len();
        let mut index = index;
        if count > 1 && self.mode == Mode::OneLeader {
            let status = self.on_any_node(|control| control.status())?;
            let leader_name =
                leader(&status).ok_or_else(|| format!("the cluster has no leader: {status}"))?;
            if self
                .nodes
                .get(index)
                .is_some_and(|node| node.name() == leader_name)
            {
                index = (index + 1) % count;
            }
        }
        let (node, _) = self.node(index)?;
        node.kill()?;
        node.disk.wipe()?;
        let name = node.name().to_owned();
        self.wiped = Some(index);
        match count {
            1 => Ok(()),
            _ => self.on_any_node(|control| control.remove_lost(&name)),
        }
    }

    fn rejoin_wiped(&mut self) -> Result<(), Failure> {
        let Some(index) = self.wiped.take() else {
            return Ok(());
        };
        self.start_empty(index, true)
    }

    /// Restarts nodes that exited unexpectedly. Returns a failure message for each, unless its disk was full.
    ///
    /// # Errors
    /// If a node cannot be started.
    pub fn restart_crashed(&mut self) -> Result<Vec<String>, Failure> {
        let mut messages = Vec::new();
        for index in 0..self.nodes.len() {
            let (node, _) = self.node(index)?;
            if let Some(status) = node.exit_status() {
                if !node.ran_out_of_space() {
                    let (name, log_tail) = (node.name(), node.log_tail());
                    messages.push(format!("{name} exited unexpectedly with {status}:\n{log_tail}"));
                }
                self.launch(index)?;
            }
        }
        Ok(messages)
    }

    /// Records that the cluster has recovered, so an earlier full disk no longer excuses an exit.
    pub fn mark_recovered(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.was_full = false);
    }

    /// Terminates all nodes. Returns unclean exits and logged panics.
    pub fn shut_down(&mut self) -> Vec<String> {
        let ended = self.nodes.iter_mut().filter_map(|node| node.terminate().err());
        let mut problems: Vec<String> = ended.map(|error| error.to_string()).collect();
        for node in &self.nodes {
            let panics = node.endpoint.panics();
            problems.extend(
                panics
                    .into_iter()
                    .map(|panic| format!("{}: {panic}", node.name())),
            );
        }
        problems
    }
}
