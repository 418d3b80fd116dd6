//! The request router of every host. It makes the attempts that [`Route`] chooses, as the server does.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use pliantdb_cluster::node::{LogPosition, NodeRequest, NodeResponse, Refusal};
use pliantdb_cluster::routing::{Access, Attempt, Failure, LeaderCache, Route};
use pliantdb_core::{Document, Error, GroupId, Operation, Outcome, RequestId, Response};
use rand::RngExt;

use super::requests::PreparedRequest;
use crate::world::{MS, SECOND, SimEvent, Time, World};

/// How long a forwarded attempt waits for its response.
const FORWARD_TIMEOUT: Time = 1_500 * MS;
/// How long a local attempt waits for its response.
const LOCAL_TIMEOUT: Time = 10 * SECOND;
/// How long a repeatable attempt keeps waiting after another node has replaced its target as the leader.
const DEPOSED_LEADER_GRACE: Time = 100 * MS;
/// How often a pending attempt checks its deadline and the group's leader.
const POLL_INTERVAL: Time = 100 * MS;
/// Keeps the router's request tokens apart from those of the fault injector and the probes.
const FIRST_TOKEN: u64 = 1 << 32;

/// A client's request to a host.
#[derive(Clone)]
pub(super) struct ClientRequest {
    pub(super) client: usize,
    pub(super) group: GroupId,
    pub(super) body: PreparedRequest,
    pub(super) access: Access,
    /// Whether the router retries failed attempts.
    pub(super) has_retries: bool,
}

/// The result of a successful attempt.
pub(super) enum Reply {
    Written(Outcome),
    Documents(Vec<Document>),
}

/// The router's response to a client.
pub(super) struct ClientResponse {
    pub(super) client: usize,
    pub(super) result: Result<Reply, Failure>,
    /// The log position of the last attempt, if a replica executed it.
    pub(super) at: Option<LogPosition>,
    /// Whether any attempt had an unknown outcome.
    pub(super) had_ambiguous_attempt: bool,
}

#[derive(Default)]
pub(super) struct Router {
    /// Keyed by host, process generation and group, so a restart loses the cache.
    caches: BTreeMap<(usize, u64, GroupId), LeaderCache>,
    routes: BTreeMap<u64, ActiveRoute>,
    last_id: u64,
}

struct ActiveRoute {
    id: u64,
    request: ClientRequest,
    route: Route,
    host: usize,
    generation: u64,
    began: Time,
    state: State,
    at: Option<LogPosition>,
    had_ambiguous_attempt: bool,
    timer_id: u64,
}

enum State {
    /// The next attempt starts when the timer fires.
    Backoff,
    Pending {
        token: u64,
        attempt: Attempt,
        /// The leader cache at the start of the attempt.
        earlier: LeaderCache,
        deadline: Time,
    },
    /// The attempt's result reaches the router when the timer fires.
    Completed(Result<Reply, Failure>),
}

/// The route's result, or the delay until its next step.
type Progress = ControlFlow<Result<Reply, Failure>, Time>;

impl Router {
    /// Starts routing a request at a host, and returns the route's id. Returns `None` if the host accepts no requests.
    pub(super) fn start(&mut self, world: &mut World, host: usize, request: ClientRequest) -> Option<u64> {
        let machine = world.hosts.get(host)?;
        let node = machine.process.as_ref()?.node.id()?;
        let mut route = Route::new(node, request.group, request.access);
        if !request.has_retries {
            route = route.without_retries();
        }
        self.last_id += 1;
        let mut active = ActiveRoute {
            id: self.last_id,
            request,
            route,
            host,
            generation: machine.generation,
            began: world.now(),
            state: State::Backoff,
            at: None,
            had_ambiguous_attempt: false,
            timer_id: 0,
        };
        active.wake(world, 0);
        self.routes.insert(active.id, active);
        Some(self.last_id)
    }

    /// Notes that the client no longer waits for a route. A read stops, but a write continues and may still take effect.
    pub(super) fn abandon(&mut self, route: u64) {
        self.routes
            .retain(|id, active| *id != route || matches!(active.request.body, PreparedRequest::Write(..)));
    }

    /// Advances a route whose timer has fired, and returns its response if it has ended.
    pub(super) fn step(&mut self, world: &mut World, route: u64, timer_id: u64) -> Option<ClientResponse> {
        let active = self
            .routes
            .get_mut(&route)
            .filter(|active| active.timer_id == timer_id)?;
        let key = (active.host, active.generation, active.request.group);
        self.last_id += 1;
        match active.advance(
            world,
            self.caches.entry(key).or_default(),
            FIRST_TOKEN + self.last_id,
        ) {
            ControlFlow::Continue(after) => {
                active.wake(world, after);
                None
            }
            ControlFlow::Break(result) => self.routes.remove(&route).map(|active| ClientResponse {
                client: active.request.client,
                result,
                at: active.at,
                had_ambiguous_attempt: active.had_ambiguous_attempt,
            }),
        }
    }

    /// Sends a node's response back to the host that made the attempt.
    pub(super) fn handle_response(
        &mut self,
        world: &mut World,
        token: u64,
        response: NodeResponse,
        from: usize,
    ) {
        let found = self.routes.values_mut().find_map(|active| match active.state {
            State::Pending {
                token: pending,
                deadline,
                ..
            } if pending == token => Some((active, deadline)),
            _ => None,
        });
        let Some((active, deadline)) = found else {
            return;
        };
        let delay = transit_time(world, from, active.host);
        if let Some(delay) = delay.filter(|delay| world.now() + delay <= deadline) {
            active.state = State::Completed(active.result_of(world, response, from));
            active.wake(world, delay);
        }
    }
}

impl ActiveRoute {
    fn wake(&mut self, world: &mut World, after: Time) {
        self.timer_id += 1;
        let (route, timer_id) = (self.id, self.timer_id);
        world.schedule(after, SimEvent::Route { route, timer_id });
    }

    /// `token` is unused so far, and identifies the attempt if this step starts one.
    fn advance(&mut self, world: &mut World, cache: &mut LeaderCache, token: u64) -> Progress {
        let now = world.now();
        let machine = world
            .hosts
            .get(self.host)
            .filter(|machine| machine.generation == self.generation);
        let Some((machine, process)) = machine.and_then(|machine| Some((machine, machine.process.as_ref()?)))
        else {
            return ControlFlow::Break(Err(Failure::Ambiguous("the routing node stopped".to_owned())));
        };
        if machine.stalled_until > now {
            return ControlFlow::Continue(machine.stalled_until - now);
        }
        let (node, group) = (&process.node, self.request.group);
        cache.observe(node.leader_in_term(group));
        match std::mem::replace(&mut self.state, State::Backoff) {
            State::Backoff => {
                let Some(meta) = node.meta() else {
                    let failure = Failure::retryable("the routing node has no meta state".to_owned());
                    return ControlFlow::Break(Err(self.route.give_up(&failure)));
                };
                let has_replica = node.incarnation(group).is_some() && !node.is_fetching(group);
                if !has_replica {
                    let busy = cache.leader().filter(|_| world.rng.random_bool(0.5));
                    self.route
                        .spread(cache, meta, |node| Some(if Some(node) == busy { 99 } else { 0 }));
                }
                let new_id = || RequestId::new(machine.clock.now(now).wall_ms, world.rng.random());
                let attempt = self.route.next(cache, meta, has_replica, new_id);
                self.send(world, cache, attempt, token)
            }
            State::Pending {
                token,
                attempt,
                earlier,
                mut deadline,
            } => {
                if now >= deadline {
                    return self.fail(
                        world,
                        cache,
                        Failure::Ambiguous("the attempt got no response".to_owned()),
                    );
                }
                let is_forwarded = node.id() != Some(attempt.target);
                if is_forwarded
                    && attempt.is_repeatable
                    && cache.successor(attempt.target, &earlier).is_some()
                {
                    deadline = deadline.min(now + DEPOSED_LEADER_GRACE);
                }
                self.state = State::Pending {
                    token,
                    attempt,
                    earlier,
                    deadline,
                };
                ControlFlow::Continue(POLL_INTERVAL)
            }
            State::Completed(Ok(reply)) => {
                self.route.succeeded(cache);
                ControlFlow::Break(Ok(reply))
            }
            State::Completed(Err(failure)) => self.fail(world, cache, failure),
        }
    }

    fn send(&mut self, world: &mut World, cache: &mut LeaderCache, attempt: Attempt, token: u64) -> Progress {
        self.at = None;
        let is_up = |host: &usize| world.hosts.get(*host).is_some_and(crate::world::Host::is_up);
        let Some(host) = world.host_of(attempt.target).filter(is_up) else {
            return self.fail(world, cache, Failure::retryable("the target is down".to_owned()));
        };
        world.log(|| format!("route {} on host {}: {attempt:?}", self.id, self.host));
        let group = self.request.group;
        let request = Box::new(match self.request.body.clone() {
            PreparedRequest::Write(database, action) => NodeRequest::Write {
                group,
                operation: Operation::write(database, action, attempt.id),
            },
            // Half of all reads wait for a read index and then read the replica directly.
            PreparedRequest::Read(_, freshness) if world.rng.random_bool(0.5) => {
                NodeRequest::ReadBarrier { group, freshness }
            }
            PreparedRequest::Read(request, freshness) => NodeRequest::Read {
                group,
                request,
                freshness,
            },
        });
        if let Some(delay) = transit_time(world, self.host, host) {
            world.schedule(delay, SimEvent::Request { host, token, request });
        }
        let timeout = if host == self.host {
            LOCAL_TIMEOUT
        } else {
            FORWARD_TIMEOUT
        };
        self.state = State::Pending {
            token,
            attempt,
            earlier: *cache,
            deadline: world.now() + timeout,
        };
        ControlFlow::Continue(POLL_INTERVAL)
    }

    fn fail(&mut self, world: &World, cache: &mut LeaderCache, failure: Failure) -> Progress {
        world.log(|| format!("route {} on host {}: {failure:?}", self.id, self.host));
        self.had_ambiguous_attempt |= matches!(failure, Failure::Ambiguous(_));
        let elapsed = Duration::from_nanos(world.now() - self.began);
        match self.route.failed(failure, cache, elapsed) {
            Ok(delay) => ControlFlow::Continue(delay.as_nanos() as Time),
            Err(failure) => ControlFlow::Break(Err(failure)),
        }
    }

    /// Converts the response of the node on host `from`, and records its log position.
    fn result_of(&mut self, world: &World, response: NodeResponse, from: usize) -> Result<Reply, Failure> {
        let (at, read) = match (response, &self.request.body) {
            (NodeResponse::Written { at, result }, _) => {
                self.at = Some(at);
                return result
                    .map(Reply::Written)
                    .map_err(|rejection| Failure::Rejected(rejection.into()));
            }
            (NodeResponse::Read { at, result }, _) => (at, Some(result)),
            (NodeResponse::Ready { at }, PreparedRequest::Read(request, _)) => {
                (at, world.read(from, self.request.group, request))
            }
            // The client has to discard its position, so a retry would not help.
            (NodeResponse::Refused(refusal @ Refusal::IncarnationMismatch { .. }), _) => {
                return Err(Failure::Rejected(Error::Invalid(refusal.to_string())));
            }
            (NodeResponse::Refused(refusal), _) => return Err(refusal.into()),
            (response, _) => return Err(Failure::Ambiguous(format!("unexpected response {response:?}"))),
        };
        let Some(Ok(Response::Documents(documents))) = read else {
            return Err(Failure::retryable("the replica cannot be read".to_owned()));
        };
        self.at = Some(at);
        Ok(Reply::Documents(documents))
    }
}

/// The delay of a request or response, or `None` if it is lost. They travel on streams, which never duplicate them.
pub(crate) fn transit_time(world: &mut World, from: usize, to: usize) -> Option<Time> {
    if from == to {
        return Some(0);
    }
    world
        .network
        .deliveries(from, to, &mut world.rng)
        .first()
        .copied()
}
