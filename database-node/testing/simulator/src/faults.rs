//! Fault injection and concurrent admin operations.

mod admin;
mod clocks;
mod damage;
mod moves;
mod rebalancing;
mod repacks;
mod resharding;
mod shutdown;
mod targeted;

use std::collections::BTreeMap;

use pliantdb_cluster::meta::{MetaCommand, NodeState};
use pliantdb_cluster::node::NodeRequest;
use pliantdb_cluster::seeded_bugs::SeededBug;
use pliantdb_cluster::{META, Meta, Mode, NodeId};
use pliantdb_storage::internal::store::Fault;
use rand::RngExt;

pub use moves::Participant;

use crate::clients::Clients;
use crate::forced_failover::ForceRequests;
use crate::scenario::{Clocks, Scenario, Version};
use crate::steps::Step;
use crate::world::{ClockRate, MS, SECOND, SimEvent, Time, World};

/// A scheduled action of the fault injector. Most of them end a fault.
#[derive(Debug, Clone)]
pub enum FaultAction {
    /// Restart a host.
    Start(usize),
    /// Heal the network.
    Network,
    /// Restore the speed of a host's disk.
    Disk(usize),
    /// Let a compaction meet a host's damaged files.
    Compact(usize),
    /// Free space on a host's disks.
    FreeSpace(usize),
    CancelDrain(NodeId),
    /// Abort the switch in progress.
    Abort,
    /// Remove a lost node, then join its wiped host as a new node.
    Replace {
        /// The wiped host.
        host: usize,
        /// The host's previous node ID.
        lost: NodeId,
    },
    /// Crash a host and restart it at once.
    PowerCycle(usize),
    /// Crash a host for long enough to force a failover.
    TakeDown(usize),
    /// Also cut these `(from, to)` links.
    Cut(Vec<(usize, usize)>),
    /// Restore the rate of a host's monotonic clock.
    Clock(usize),
    /// Correct a host's wall clock.
    WallClock(usize),
    /// Take the admin's next rebalancing action.
    Rebalance,
    /// Take the admin's next action on the bank's shards.
    Reshard,
    /// Lift the limit on the apply version.
    RaiseVersion,
    /// Switch the mode.
    Switch,
    /// Force a failover of the groups that have no majority.
    Force,
    /// Join a host to the cluster.
    Join(usize),
    /// End a process that was asked to shut down, unless its host has restarted since.
    Stop {
        host: usize,
        /// The generation of the process.
        generation: u64,
    },
}

fn action_event(action: FaultAction) -> SimEvent {
    SimEvent::FaultAction(action)
}

/// The fault injector.
pub struct Faults {
    scenario: Scenario,
    pub injected: u64,
    /// The number of faults injected directly after each step.
    pub faults_after_step: BTreeMap<Step, u64>,
    /// How often each participant of a move was crashed or partitioned in each phase.
    pub faults_in_moves: BTreeMap<(Step, Participant), u64>,
    /// The number of mode or leader changes requested.
    pub changes: u64,
    /// The forced failovers that the admin requested.
    pub force_requests: ForceRequests,
    /// How often a clock began to drift out of bounds.
    pub clock_faults: u64,
    pub damaged_files: u64,
    /// Whether the last damage has left a shard with only one copy that is intact and current.
    has_single_copy: bool,
    /// The number of graceful shutdowns, and how many of them first transferred all leadership.
    pub stops: (u64, u64),
    /// The processes that are transferring leadership before they stop, by request token.
    stopping: BTreeMap<u64, (usize, u64)>,
    /// The host that must stay down.
    kept_down: Option<usize>,
    has_forced_meta: bool,
    /// Wiped nodes that have not been removed from the cluster yet.
    lost: Vec<(NodeId, usize)>,
    bug: Option<SeededBug>,
    next_token: u64,
    started: bool,
    stopped: bool,
}

impl Faults {
    /// Creates an injector that has not started yet.
    #[must_use]
    pub fn new(scenario: Scenario, bug: Option<SeededBug>) -> Self {
        Self {
            scenario,
            injected: 0,
            faults_after_step: BTreeMap::new(),
            faults_in_moves: BTreeMap::new(),
            changes: 0,
            force_requests: ForceRequests::default(),
            clock_faults: 0,
            damaged_files: 0,
            has_single_copy: false,
            stops: (0, 0),
            stopping: BTreeMap::new(),
            kept_down: None,
            has_forced_meta: false,
            lost: Vec::new(),
            bug,
            next_token: 1 << 20,
            started: false,
            stopped: false,
        }
    }

    /// Schedules the first fault.
    pub fn begin(&mut self, world: &mut World) {
        self.started = true;
        if self.scenario.is_rebalancing {
            world.schedule(0, action_event(FaultAction::Rebalance));
        }
        if self.scenario.is_sharding {
            world.schedule(0, action_event(FaultAction::Reshard));
        }
        if matches!(self.scenario.version, Version::Raised | Version::BeforeSegments) {
            self.schedule_action(world, SECOND..60 * SECOND, FaultAction::RaiseVersion);
        }
        self.schedule_fault(world);
    }

    fn schedule_fault(&mut self, world: &mut World) {
        let interval = self.scenario.fault_interval.as_nanos() as Time;
        let after = world.rng.random_range(interval / 4..interval * 7 / 4);
        world.schedule(after, SimEvent::Fault);
    }

    /// Stops injecting faults.
    pub fn stop(&mut self) {
        self.stopped = true;
    }

    /// The newest meta state on any running node, with that node's host.
    #[must_use]
    pub fn meta(world: &World) -> Option<(usize, Meta)> {
        let known = world.hosts.iter().enumerate().filter_map(|(host, machine)| {
            let node = &machine.process.as_ref()?.node;
            Some((node.meta_applied(), host, node.meta()?))
        });
        let (_, host, meta) = known.max_by_key(|(applied, host, _)| (*applied, *host))?;
        Some((host, meta.clone()))
    }

    fn random_host(world: &mut World) -> usize {
        let hosts = world.hosts.len();
        world.rng.random_range(0..hosts)
    }

    /// Sends a request to the meta leader, if there is one.
    fn send_to_meta_leader(&mut self, world: &mut World, request: NodeRequest) {
        self.next_token += 1;
        if let Some(host) = Self::meta_leader_host(world) {
            world.request(host, self.next_token, request);
        }
    }

    /// The first host whose node considers itself the meta leader.
    fn meta_leader_host(world: &World) -> Option<usize> {
        world.hosts.iter().position(|machine| {
            machine
                .process
                .as_ref()
                .is_some_and(|process| process.node.leads(META))
        })
    }

    /// Injects the next fault.
    pub fn inject(&mut self, world: &mut World, clients: &mut Clients) {
        if self.stopped {
            return;
        }
        self.injected += 1;
        if self.scenario.has_damage && world.rng.random_bool(0.7) {
            self.damage(world);
        }
        if self.is_repair_at_risk(world) {
            return self.schedule_fault(world);
        }
        if self.awaits_move(world) && world.rng.random_bool(0.85) {
            self.inject_mild(world);
            self.administer(world, clients);
            return self.schedule_fault(world);
        }
        match self.scenario.clocks {
            // Drifting clocks threaten leases, so test those.
            Clocks::Drifting if world.rng.random_bool(0.15) => self.isolate_leader(world, clients),
            Clocks::Intermittent => self.inject_drift(world, clients),
            _ => {}
        }
        let host = Self::random_host(world);
        if let Some(host) = Self::quiescent_leader_host(world)
            && world.rng.random_bool(0.4)
        {
            self.inject_while_quiescent(world, host);
            self.administer(world, clients);
            return self.schedule_fault(world);
        }
        match world.rng.random_range(0..100) {
            0..20 => self.crash(world, host),
            20..26 => self.shut_down_gracefully(world, host),
            26..44 => self.partition(world, host),
            44..47 => self.isolate_leader(world, clients),
            47..52 => self.degrade_network(world),
            52..56 => self.stall(world, host),
            56..59 => self.partition_and_restart(world, clients),
            59..63 => self.slow_down_disk(world, host),
            63..66 if world.rng.random_bool(0.6) => {
                world.set_low_on_space(host, true);
                self.schedule_action(world, SECOND..8 * SECOND, FaultAction::FreeSpace(host));
            }
            63..66 => {
                if let Some(machine) = world.hosts.get(host) {
                    let is_log = world.rng.random_bool(0.5);
                    let disk = if is_log { &machine.log } else { &machine.state };
                    disk.set_fault(Fault::NoSpace);
                }
                world.log(|| format!("a disk of host {host} is full"));
                self.schedule_action(world, SECOND..5 * SECOND, FaultAction::FreeSpace(host));
            }
            66..70 => self.disturb_clock(world, host),
            70..90 => self.switch_randomly(world),
            90..94 => self.drain_random_node(world),
            94..97 => self.take_leader_down(world),
            _ => self.wipe_random_host(world),
        }
        self.administer(world, clients);
        self.schedule_fault(world);
    }

    /// Injects a fault that leaves all nodes reachable.
    fn inject_mild(&mut self, world: &mut World) {
        let host = Self::random_host(world);
        match world.rng.random_range(0..4) {
            0 => self.degrade_network(world),
            1 => self.jump_wall_clock(world, host),
            _ => self.slow_down_disk(world, host),
        }
    }

    fn degrade_network(&mut self, world: &mut World) {
        world.network.lost_per_mille = world.rng.random_range(10..250);
        world.network.duplicated_per_mille = world.rng.random_range(0..100);
        world.network.late_per_mille = world.rng.random_range(0..100);
        world.log(|| "the network drops, duplicates and delays messages".to_owned());
        self.schedule_action(world, SECOND..8 * SECOND, FaultAction::Network);
    }

    fn schedule_action(&mut self, world: &mut World, range: std::ops::Range<Time>, action: FaultAction) {
        let after = world.rng.random_range(range);
        world.schedule(after, SimEvent::FaultAction(action));
    }

    fn crash(&mut self, world: &mut World, host: usize) {
        if world.hosts.get(host).is_some_and(crate::world::Host::is_up) {
            world.crash(host);
            self.schedule_action(world, 50 * MS..8 * SECOND, FaultAction::Start(host));
        }
        // Occasionally all hosts lose power.
        if world.rng.random_bool(0.08) {
            for host in 0..world.hosts.len() {
                if world.hosts.get(host).is_some_and(crate::world::Host::is_up) {
                    world.crash(host);
                    self.schedule_action(world, 50 * MS..4 * SECOND, FaultAction::Start(host));
                }
            }
        }
    }

    fn partition(&mut self, world: &mut World, host: usize) {
        let hosts = world.hosts.len();
        let kind = world.rng.random_range(0..4);
        match kind {
            // Drop the host's outgoing messages.
            0 => world.network.cut.extend((0..hosts).map(|other| (host, other))),
            // Drop its incoming messages.
            1 => world.network.cut.extend((0..hosts).map(|other| (other, host))),
            // Isolate it.
            2 => {
                for other in 0..hosts {
                    world.network.cut.extend([(host, other), (other, host)]);
                }
            }
            // Split the cluster in two.
            _ => {
                let side: Vec<bool> = (0..hosts).map(|_| world.rng.random_bool(0.5)).collect();
                for (a, of_a) in side.iter().enumerate() {
                    for (b, of_b) in side.iter().enumerate() {
                        if of_a != of_b {
                            world.network.cut.insert((a, b));
                        }
                    }
                }
            }
        }
        // A host can always reach itself.
        world.network.cut.retain(|(from, to)| from != to);
        world.log(|| format!("links cut: {:?}", world.network.cut));
        self.schedule_action(world, SECOND..12 * SECOND, FaultAction::Network);
    }

    fn slow_down_disk(&mut self, world: &mut World, host: usize) {
        let slowness = world.rng.random_range(10..200);
        if let Some(machine) = world.hosts.get_mut(host) {
            machine.disk_slowness = slowness;
        }
        world.log(|| format!("the disk of host {host} is {slowness} times slower"));
        self.schedule_action(world, SECOND..6 * SECOND, FaultAction::Disk(host));
    }

    /// A host that leads at least one shard and whose shards are all quiescent.
    fn quiescent_leader_host(world: &World) -> Option<usize> {
        let leads_quiescent = |machine: &crate::world::Host| {
            machine.process.as_ref().is_some_and(|process| {
                let node = &process.node;
                let shards = node.replicas().into_iter().filter(|report| report.group != META);
                let leads = shards.into_iter().any(|report| node.leads(report.group));
                leads && node.quiescent_count() + 1 == node.replicas().len()
            })
        };
        world.hosts.iter().position(leads_quiescent)
    }

    /// Injects a crash, a switch or a partition while the groups that `host` leads are quiescent.
    fn inject_while_quiescent(&mut self, world: &mut World, host: usize) {
        world.log(|| format!("host {host} leads quiescent groups"));
        match world.rng.random_range(0..6) {
            0 => return self.crash(world, host),
            1 => {
                let other = Self::random_host(world);
                return self.crash(world, other);
            }
            2 => return self.switch_randomly(world),
            _ => {}
        }
        let kind = world.rng.random_range(0..4);
        for other in (0..world.hosts.len()).filter(|other| *other != host) {
            match kind {
                0 => world.network.cut.extend([(host, other)]),
                1 => world.network.cut.extend([(other, host)]),
                _ => world.network.cut.extend([(host, other), (other, host)]),
            }
        }
        world.log(|| format!("links cut: {:?}", world.network.cut));
        self.schedule_action(world, 2 * SECOND..12 * SECOND, FaultAction::Network);
    }

    fn stall(&mut self, world: &mut World, host: usize) {
        let until = world.now() + world.rng.random_range(500 * MS..8 * SECOND);
        if let Some(machine) = world.hosts.get_mut(host) {
            machine.stalled_until = until;
        }
        world.log(|| format!("host {host} is stalled until {} ms", until / MS));
    }

    /// Wipes a host's disks, provided that other nodes hold all of its data.
    fn wipe_random_host(&mut self, world: &mut World) {
        let Some(meta) = world.known_meta() else {
            return;
        };
        if !self.lost.is_empty() || world.has_damage() || meta.nodes().len() < 3 || meta.switch().is_some() {
            return;
        }
        // The previous replacement has not joined yet, whatever the meta state says.
        if world.hosts.iter().any(|machine| machine.node.is_none()) {
            return;
        }
        let leaders: Vec<NodeId> = match meta.mode() {
            Mode::OneLeader { leader } => vec![leader],
            Mode::Quorum => Vec::new(),
        };
        if meta.groups().values().any(|record| !record.is_settled()) {
            return;
        }
        // Spare the nodes that a group's actual membership depends on, whatever its desired state is.
        let critical = Self::critical_nodes(world);
        let candidates: Vec<(NodeId, usize)> = meta
            .nodes()
            .keys()
            .filter(|node| !leaders.contains(node) && !critical.contains(node))
            .filter_map(|node| Some((*node, world.host_of(*node)?)))
            .collect();
        if candidates.is_empty() {
            return;
        }
        let (node, host) = candidates[world.rng.random_range(0..candidates.len())];
        world.crash(host);
        if self.bug == Some(SeededBug::WipedVoterKeepsId) {
            world.wipe_groups(host);
            return self.schedule_action(world, 50 * MS..SECOND, FaultAction::Start(host));
        }
        world.wipe(host);
        self.lost.push((node, host));
        self.schedule_action(
            world,
            SECOND..6 * SECOND,
            FaultAction::Replace { host, lost: node },
        );
    }

    /// Takes the leader down for a long time. In quorum mode, takes a random host down.
    fn take_leader_down(&mut self, world: &mut World) {
        let leader = match Self::meta(world).map(|(_, meta)| meta.mode()) {
            Some(Mode::OneLeader { leader }) => world.host_of(leader),
            _ => None,
        };
        let host = leader.unwrap_or_else(|| Self::random_host(world));
        self.take_down(world, host, 8 * SECOND..25 * SECOND);
    }

    /// Crashes a host, and restarts it after `downtime`.
    fn take_down(&mut self, world: &mut World, host: usize, downtime: std::ops::Range<Time>) {
        if world.hosts.get(host).is_some_and(crate::world::Host::is_up) {
            world.crash(host);
            self.schedule_action(world, downtime, FaultAction::Start(host));
        }
    }

    /// The nodes that a group needs for its majority, or needed recently.
    fn critical_nodes(world: &World) -> Vec<NodeId> {
        let small = world
            .known_configs()
            .filter(|config| config.members.voters.len() < 3 || config.members.is_joint());
        let members = small.flat_map(|config| config.members.all().collect::<Vec<_>>());
        members.map(|replica| replica.node()).collect()
    }

    /// Performs a scheduled action.
    pub fn perform(&mut self, world: &mut World, action: FaultAction) {
        match action {
            FaultAction::Start(host) => world.start(host),
            FaultAction::Stop { host, generation } => self.stop_process(world, host, generation),
            FaultAction::PowerCycle(_)
            | FaultAction::Cut(_)
            | FaultAction::Switch
            | FaultAction::TakeDown(_)
            | FaultAction::Force
                if self.stopped || self.is_repair_at_risk(world) => {}
            FaultAction::Reshard if self.stopped => {}
            FaultAction::Compact(host) => self.compact(world, host),
            FaultAction::Switch => self.switch_randomly(world),
            FaultAction::Force => self.force(world),
            FaultAction::Rebalance => self.manage_rebalancing(world),
            FaultAction::Reshard => self.manage_shards(world),
            FaultAction::TakeDown(host) => self.take_down(world, host, 8 * SECOND..15 * SECOND),
            FaultAction::RaiseVersion => self.raise_version(world),
            FaultAction::WallClock(host) => {
                if let Some(machine) = world.hosts.get_mut(host) {
                    machine.clock.wall_error_ms = 0;
                }
            }
            FaultAction::PowerCycle(host) => {
                if world.hosts.get(host).is_some_and(crate::world::Host::is_up) {
                    world.crash(host);
                    world.start(host);
                }
            }
            FaultAction::Cut(pairs) => {
                world.log(|| format!("links cut: {pairs:?}"));
                world.network.cut.extend(pairs);
            }
            FaultAction::Network => {
                world.log(|| "network healed".to_owned());
                world.network.heal();
            }
            FaultAction::Clock(host) => world.set_clock_rate(host, ClockRate::Normal),
            FaultAction::Disk(host) => {
                if let Some(machine) = world.hosts.get_mut(host) {
                    machine.disk_slowness = 1;
                }
            }
            FaultAction::FreeSpace(host) => {
                if let Some(machine) = world.hosts.get(host) {
                    machine.log.set_fault(Fault::None);
                    machine.state.set_fault(Fault::None);
                }
                world.start(host);
                world.set_low_on_space(host, false);
            }
            // Retry until there is a meta leader.
            FaultAction::CancelDrain(node) if Self::meta_leader_host(world).is_none() => {
                world.schedule(SECOND, action_event(FaultAction::CancelDrain(node)));
            }
            FaultAction::CancelDrain(node) => {
                let is_draining = false;
                self.send_to_meta_leader(
                    world,
                    NodeRequest::Change(MetaCommand::SetDraining { node, is_draining }),
                );
            }
            FaultAction::Abort => {
                if let Some(switch) = Self::meta(world).and_then(|(_, meta)| meta.switch()) {
                    self.send_to_meta_leader(
                        world,
                        NodeRequest::Change(MetaCommand::AbortSwitch { switch: switch.id }),
                    );
                }
            }
            FaultAction::Replace { host, lost } => self.replace(world, host, lost),
            FaultAction::Join(host) => {
                world.start(host);
                world.join(host);
            }
        }
    }

    /// Whether a node is waiting to be replaced.
    #[must_use]
    pub fn is_replacing(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Ends all faults.
    pub fn heal(&mut self, world: &mut World) {
        self.stop();
        world.network.heal();
        for host in 0..world.hosts.len() {
            if let Some(machine) = world.hosts.get_mut(host) {
                machine.disk_slowness = 1;
                machine.stalled_until = 0;
                machine.is_low_on_space = false;
                machine.log.set_fault(Fault::None);
                machine.state.set_fault(Fault::None);
            }
            if self.scenario.clocks == Clocks::Intermittent {
                world.set_clock_rate(host, ClockRate::Normal);
            }
            let is_being_replaced = self.lost.iter().any(|(_, of)| *of == host);
            if !is_being_replaced {
                world.start(host);
            }
            world.set_low_on_space(host, false);
        }
        let Some((_, meta)) = Self::meta(world) else {
            return;
        };
        for (node, record) in meta.nodes() {
            if record.state == NodeState::Draining {
                self.perform(world, FaultAction::CancelDrain(*node));
            }
        }
    }
}
