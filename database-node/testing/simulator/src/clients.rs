//! The client workload. Each client runs one operation at a time and retries it until the result is known.

mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_cluster::node::{Freshness, LogPosition, NodeRequest, NodeResponse, Refusal};
use pliantdb_core::{ChangeOutcome, DatabaseName, Document, GroupId, Outcome, RequestId, Response, Revision};
use rand::RngExt;

use crate::history::{Completion, History, Invocation, Object, Operation, Value};
use crate::probes::Probes;
use crate::world::{MS, SECOND, SimEvent, Time, World};

use requests::{COUNTER, PAIRS, PreparedRequest, REGISTERS, SET, prepare_request};
pub use requests::{Contents, contents};
pub(crate) use requests::{collection, document, put};

/// How long a client waits for a response before it retries, possibly on another host.
const ATTEMPT_TIMEOUT: Time = 2 * SECOND;
/// How long a client keeps retrying an operation.
const OPERATION_TIMEOUT: Time = 20 * SECOND;
/// How long a client keeps retrying a read after its previous operation timed out.
const SHORT_OPERATION_TIMEOUT: Time = SECOND;
/// The minimum number of operations per run. While behind this target, clients think for a quarter of the usual time.
pub(crate) const MIN_OPERATIONS: usize = 500;
/// The length of a busy period between two idle periods.
const BUSY_PERIOD: std::ops::Range<Time> = 5 * SECOND..15 * SECOND;
/// The length of a period in which all clients are idle. A group quiesces after two seconds.
const IDLE_PERIOD: std::ops::Range<Time> = 3 * SECOND..11 * SECOND;

/// A database that clients use.
#[derive(Debug, Clone)]
pub struct Database {
    pub name: DatabaseName,
    /// The group that stores it.
    pub group: GroupId,
}

struct Client {
    /// The host of each group's last known leader.
    leaders: BTreeMap<GroupId, usize>,
    /// The newest log position that the client has seen in each group.
    seen: BTreeMap<GroupId, LogPosition>,
    /// The last known value and revision of each register.
    read: BTreeMap<Object, (Value, Revision)>,
    in_flight: Option<InFlight>,
    /// Whether the last operation timed out. The client then only reads until it gets a response.
    has_timed_out: bool,
    timer_id: u64,
}

struct InFlight {
    /// Index into the history.
    operation: usize,
    request: PreparedRequest,
    token: u64,
    group: GroupId,
    began: Time,
    /// Whether an earlier attempt may have succeeded.
    is_indeterminate: bool,
}

/// All clients.
pub struct Clients {
    clients: Vec<Client>,
    databases: Vec<Database>,
    /// Every instance of the database that the admin repeatedly deletes and recreates.
    temporary: Vec<Database>,
    /// The instances whose deletion was requested.
    deleting: BTreeSet<GroupId>,
    tokens: BTreeMap<u64, usize>,
    next_token: u64,
    next_value: Value,
    /// The mean think time between two operations of a client.
    think_time: Time,
    /// The planned start and end of the workload.
    time: std::ops::Range<Time>,
    /// The periods in which no client starts an operation, in order.
    idle_periods: Vec<std::ops::Range<Time>>,
    /// Whether clients start new operations.
    pub is_running: bool,
    /// The time until which writes to each group are paused.
    writes_paused_until: BTreeMap<GroupId, Time>,
    /// The clients that are pinned to one host.
    pub probes: Probes,
    /// All operations and their results.
    pub history: History,
}

impl Clients {
    /// Creates clients that have not started yet.
    #[must_use]
    pub fn new(count: usize, databases: Vec<Database>, operations: u64, duration: Duration) -> Self {
        let client = || Client {
            leaders: BTreeMap::new(),
            seen: BTreeMap::new(),
            read: BTreeMap::new(),
            in_flight: None,
            has_timed_out: false,
            timer_id: 0,
        };
        let nanos = duration.as_nanos() as u64;
        Self {
            clients: (0..count).map(|_| client()).collect(),
            databases,
            temporary: Vec::new(),
            deleting: BTreeSet::new(),
            tokens: BTreeMap::new(),
            next_token: 1 << 32,
            next_value: 0,
            think_time: nanos * count as u64 / operations.max(1),
            time: 0..nanos,
            idle_periods: Vec::new(),
            is_running: true,
            writes_paused_until: BTreeMap::new(),
            probes: Probes::default(),
            history: History::default(),
        }
    }

    /// Spreads idle periods over `duration`, and shortens the think time to keep the number of operations.
    pub fn add_idle_periods(&mut self, world: &mut World, duration: Duration) {
        let duration = duration.as_nanos() as u64;
        let end = world.now() + duration;
        let (mut at, mut idle_time) = (world.now(), 0);
        loop {
            let begin = at + world.rng.random_range(BUSY_PERIOD);
            at = begin + world.rng.random_range(IDLE_PERIOD);
            if at > end {
                break;
            }
            idle_time += at - begin;
            self.idle_periods.push(begin..at);
        }
        self.think_time = self.think_time / MS * (duration - idle_time) / (duration / MS);
    }

    /// Starts every client.
    pub fn begin(&mut self, world: &mut World) {
        self.time = world.now()..world.now() + self.time.end;
        for client in 0..self.clients.len() {
            self.schedule_next(world, client);
        }
    }

    /// Whether every operation has ended.
    #[must_use]
    pub fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.in_flight.is_none())
    }

    /// Whether fewer operations have started than the minimum requires by now.
    fn are_behind(&self, now: Time) -> bool {
        let (passed, whole) = (now - self.time.start, self.time.end - self.time.start);
        (self.started() as u64) * whole < MIN_OPERATIONS as u64 * passed
    }

    fn schedule_next(&mut self, world: &mut World, client: usize) {
        let think_time = if self.are_behind(world.now()) {
            self.think_time / 4
        } else {
            self.think_time
        };
        let after = world.rng.random_range(MS..2 * think_time.max(2 * MS));
        let at = world.now() + after;
        let idle_period = self
            .idle_periods
            .iter()
            .find(|idle_period| idle_period.contains(&at));
        // An operation due in an idle period is postponed until after that period.
        let after = idle_period.map_or(after, |idle_period| {
            after + idle_period.end - idle_period.start.max(world.now())
        });
        self.wake(world, client, after);
    }

    fn wake(&mut self, world: &mut World, client: usize, after: Time) {
        let Some(state) = self.clients.get_mut(client) else {
            return;
        };
        state.timer_id += 1;
        let timer_id = state.timer_id;
        world.schedule(after, SimEvent::Client { client, timer_id });
    }

    /// Advances a probe.
    pub fn step_probe(&mut self, world: &mut World, probe: usize) {
        self.probes.step(world, &mut self.history, probe);
    }

    /// Advances a client: it starts an operation, retries one, or gives up.
    pub fn step(&mut self, world: &mut World, client: usize, timer_id: u64) {
        let Some(state) = self
            .clients
            .get(client)
            .filter(|state| state.timer_id == timer_id)
        else {
            return;
        };
        let timeout = if self.is_running && state.has_timed_out {
            SHORT_OPERATION_TIMEOUT
        } else {
            OPERATION_TIMEOUT
        };
        match &state.in_flight {
            Some(in_flight) if world.now() - in_flight.began > timeout => {
                self.end(world, client, Completion::Unknown, None);
            }
            Some(_) => self.send(world, client, true),
            None if self.is_running => self.choose(world, client),
            None => {}
        }
    }

    fn choose(&mut self, world: &mut World, client: usize) {
        let Some(database) = self.choose_database(world) else {
            return;
        };
        self.next_value += 1;
        let value = self.next_value;
        let group = database.group;
        let object = |number| Object { group, number };
        let register = object(world.rng.random_range(0..REGISTERS));
        let pair = object(REGISTERS + world.rng.random_range(0..PAIRS));
        let (object, invocation) = match world.rng.random_range(0..100) {
            0..18 => (register, Invocation::Write(value)),
            18..40 => (register, Invocation::Read),
            40..50 => {
                let known = self
                    .clients
                    .get(client)
                    .and_then(|state| state.read.get(&register));
                match known {
                    Some((from, _)) => (
                        register,
                        Invocation::CompareAndSwap {
                            from: *from,
                            to: value,
                        },
                    ),
                    None => (register, Invocation::Read),
                }
            }
            50..58 => (pair, Invocation::Write(value)),
            58..66 => (pair, Invocation::Read),
            66..70 => (
                register,
                Invocation::ReadWithin(world.rng.random_range(400..3_000)),
            ),
            70..76 => {
                let seen = self.clients.get(client).and_then(|state| state.seen.get(&group));
                let seen = seen.copied();
                (register, Invocation::ReadAtLeast { seen })
            }
            76..88 => (object(COUNTER), Invocation::Increment),
            _ => (object(SET), Invocation::Insert(value)),
        };
        let is_write_paused = self
            .writes_paused_until
            .get(&group)
            .is_some_and(|until| *until > world.now());
        let has_timed_out = self.clients.get(client).is_some_and(|state| state.has_timed_out);
        let (object, invocation) = if is_write_paused || has_timed_out {
            (register, Invocation::Read)
        } else {
            (object, invocation)
        };
        self.start(world, client, &database, object, invocation);
    }

    fn choose_database(&self, world: &mut World) -> Option<Database> {
        let temporary = self.temporary.last();
        let temporary = temporary.filter(|database| !self.deleting.contains(&database.group));
        if let Some(database) = temporary
            && world.rng.random_bool(0.15)
        {
            return Some(database.clone());
        }
        let index = world.rng.random_range(0..self.databases.len());
        self.databases.get(index).cloned()
    }

    /// Adds a temporary database to the workload.
    pub fn add_temporary(&mut self, database: Database) {
        let is_new = self.temporary.iter().all(|known| known.group != database.group);
        if is_new {
            self.temporary.push(database);
        }
    }

    /// Stops new operations on a group whose database is about to be deleted.
    pub fn mark_deleting(&mut self, group: GroupId) {
        self.deleting.insert(group);
    }

    /// Starts no writes to a group before `until`.
    pub fn pause_writes(&mut self, group: GroupId, until: Time) {
        self.writes_paused_until.insert(group, until);
    }

    /// Starts one probe per `(host, writes)` pair. `time` is the delay and the duration.
    pub fn start_probes(
        &mut self,
        world: &mut World,
        group: GroupId,
        targets: &[(usize, bool)],
        time: (Time, Time),
    ) {
        let Some(database) = self.databases.iter().find(|database| database.group == group) else {
            return;
        };
        for (host, writes) in targets {
            self.probes.start(world, *host, database, *writes, time);
        }
    }

    /// Starts one operation.
    pub fn start(
        &mut self,
        world: &mut World,
        client: usize,
        database: &Database,
        object: Object,
        invocation: Invocation,
    ) {
        let wall_ms = 1_800_000_000_000 + world.now() / MS;
        let id = RequestId::new(wall_ms, world.rng.random());
        let Some(state) = self.clients.get(client) else {
            return;
        };
        let revision = state.read.get(&object).map(|(_, revision)| *revision);
        let request = prepare_request(world, database, object, &invocation, id, revision);
        self.history.operations.push(Operation {
            client,
            object,
            invocation,
            began: world.now(),
            ended: None,
            completion: Completion::Unknown,
            is_retried: false,
            at: None,
        });
        let operation = self.history.operations.len() - 1;
        if let Some(state) = self.clients.get_mut(client) {
            state.in_flight = Some(InFlight {
                operation,
                request,
                token: 0,
                group: database.group,
                began: world.now(),
                is_indeterminate: false,
            });
        }
        self.send(world, client, false);
    }

    /// Sends the current request to the last known leader, or else to a random host.
    fn send(&mut self, world: &mut World, client: usize, is_retry: bool) {
        let hosts = world.hosts.len();
        let random_host = world.rng.random_range(0..hosts);
        self.next_token += 1;
        let token = self.next_token;
        let Some(state) = self.clients.get_mut(client) else {
            return;
        };
        let Some(in_flight) = &mut state.in_flight else {
            return;
        };
        if is_retry {
            // The outcome of the previous attempt is unknown.
            in_flight.is_indeterminate = true;
            if let Some(operation) = self.history.operations.get_mut(in_flight.operation) {
                operation.is_retried = true;
            }
        }
        in_flight.token = token;
        let allows_any_replica = matches!(
            &in_flight.request,
            PreparedRequest::Read(_, Freshness::AtLeast(_) | Freshness::Within(_))
        );
        let host = match state.leaders.get(&in_flight.group) {
            Some(leader) if !allows_any_replica => *leader,
            _ => random_host,
        };
        let call = match in_flight.request.clone() {
            PreparedRequest::Write(operation) => NodeRequest::Write {
                group: in_flight.group,
                operation,
            },
            // Half of all reads wait for a read index and then read the replica directly.
            PreparedRequest::Read(_, freshness) if token.is_multiple_of(2) => NodeRequest::ReadBarrier {
                group: in_flight.group,
                freshness,
            },
            PreparedRequest::Read(request, freshness) => NodeRequest::Read {
                group: in_flight.group,
                request,
                freshness,
            },
        };
        self.tokens.insert(token, client);
        world.request(host, token, call);
        let timeout = ATTEMPT_TIMEOUT + world.rng.random_range(0..500 * MS);
        // A host that does not respond may no longer be the leader.
        if is_retry && let Some(state) = self.clients.get_mut(client) {
            let group = state.in_flight.as_ref().map(|in_flight| in_flight.group);
            if let Some(group) = group {
                state.leaders.remove(&group);
            }
        }
        self.wake(world, client, timeout);
    }

    pub fn handle_response(&mut self, world: &mut World, token: u64, response: NodeResponse, from: usize) {
        if self
            .probes
            .handle_response(world, &mut self.history, token, &response)
        {
            return;
        }
        let Some(client) = self.tokens.remove(&token) else {
            return;
        };
        let Some(state) = self.clients.get_mut(client) else {
            return;
        };
        let Some(in_flight) = state
            .in_flight
            .as_mut()
            .filter(|in_flight| in_flight.token == token)
        else {
            return;
        };
        let group = in_flight.group;
        let response = match (response, &in_flight.request) {
            (NodeResponse::Ready { at }, PreparedRequest::Read(request, _)) => {
                match world.read(from, group, request) {
                    Some(result) => NodeResponse::Read { at, result },
                    None => NodeResponse::Refused(Refusal::UnknownGroup(group)),
                }
            }
            (response, _) => response,
        };
        match response {
            NodeResponse::Refused(Refusal::NotLeader { leader }) => {
                let host = leader.and_then(|leader: NodeId| world.host_of(leader));
                match host.filter(|host| *host != from) {
                    Some(host) => state.leaders.insert(group, host),
                    None => state.leaders.remove(&group),
                };
                let after = world.rng.random_range(10 * MS..200 * MS);
                self.wake(world, client, after);
            }
            NodeResponse::Refused(Refusal::IncarnationMismatch { .. }) => {
                state.seen.remove(&group);
                self.end(world, client, Completion::Unknown, None);
            }
            NodeResponse::Refused(_) if self.deleting.contains(&group) => {
                self.end(world, client, Completion::Unknown, None);
            }
            NodeResponse::Refused(_) => {
                let after = world.rng.random_range(20 * MS..300 * MS);
                self.wake(world, client, after);
            }
            NodeResponse::Written { at, result } => {
                state.leaders.insert(group, from);
                let completion = match &result {
                    Ok(Outcome::Key(outcome)) => {
                        let current = outcome
                            .current
                            .as_ref()
                            .and_then(|value| value.as_str().parse().ok());
                        Completion::Incremented(current.unwrap_or_default())
                    }
                    Ok(_) => Completion::Done,
                    // An earlier attempt may have succeeded and caused this rejection.
                    Err(_) if in_flight.is_indeterminate => Completion::Unknown,
                    Err(_) => Completion::Rejected,
                };
                if let Ok(Outcome::Transacted(outcomes)) = &result {
                    self.record_write(client, outcomes);
                }
                self.end(world, client, completion, Some(at));
            }
            NodeResponse::Read { at, result } => {
                if let PreparedRequest::Read(_, Freshness::Linearizable) = in_flight.request {
                    state.leaders.insert(group, from);
                }
                match result {
                    Ok(Response::Documents(documents)) => {
                        let value = self.record_read(client, &documents);
                        self.end(world, client, Completion::Value(value), Some(at));
                    }
                    _ => self.wake(world, client, 100 * MS),
                }
            }
            NodeResponse::Changed(_)
            | NodeResponse::Ready { .. }
            | NodeResponse::LeadershipTransferred { .. } => {}
        }
    }

    fn object(&self, client: usize) -> Option<Object> {
        let in_flight = self.clients.get(client)?.in_flight.as_ref()?;
        Some(self.history.operations.get(in_flight.operation)?.object)
    }

    fn record_write(&mut self, client: usize, outcomes: &[ChangeOutcome]) {
        let Some(object) = self.object(client) else {
            return;
        };
        let operation = self
            .clients
            .get(client)
            .and_then(|state| state.in_flight.as_ref());
        let invocation = operation.and_then(|in_flight| self.history.operations.get(in_flight.operation));
        let value = match invocation.map(|operation| &operation.invocation) {
            Some(Invocation::Write(value) | Invocation::CompareAndSwap { to: value, .. }) => *value,
            _ => return,
        };
        if let (Some(ChangeOutcome::Written { revision, .. }), Some(state)) =
            (outcomes.first(), self.clients.get_mut(client))
        {
            state.read.insert(object, (value, *revision));
        }
    }

    fn record_read(&mut self, client: usize, documents: &[Document]) -> Value {
        let value = |document: &Document| document.body.as_str().parse::<Value>().unwrap_or_default();
        let (Some(object), first) = (self.object(client), documents.first()) else {
            return 0;
        };
        let is_pair = (REGISTERS..REGISTERS + PAIRS).contains(&object.number);
        let is_torn = documents.len() == 1
            || documents
                .iter()
                .any(|document| Some(value(document)) != first.map(value));
        if is_pair && !documents.is_empty() && is_torn {
            let seen = documents.iter().map(|document| document.body.as_str());
            let seen = format!("{object:?}: {:?}", seen.collect::<Vec<_>>());
            self.history.torn_reads.push(seen);
        }
        if let (Some(first), Some(state)) = (first, self.clients.get_mut(client)) {
            state.read.insert(object, (value(first), first.revision));
        }
        first.map_or(0, value)
    }

    fn end(&mut self, world: &mut World, client: usize, completion: Completion, seen: Option<LogPosition>) {
        let now = world.now();
        let Some(state) = self.clients.get_mut(client) else {
            return;
        };
        let Some(in_flight) = state.in_flight.take() else {
            return;
        };
        state.has_timed_out = completion == Completion::Unknown;
        if let Some(operation) = self.history.operations.get_mut(in_flight.operation) {
            operation.ended = (completion != Completion::Unknown).then_some(now);
            operation.completion = completion;
            operation.at = seen;
            if let Some(seen) = seen {
                let known = state.seen.entry(in_flight.group).or_insert(seen);
                if (known.incarnation, known.index) < (seen.incarnation, seen.index) {
                    *known = seen;
                }
            }
        }
        self.schedule_next(world, client);
    }

    /// Clears what clients have seen of a group, because its new incarnation has a different log.
    pub fn forget(&mut self, group: GroupId) {
        for state in &mut self.clients {
            state.seen.remove(&group);
            state.read.retain(|object, _| object.group != group);
        }
    }

    /// Returns one read for each register and pair.
    pub fn read_all(&self) -> Vec<(Database, Object, Invocation)> {
        let mut all = Vec::new();
        for database in &self.databases {
            let group = database.group;
            for number in 0..REGISTERS + PAIRS {
                all.push((database.clone(), Object { group, number }, Invocation::Read));
            }
        }
        all
    }

    /// Returns one write for each database.
    pub fn write_each(&mut self) -> Vec<(Database, Object, Invocation)> {
        let mut all = Vec::new();
        for database in &self.databases {
            self.next_value += 1;
            let group = database.group;
            let object = Object { group, number: 0 };
            all.push((database.clone(), object, Invocation::Write(self.next_value)));
        }
        all
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.clients.len()
    }

    /// Whether there are no clients.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// The databases, including those that may have been deleted.
    pub fn databases(&self) -> impl Iterator<Item = &Database> {
        self.databases.iter().chain(&self.temporary)
    }

    /// The number of operations started.
    #[must_use]
    pub fn started(&self) -> usize {
        self.history.operations.len()
    }

    #[must_use]
    pub fn is_idle(&self, client: usize) -> bool {
        self.clients
            .get(client)
            .is_some_and(|state| state.in_flight.is_none())
    }
}
