//! The request API of a running node.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use pliantdb_cluster::node::{
    BootstrapError, CapacityDraft, FreeSpaceLevel, LogPosition, NodeRequest, NodeResponse, RebalanceProgress,
    ShardUsage, SwitchHold, Usage,
};
use pliantdb_cluster::wire::{Envelope, Peer};
use pliantdb_cluster::wire::{LoadReport, ResourceReport};
use pliantdb_cluster::{Meta, Node, NodeId};
use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;
use tokio::sync::{Semaphore, oneshot, watch};

use crate::budget::{Pacer, SharedBudget};
use crate::clock::Clock;
use crate::event_loop::{self, EventLoopCounters};
use crate::failure::{Failure, Stopped};
use crate::inbox::{Inbox, Incoming, Requester};
use crate::lease_states::LeaseStates;
use crate::log_writer::{self, LogCounters};

/// A node's view of the cluster metadata.
#[derive(Debug, Clone, Default)]
pub struct MetaView {
    /// The metadata; `None` until the node has received any.
    pub meta: Option<Arc<Meta>>,
    /// The applied index of the meta group's log.
    pub applied: u64,
}

/// A cloneable handle to a running node. It does not keep the node running.
pub struct Handle<L: OrderedStore> {
    pub(crate) inbox: Arc<Inbox<L>>,
    /// Limits the requests in flight.
    pub(crate) permits: Arc<Semaphore>,
    pub(crate) background_permits: Arc<Semaphore>,
    pub(crate) event_loop: Arc<event_loop::AtomicCounters>,
    pub(crate) log: Arc<log_writer::AtomicCounters>,
    pub(crate) meta_view: watch::Receiver<MetaView>,
    pub(crate) lease_states: Arc<LeaseStates>,
    pub(crate) clock: Clock,
    pub(crate) budget: Arc<SharedBudget>,
    pub(crate) apply_nanos: Arc<AtomicU64>,
}

impl<L: OrderedStore> Clone for Handle<L> {
    fn clone(&self) -> Self {
        Self {
            inbox: Arc::clone(&self.inbox),
            permits: Arc::clone(&self.permits),
            background_permits: Arc::clone(&self.background_permits),
            event_loop: Arc::clone(&self.event_loop),
            log: Arc::clone(&self.log),
            meta_view: self.meta_view.clone(),
            lease_states: Arc::clone(&self.lease_states),
            clock: self.clock,
            budget: Arc::clone(&self.budget),
            apply_nanos: Arc::clone(&self.apply_nanos),
        }
    }
}

impl<L: OrderedStore> Handle<L> {
    /// Sends a request to the node and blocks until it responds. If [`crate::Options::max_requests`] are in flight, it
    /// first waits for a permit. Async code uses [`Handle::request_async`].
    ///
    /// # Errors
    /// [`Stopped`] if the node stops before responding.
    pub fn request(&self, request: NodeRequest) -> Result<NodeResponse, Stopped> {
        block_on(self.request_async(request))
    }

    /// The async version of [`Handle::request`], for any runtime. Dropping the future does not cancel a submitted
    /// request.
    ///
    /// # Errors
    /// See [`Handle::request`].
    pub async fn request_async(&self, request: NodeRequest) -> Result<NodeResponse, Stopped> {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let (sender, receiver) = oneshot::channel();
        let permit = permit.map_err(|_| self.stopped())?;
        let requester = Requester::new(sender, permit);
        self.inbox.put(Incoming::Request(request, requester))?;
        receiver.await.map_err(|_| self.stopped())
    }

    /// Returns [`Handle::read_index`] if this node has also applied the log up to it, so that a local read is
    /// linearizable. On `None`, send [`NodeRequest::Await`] to the node instead.
    #[must_use]
    pub fn applied_read_index(&self, group: GroupId) -> Option<LogPosition> {
        let now = self.clock.now().monotonic;
        self.lease_states
            .read(group, |lease| lease.applied_read_index(now))
    }

    /// Returns a read index that covers every response given so far, if this node leads the group under a valid lease.
    #[must_use]
    pub fn read_index(&self, group: GroupId) -> Option<LogPosition> {
        let now = self.clock.now().monotonic;
        self.lease_states.read(group, |lease| lease.read_index(now))
    }

    /// Returns a log position that covers everything read so far from the local replica; `None` if it serves no reads.
    #[must_use]
    pub fn committed(&self, group: GroupId) -> Option<LogPosition> {
        self.lease_states.get(group).map(|lease| lease.committed())
    }

    /// Returns the leader that the local replica knows, and its term.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<(NodeId, u64)> {
        self.lease_states.get(group)?.leader()
    }

    /// Returns the meta leader that this node knows, and a local number that changes whenever that knowledge does.
    #[must_use]
    pub fn meta_leader(&self) -> Option<(NodeId, u64)> {
        self.lease_states.meta_leader()
    }

    /// Whether the local replica is damaged, so that reads should prefer another one.
    #[must_use]
    pub fn is_unreadable(&self, group: GroupId) -> bool {
        self.lease_states
            .get(group)
            .is_some_and(|lease| lease.is_unreadable())
    }

    /// Whether the local replica is known to have reached a log position.
    #[must_use]
    pub fn has_position(&self, group: GroupId, position: LogPosition) -> bool {
        self.lease_states
            .get(group)
            .is_some_and(|lease| lease.has_applied(position))
    }

    /// Delivers an envelope from another node. Drops it if [`crate::Options::max_envelopes`] are queued or the node has
    /// stopped.
    pub fn receive(&self, envelope: Envelope) {
        self.inbox.receive(envelope, 0);
    }

    /// Like [`Handle::receive`], for an envelope whose encoded size is known. Also drops it if it would exceed
    /// [`crate::Options::max_envelope_bytes`].
    pub fn receive_sized(&self, envelope: Envelope, bytes: usize) {
        self.inbox.receive(envelope, bytes);
    }

    /// Bootstraps a single-node cluster and waits until that is durable. The caller picks `cluster` and `token` at
    /// random.
    ///
    /// # Errors
    /// [`Stopped`], or the inner error of [`Node::bootstrap`].
    pub fn bootstrap(&self, cluster: u128, token: u128) -> Result<Result<(), BootstrapError>, Stopped> {
        let (done, receiver) = oneshot::channel();
        self.inbox.put(Incoming::Bootstrap { cluster, token, done })?;
        block_on(receiver).map_err(|_| self.stopped())
    }

    /// Contacts the seeds until one admits the node ([`Node::join`]); an event reports success. A node that restarts
    /// before it has joined must use the same token.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn join(&self, token: u128, seeds: Vec<Peer>) -> Result<(), Stopped> {
        self.inbox
            .put(Incoming::Call(Box::new(move |node| node.join(token, seeds))))
    }

    /// Reports the free disk space to the node. Repeat the call periodically while space is short.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn set_disk_space(&self, space: FreeSpaceLevel) -> Result<(), Stopped> {
        self.inbox.put(Incoming::Space(space))
    }

    /// Starts pacing a background job.
    #[must_use]
    pub fn pacer(&self) -> Pacer {
        Pacer::new(Arc::clone(&self.budget))
    }

    /// Runs a short blocking job at low priority, within the node's budget. Returns `None` if no thread can be started.
    pub async fn run_in_background<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        crate::background::run(
            Arc::clone(&self.background_permits),
            Arc::clone(&self.budget),
            job,
        )
        .await
    }

    /// The share of its full speed at which background work runs now.
    #[must_use]
    pub fn background_share(&self) -> f64 {
        self.budget.share()
    }

    /// The time that the node has spent applying entries.
    #[must_use]
    pub fn apply_time(&self) -> Duration {
        Duration::from_nanos(self.apply_nanos.load(Ordering::Relaxed))
    }

    /// Passes new measurements to the node.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn set_usage(&self, usage: Usage) -> Result<(), Stopped> {
        self.inbox
            .put(Incoming::Call(Box::new(move |node| node.set_usage(usage))))
    }

    /// Calls [`Node::set_load`] on the node's thread.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn set_load(&self, load: LoadReport) -> Result<(), Stopped> {
        self.inbox
            .put(Incoming::Call(Box::new(move |node| node.set_load(load))))
    }

    /// Calls [`Node::set_resources`] on the node's thread.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn set_resources(&self, resources: ResourceReport) -> Result<(), Stopped> {
        self.inbox.put(Incoming::Call(Box::new(move |node| {
            node.set_resources(resources);
        })))
    }

    /// Calls [`Node::capacity_draft`] on the node's thread, and waits for the result.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn capacity_draft(&self) -> Result<Option<CapacityDraft>, Stopped> {
        let clock = self.clock;
        self.inspect(move |node| node.capacity_draft(clock.now()))
    }

    /// Calls [`Node::rebalance_progress`] on the node's thread, and waits for the result.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn rebalance_progress(&self) -> Result<Option<RebalanceProgress>, Stopped> {
        let clock = self.clock;
        self.inspect(move |node| node.rebalance_progress(clock.now()))
    }

    /// See [`Node::shard_usage`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn shard_usage(&self) -> Result<Option<BTreeMap<GroupId, ShardUsage>>, Stopped> {
        let clock = self.clock;
        self.inspect(move |node| node.shard_usage(clock.now()))
    }

    /// For tests: see [`Node::hold_switches`].
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn hold_switches(&self, hold: Option<SwitchHold>) -> Result<(), Stopped> {
        self.inbox
            .put(Incoming::Call(Box::new(move |node| node.hold_switches(hold))))
    }

    /// Runs a closure on the node thread. The closure must be quick.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn inspect<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Node<L>) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let (done, receiver) = oneshot::channel();
        let call = move |node: &mut Node<L>| {
            // Fails only if the caller has stopped waiting.
            let _ = done.send(read(node));
        };
        self.inbox.put(Incoming::Call(Box::new(call)))?;
        block_on(receiver).map_err(|_| self.stopped())
    }

    /// Subscribes to the node's view of the cluster metadata.
    #[must_use]
    pub fn meta_view(&self) -> watch::Receiver<MetaView> {
        self.meta_view.clone()
    }

    /// Returns the fatal error, if the node has failed.
    #[must_use]
    pub fn failure(&self) -> Option<Failure> {
        match self.inbox.stop_reason() {
            Some(Stopped::Failed(failure)) => Some(failure),
            Some(Stopped::ByOwner) | None => None,
        }
    }

    /// Returns the log writer's counters.
    #[must_use]
    pub fn log_counters(&self) -> LogCounters {
        self.log.load()
    }

    /// Returns the node thread's counters.
    #[must_use]
    pub fn event_loop_counters(&self) -> EventLoopCounters {
        self.event_loop.load(self.inbox.dropped())
    }

    fn stopped(&self) -> Stopped {
        stop_reason(&self.inbox)
    }
}

fn stop_reason<L: OrderedStore>(inbox: &Inbox<L>) -> Stopped {
    inbox.stop_reason().unwrap_or_else(|| {
        if thread::panicking() {
            // This is the node thread, unwinding before it has recorded the failure.
            Stopped::Failed(Failure::Panicked("core"))
        } else {
            Stopped::ByOwner
        }
    })
}

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Blocks on a future that needs no runtime.
fn block_on<F: Future>(future: F) -> F::Output {
    let waker = Waker::from(Arc::new(ThreadWaker(thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}
