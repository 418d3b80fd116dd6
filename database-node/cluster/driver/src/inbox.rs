//! The node thread's FIFO input queue.

use std::mem;

use std::time::{Duration, Instant};

use pliantdb_cluster::applier::TaskResult;
use pliantdb_cluster::node::{BootstrapError, FreeSpaceLevel, NodeResponse};
use pliantdb_cluster::wire::Envelope;
use pliantdb_cluster::{Node, node};
use pliantdb_core::sync::{Condvar, Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::failure::{Failure, Stopped};

/// A closure to run on the node thread.
pub(crate) type Call<L> = Box<dyn FnOnce(&mut Node<L>) + Send>;

pub(crate) enum Incoming<L: pliantdb_storage::internal::store::OrderedStore> {
    Request(node::NodeRequest, Requester),
    Receive(Envelope),
    Persisted(u64),
    Done(TaskResult),
    Space(FreeSpaceLevel),
    Bootstrap {
        cluster: u128,
        token: u128,
        done: oneshot::Sender<Result<(), BootstrapError>>,
    },
    Call(Call<L>),
}

/// The recipient of a response, with the permit that its request holds.
pub(crate) struct Requester {
    /// Dropping it signals that the node has stopped.
    sender: oneshot::Sender<NodeResponse>,
    permit: OwnedSemaphorePermit,
    pub(crate) since: Instant,
}

impl Requester {
    pub(crate) fn new(sender: oneshot::Sender<NodeResponse>, permit: OwnedSemaphorePermit) -> Self {
        Self {
            sender,
            permit,
            since: Instant::now(),
        }
    }

    pub(crate) fn respond(self, response: NodeResponse) {
        // Release the permit first, so that a caller that sends its next request at once finds one.
        drop(self.permit);
        // Fails only if the caller has stopped waiting.
        let _ = self.sender.send(response);
    }
}

/// The node thread drains the whole queue at once, which keeps lock contention low.
pub(crate) struct Inbox<L: pliantdb_storage::internal::store::OrderedStore> {
    state: Mutex<State<L>>,
    has_input: Condvar,
    max_envelopes: usize,
    max_envelope_bytes: usize,
}

struct State<L: pliantdb_storage::internal::store::OrderedStore> {
    queue: Vec<Incoming<L>>,
    envelopes: usize,
    envelope_bytes: usize,
    /// Envelopes dropped because the queue was full.
    dropped: u64,
    /// Queued inputs other than writes.
    urgent: usize,
    wake_on: WakeOn,
    stop_reason: Option<Stopped>,
}

/// Which inputs wake the node thread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum WakeOn {
    /// The thread is running.
    #[default]
    Nothing,
    /// Any input except a write.
    Urgent,
    Anything,
}

impl<L: pliantdb_storage::internal::store::OrderedStore> Incoming<L> {
    fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Request(
                node::NodeRequest::Write { .. } | node::NodeRequest::ShardWrite { .. },
                _
            )
        )
    }
}

impl<L: pliantdb_storage::internal::store::OrderedStore> Inbox<L> {
    pub(crate) fn new(max_envelopes: usize, max_envelope_bytes: usize) -> Self {
        let state = State {
            queue: Vec::new(),
            envelopes: 0,
            envelope_bytes: 0,
            dropped: 0,
            urgent: 0,
            wake_on: WakeOn::Nothing,
            stop_reason: None,
        };
        Self {
            state: Mutex::new(state),
            has_input: Condvar::default(),
            max_envelopes,
            max_envelope_bytes,
        }
    }

    fn state(&self) -> MutexGuard<'_, State<L>> {
        self.state.lock()
    }

    /// Queues an input, or drops it if the node has stopped.
    pub(crate) fn put(&self, incoming: Incoming<L>) -> Result<(), Stopped> {
        let mut state = self.state();
        if let Some(stop_reason) = &state.stop_reason {
            let stop_reason = stop_reason.clone();
            drop(state);
            return Err(stop_reason);
        }
        let is_urgent = !incoming.is_write();
        state.queue.push(incoming);
        self.wake(state, is_urgent);
        Ok(())
    }

    /// Queues an envelope, or drops it if the count or byte limit is reached. The first queued envelope may have any
    /// size.
    pub(crate) fn receive(&self, envelope: Envelope, bytes: usize) {
        let mut state = self.state();
        let fits = state.envelope_bytes.saturating_add(bytes) <= self.max_envelope_bytes;
        if state.envelopes >= self.max_envelopes || !(fits || state.envelopes == 0) {
            state.dropped += 1;
            return;
        }
        if state.stop_reason.is_none() {
            state.envelopes += 1;
            state.envelope_bytes += bytes;
            state.queue.push(Incoming::Receive(envelope));
            self.wake(state, true);
        }
    }

    fn wake(&self, mut state: MutexGuard<'_, State<L>>, is_urgent: bool) {
        state.urgent += usize::from(is_urgent);
        let must_wake = match state.wake_on {
            WakeOn::Nothing => false,
            WakeOn::Urgent => is_urgent,
            WakeOn::Anything => true,
        };
        if must_wake {
            state.wake_on = WakeOn::Nothing;
        }
        drop(state);
        if must_wake {
            self.has_input.notify_one();
        }
    }

    /// Moves all queued inputs into the empty buffer `into`, after waiting up to `wait` for one that `wake_on` selects.
    pub(crate) fn take(
        &self,
        into: &mut Vec<Incoming<L>>,
        wait: Duration,
        wake_on: WakeOn,
    ) -> Result<(), Stopped> {
        let mut state = self.state();
        let has_input = if wake_on == WakeOn::Urgent {
            state.urgent > 0
        } else {
            !state.queue.is_empty()
        };
        if !has_input && state.stop_reason.is_none() && !wait.is_zero() {
            state.wake_on = wake_on;
            state = self.has_input.wait(state, Some(wait));
        }
        state.wake_on = WakeOn::Nothing;
        if let Some(stop_reason) = &state.stop_reason {
            return Err(stop_reason.clone());
        }
        mem::swap(&mut state.queue, into);
        (state.envelopes, state.envelope_bytes, state.urgent) = (0, 0, 0);
        Ok(())
    }

    /// Stops the node and discards queued and future inputs. The first reason wins.
    pub(crate) fn close(&self, reason: Stopped) {
        let mut state = self.state();
        state.stop_reason.get_or_insert(reason);
        // Dropping the queued requests notifies their callers, so do it outside the lock.
        let queue = mem::take(&mut state.queue);
        self.wake(state, true);
        drop(queue);
    }

    /// Why the node has stopped or is stopping.
    pub(crate) fn stop_reason(&self) -> Option<Stopped> {
        self.state().stop_reason.clone()
    }

    /// The number of envelopes dropped because the queue was full.
    pub(crate) fn dropped(&self) -> u64 {
        self.state().dropped
    }

    pub(crate) fn fail(&self, failure: Failure) {
        self.close(Stopped::Failed(failure));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::thread;
    use std::time::Instant;

    use pliantdb_cluster::NodeId;
    use pliantdb_cluster::wire::Peer;
    use pliantdb_storage::internal::store::MemoryStore;

    use super::*;

    fn envelope() -> Envelope {
        let peer = Peer::Node(NodeId::FIRST);
        Envelope {
            cluster: 1,
            from: peer,
            to: peer,
            messages: Vec::new(),
        }
    }

    #[test]
    fn delivers_inputs_in_order_without_delay() {
        let inbox = Arc::new(Inbox::<MemoryStore>::new(2, 100));
        let producer = Arc::clone(&inbox);
        let thread = thread::spawn(move || {
            for number in 0..1000 {
                producer.put(Incoming::Persisted(number)).unwrap();
            }
        });
        let (mut all, mut incoming) = (Vec::new(), Vec::new());
        let start = Instant::now();
        while all.len() < 1000 {
            inbox
                .take(&mut incoming, Duration::from_secs(60), WakeOn::Anything)
                .unwrap();
            all.extend(incoming.drain(..).map(|incoming| match incoming {
                Incoming::Persisted(number) => number,
                _ => panic!("unexpected input"),
            }));
        }
        thread.join().unwrap();
        assert!(all.into_iter().eq(0..1000) && start.elapsed() < Duration::from_secs(60));
        // An empty queue times out.
        inbox
            .take(&mut incoming, Duration::from_millis(10), WakeOn::Anything)
            .unwrap();
        assert!(incoming.is_empty());
    }

    #[test]
    fn drops_and_counts_envelopes_when_full() {
        let inbox = Inbox::<MemoryStore>::new(2, 100);
        let mut incoming = Vec::new();
        for _ in 0..5 {
            inbox.receive(envelope(), 10);
        }
        inbox
            .take(&mut incoming, Duration::ZERO, WakeOn::Anything)
            .unwrap();
        assert_eq!((incoming.len(), inbox.dropped()), (2, 3));
        incoming.clear();
        inbox.receive(envelope(), 10);
        inbox
            .take(&mut incoming, Duration::ZERO, WakeOn::Anything)
            .unwrap();
        assert_eq!(incoming.len(), 1);
    }

    #[test]
    fn limits_envelope_bytes_except_for_the_first() {
        let inbox = Inbox::<MemoryStore>::new(10, 100);
        let mut incoming = Vec::new();
        let dropped = [500, 1, 500].map(|bytes| {
            inbox.receive(envelope(), bytes);
            inbox.dropped()
        });
        assert_eq!(dropped, [0, 1, 2]);
        inbox
            .take(&mut incoming, Duration::ZERO, WakeOn::Anything)
            .unwrap();
        incoming.clear();
        let dropped = [60, 60, 40].map(|bytes| {
            inbox.receive(envelope(), bytes);
            inbox.dropped()
        });
        assert_eq!(dropped, [2, 3, 3]);
        inbox
            .take(&mut incoming, Duration::ZERO, WakeOn::Anything)
            .unwrap();
        assert_eq!(incoming.len(), 2);
    }

    #[test]
    fn close_wakes_the_consumer_and_keeps_the_first_reason() {
        let inbox = Arc::new(Inbox::<MemoryStore>::new(2, 100));
        let failure = Failure::Core("broken".to_owned());
        let consumer = Arc::clone(&inbox);
        let thread =
            thread::spawn(move || consumer.take(&mut Vec::new(), Duration::from_secs(600), WakeOn::Anything));
        thread::sleep(Duration::from_millis(20));
        inbox.fail(failure.clone());
        inbox.close(Stopped::ByOwner);
        assert_eq!(thread.join().unwrap(), Err(Stopped::Failed(failure.clone())));
        assert_eq!(
            inbox.put(Incoming::Persisted(1)),
            Err(Stopped::Failed(failure.clone()))
        );
        assert_eq!(inbox.stop_reason(), Some(Stopped::Failed(failure)));
    }

    fn write() -> Incoming<MemoryStore> {
        let request = node::NodeRequest::Write {
            group: pliantdb_core::GroupId::new(1),
            operation: pliantdb_core::Operation::write(
                "first".parse().unwrap(),
                pliantdb_core::WriteAction::Transact(Vec::new()),
                None,
            ),
        };
        let permits = Arc::new(tokio::sync::Semaphore::new(1));
        let permit = permits.try_acquire_owned().unwrap();
        Incoming::Request(request, Requester::new(oneshot::channel().0, permit))
    }

    #[test]
    fn batches_writes_until_another_input_arrives() {
        let inbox = Arc::new(Inbox::<MemoryStore>::new(2, 100));
        inbox.put(write()).unwrap();
        let producer = Arc::clone(&inbox);
        let thread = thread::spawn(move || {
            thread::sleep(Duration::from_millis(50));
            producer.put(write()).unwrap();
            thread::sleep(Duration::from_millis(50));
            producer.put(Incoming::Persisted(1)).unwrap();
        });
        let mut incoming = Vec::new();
        inbox
            .take(&mut incoming, Duration::from_secs(60), WakeOn::Urgent)
            .unwrap();
        assert_eq!(incoming.len(), 3);
        thread.join().unwrap();
        // The wait is an upper bound.
        incoming.clear();
        inbox.put(write()).unwrap();
        inbox
            .take(&mut incoming, Duration::from_millis(20), WakeOn::Urgent)
            .unwrap();
        assert_eq!(incoming.len(), 1);
    }
}
