//! A single-threaded executor on virtual time. A task that runs on a host stalls and dies with that host's process.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};

use pliantdb_cluster::node::{NodeRequest, NodeResponse};
use pliantdb_cluster::routing::Failure;
use rand::RngExt;

use super::State;
use crate::clients::transit_time;
use crate::world::{MS, SECOND, SimEvent, Time, World};

/// Keeps these request tokens apart from those of the routers and the probes.
const FIRST_TOKEN: u64 = 1 << 44;
const REQUEST_TIMEOUT: Time = 10 * SECOND;
/// How often a caller checks whether the process that it waits for has ended.
const POLL_INTERVAL: Time = 100 * MS;

/// A host, and the generation of its process.
pub(super) type ProcessId = (usize, u64);

struct Task {
    process: Option<ProcessId>,
    future: Pin<Box<dyn Future<Output = ()>>>,
}

struct Shared {
    /// The world while a task is polled, and a placeholder otherwise.
    world: RefCell<World>,
    state: RefCell<State>,
    spawned: RefCell<Vec<(u64, Task)>>,
    /// The waiting task and the response of each request, by token.
    requests: RefCell<BTreeMap<u64, (u64, Option<NodeResponse>)>>,
    last_id: Cell<u64>,
}

pub(super) struct Executor {
    shared: Rc<Shared>,
    tasks: BTreeMap<u64, Task>,
}

/// A task's access to the simulation.
#[derive(Clone)]
pub(super) struct Context {
    shared: Rc<Shared>,
    task: u64,
    /// `None` for a client.
    process: Option<ProcessId>,
}

impl Executor {
    pub(super) fn new() -> Self {
        let shared = Shared {
            world: RefCell::new(World::new(0, 0, 0)),
            state: RefCell::default(),
            spawned: RefCell::default(),
            requests: RefCell::default(),
            last_id: Cell::new(FIRST_TOKEN),
        };
        Self {
            shared: Rc::new(shared),
            tasks: BTreeMap::new(),
        }
    }

    pub(super) fn state(&self) -> &RefCell<State> {
        &self.shared.state
    }

    /// Starts a task that belongs to no host.
    pub(super) fn spawn<F: Future<Output = ()> + 'static>(
        &mut self,
        world: &mut World,
        run: impl FnOnce(Context) -> F,
    ) {
        let context = Context {
            shared: Rc::clone(&self.shared),
            task: 0,
            process: None,
        };
        self.enter(world, || context.spawn(None, 0, run));
    }

    pub(super) fn poll(&mut self, world: &mut World, id: u64) {
        let Some(mut task) = self.tasks.remove(&id) else {
            return;
        };
        let stalled_until = match task.process {
            Some(process) if !is_alive(world, process) => return,
            Some((host, _)) => world.hosts[host].stalled_until,
            None => 0,
        };
        let mut context = std::task::Context::from_waker(Waker::noop());
        if stalled_until > world.now() {
            world.schedule(stalled_until - world.now(), SimEvent::Task(id));
        } else if self
            .enter(world, || task.future.as_mut().poll(&mut context))
            .is_ready()
        {
            return;
        }
        self.tasks.insert(id, task);
    }

    /// Wakes the task that waits for a response, if there is one.
    pub(super) fn handle_response(&mut self, world: &mut World, token: u64, response: &NodeResponse) {
        if let Some((task, slot)) = self.shared.requests.borrow_mut().get_mut(&token) {
            *slot = Some(response.clone());
            world.schedule(0, SimEvent::Task(*task));
        }
    }

    fn enter<T>(&mut self, world: &mut World, run: impl FnOnce() -> T) -> T {
        std::mem::swap(world, &mut self.shared.world.borrow_mut());
        let result = run();
        std::mem::swap(world, &mut self.shared.world.borrow_mut());
        self.tasks.extend(self.shared.spawned.take());
        result
    }
}

fn is_alive(world: &World, (host, generation): ProcessId) -> bool {
    world.hosts[host].is_up() && world.hosts[host].generation == generation
}

impl Context {
    pub(super) fn world<T>(&self, access: impl FnOnce(&mut World) -> T) -> T {
        access(&mut self.shared.world.borrow_mut())
    }

    pub(super) fn state<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(&mut self.shared.state.borrow_mut())
    }

    pub(super) fn now(&self) -> Time {
        self.world(|world| world.now())
    }

    pub(super) fn random(&self, range: Range<u64>) -> u64 {
        self.world(|world| world.rng.random_range(range))
    }

    pub(super) fn log(&self, message: impl FnOnce() -> String) {
        self.world(|world| world.log(|| format!("bank on {:?}: {}", self.process, message())));
    }

    pub(super) fn process_id(&self) -> ProcessId {
        self.process.unwrap_or_default()
    }

    /// The running process of a host.
    pub(super) fn process_on(&self, host: usize) -> Option<ProcessId> {
        self.world(|world| {
            world.hosts[host]
                .is_up()
                .then_some((host, world.hosts[host].generation))
        })
    }

    fn next_id(&self) -> u64 {
        self.shared.last_id.update(|id| id + 1);
        self.shared.last_id.get()
    }

    pub(super) fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        process: Option<ProcessId>,
        delay: Time,
        run: impl FnOnce(Self) -> F,
    ) {
        let task = self.next_id();
        let future = Box::pin(run(Self {
            shared: Rc::clone(&self.shared),
            task,
            process,
        }));
        self.shared
            .spawned
            .borrow_mut()
            .push((task, Task { process, future }));
        self.world(|world| world.schedule(delay, SimEvent::Task(task)));
    }

    /// Calls `check` whenever the task is woken, and at least once per `interval`, until it returns a value.
    pub(super) async fn wait<T>(
        &self,
        timeout: Time,
        interval: Time,
        mut check: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let (deadline, mut next) = (self.now() + timeout, 0);
        poll_fn(|_| {
            let (now, value) = (self.now(), check());
            if value.is_some() || now >= deadline {
                return Poll::Ready(value);
            }
            if now >= next {
                next = deadline.min(now + interval);
                self.world(|world| world.schedule(next - now, SimEvent::Task(self.task)));
            }
            Poll::Pending
        })
        .await
    }

    pub(super) async fn sleep(&self, duration: Time) {
        self.wait(duration, duration, || None::<()>).await;
    }

    /// Sends a request to the local node.
    pub(super) async fn submit(&self, request: NodeRequest) -> Result<NodeResponse, Failure> {
        let (token, requests) = (self.next_id(), &self.shared.requests);
        requests.borrow_mut().insert(token, (self.task, None));
        self.world(|world| world.request(self.process_id().0, token, request));
        let take = || requests.borrow_mut().get_mut(&token)?.1.take();
        let response = self.wait(REQUEST_TIMEOUT, REQUEST_TIMEOUT, take).await;
        requests.borrow_mut().remove(&token);
        match response {
            Some(NodeResponse::Refused(refusal)) => Err(refusal.into()),
            Some(response) => Ok(response),
            None => Err(Failure::Ambiguous("the node did not respond".to_owned())),
        }
    }

    /// Runs work in another process. The network may lose or delay the call and its result, and the work continues after
    /// the caller has timed out.
    pub(super) async fn call<T: 'static, F: Future<Output = Result<T, Failure>> + 'static>(
        &self,
        target: ProcessId,
        timeout: Time,
        work: impl FnOnce(Self) -> F,
    ) -> Result<T, Failure> {
        let (source, caller) = (self.process.unwrap_or(target).0, self.task);
        let mailbox = Rc::new(RefCell::new(None));
        let reply = Rc::clone(&mailbox);
        if let Some(delay) = self.world(|world| transit_time(world, source, target.0)) {
            self.spawn(Some(target), delay, |remote| {
                let work = work(remote.clone());
                async move {
                    let result = work.await;
                    remote.world(|world| {
                        if let Some(delay) = transit_time(world, target.0, source) {
                            reply.replace(Some((world.now() + delay, result)));
                            world.schedule(delay, SimEvent::Task(caller));
                        }
                    });
                }
            });
        }
        let ambiguous = |reason: &str| Err(Failure::Ambiguous(reason.to_owned()));
        let receive = || match mailbox.borrow_mut().take_if(|(at, _)| *at <= self.now()) {
            Some((_, result)) => Some(result),
            None => self
                .world(|world| !is_alive(world, target))
                .then(|| ambiguous("the target stopped")),
        };
        let result = self.wait(timeout, POLL_INTERVAL, receive).await;
        result.unwrap_or_else(|| ambiguous("the call timed out"))
    }
}

/// Runs futures concurrently within one task.
pub(super) async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut all: Vec<_> = futures
        .into_iter()
        .map(|future| (Box::pin(future), None))
        .collect();
    poll_fn(|context| {
        for (future, output) in all.iter_mut().filter(|(_, output)| output.is_none()) {
            if let Poll::Ready(value) = future.as_mut().poll(context) {
                *output = Some(value);
            }
        }
        if all.iter().any(|(_, output)| output.is_none()) {
            return Poll::Pending;
        }
        Poll::Ready(all.drain(..).filter_map(|(_, output)| output).collect())
    })
    .await
}
