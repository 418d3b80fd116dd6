//! The clients. Each runs one operation at a time, and submits it to the router of a host.

mod requests;
mod responses;
mod router;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_cluster::node::{Freshness, LogPosition, NodeResponse};
use pliantdb_cluster::routing::Access;
use pliantdb_core::{DatabaseName, GroupId, RequestId, Revision};
use rand::RngExt;

use crate::history::{Completion, History, Invocation, Object, Operation, Value};
use crate::probes::Probes;
use crate::world::{MS, SECOND, SimEvent, Time, World};

pub use requests::{Contents, contents};
use requests::{PAIRS, PreparedRequest, REGISTERS, prepare_request};
pub(crate) use requests::{collection, document, put};
pub(crate) use router::transit_time;
use router::{ClientRequest, Router};
use workload::Delivery;

/// How long a client waits for a response before it retries, possibly on another host.
const ATTEMPT_TIMEOUT: Time = 2 * SECOND;
/// How long a client keeps retrying an operation.
const OPERATION_TIMEOUT: Time = 20 * SECOND;
/// How long a client keeps retrying a read after its previous operation timed out.
const SHORT_OPERATION_TIMEOUT: Time = SECOND;
/// How often a client moves to a random host although its current host responds.
const RECONNECT_PROBABILITY: f64 = 0.2;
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
    /// The host that the client is connected to.
    host: Option<usize>,
    /// The newest log position that the client has seen in each group.
    seen: BTreeMap<GroupId, LogPosition>,
    /// The last known value and revision of each register.
    read: BTreeMap<Object, (Value, Revision)>,
    in_flight: Option<InFlight>,
    /// Whether the last operation failed or timed out. The client then only reads until it gets a response.
    has_timed_out: bool,
    timer_id: u64,
}

struct InFlight {
    /// Index into the history.
    operation: usize,
    request: ClientRequest,
    delivery: Delivery,
    /// The route whose response the client waits for.
    route: Option<u64>,
    began: Time,
    /// Whether an earlier route may have succeeded.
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
    router: Router,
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
            host: None,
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
            router: Router::default(),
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
            Some(in_flight)
                if world.now() - in_flight.began > timeout
                    || self.deleting.contains(&in_flight.request.group) =>
            {
                self.end(world, client, Completion::Unknown, None);
            }
            Some(_) => self.send(world, client),
            None if self.is_running => self.choose(world, client),
            None => {}
        }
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

    /// Starts one operation, which the client retries until the result is known.
    pub fn start(
        &mut self,
        world: &mut World,
        client: usize,
        database: &Database,
        object: Object,
        invocation: Invocation,
    ) {
        self.invoke(world, client, database, object, invocation, Delivery::Retried);
    }

    fn invoke(
        &mut self,
        world: &mut World,
        client: usize,
        database: &Database,
        object: Object,
        invocation: Invocation,
        delivery: Delivery,
    ) {
        let Some(state) = self.clients.get_mut(client) else {
            return;
        };
        let revision = state.read.get(&object).map(|(_, revision)| *revision);
        let body = prepare_request(world, database, object, &invocation, revision);
        let access = match (&body, delivery) {
            (PreparedRequest::Read(_, Freshness::AtLeast(_) | Freshness::Within(_)), _) => Access::Read,
            (PreparedRequest::Read(..), _) => Access::LeaderRead,
            (_, Delivery::Retried | Delivery::Once) => {
                Access::Write(Some(RequestId::new(world.true_wall_ms(), world.rng.random())))
            }
            (_, Delivery::WithoutId) => Access::Write(None),
            (_, Delivery::NonIdempotent) => Access::NonIdempotent,
        };
        // Few outages outlast the router's retries, so some routes give up at their first failure.
        let has_retries = delivery == Delivery::Retried || world.rng.random_bool(0.7);
        state.in_flight = Some(InFlight {
            operation: self.history.operations.len(),
            request: ClientRequest {
                client,
                group: database.group,
                body,
                access,
                has_retries,
            },
            delivery,
            route: None,
            began: world.now(),
            is_indeterminate: false,
        });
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
        self.send(world, client);
    }

    /// Submits the current request to a host's router.
    fn send(&mut self, world: &mut World, client: usize) {
        let Some(state) = self.clients.get_mut(client) else {
            return;
        };
        let Some(in_flight) = &mut state.in_flight else {
            return;
        };
        if let Some(unanswered) = in_flight.route.take() {
            self.router.abandon(unanswered);
            in_flight.is_indeterminate = true;
            state.host = None;
        }
        if in_flight.request.access == Access::Read || world.rng.random_bool(RECONNECT_PROBABILITY) {
            state.host = None;
        }
        let host = state
            .host
            .unwrap_or_else(|| world.rng.random_range(0..world.hosts.len()));
        in_flight.route = self.router.start(world, host, in_flight.request.clone());
        state.host = in_flight.route.map(|_| host);
        let timeout = match (in_flight.route, in_flight.delivery) {
            (None, _) => world.rng.random_range(10 * MS..100 * MS),
            (Some(_), Delivery::Retried) => ATTEMPT_TIMEOUT + world.rng.random_range(0..500 * MS),
            // The operation has timed out by then, so it is not submitted again.
            (Some(_), _) => OPERATION_TIMEOUT + MS,
        };
        self.wake(world, client, timeout);
    }

    /// Advances a route, and passes its response to the client when it ends.
    pub fn step_route(&mut self, world: &mut World, route: u64, timer_id: u64) {
        if let Some(response) = self.router.step(world, route, timer_id) {
            self.complete(world, route, response);
        }
    }

    /// Passes a node's response to the probe or route that waits for it.
    pub fn handle_response(&mut self, world: &mut World, token: u64, response: NodeResponse, from: usize) {
        if !self
            .probes
            .handle_response(world, &mut self.history, token, &response)
        {
            self.router.handle_response(world, token, response, from);
        }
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

    /// Returns one register of each database.
    pub fn first_registers(&self) -> Vec<(Database, Object)> {
        let register = |database: &Database| Object {
            group: database.group,
            number: 0,
        };
        self.databases
            .iter()
            .map(|database| (database.clone(), register(database)))
            .collect()
    }

    /// Returns a write of a value that no other operation writes.
    pub fn new_write(&mut self) -> Invocation {
        self.next_value += 1;
        Invocation::Write(self.next_value)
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
