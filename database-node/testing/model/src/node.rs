//! Node crashes, restarts and rejoining.

use crate::bound::{Bound, SeededBug};
use crate::log::Log;
use crate::state::{Phase, State, only};

/// The state lost in a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Loss {
    /// Only volatile state.
    Nothing,
    /// Also the part of the commit index that was not durable.
    Commit,
    Disk,
}

impl State {
    pub fn crash(&mut self, bound: &Bound, node: usize, loss: Loss) -> bool {
        if !self.is_up(node) || self.budget.crashes == 0 {
            return false;
        }
        self.budget.crashes -= 1;
        self.up &= !only(node);
        self.joined &= !only(node);
        self.lease_holders &= !only(node);
        let replicas = self.shards.iter_mut().map(|shard| &mut shard.replicas[node]);
        let mut forgets = false;
        for replica in replicas {
            replica.leads = false;
            forgets |= replica.durable_commit < replica.commit;
            if loss == Loss::Commit {
                replica.commit = replica.durable_commit;
            }
            if loss == Loss::Disk {
                replica.log = Log::default();
                replica.term = 0;
                replica.commit = 0;
                replica.durable_commit = 0;
                replica.before = (replica.before.0, 0, 0);
                replica.generation += u8::from(!bound.has(SeededBug::WipedKeepsId));
            }
        }
        match loss {
            Loss::Nothing => true,
            Loss::Commit => forgets,
            Loss::Disk => {
                let left = self.budget.disks > 0;
                self.budget.disks = self.budget.disks.saturating_sub(1);
                left
            }
        }
    }

    /// A node restarts. It stays out of all shards until it has rejoined.
    pub fn restart(&mut self, bound: &Bound, node: usize) -> bool {
        if self.is_up(node) {
            return false;
        }
        self.up |= only(node);
        if bound.has(SeededBug::RestartWithoutMeta) {
            self.joined |= only(node);
        }
        if bound.has(SeededBug::VoteAfterRestart) {
            for shard in &mut self.shards {
                let replica = &mut shard.replicas[node];
                replica.forgot = replica.promise != 0;
            }
        }
        true
    }

    /// A restarted node reads the meta group's latest state, which needs a majority. It stays out of ended
    /// incarnations, and cannot rejoin while a promotion that abandoned it is in progress.
    pub fn join(&mut self, bound: &Bound, node: usize) -> bool {
        let is_abandoned = self.meta.phase == Phase::Promoting
            && self.meta.abandoned & only(node) != 0
            && !bound.has(SeededBug::GivenUpReturns);
        if !self.is_up(node) || self.is_active(node) || !self.meta_available() || is_abandoned {
            return false;
        }
        self.joined |= only(node);
        for shard in 0..bound.shards {
            self.learn_incarnation(bound, shard, node);
        }
        true
    }
}
