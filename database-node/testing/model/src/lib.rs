//! A model of a PliantDB cluster for exhaustive model checking. It covers switches between one-leader and quorum mode,
//! forced failover, and node restarts.
//!
//! Three nodes hold up to two shards. Raft is assumed correct: one step of the model stands for many Raft messages
//! ([`shard`]). The meta group is a single history ([`meta`]). Its orders may reach a shard arbitrarily late, which
//! models a stale supervisor. The results are in docs/decisions/0008-cluster-model.md.
//!
//! [`transfer`] is a separate model, of splits and merges. [`repack`] is one of rewriting segments.

pub mod actions;
pub mod bound;
mod force;
pub mod liveness;
pub mod log;
pub mod meta;
pub mod node;
pub mod properties;
pub mod repack;
pub mod scenarios;
pub mod shard;
pub mod state;
mod symmetry;
pub mod transfer;

use stateright::{Model, Property};

use crate::actions::Action;
use crate::bound::Bound;
use crate::state::State;

/// The cluster model, limited by a bound.
#[derive(Clone, Copy, Debug)]
pub struct Cluster {
    /// The limits of the state space.
    pub bound: Bound,
}

impl Model for Cluster {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::initial(&self.bound)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        Action::candidates(&self.bound, state, actions);
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let next = action.apply(&self.bound, last)?;
        Some(if self.bound.symmetry {
            next.canonical(self.bound.shards == 2 && !self.bound.coarse)
        } else {
            next
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
