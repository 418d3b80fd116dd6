//! Meta group decisions: switches, aborts, promotions and leases.

use crate::bound::{Bound, Mode, Policy, SeededBug};
use crate::state::{EPOCHS, Phase, State, Target, only};

impl State {
    fn begin(&mut self, target: Target, phase: Phase) -> bool {
        if usize::from(self.meta.epoch) + 1 >= EPOCHS || !self.meta_available() {
            return false;
        }
        self.meta.epoch += 1;
        self.meta.targets[usize::from(self.meta.epoch)] = target;
        self.meta.phase = phase;
        true
    }

    /// Starts a switch to the other mode, which needs all nodes. A weaker guarantee is published immediately.
    pub fn switch(&mut self, bound: &Bound) -> bool {
        if self.meta.phase != Phase::Stable || self.budget.switches == 0 || self.up & self.joined != 7 {
            return false;
        }
        self.budget.switches -= 1;
        let target = match self.target() {
            Target::One(_) => Target::Quorum,
            Target::Quorum => Target::One(self.meta.home),
        };
        if target != Target::Quorum && !bound.has(SeededBug::WeakenLate) {
            self.meta.published = Mode::OneLeader;
        }
        self.begin(target, Phase::Switching)
    }

    /// Aborts the switch with a new epoch that targets the original mode.
    pub fn abort(&mut self) -> bool {
        if self.meta.phase != Phase::Switching || self.budget.aborts == 0 {
            return false;
        }
        self.budget.aborts -= 1;
        let target = match self.target() {
            Target::One(_) => Target::Quorum,
            Target::Quorum => Target::One(self.meta.home),
        };
        self.begin(target, Phase::Switching)
    }

    /// Finishes the operation once all shards have reached the epoch's target, and publishes the resulting guarantee.
    pub fn finish(&mut self, bound: &Bound) -> bool {
        let all = (0..bound.shards).all(|shard| self.is_final(bound, shard));
        if self.meta.phase == Phase::Stable || !all || !self.meta_available() {
            return false;
        }
        self.meta.phase = Phase::Stable;
        self.meta.abandoned = 0;
        self.meta.published = match self.target() {
            Target::One(_) => Mode::OneLeader,
            Target::Quorum => Mode::Quorum,
        };
        true
    }

    /// Abandons the leader node and promotes another. The real command checks the epoch, so the model decides on
    /// current state. The new epoch supersedes any switch in progress.
    pub fn promote(&mut self, bound: &Bound, to: usize) -> bool {
        let home = usize::from(self.meta.home);
        let allowed = match bound.policy {
            // A node that restarted and has not rejoined also proves that the old process has stopped.
            Policy::Manual => !self.is_active(home),
            Policy::AcceptSplitBrain => true,
            Policy::Automatic => self.meta.expired,
        };
        if self.meta.published != Mode::OneLeader
            || self.budget.promotions == 0
            || to == home
            || !self.is_active(to)
            || !allowed
            || !self.begin(Target::One(to as u8), Phase::Promoting)
        {
            return false;
        }
        self.budget.promotions -= 1;
        self.meta.abandoned |= only(home);
        self.meta.abandoned &= !only(to);
        self.meta.home = to as u8;
        self.meta.expired = false;
        self.meta.split_brain |= bound.policy == Policy::AcceptSplitBrain;
        true
    }

    /// Seeded bug: applies a stale failover decision without any check.
    pub fn blind_failover(&mut self, bound: &Bound, to: usize) -> bool {
        let home = usize::from(self.meta.home);
        if !bound.has(SeededBug::BlindFailover)
            || self.budget.promotions == 0
            || to == home
            || !self.is_active(to)
            || self.is_active(home)
            || !self.meta_available()
        {
            return false;
        }
        self.budget.promotions -= 1;
        self.meta.home = to as u8;
        for shard in 0..bound.shards {
            let could_elect = self.can_elect(bound, shard);
            if self.begin_incarnation(shard, to) {
                self.force(shard, to, self.meta.incarnations[shard]);
                self.confirm(bound, shard, could_elect);
            }
        }
        true
    }

    /// The lease expires on its holder's clock.
    pub fn lapse(&mut self, node: usize) -> bool {
        let was_held = self.lease_holders & only(node) != 0;
        self.lease_holders &= !only(node);
        was_held
    }

    /// The lease expires on the meta group's clock, which is later than on the holder's.
    pub fn expire_lease(&mut self, bound: &Bound) -> bool {
        let is_held = self.lease_holders & only(usize::from(self.meta.home)) != 0;
        if bound.policy != Policy::Automatic
            || self.meta.expired
            || self.meta.published != Mode::OneLeader
            || (is_held && !bound.has(SeededBug::LeaseWithoutDrift))
            || !self.meta_available()
        {
            return false;
        }
        self.meta.expired = true;
        true
    }

    /// The meta group grants the lease to the leader node.
    pub fn renew(&mut self, bound: &Bound) -> bool {
        let home = usize::from(self.meta.home);
        if bound.policy != Policy::Automatic
            || !self.is_active(home)
            || !self.meta_available()
            || (self.lease_holders & only(home) != 0 && !self.meta.expired)
        {
            return false;
        }
        self.lease_holders |= only(home);
        self.meta.expired = false;
        true
    }
}
