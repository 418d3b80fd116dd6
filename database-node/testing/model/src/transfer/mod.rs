//! A model of one transfer of slots between two groups on three nodes: a split or a merge. It follows `meta::resharding`,
//! `node::handover` and `node::supervisor::transfers` of the consensus crate, and `group::handover` of the storage crate.
//!
//! The abstractions:
//!
//! - Raft is assumed correct. Each group has one log, and each replica has a prefix of it. Any voter with the whole log may
//!   act as the leader. Only forced recovery truncates the log.
//! - The supervisor sees the current state of each replica instead of its last report.
//! - A node's store is flushed as a whole. The empty state of a split's recipient is durable from the start.
//! - A move replaces a replica with an empty one on the same node, which stands for the new node.
//! - Forced recovery keeps one node that has replicas of both groups. The operator removes the other nodes.

pub mod actions;
mod node;
pub mod properties;
pub mod state;

use stateright::{Model, Property};

use actions::Action;
use state::State;

/// The model, with the limits of its state space.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    pub kind: Kind,
    /// The number of replica moves of the donor, and of the recipient.
    pub moves: [u8; 2],
    /// Whether a switch to one-leader mode may start.
    pub switch: bool,
    /// Whether all nodes but one may be lost.
    pub force: bool,
    /// Whether one node receives no meta entry after the one that starts the transfer.
    pub stale_meta: bool,
    /// Whether the donor compacts its log during the transfer, as it does when disk space is short.
    pub low_disk: bool,
    /// Whether states that differ only in the order of nodes count as one. Turn it off to read a trace.
    pub symmetry: bool,
    pub bug: Option<SeededBug>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Cancelling it deletes the recipient.
    Split,
    /// Completing it deletes the donor.
    Merge,
}

/// A rule of the protocol to omit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeededBug {
    /// The transfer ends before the release and the adoption are durable.
    EndUnflushed,
    /// A replica appends the adoption although its node lacks the release.
    AcceptWithoutRelease,
    /// Memberships change during the handover.
    UnfrozenMembership,
    /// The donor's replica leaves a node before the recipient's.
    DonorMovesFirst,
    /// A forced transfer stays in the phase that the survivor knows of.
    CancelAfterForce,
}

impl Transfer {
    /// A transfer with any number of crashes, and no other faults or operations.
    #[must_use]
    pub const fn new(kind: Kind) -> Self {
        Self {
            kind,
            moves: [0, 0],
            switch: false,
            force: false,
            stale_meta: false,
            low_disk: false,
            symmetry: true,
            bug: None,
        }
    }

    fn has(&self, bug: SeededBug) -> bool {
        self.bug == Some(bug)
    }
}

impl Model for Transfer {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::initial(self)]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        actions.extend(actions::PROTOCOL.iter().chain(&*actions::ENVIRONMENT));
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut next = action.apply(self, last)?;
        if self.symmetry {
            next.nodes.sort_unstable();
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
