//! Hosts, the network between them, and virtual time.

mod clock;
mod decisions;
mod disks;
mod effects;
mod event;
mod host;
mod lifecycle;
mod moves;
mod network;
mod observations;
mod repacks;
mod traffic;
mod usage;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use pliantdb_cluster::node::{Event, NodeRequest, NodeResponse};
use pliantdb_cluster::wire::{Envelope, Peer};
use pliantdb_cluster::{Incarnation, Input, META, NodeId, Output, Timing};
use pliantdb_core::{GroupId, Request, Response};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use xxhash_rust::xxh3::Xxh3;

use crate::invariants::handovers::HandoverMonitor;
use clock::MILLION;
pub use clock::{Clock, ClockRate};
use decisions::DecisionTracker;
pub use effects::Effects;
use event::Scheduled;
pub use event::SimEvent;
pub use host::{Host, Process};
pub(crate) use moves::started;
pub use moves::{MoveEvent, Moves};
pub use network::Network;
use observations::Observations;
use repacks::Repacks;
pub(crate) use traffic::Traffic;

/// Nanoseconds of true time since the start of the simulation.
pub type Time = u64;

/// A millisecond.
pub const MS: Time = 1_000_000;
pub const SECOND: Time = 1_000 * MS;

/// An event that a node emitted.
#[derive(Debug, Clone)]
pub struct NodeEvent {
    /// The true time.
    pub at: Time,
    pub host: usize,
    pub event: Event,
}

/// A node's report that another node's clock drifts out of bounds.
#[derive(Debug, Clone)]
pub struct Drift {
    /// The true time.
    pub at: Time,
    /// The reporting host.
    pub by: usize,
    /// The host whose clock drifts.
    pub of: usize,
    /// The drift, in parts per million.
    pub ppm: i64,
}

/// The complete simulated environment.
pub struct World {
    now: Time,
    queue: BinaryHeap<Reverse<Scheduled>>,
    scheduled: u64,
    pub hosts: Vec<Host>,
    /// The network between them.
    pub network: Network,
    /// The fraction of applier tasks that are slow, taking up to 200 ms.
    pub slow_tasks: f64,
    /// The seeded RNG.
    pub rng: StdRng,
    /// The host of each node.
    nodes: BTreeMap<NodeId, usize>,
    joiners: BTreeMap<u128, usize>,
    /// The events that nodes emitted.
    pub node_events: Vec<NodeEvent>,
    /// The clock drifts that nodes reported.
    pub drifts: Vec<Drift>,
    /// By group, incarnation and index: the term, host and digest of the entry that was applied first.
    applied: BTreeMap<(GroupId, Incarnation, u64), (u64, usize, u64)>,
    /// The log indexes at which replicas applied different entries.
    pub divergences: Vec<String>,
    /// Every group that the bank's database has had.
    pub bank_groups: BTreeSet<GroupId>,
    /// The executions of document writes.
    pub effects: Effects,
    /// The observations of moves.
    pub moves: Moves,
    /// The highest apply version that processes announce from their next start.
    pub max_apply_version: u16,
    pub(crate) repack_step_bytes: u32,
    /// Whether one scrub follows another.
    pub(crate) scrubs: bool,
    /// The calibrated rate of every node, which limits repacks.
    pub(crate) send_rate: Option<u64>,
    pub(crate) repacks: Repacks,
    pub(crate) handovers: HandoverMonitor,
    /// Present only in a world [for measurements](World::for_measurements).
    pub(crate) traffic: Option<Traffic>,
    observations: Observations,
    decision_tracker: DecisionTracker,
    drift_ppm: u32,
    timing: Timing,
    /// How many of a thousand inputs are batched with later ones, and a separate RNG for that choice.
    batching: (u32, StdRng),
    hash: Xxh3,
    /// The number of events processed.
    pub events: u64,
    /// Whether to print every event.
    pub is_verbose: bool,
}

impl World {
    /// Creates a world whose hosts are all down.
    #[must_use]
    pub fn new(seed: u64, hosts: usize, drift_ppm: u32) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x5eed_0000);
        let timing = Timing::default();
        // Two of three seeds process each input on its own.
        let mut batching_rng = StdRng::seed_from_u64(seed ^ 0x6a74_6e67);
        let batching = [0, 0, 700][batching_rng.random_range(0..3)];
        let hosts = (0..hosts)
            .map(|index| Host::new(index, &mut rng, drift_ppm))
            .collect();
        Self {
            now: 0,
            queue: BinaryHeap::new(),
            scheduled: 0,
            hosts,
            network: Network::default(),
            slow_tasks: 0.02,
            rng,
            nodes: BTreeMap::new(),
            joiners: BTreeMap::new(),
            node_events: Vec::new(),
            drifts: Vec::new(),
            applied: BTreeMap::new(),
            divergences: Vec::new(),
            handovers: HandoverMonitor::default(),
            bank_groups: BTreeSet::new(),
            effects: Effects::new(),
            moves: Moves::default(),
            max_apply_version: u16::MAX,
            repack_step_bytes: pliantdb_storage::internal::shard::STEP_BYTES,
            scrubs: false,
            send_rate: None,
            repacks: Repacks::default(),
            traffic: None,
            observations: Observations::default(),
            decision_tracker: DecisionTracker::default(),
            drift_ppm,
            timing,
            batching: (batching, batching_rng),
            hash: Xxh3::new(),
            events: 0,
            is_verbose: false,
        }
    }

    /// Creates a world with production limits that counts its traffic. It infers no steps from the meta state, because that
    /// copies the state for every entry on every host.
    pub(crate) fn for_measurements(seed: u64, hosts: usize) -> Self {
        let mut world = Self::new(seed, hosts, 0);
        world.traffic = Some(Traffic::default());
        world.slow_tasks = 0.0;
        world.batching.0 = 0;
        world
    }

    fn is_for_measurements(&self) -> bool {
        self.traffic.is_some()
    }

    /// Makes the clocks of one or more hosts drift more than leases tolerate.
    pub fn start_clock_drift(&mut self) {
        let one = self.rng.random_range(0..self.hosts.len());
        for (host, machine) in self.hosts.iter_mut().enumerate() {
            if host == one || self.rng.random_bool(0.3) {
                let drift = clock::excessive_drift(&mut self.rng);
                let rate = if self.rng.random_bool(0.5) {
                    MILLION + drift
                } else {
                    MILLION - drift
                };
                machine.clock.set_rate(self.now, rate);
            }
        }
    }

    /// Changes the rate of a host's monotonic clock.
    pub fn set_clock_rate(&mut self, host: usize, kind: ClockRate) {
        let rate = match kind {
            ClockRate::Normal => clock::rate_within(&mut self.rng, self.drift_ppm),
            ClockRate::Slow => MILLION - clock::excessive_drift(&mut self.rng),
            ClockRate::Fast => MILLION + clock::excessive_drift(&mut self.rng),
        };
        if let Some(machine) = self.hosts.get_mut(host) {
            machine.clock.set_rate(self.now, rate);
        }
        self.log(|| format!("the monotonic clock of host {host} now runs at {rate} ppm of true time"));
    }

    /// The true time.
    #[must_use]
    pub fn now(&self) -> Time {
        self.now
    }

    /// What a correct wall clock shows.
    #[must_use]
    pub fn true_wall_ms(&self) -> u64 {
        clock::START_MS as u64 + self.now / MS
    }

    /// A digest of all events so far.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.hash.digest()
    }

    /// Prints a message in verbose mode.
    pub fn log(&self, message: impl FnOnce() -> String) {
        if self.is_verbose {
            #[allow(clippy::print_stderr, reason = "verbose output for debugging a seed")]
            {
                eprintln!("{:>9.3} ms  {}", self.now as f64 / MS as f64, message());
            }
        }
    }

    /// Schedules an event after a delay.
    pub fn schedule(&mut self, after: Time, event: SimEvent) {
        self.scheduled += 1;
        self.queue.push(Reverse(Scheduled {
            at: self.now + after,
            number: self.scheduled,
            event,
        }));
    }

    /// Processes host-internal events up to `until`, and returns the first event that the caller must handle.
    pub fn next(&mut self, until: Time) -> Option<SimEvent> {
        loop {
            if let Some(observed) = self.observations.steps.pop_front() {
                return Some(SimEvent::Step(observed));
            }
            if self.queue.peek().is_none_or(|next| next.0.at > until) {
                self.now = self.now.max(until);
                return None;
            }
            let Reverse(Scheduled { at, event, .. }) = self.queue.pop()?;
            self.now = at;
            self.events += 1;
            self.hash_event(&event);
            match event {
                SimEvent::Tick { host, generation } => self.tick(host, generation),
                SimEvent::Deliver { to, envelope } => self.deliver(to, &envelope),
                SimEvent::DiskDone {
                    host,
                    generation,
                    number,
                } => self.disk_done(host, generation, number),
                SimEvent::Apply { host, generation } => self.apply(host, generation),
                SimEvent::FlushOutputs { host, generation } => self.flush_outputs(host, generation),
                // A signal to a stalled process does not reach its successor.
                SimEvent::Request { host, request, .. }
                    if matches!(*request, NodeRequest::TransferLeadership { .. })
                        && self.hosts.get(host).is_some_and(|machine| !machine.is_signalled) => {}
                SimEvent::Request { host, token, request } => {
                    self.step(
                        host,
                        Input::Request {
                            token,
                            request: *request,
                        },
                    );
                }
                event => return Some(event),
            }
        }
    }

    fn hash_event(&mut self, event: &SimEvent) {
        let (kind, host): (u8, usize) = match event {
            SimEvent::Tick { host, .. } => (1, *host),
            SimEvent::Deliver { to, envelope } => {
                self.hash.update(envelope);
                (2, *to)
            }
            SimEvent::DiskDone { host, .. } => (3, *host),
            SimEvent::Apply { host, .. } => (4, *host),
            SimEvent::Request { host, .. } => (5, *host),
            SimEvent::Response { from, .. } => (6, *from),
            SimEvent::Client { client, .. } => (7, *client),
            SimEvent::Fault => (8, 0),
            SimEvent::FaultAction(_) => (9, 0),
            SimEvent::Probe { probe } => (10, *probe),
            SimEvent::Step(observed) => (11, observed.host),
            SimEvent::FlushOutputs { host, .. } => (12, *host),
            SimEvent::Route { route, .. } => (13, *route as usize),
            SimEvent::Task(task) => (14, *task as usize),
        };
        self.hash.update(&self.now.to_be_bytes());
        self.hash.update(&[kind, host as u8]);
    }

    #[must_use]
    pub fn host_of(&self, node: NodeId) -> Option<usize> {
        self.nodes.get(&node).copied()
    }

    /// Sends a client request to a host.
    pub fn request(&mut self, host: usize, token: u64, request: NodeRequest) {
        if let Some(machine) = self.hosts.get_mut(host) {
            machine.is_signalled |= matches!(request, NodeRequest::TransferLeadership { .. });
        }
        let delay = self.rng.random_range(100_000..2 * MS);
        self.schedule(
            delay,
            SimEvent::Request {
                host,
                token,
                request: Box::new(request),
            },
        );
    }

    /// Reads the applied state of a host's replica.
    pub fn read(
        &self,
        host: usize,
        group: GroupId,
        request: &Request,
    ) -> Option<Result<Response, pliantdb_core::Error>> {
        let process = self.hosts.get(host)?.process.as_ref()?;
        process.applier.query(group, request)
    }

    fn tick(&mut self, host: usize, generation: u64) {
        let Some(machine) = self
            .hosts
            .get(host)
            .filter(|machine| machine.generation == generation)
        else {
            return;
        };
        if machine.process.is_none() {
            return;
        }
        let tick = self.timing.tick.as_nanos() as Time;
        // The tick interval is measured by the host's own clock.
        let wait = machine.clock.true_duration(tick);
        if self
            .unless_stalled(host, SimEvent::Tick { host, generation })
            .is_none()
        {
            return;
        }
        self.measure(host);
        self.poll_damage(host);
        self.step(host, Input::Tick);
        if let Some(machine) = self.hosts.get(host) {
            self.moves.permits.ticked(machine, self.now);
        }
        self.schedule(wait, SimEvent::Tick { host, generation });
    }

    /// Returns the event, or reschedules it for the end of the stall if the host is stalled.
    fn unless_stalled(&mut self, host: usize, event: SimEvent) -> Option<SimEvent> {
        let stalled_until = self.hosts.get(host).map_or(0, |machine| machine.stalled_until);
        if stalled_until > self.now {
            let after = stalled_until - self.now;
            self.schedule(after, event);
            return None;
        }
        Some(event)
    }

    fn deliver(&mut self, to: usize, bytes: &[u8]) {
        if let Some(SimEvent::Deliver { .. }) = self.unless_stalled(
            to,
            SimEvent::Deliver {
                to,
                envelope: bytes.to_vec(),
            },
        ) && let Ok(envelope) = Envelope::decode(bytes)
        {
            if self.is_verbose {
                for message in &envelope.messages {
                    if let pliantdb_cluster::wire::Message::Raft(raft) = message {
                        self.log(|| format!("to {to}: {raft:?}"));
                    }
                }
            }
            let from = match envelope.from {
                Peer::Node(node) => self.host_of(node),
                Peer::Joiner(_) => None,
            };
            let is_up = self.hosts.get(to).is_some_and(Host::is_up);
            if let Some(from) = from.filter(|_| is_up) {
                self.decision_tracker.delivered(from, to, &envelope, self.now);
            }
            self.step(to, Input::Receive(envelope));
        }
    }

    fn step(&mut self, host: usize, input: Input) {
        if self
            .hosts
            .get(host)
            .is_some_and(|machine| machine.stalled_until > self.now)
            && let Input::Request { token, request } = input
        {
            let after = self
                .hosts
                .get(host)
                .map_or(0, |machine| machine.stalled_until - self.now);
            let request = Box::new(request);
            return self.schedule(after, SimEvent::Request { host, token, request });
        }
        let now = self.now;
        let Some(machine) = self.hosts.get_mut(host) else {
            return;
        };
        let local = machine.clock.now(now);
        let Some(process) = machine.process.as_mut() else {
            return;
        };
        // Readers check the published lease state first.
        if let Input::Request { token, request } = &input
            && let Some(response) = process.respond_from_lease(local, request)
        {
            let token = *token;
            return self.respond(host, token, response);
        }
        let written = process.node.meta_last_index();
        process.node.handle_input(local, input);
        if process.node.leads(META) {
            let appended = written + 1..=process.node.meta_last_index();
            self.moves.permits.proposed(appended, local.wall_ms);
        }
        let (share, rng) = &mut self.batching;
        if *share > 0 && rng.random_range(0..1000) < *share {
            if !std::mem::replace(&mut process.is_batching, true) {
                let (delay, generation) = (rng.random_range(0..3 * MS), machine.generation);
                self.schedule(delay, SimEvent::FlushOutputs { host, generation });
            }
            return;
        }
        let outputs = process.take_outputs(local);
        self.observe(host, &outputs);
        self.handle(host, outputs);
    }

    fn flush_outputs(&mut self, host: usize, generation: u64) {
        let Some(machine) = self
            .hosts
            .get(host)
            .filter(|machine| machine.generation == generation)
        else {
            return;
        };
        let local = machine.clock.now(self.now);
        if self
            .unless_stalled(host, SimEvent::FlushOutputs { host, generation })
            .is_none()
        {
            return;
        }
        if let Some(process) = self.process(host) {
            process.is_batching = false;
            let outputs = process.take_outputs(local);
            self.observe(host, &outputs);
            self.handle(host, outputs);
        }
    }

    fn handle(&mut self, host: usize, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Persist {
                    number,
                    batch,
                    must_sync,
                } => {
                    if let Some(process) = self.process(host) {
                        process.to_write.push_back((number, batch, must_sync));
                    }
                }
                Output::Run(task) => {
                    if let Some(process) = self.process(host) {
                        process.tasks.push_back(task);
                    }
                }
                Output::Send { to, envelope } => self.send(host, to, &envelope),
                Output::Reply { token, response } => self.respond(host, token, response),
                Output::Event(event) => self.record_node_event(host, event),
            }
        }
        self.write(host);
        self.start_next_task(host);
    }

    fn respond(&mut self, from: usize, token: u64, response: NodeResponse) {
        let delay = self.rng.random_range(100_000..2 * MS);
        let response = Box::new(response);
        self.schedule(
            delay,
            SimEvent::Response {
                token,
                response,
                from,
            },
        );
    }

    fn record_node_event(&mut self, host: usize, event: Event) {
        self.log(|| format!("host {host}: {event:?}"));
        if let Event::Joined(node) = &event {
            self.nodes.insert(*node, host);
            if let Some(machine) = self.hosts.get_mut(host) {
                machine.node = Some(*node);
            }
        }
        self.observe_event(host, &event);
        let at = self.now;
        if let Event::ClockDrift { node, ppm } = &event
            && let Some(of) = self.host_of(*node)
        {
            let (by, ppm) = (host, *ppm);
            self.drifts.push(Drift { at, by, of, ppm });
        }
        self.node_events.push(NodeEvent { at, host, event });
    }

    fn process(&mut self, host: usize) -> Option<&mut Process> {
        self.hosts.get_mut(host)?.process.as_mut()
    }

    fn send(&mut self, from: usize, to: Peer, envelope: &Envelope) {
        let to = match to {
            Peer::Node(node) => self.nodes.get(&node).copied(),
            Peer::Joiner(token) => self.joiners.get(&token).copied(),
        };
        let Some(to) = to else {
            return;
        };
        let Ok(bytes) = envelope.encode() else {
            return;
        };
        if let Some(traffic) = &mut self.traffic {
            traffic.record(from, to, envelope, bytes.len());
        }
        self.observe_sent(from, to, envelope);
        for delay in self.network.deliveries(from, to, &mut self.rng) {
            let envelope = bytes.clone();
            self.schedule(delay, SimEvent::Deliver { to, envelope });
        }
    }
}
