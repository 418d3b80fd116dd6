//! Starting and stopping a node.

use std::io;
use std::sync::mpsc::channel;
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};

use pliantdb_cluster::applier::StateObserver;
use pliantdb_cluster::node::Event;
use pliantdb_cluster::{Applier, Node, Settings};
use pliantdb_storage::internal::store::OrderedStore;
use tokio::sync::{Semaphore, watch};

use crate::budget::Budget;
use crate::clock::Clock;
use crate::deferred::Deferred;
use crate::event_loop::{self, EventLoop, PendingRequests};
use crate::failure::{Failure, OpenError, Stopped};
use crate::handle::{Handle, MetaView};
use crate::inbox::Inbox;
use crate::lease_states::LeaseStates;
use crate::transport::Transport;
use crate::{log_writer, tasks};

/// Queue limits of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Maximum number of requests in flight. Further callers wait.
    pub max_requests: usize,
    /// Maximum number of envelopes queued for the node thread. Further envelopes are dropped.
    pub max_envelopes: usize,
    /// Maximum total size of queued envelopes whose size is known ([`Handle::receive_sized`]). An envelope that does
    /// not fit is dropped, unless it is the first in the queue.
    pub max_envelope_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_requests: 16_384,
            max_envelopes: 1024,
            max_envelope_bytes: 64 << 20,
        }
    }
}

/// A running node. Dropping it stops it.
///
/// [`Options`] bounds the queued requests and envelopes, and the core's in-flight limits bound the pending log writes.
/// The queue of committed entries waiting for the state store is unbounded.
pub struct Driver<L: OrderedStore> {
    handle: Handle<L>,
    threads: Vec<(&'static str, JoinHandle<()>)>,
}

impl<L: OrderedStore> Driver<L> {
    /// Starts a node on its two stores. The core decides when `log` is synced and `state` is flushed. `watch` is
    /// notified of shard states: of existing ones on this thread before the call returns, of later ones on the applier
    /// thread. `on_event` runs on the node thread. Neither callback may block.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open<S: OrderedStore>(
        settings: Settings,
        options: Options,
        log: Arc<L>,
        state: Arc<S>,
        transport: impl Transport,
        watch: impl StateObserver<S>,
        on_event: impl FnMut(Event) + Send + 'static,
    ) -> Result<Self, OpenError> {
        // Release 0.1.2 would take a distant reading for the present, so its origin stays while a rollback is possible.
        let may_roll_back = settings.limits.max_apply_version <= pliantdb_core::MIN_APPLY_VERSION;
        let clock = Clock::start(if may_roll_back { 0 } else { settings.seed });
        let now = clock.now();
        let tick = settings.timing.tick;
        let (applier, found) = Applier::open(state, settings.apply_version, watch)?;
        let node = Node::open(settings, Arc::clone(&log), found, now)?;
        let (meta_sender, meta_receiver) = watch::channel(MetaView {
            meta: node.shared_meta(),
            applied: node.meta_applied(),
        });
        let handle = Handle {
            meta_view: meta_receiver,
            inbox: Arc::new(Inbox::new(options.max_envelopes, options.max_envelope_bytes)),
            background_permits: Arc::new(Semaphore::new(crate::background::MAX_JOBS)),
            permits: Arc::new(Semaphore::new(options.max_requests.min(Semaphore::MAX_PERMITS))),
            event_loop: Arc::default(),
            log: Arc::default(),
            lease_states: Arc::default(),
            clock,
            budget: Arc::default(),
            apply_nanos: Arc::default(),
        };
        let mut driver = Self {
            handle: handle.clone(),
            threads: Vec::new(),
        };
        let (writes, write_queue) = channel();
        let (task, task_queue) = channel();
        let task = Arc::new(task);
        let (sender, apply_nanos) = (Arc::downgrade(&task), Arc::clone(&handle.apply_nanos));
        let counters = Arc::clone(&handle.log);
        driver.spawn_thread("log", move |inbox| {
            log_writer::run(&log, &write_queue, inbox, &counters);
        })?;
        driver.spawn_thread("applier", move |inbox| {
            tasks::run(applier, &task_queue, &sender, inbox, &apply_nanos);
        })?;
        let event_loop = EventLoop {
            node,
            clock,
            tick,
            last_tick: now.monotonic,
            inbox: Arc::clone(&handle.inbox),
            writes,
            tasks: task,
            held_writes: Deferred::new(event_loop::MAX_PROPOSAL_DELAY),
            held_entries: Deferred::new(event_loop::MAX_APPLY_DELAY),
            transport,
            on_event: Box::new(on_event),
            counters: Arc::clone(&handle.event_loop),
            pending: PendingRequests::default(),
            pending_bootstrap: None,
            written: 0,
            budget: Budget::new(),
            shared_budget: Arc::clone(&handle.budget),

            lease_states: Arc::clone(&handle.lease_states),
            meta_view: meta_sender,
        };
        driver.spawn_thread("core", move |_| event_loop.run())?;
        Ok(driver)
    }

    /// Returns the handle for sending requests.
    #[must_use]
    pub fn handle(&self) -> &Handle<L> {
        &self.handle
    }

    /// Stops the node and joins its threads. Queued log writes complete first. Pending requests fail with [`Stopped`].
    ///
    /// # Errors
    /// The [`Failure`], if the node had already failed.
    pub fn stop(mut self) -> Result<(), Failure> {
        self.shut_down();
        match self.handle.failure() {
            Some(failure) => Err(failure),
            None => Ok(()),
        }
    }

    fn shut_down(&mut self) {
        self.handle.inbox.close(Stopped::ByOwner);
        self.handle.permits.close();
        for (name, thread) in self.threads.drain(..).rev() {
            // A callback may drop the driver on one of these threads, which must not join itself.
            if thread.thread().id() != thread::current().id() && thread.join().is_err() {
                self.handle.inbox.fail(Failure::Panicked(name));
            }
        }
    }

    fn spawn_thread(
        &mut self,
        name: &'static str,
        run: impl FnOnce(&Inbox<L>) + Send + 'static,
    ) -> io::Result<()> {
        let guard = ExitGuard {
            name,
            inbox: Arc::clone(&self.handle.inbox),
            permits: Arc::downgrade(&self.handle.permits),
            lease_states: Arc::clone(&self.handle.lease_states),
        };
        let thread = thread::Builder::new()
            .name(format!("node-{name}"))
            .spawn(move || run(&guard.inbox))?;
        self.threads.push((name, thread));
        Ok(())
    }
}

impl<L: OrderedStore> Drop for Driver<L> {
    fn drop(&mut self) {
        self.shut_down();
    }
}

/// Fails the node and wakes all waiters if a thread exits early.
struct ExitGuard<L: OrderedStore> {
    name: &'static str,
    inbox: Arc<Inbox<L>>,
    permits: Weak<Semaphore>,
    lease_states: Arc<LeaseStates>,
}

impl<L: OrderedStore> Drop for ExitGuard<L> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.inbox.fail(Failure::Panicked(self.name));
        }
        if self.inbox.stop_reason().is_some() {
            self.lease_states.clear();
        }
        // Also wake callers that are waiting for a permit.
        if self.inbox.stop_reason().is_some()
            && let Some(permits) = self.permits.upgrade()
        {
            permits.close();
        }
    }
}
