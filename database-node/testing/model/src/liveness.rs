//! The liveness check. From a given state, faults stop, at most one node stays down, and the rest follow the protocol
//! in one fair order. The operation in progress must then finish.
//!
//! Every step taken here makes progress, so a state from which this order does not finish is one in which the protocol
//! is stuck.

use crate::actions::Action;
use crate::bound::{Bound, Policy};
use crate::log::CAPACITY;
use crate::node::Loss;
use crate::state::{NODES, Nodes, Phase, State, Target};

const MAX_STEPS: usize = 200;

/// Whether the operation in progress finishes, with all nodes and without any one of them.
pub fn terminates(bound: &Bound, state: &State) -> bool {
    stuck(bound, state).is_none()
}

/// If recovery gets stuck, returns the node that stays down, the steps taken and the final state.
pub fn stuck(bound: &Bound, state: &State) -> Option<(Option<usize>, Vec<Action>, State)> {
    if state.meta.phase == Phase::Stable {
        return None;
    }
    let bound = Bound {
        terms: u8::MAX,
        crashes: u8::MAX,
        ..*bound
    };
    let mut state = *state;
    state.budget.crashes = u8::MAX;
    state.budget.replacements = u8::MAX;
    // A node that lost its disk counts as the one that stays down.
    let wiped = (0..NODES).find(|node| state.shards[0].replicas[*node].generation > 0);
    let down = (0..NODES).filter(|node| wiped.is_none_or(|wiped| wiped == *node));
    std::iter::once(None).chain(down.map(Some)).find_map(|down| {
        let mut recovery = Recovery {
            bound,
            state,
            down,
            steps: Vec::new(),
        };
        (!recovery.terminates()).then_some((down, recovery.steps, recovery.state))
    })
}

/// A recovery run in progress.
struct Recovery {
    bound: Bound,
    state: State,
    down: Option<usize>,
    steps: Vec<Action>,
}

impl Recovery {
    fn terminates(&mut self) -> bool {
        if let Some(node) = self.down {
            self.try_apply(Action::Crash {
                node,
                loss: Loss::Nothing,
            });
        }
        for _ in 0..MAX_STEPS {
            if self.state.meta.phase == Phase::Stable {
                return true;
            }
            if !self.step() {
                return false;
            }
        }
        // A full log is a limit of the model, not a protocol failure.
        let logs = self.state.shards.iter().flat_map(|shard| &shard.replicas);
        logs.map(|replica| replica.log.len())
            .any(|length| length == CAPACITY)
    }

    /// Applies the action if it is enabled.
    fn try_apply(&mut self, action: Action) -> bool {
        let bound = self.bound;
        self.try_apply_with(&bound, action)
    }

    fn try_apply_with(&mut self, bound: &Bound, action: Action) -> bool {
        let Some(next) = action.apply(bound, &self.state) else {
            return false;
        };
        self.state = next;
        self.steps.push(action);
        true
    }

    fn step(&mut self) -> bool {
        let mut progressed = false;
        let down = self.down;
        for node in (0..NODES).filter(|node| Some(*node) != down) {
            progressed |= self.try_apply(Action::Restart { node });
            progressed |= self.try_apply(Action::Join { node });
        }
        progressed |= self.try_apply(Action::Renew);
        for shard in 0..self.bound.shards {
            for node in 0..NODES {
                progressed |= self.try_apply(Action::Expire { shard, node });
            }
            progressed |= self.settle(shard);
        }
        if progressed || self.try_apply(Action::Finish) {
            return true;
        }
        self.escalate()
    }

    /// Runs a shard's own steps and the orders of the current epoch.
    fn settle(&mut self, shard: usize) -> bool {
        let mut progressed = false;
        for node in 0..NODES {
            progressed |= self.try_apply(Action::Fence { shard, node });
        }
        progressed |= self.force(shard);
        for node in 0..NODES {
            progressed |= self.try_apply(Action::Rejoin { shard, node });
        }
        if let Some(leader) = self.newest_leader(shard) {
            for to in 0..NODES {
                if self.state.is_active(to) && self.state.leads(shard, leader) {
                    // Lease promises are irrelevant here, and would be renewed forever.
                    let quiet = Bound {
                        read_leases: false,
                        ..self.bound
                    };
                    progressed |= self.try_apply_with(&quiet, Action::Replicate { shard, leader, to });
                }
            }
            progressed |= self.try_apply(Action::Leave { shard, node: leader });
            progressed |= self.try_apply(Action::Order {
                shard,
                node: leader,
                epoch: self.state.meta.epoch,
            });
        }
        if progressed {
            return true;
        }
        // Prefer a leader that remains a voter in the target configuration.
        let leader = self.newest_leader(shard);
        let target = self.state.target();
        let stays = |node: usize| match target {
            Target::One(home) => usize::from(home) == node,
            Target::Quorum => true,
        };
        let Some(leader) = leader else {
            return self.elect(shard, stays) || self.elect(shard, |_| true);
        };
        if !self.state.is_settled(shard, leader) {
            return self.elect(shard, |_| true);
        }
        let group = self.state.shards[shard];
        let applied = group.applied(leader, &self.bound);
        if applied.is_joint() {
            let incoming = |node: usize| applied.voters & group.id(node) != 0;
            return !incoming(leader) && self.elect(shard, incoming);
        }
        !stays(leader) && self.elect(shard, stays)
    }

    /// Forces and confirms the chosen replica, or replaces it if it is down or another log is longer.
    fn force(&mut self, shard: usize) -> bool {
        let incarnation = self.state.meta.incarnations[shard];
        let holder = usize::from(self.state.meta.failovers[shard][usize::from(incarnation)].holder);
        let mut progressed = (0..NODES).any(|node| {
            self.try_apply(Action::ForceOn {
                shard,
                node,
                incarnation,
            })
        });
        progressed |= self.try_apply(Action::Confirm { shard, incarnation });
        if self.state.is_unconfirmed(shard)
            && (!self.state.can_be_forced(shard, holder) || self.state.has_longer_peer(shard, holder))
        {
            progressed |= (0..NODES).any(|node| self.try_apply(Action::ForceAnother { shard, node }));
        }
        progressed
    }

    fn newest_leader(&self, shard: usize) -> Option<usize> {
        let replicas = &self.state.shards[shard].replicas;
        let newest = self.state.meta.incarnations[shard];
        let leaders = (0..NODES)
            .filter(|node| self.state.leads(shard, *node) && replicas[*node].incarnation == newest)
            .filter(|node| {
                // Ignore a deposed leader that does not know it yet.
                let term = replicas[*node].term;
                let ahead = replicas
                    .iter()
                    .filter(|other| other.incarnation == newest && other.term > term);
                ahead.count() == 0
            });
        leaders.max_by_key(|node| replicas[*node].term)
    }

    fn elect(&mut self, shard: usize, is_eligible: impl Fn(usize) -> bool) -> bool {
        for node in (0..NODES).filter(|node| is_eligible(*node)) {
            for others in 0..8 as Nodes {
                if others & (1 << node) == 0 && self.try_apply(Action::Elect { shard, node, others }) {
                    return true;
                }
            }
        }
        false
    }

    /// Called when no other step is enabled. During a promotion, forces the shards that cannot elect. If a node is
    /// permanently down, moves to one-leader mode on another node.
    fn escalate(&mut self) -> bool {
        let home = usize::from(self.state.meta.home);
        self.state.budget.promotions = 1;
        self.state.budget.aborts = 1;
        // A leader node that lost its disk cannot resume as the same replica.
        let wiped = self.state.shards[0].replicas[home].generation > 0;
        if self.down == Some(home) || wiped {
            self.try_apply(Action::Crash {
                node: home,
                loss: Loss::Nothing,
            });
            let manual = Bound {
                policy: Policy::Manual,
                ..self.bound
            };
            return (0..NODES).any(|to| self.try_apply_with(&manual, Action::Promote { to }));
        }
        // Choose the longest log directly; a stale choice counts as a fault.
        let longest = Bound {
            replacements: 0,
            ..self.bound
        };
        let decides = (0..self.bound.shards).flat_map(|shard| (0..NODES).map(move |node| (shard, node)));
        let mut decides = decides.map(|(shard, node)| Action::Decide { shard, node });
        decides.any(|decide| self.try_apply_with(&longest, decide))
            || (self.down.is_some() && self.state.target() == Target::Quorum && self.try_apply(Action::Abort))
    }
}
