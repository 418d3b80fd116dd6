//! Node tests on small in-memory clusters with instant message delivery.

mod batching;
mod bootstrap;
mod capacity;
mod databases;
mod filters;
mod forced_failover;
mod handover;
mod lease_state;
mod outcomes;
mod promises;
mod quiescence;
mod read_replicas;
mod rebalancing;
mod repack;
mod repair;
mod scrub;
mod shutdown;
mod snapshots;
mod space;
mod staleness;
mod upgrade_gate;
mod versions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::{
    Body, CollectionName, DocumentAction, DocumentChange, DocumentId, GroupId, Operation, Precondition,
    Request, RequestId, Response, SlotCount, WriteAction,
};
use pliantdb_storage::internal::store::{Durability, MemoryStore, OrderedStore};

use super::*;
use crate::applier::Task;
use crate::meta::{MetaCommand, Mode};
use crate::timing::{Instant, Timing};
use crate::wire::{Envelope, Message, Peer};
use crate::{Applier, EntryId};

const TICK: Duration = Duration::from_millis(100);
/// Enough ticks for an idle group to quiesce, which takes 20.
const QUIESCE_TICKS: u32 = 40;
/// The first database.
const GROUP: GroupId = GroupId::new(1);

struct Host {
    log: Arc<MemoryStore>,
    state: Arc<MemoryStore>,
    apply_version: u16,
    process: Option<(Node<MemoryStore>, Applier<MemoryStore>)>,
}

impl Host {
    fn new(apply_version: u16) -> Self {
        Self {
            log: Arc::default(),
            state: Arc::default(),
            apply_version,
            process: None,
        }
    }
}

/// The host at index 0 runs node 1.
struct Cluster {
    hosts: Vec<Host>,
    now: Instant,
    starts: u64,
    sent: VecDeque<(usize, usize, Envelope)>,
    blocked_links: BTreeSet<(usize, usize)>,
    /// A host that receives no Raft messages of one group.
    blocked_group: Option<(usize, GroupId)>,
    /// The messages delivered since this was last cleared.
    delivered: Vec<Message>,
    /// The versions of the commands applied since this was last cleared.
    versions: Vec<u16>,
    responses: BTreeMap<u64, NodeResponse>,
    events: Vec<(usize, Event)>,
    /// The lease states that each host has published.
    lease_states: BTreeMap<(usize, GroupId), LeaseState>,
    tokens: u64,
    /// The offset of all wall clocks, in milliseconds.
    wall_offset_ms: u64,
    /// How many nanoseconds a host's monotonic clock is ahead of `now`.
    clock_leads: BTreeMap<usize, u64>,
    /// When set, snapshot installation tasks are queued here instead of run.
    deferred_installs: Option<Vec<(usize, Task)>>,
}

fn node(host: usize) -> NodeId {
    NodeId::new(u32::try_from(host).unwrap() + 1)
}

impl Cluster {
    /// A cluster in which all databases are quiescent.
    fn quiescent(nodes: usize, databases: usize, is_quorum: bool) -> Self {
        Self::quiescent_at(pliantdb_core::APPLY_VERSION, nodes, databases, is_quorum)
    }

    /// Like `quiescent`, with nodes of the given apply version.
    fn quiescent_at(version: u16, nodes: usize, databases: usize, is_quorum: bool) -> Self {
        let mut cluster = Self {
            hosts: Vec::new(),
            now: Instant::from_nanos(1 << 40),
            starts: 0,
            sent: VecDeque::new(),
            blocked_links: BTreeSet::new(),
            blocked_group: None,
            delivered: Vec::new(),
            versions: Vec::new(),
            responses: BTreeMap::new(),
            events: Vec::new(),
            lease_states: BTreeMap::new(),
            tokens: 0,
            wall_offset_ms: 0,
            clock_leads: BTreeMap::new(),
            deferred_installs: None,
        };
        for host in 0..nodes {
            if host == 0 {
                cluster.hosts.push(Host::new(version));
                cluster.start(0);
                let now = cluster.now();
                cluster.node_mut(0).bootstrap(7, 0, now).unwrap();
            } else {
                cluster.join(version);
            }
            cluster.until(100, |cluster| {
                let has_joined = |meta: &Meta| meta.nodes().len() == host + 1;
                cluster.node(0).meta().is_some_and(has_joined) && cluster.node(host).id() == Some(node(host))
            });
            assert_eq!(cluster.node(host).cluster(), Some(7));
        }
        for number in 0..databases {
            cluster.change(MetaCommand::CreateDatabase {
                name: format!("database-{number}").parse().unwrap(),
                slots: SlotCount::try_from(4).unwrap(),
            });
        }
        if is_quorum {
            cluster.switch(Mode::Quorum);
        }
        cluster.until(200, |cluster| cluster.are_all_quiescent());
        cluster.delivered.clear();
        cluster
    }

    fn now(&self) -> Now {
        Now {
            monotonic: self.now,
            wall_ms: 1_800_000_000_000 + self.wall_offset_ms + self.now.nanos() / 1_000_000,
        }
    }

    fn now_on(&self, host: usize) -> Now {
        let lead = self.clock_leads.get(&host).copied().unwrap_or_default();
        Now {
            monotonic: self.now.after(Duration::from_nanos(lead)),
            ..self.now()
        }
    }

    fn start(&mut self, host: usize) {
        self.starts += 1;
        let settings = Settings {
            name: format!("machine-{host}"),
            attributes: BTreeMap::new(),
            apply_version: self.hosts[host].apply_version,
            seed: self.starts,
            timing: Timing::default(),
            limits: Limits {
                repack_step_bytes: 4_096,
                repack_run_bytes: 20_000,
                // Such a host stands in for an earlier release.
                writes_old_versions: self.hosts[host].apply_version < pliantdb_core::MIN_APPLY_VERSION,
                ..Limits::default()
            },
        };
        let now = self.now_on(host);
        let machine = &mut self.hosts[host];
        let (applier, found) = Applier::open(Arc::clone(&machine.state), settings.apply_version, ()).unwrap();
        let node = Node::open(settings, Arc::clone(&machine.log), found, now).unwrap();
        machine.process = Some((node, applier));
    }

    /// Starts a new host that joins through the first one, and returns its index.
    fn join(&mut self, apply_version: u16) -> usize {
        let host = self.hosts.len();
        self.hosts.push(Host::new(apply_version));
        self.start(host);
        let token = u128::try_from(host).unwrap();
        self.node_mut(host).join(token, vec![Peer::Node(node(0))]);
        host
    }

    fn stop(&mut self, host: usize) {
        let machine = &mut self.hosts[host];
        machine.process = None;
        self.lease_states.retain(|(owner, _), _| *owner != host);
        machine.log.crash();
        machine.state.crash();
    }

    fn node(&self, host: usize) -> &Node<MemoryStore> {
        &self.hosts[host].process.as_ref().unwrap().0
    }

    fn node_mut(&mut self, host: usize) -> &mut Node<MemoryStore> {
        &mut self.hosts[host].process.as_mut().unwrap().0
    }

    fn up(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].process.is_some())
    }

    fn are_all_quiescent(&self) -> bool {
        let mut nodes = self.up().map(|host| self.node(host));
        nodes.all(|node| node.quiescent_count() + 1 == node.groups.len())
    }

    /// The host that leads a group, if exactly one does.
    fn leader(&self, group: GroupId) -> Option<usize> {
        let mut leaders = self.up().filter(|host| self.node(*host).leads(group));
        leaders.next().filter(|_| leaders.next().is_none())
    }

    fn is_quiescent(&self, host: usize, group: GroupId) -> bool {
        self.node(host).groups[&group].is_quiescent()
    }

    /// Feeds an input to a node, and runs all resulting local work to completion.
    fn step(&mut self, host: usize, input: Input) {
        let now = self.now_on(host);
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let Host { log, process, .. } = &mut self.hosts[host];
            let Some((node, applier)) = process else {
                return;
            };
            let outputs = node.step(now, input);
            for (group, lease_state) in node.take_lease_states(now) {
                match lease_state {
                    Some(lease_state) => self.lease_states.insert((host, group), lease_state),
                    None => self.lease_states.remove(&(host, group)),
                };
            }
            for output in outputs {
                match output {
                    Output::Persist { number, batch, .. } => {
                        log.write(&batch, Durability::Synced).unwrap();
                        inputs.push_back(Input::Persisted(number));
                    }
                    Output::Run(task @ (Task::InstallChunk { .. } | Task::CompleteInstall { .. }))
                        if self.deferred_installs.is_some() =>
                    {
                        self.deferred_installs.get_or_insert_default().push((host, task));
                    }
                    Output::Run(task) => {
                        if let Task::Apply { entries, .. } = &task {
                            let commands = entries.iter().filter_map(|entry| entry.log.command.as_ref());
                            self.versions.extend(commands.map(|command| command.version));
                        }
                        inputs.extend(applier.run(task).map(Input::Done));
                    }
                    Output::Send { to, envelope } => {
                        let to = match to {
                            Peer::Node(node) => node.get() as usize - 1,
                            Peer::Joiner(token) => usize::try_from(token).unwrap(),
                        };
                        self.sent.push_back((host, to, envelope));
                    }
                    Output::Reply { token, response } => {
                        self.responses.insert(token, response);
                    }
                    Output::Event(event) => self.events.push((host, event)),
                }
            }
            if inputs.is_empty() {
                inputs.extend(applier.poll_damage().map(Input::Done));
            }
        }
    }

    /// Runs the queued installation tasks.
    fn run_deferred_installs(&mut self) {
        for (host, task) in self.deferred_installs.take().unwrap_or_default() {
            let (_, applier) = self.hosts[host].process.as_mut().unwrap();
            if let Some(done) = applier.run(task) {
                self.step(host, Input::Done(done));
            }
        }
    }

    fn deliver(&mut self) {
        while let Some((from, to, mut envelope)) = self.sent.pop_front() {
            envelope.messages.retain(|message| !matches!(message, Message::Raft(raft) if self.blocked_group == Some((to, raft.group))));
            if !self.blocked_links.contains(&(from, to)) && self.hosts[to].process.is_some() {
                self.delivered.extend(envelope.messages.clone());
                self.step(to, Input::Receive(envelope));
            }
        }
    }

    fn advance(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now = self.now.after(TICK);
            for host in self.up().collect::<Vec<_>>() {
                self.step(host, Input::Tick);
                self.deliver();
            }
        }
    }

    /// Advances until `condition` holds, and returns the number of ticks that it took.
    fn until(&mut self, max_ticks: u32, mut condition: impl FnMut(&mut Self) -> bool) -> u32 {
        for elapsed in 0..max_ticks {
            if condition(self) {
                return elapsed;
            }
            self.advance(1);
        }
        panic!("the condition does not hold after {max_ticks} ticks");
    }

    fn submit(&mut self, host: usize, request: NodeRequest) -> u64 {
        self.tokens += 1;
        let token = self.tokens;
        self.step(host, Input::Request { token, request });
        self.deliver();
        token
    }

    /// Sends a request and waits up to a second for its response.
    fn call(&mut self, host: usize, request: NodeRequest) -> Option<NodeResponse> {
        let token = self.submit(host, request);
        for _ in 0..10 {
            if self.responses.contains_key(&token) {
                break;
            }
            self.advance(1);
        }
        self.responses.remove(&token)
    }

    fn change(&mut self, command: MetaCommand) {
        let leader = self.leader(META).unwrap();
        let response = self.call(leader, NodeRequest::Change(command));
        assert!(
            matches!(response, Some(NodeResponse::Changed(Ok(_)))),
            "{response:?}"
        );
    }

    /// Starts a switch and waits for it to complete.
    fn switch(&mut self, to: Mode) {
        self.change(MetaCommand::Switch { to });
        self.until(300, |cluster| {
            let leader = cluster.leader(META);
            leader.is_some_and(|leader| cluster.node(leader).meta().unwrap().mode() == to)
        });
    }

    fn write(&mut self, host: usize, group: GroupId) -> LogPosition {
        let operation = self.operation(group);
        match self.call(host, NodeRequest::Write { group, operation }) {
            Some(NodeResponse::Written { at, result: Ok(_) }) => at,
            response => panic!("{response:?}"),
        }
    }

    fn operation(&mut self, group: GroupId) -> Operation {
        self.tokens += 1;
        let id = RequestId::new(self.now().wall_ms, self.tokens.into());
        let change = DocumentChange {
            collection: collection(),
            id: document(),
            precondition: Precondition::None,
            action: DocumentAction::Put {
                body: Body::parse(b"1".to_vec()).unwrap(),
                emitted: Vec::new(),
            },
        };
        let action = WriteAction::Transact(vec![change]);
        let name = self.database_of(group);
        Operation::write(name, action, Some(id))
    }

    fn database_of(&self, group: GroupId) -> pliantdb_core::DatabaseName {
        let meta = self.up().find_map(|host| self.node(host).meta()).unwrap();
        meta.group(group).unwrap().shard.clone().unwrap().database
    }

    fn read(&mut self, host: usize, freshness: Freshness) -> Option<NodeResponse> {
        let request = Request::Get {
            collection: collection(),
            ids: vec![document()],
        };
        self.call(
            host,
            NodeRequest::Read {
                group: GROUP,
                request,
                freshness,
            },
        )
    }

    /// Whether a read returns the document.
    fn finds(&mut self, host: usize, freshness: Freshness) -> bool {
        match self.read(host, freshness) {
            Some(NodeResponse::Read {
                result: Ok(Response::Documents(documents)),
                ..
            }) => documents.len() == 1,
            _ => false,
        }
    }

    /// Partitions a host from all others.
    fn isolate(&mut self, host: usize) {
        for other in 0..self.hosts.len() {
            if other != host {
                self.blocked_links.extend([(host, other), (other, host)]);
            }
        }
    }
}

fn collection() -> CollectionName {
    "things".parse().unwrap()
}

fn document() -> DocumentId {
    "thing".parse().unwrap()
}
