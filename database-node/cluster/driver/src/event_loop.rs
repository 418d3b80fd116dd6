//! The node thread: feeds inputs to the core and dispatches its outputs.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

use pliantdb_cluster::applier::Task;
use pliantdb_cluster::node::{BootstrapError, Event, NodeRequest};
use pliantdb_cluster::{Input, Instant, Node, Output};
use pliantdb_core::{GroupId, Operation};
use pliantdb_storage::internal::shard::{Entry, ShardOperation};
use pliantdb_storage::internal::store::OrderedStore;
use tokio::sync::{oneshot, watch};

use crate::budget::{Budget, SharedBudget};
use crate::clock::Clock;
use crate::deferred::Deferred;
use crate::failure::Failure;
use crate::handle::MetaView;
use crate::inbox::{Inbox, Incoming, Requester, WakeOn};
use crate::lease_states::LeaseStates;
use crate::log_writer::Write;
use crate::tasks::Work;
use crate::transport::Transport;

/// The maximum number of inputs per step.
const MAX_INPUTS_PER_STEP: u32 = 1024;

/// The longest that a write waits for its group's previous batch. A batch costs each replica a sync and several wake-ups,
/// whatever its size. Writes to other groups can wait as long meanwhile. A node's only writer never waits.
pub(crate) const MAX_PROPOSAL_DELAY: Duration = Duration::from_millis(4);

/// The longest that a follower postpones applying an entry.
pub(crate) const MAX_APPLY_DELAY: Duration = Duration::from_millis(10);

/// Receives events on the node thread. Must not block.
pub(crate) type OnEvent = Box<dyn FnMut(Event) + Send>;

/// Counters of the node thread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EventLoopCounters {
    /// Inputs passed to the core.
    pub inputs: u64,
    /// Steps, each of which collects and dispatches the core's outputs.
    pub steps: u64,
    /// Envelopes sent.
    pub sent: u64,
    /// Incoming envelopes dropped because the queue was full.
    pub dropped: u64,
}

/// The shared, atomic form of [`EventLoopCounters`].
#[derive(Default)]
pub(crate) struct AtomicCounters {
    inputs: AtomicU64,
    steps: AtomicU64,
    sent: AtomicU64,
}

impl AtomicCounters {
    pub(crate) fn load(&self, dropped: u64) -> EventLoopCounters {
        EventLoopCounters {
            inputs: self.inputs.load(Ordering::Relaxed),
            steps: self.steps.load(Ordering::Relaxed),
            sent: self.sent.load(Ordering::Relaxed),
            dropped,
        }
    }
}

pub(crate) struct EventLoop<L: OrderedStore, T> {
    pub(crate) node: Node<L>,
    pub(crate) clock: Clock,
    pub(crate) tick: Duration,
    pub(crate) last_tick: Instant,
    pub(crate) inbox: Arc<Inbox<L>>,
    pub(crate) writes: Sender<Write>,
    pub(crate) tasks: Arc<Sender<Work>>,
    pub(crate) budget: Budget,
    pub(crate) shared_budget: Arc<SharedBudget>,
    /// Writes that wait for their group's previous batch to commit.
    pub(crate) held_writes: Deferred<(NodeRequest, Requester)>,
    /// Committed entries that no request waits for.
    pub(crate) held_entries: Deferred<Entry>,
    pub(crate) transport: T,
    pub(crate) on_event: OnEvent,
    pub(crate) counters: Arc<AtomicCounters>,
    pub(crate) pending: PendingRequests,
    /// A bootstrap call that completes when this batch number is persisted.
    pub(crate) pending_bootstrap: Option<(u64, oneshot::Sender<Result<(), BootstrapError>>)>,
    /// The number of the last batch sent to the log writer.
    pub(crate) written: u64,

    pub(crate) lease_states: Arc<LeaseStates>,
    pub(crate) meta_view: watch::Sender<MetaView>,
}

/// Requests awaiting a response, by token.
#[derive(Default)]
pub(crate) struct PendingRequests {
    /// Each with whether it is a client's write.
    by_token: HashMap<u64, (Requester, bool)>,
    last_token: u64,
}

impl PendingRequests {
    fn add(&mut self, request: &NodeRequest, requester: Requester) -> u64 {
        self.last_token += 1;
        let is_foreground = match request {
            NodeRequest::Write { operation, .. } => matches!(
                operation,
                Operation::Transact { .. } | Operation::ChangeKey { .. } | Operation::Once { .. }
            ),
            NodeRequest::ShardWrite { operation, .. } => {
                matches!(operation, ShardOperation::Commit { request: Some(_), .. })
            }
            _ => false,
        };
        self.by_token.insert(self.last_token, (requester, is_foreground));
        self.last_token
    }
}

impl<L: OrderedStore, T: Transport> EventLoop<L, T> {
    /// Runs until the node stops. Dropping `self` then fails the pending requests.
    pub(crate) fn run(mut self) {
        let mut incoming = Vec::new();
        loop {
            // While writes are held, further ones would most likely be held too, so they do not wake this thread.
            let now = self.clock.now().monotonic;
            let timers = [self.held_writes.until_due(now), self.held_entries.until_due(now)];
            let timeout = timers
                .into_iter()
                .flatten()
                .fold(self.tick.saturating_sub(now.since(self.last_tick)), Duration::min);
            let wake_on = if timers[0].is_some() {
                WakeOn::Urgent
            } else {
                WakeOn::Anything
            };
            if self.inbox.take(&mut incoming, timeout, wake_on).is_err() {
                return;
            }
            let mut inputs = 0;
            for incoming in incoming.drain(..) {
                self.handle(incoming);
                inputs += 1;
                if inputs == MAX_INPUTS_PER_STEP {
                    inputs = 0;
                    self.step();
                }
            }
            let now = self.clock.now();
            if now.monotonic.since(self.last_tick) >= self.tick {
                self.last_tick = now.monotonic;
                for group in self.lease_states.take_read() {
                    self.node.record_lease_read(group);
                }
                let is_working = self.shared_budget.take_used() || self.node.is_data_moving();
                let share = self.budget.tick(is_working);
                self.shared_budget.set_share(share);
                self.node.set_background_share(share);
                self.feed(Input::Tick);
            }
            self.step();
        }
    }

    fn submit(&mut self, request: NodeRequest, requester: Requester) {
        let token = self.pending.add(&request, requester);
        self.feed(Input::Request { token, request });
    }

    /// Proposes the held writes of the groups that are ready for their next batch.
    fn release_writes(&mut self) {
        let now = self.clock.now().monotonic;
        for (_, writes) in self
            .held_writes
            .release(now, |group| !self.node.is_replicating(group))
        {
            for (request, requester) in writes {
                self.submit(request, requester);
            }
        }
    }

    /// Sends held entries to the applier.
    fn release_entries(&mut self, now: Instant, is_ready: impl Fn(&Node<L>, GroupId) -> bool) {
        for (group, entries) in self
            .held_entries
            .release(now, |group| is_ready(&self.node, group))
        {
            let _ = self.tasks.send(Work::Run(Task::Apply { group, entries }));
        }
    }

    fn handle(&mut self, incoming: Incoming<L>) {
        match incoming {
            Incoming::Request(
                request @ (NodeRequest::Write { group, .. } | NodeRequest::ShardWrite { group, .. }),
                requester,
            ) => {
                self.held_writes
                    .extend(group, [(request, requester)], self.clock.now().monotonic);
            }
            Incoming::Request(request, requester) => self.submit(request, requester),
            Incoming::Receive(envelope) => self.feed(Input::Receive(envelope)),
            Incoming::Persisted(number) => {
                self.feed(Input::Persisted(number));
                if let Some((_, done)) = self.pending_bootstrap.take_if(|(awaited, _)| *awaited <= number) {
                    // Fails only if the caller has stopped waiting.
                    let _ = done.send(Ok(()));
                }
            }
            Incoming::Done(done) => self.feed(Input::Done(done)),
            Incoming::Space(space) => self.feed(Input::Space(space)),
            Incoming::Bootstrap { cluster, token, done } => self.bootstrap(cluster, token, done),
            Incoming::Call(call) => call(&mut self.node),
        }
    }

    fn bootstrap(&mut self, cluster: u128, token: u128, done: oneshot::Sender<Result<(), BootstrapError>>) {
        if let Err(error) = self.node.bootstrap(cluster, token, self.clock.now()) {
            // Fails only if the caller has stopped waiting.
            let _ = done.send(Err(error));
            return;
        }
        self.step();
        self.pending_bootstrap = Some((self.written, done));
    }

    fn feed(&mut self, input: Input) {
        self.counters.inputs.fetch_add(1, Ordering::Relaxed);
        self.node.handle_input(self.clock.now(), input);
    }

    fn step(&mut self) {
        self.release_writes();
        self.counters.steps.fetch_add(1, Ordering::Relaxed);
        let now = self.clock.now();
        let outputs = self.node.take_outputs(now);
        // Publish before sending any response or message.
        self.lease_states.publish(self.node.take_lease_states(now));
        self.lease_states
            .publish_meta_leader(self.node.leader(pliantdb_cluster::META));
        // Likewise, a caller must see its change in the metadata once it has the response.
        let applied = self.node.meta_applied();
        self.meta_view.send_if_modified(|view| {
            let has_changed = view.applied != applied;
            if has_changed {
                view.meta = self.node.shared_meta();
                view.applied = applied;
            }
            has_changed
        });

        for output in outputs {
            match output {
                Output::Persist {
                    number,
                    batch,
                    must_sync,
                } => {
                    self.written = number;
                    let write = Write {
                        number,
                        batch,
                        must_sync,
                    };
                    // If the thread has exited, it recorded the reason in the inbox, and the next iteration stops.
                    let _ = self.writes.send(write);
                }
                Output::Run(Task::Apply { group, entries }) => {
                    self.held_entries.extend(group, entries, now.monotonic);
                }
                Output::Run(task) => {
                    // The tasks of a group must stay in order.
                    self.release_entries(now.monotonic, |_, group| {
                        task.group().is_none_or(|own| own == group)
                    });
                    let _ = self.tasks.send(Work::Run(task));
                }
                Output::Send { to, envelope } => {
                    self.counters.sent.fetch_add(1, Ordering::Relaxed);
                    self.transport.send(to, envelope);
                }
                Output::Reply { token, response } => {
                    if let Some((requester, is_foreground)) = self.pending.by_token.remove(&token) {
                        if is_foreground {
                            self.budget.record(requester.since.elapsed());
                        }
                        requester.respond(response);
                    }
                }
                Output::Event(event) => {
                    if let Event::LogFailed(error) = &event {
                        self.inbox.fail(Failure::Core(error.clone()));
                    }
                    (self.on_event)(event);
                }
            }
        }
        self.release_entries(now.monotonic, Node::is_apply_awaited);
    }
}
