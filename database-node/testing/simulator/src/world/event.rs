//! Simulation events, ordered by time.

use std::cmp::Ordering;

use pliantdb_cluster::node::{NodeRequest, NodeResponse};

use super::Time;

/// A simulation event.
#[derive(Debug)]
pub enum SimEvent {
    /// A process's timer ticks.
    Tick {
        host: usize,
        /// The generation of its process.
        generation: u64,
    },
    /// A message arrives.
    Deliver {
        /// The receiving host.
        to: usize,
        /// The encoded envelope.
        envelope: Vec<u8>,
    },
    /// A disk finishes a write.
    DiskDone {
        host: usize,
        /// The generation of its process.
        generation: u64,
        /// The number of the last batch written.
        number: u64,
    },
    /// An applier runs its next task.
    Apply {
        host: usize,
        /// The generation of its process.
        generation: u64,
    },
    /// A process collects the outputs of its batched inputs.
    FlushOutputs {
        host: usize,
        /// The generation of its process.
        generation: u64,
    },
    /// A client request arrives.
    Request {
        /// The receiving host.
        host: usize,
        /// Identifies the request.
        token: u64,
        request: Box<NodeRequest>,
    },
    /// A response arrives at a client.
    Response {
        /// Identifies the request.
        token: u64,
        response: Box<NodeResponse>,
        /// The responding host.
        from: usize,
    },
    /// A client's think time, backoff or timeout ends.
    Client {
        client: usize,
        /// The event is ignored if the client has set a newer timer.
        timer_id: u64,
    },
    /// A route's timer fires.
    Route {
        route: u64,
        /// The event is ignored if the route has set a newer timer.
        timer_id: u64,
    },
    /// A task of the bank is woken.
    Task(u64),
    /// A probe's timer fires.
    Probe { probe: usize },
    /// A node has taken a step.
    Step(crate::steps::ObservedStep),
    /// The next fault is due.
    Fault,
    /// An action of the fault injector is due.
    FaultAction(crate::faults::FaultAction),
}

/// An event in the queue.
pub(super) struct Scheduled {
    pub(super) at: Time,
    /// Breaks ties in the order of scheduling.
    pub(super) number: u64,
    pub(super) event: SimEvent,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.number) == (other.at, other.number)
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}
