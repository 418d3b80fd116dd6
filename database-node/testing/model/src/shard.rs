//! A shard's Raft group: elections, replication, commitment and membership changes. One step stands for many Raft
//! messages. As in raft-rs, a configuration takes effect when its entry is applied, which here is when the replica
//! learns that it is committed.

use crate::bound::{Bound, Policy, SeededBug};
use crate::log::{Kind, Replicas};
use crate::state::{NODES, Nodes, Replica, Shard, State, only};

impl State {
    /// Whether the node is an active, unfenced leader of the shard.
    pub fn leads(&self, shard: usize, node: usize) -> bool {
        let replica = &self.shards[shard].replicas[node];
        replica.leads && !replica.fenced && self.is_active(node)
    }

    /// A node wins an election with the votes of `others`, which must complete a minimal quorum.
    pub fn elect(&mut self, bound: &Bound, shard: usize, node: usize, others: Nodes) -> bool {
        let group = &self.shards[shard];
        let candidate = &group.replicas[node];
        let configuration = group.applied(node, bound);
        let members = configuration.voters | configuration.outgoing;
        if !self.is_active(node) || candidate.fenced || members & group.id(node) == 0 {
            return false;
        }
        let voters = others | only(node);
        let quorum = |nodes: Nodes| configuration.is_quorum(group.ids(nodes));
        let is_redundant = |other: usize| others & only(other) != 0 && quorum(voters & !only(other));
        if !quorum(voters) || (0..NODES).any(is_redundant) {
            return false;
        }
        if !(0..NODES).all(|voter| voters & only(voter) == 0 || self.grants_vote(bound, shard, voter, node)) {
            return false;
        }
        let terms = group.replicas.iter().enumerate();
        let terms = terms.filter(|(voter, _)| voters & only(*voter) != 0);
        let newest = terms.map(|(_, replica)| replica.term).max().unwrap_or_default();
        // A leader campaigns again only after learning that it was deposed.
        if candidate.leads && newest == candidate.term {
            return false;
        }
        let term = newest + 1;
        if term > bound.terms || !candidate.log.has_capacity() {
            return false;
        }
        for (voter, replica) in self.shards[shard].replicas.iter_mut().enumerate() {
            if voters & only(voter) != 0 {
                replica.term = term;
                replica.leads = voter == node;
            }
        }
        self.append(bound, shard, node, Kind::Noop);
        true
    }

    fn grants_vote(&self, bound: &Bound, shard: usize, voter: usize, candidate: usize) -> bool {
        let group = &self.shards[shard];
        let (replica, candidate_replica) = (&group.replicas[voter], &group.replicas[candidate]);
        // A leader that votes for another node has transferred leadership, which ends its lease.
        let promised_to = if replica.forgot { 0 } else { replica.promise };
        let configuration = group.applied(voter, bound);
        let is_member = (configuration.voters | configuration.outgoing) & group.id(voter) != 0;
        self.is_active(voter)
            && !replica.fenced
            && replica.incarnation == candidate_replica.incarnation
            && replica.log.position() <= candidate_replica.log.position()
            && promised_to & !only(candidate) == 0
            && (is_member || !bound.has(SeededBug::OutgoingRefusesVotes))
    }

    /// A replica copies its leader's log and commit index, and promises not to vote for another node during the lease.
    pub fn replicate(&mut self, bound: &Bound, shard: usize, leader: usize, to: usize) -> bool {
        let from = self.shards[shard].replicas[leader];
        let replica = &mut self.shards[shard].replicas[to];
        if leader == to
            || from.incarnation != replica.incarnation
            || from.term < replica.term
            || replica.fenced
        {
            return false;
        }
        let before = *replica;
        if replica.log.common_prefix(&from.log) < usize::from(replica.commit) {
            self.violations.conflict = true;
        }
        let changed = replica.log != from.log;
        replica.log = from.log;
        replica.term = from.term;
        replica.leads = false;
        replica.commit = replica.commit.max(from.commit);
        replica.persist_commit(bound, changed, before.commit);
        if bound.read_leases {
            replica.promise |= only(leader);
            replica.forgot = false;
        }
        if *replica == before {
            return false;
        }
        self.advance(bound, shard, leader);
        true
    }

    /// A leader updates all reachable replicas.
    pub fn spread(&mut self, bound: &Bound, shard: usize, leader: usize) -> bool {
        let mut any = false;
        loop {
            let mut more = false;
            for to in 0..NODES {
                let reaches = self.leads(shard, leader) && self.is_active(to);
                more |= reaches && self.replicate(bound, shard, leader, to);
            }
            if !more {
                return any;
            }
            any = true;
        }
    }

    /// A leader appends an entry.
    pub fn append(&mut self, bound: &Bound, shard: usize, leader: usize, kind: Kind) {
        let replica = &mut self.shards[shard].replicas[leader];
        replica.log.push(replica.term, kind);
        replica.persist_commit(bound, true, replica.commit);
        self.advance(bound, shard, leader);
    }

    /// A leader commits the entries that a quorum of its applied configuration holds, applies them, and acknowledges
    /// their writes.
    pub(crate) fn advance(&mut self, bound: &Bound, shard: usize, leader: usize) {
        loop {
            let group = &self.shards[shard];
            let replica = &group.replicas[leader];
            let configuration = group.applied(leader, bound);
            let holds = |node: usize, index: usize| {
                let other = &group.replicas[node];
                other.incarnation == replica.incarnation
                    && other.term == replica.term
                    && other.log.common_prefix(&replica.log) >= index
            };
            let is_committed = |index: usize| {
                let holders = (0..NODES).filter(|node| holds(*node, index));
                replica.log.entries()[index - 1].term == replica.term
                    && configuration.is_quorum(holders.map(|node| group.id(node)).sum())
            };
            let uncommitted = usize::from(replica.commit) + 1..=replica.log.len();
            let Some(index) = uncommitted.rev().find(|index| is_committed(*index)) else {
                return;
            };
            let writes = replica.log.writes(index as u8) & !replica.log.writes(replica.commit);
            let is_sole_voter = configuration.is_quorum(group.id(leader));
            let incarnation = replica.incarnation;
            let superseded = self.confirmed_incarnation(shard) > incarnation;
            let unconfirmed = self.meta.confirmed[shard] & 1 << incarnation == 0;
            let may_acknowledge = !self.must_withhold(bound, shard, leader)
                && (!is_sole_voter || self.has_lease(bound, leader));
            let group = &mut self.shards[shard];
            let replica = &mut group.replicas[leader];
            let before = replica.commit;
            replica.commit = index as u8;
            replica.persist_commit(bound, false, before);
            if may_acknowledge && writes != 0 {
                if superseded {
                    // Accepting a split brain declares these writes lost in advance.
                    group.lost |= writes & !group.acknowledged;
                    self.violations.superseded |= !self.meta.split_brain;
                }
                group.acknowledged |= writes;
                group.served_unconfirmed |= u8::from(unconfirmed) << incarnation;
            }
            let applied = group.applied(leader, bound);
            if !applied.is_joint() && applied.voters & group.id(leader) == 0 {
                group.replicas[leader].leads = false;
                return;
            }
        }
    }

    /// Whether a leader that is the only voter may acknowledge writes.
    fn has_lease(&self, bound: &Bound, node: usize) -> bool {
        bound.policy != Policy::Automatic
            || bound.has(SeededBug::LeaseIgnored)
            || self.lease_holders & only(node) != 0
    }

    /// Whether a leader serves reads from its applied state.
    pub fn serves_reads(&self, bound: &Bound, shard: usize, node: usize) -> bool {
        if !self.leads(shard, node) || !self.is_settled(shard, node) || self.must_withhold(bound, shard, node)
        {
            return false;
        }
        let group = &self.shards[shard];
        let configuration = group.applied(node, bound);
        if configuration.is_quorum(group.id(node)) {
            return self.has_lease(bound, node);
        }
        let promised = |other: usize| other == node || group.replicas[other].promise & only(node) != 0;
        let supporters = (0..NODES).filter(|other| promised(*other));
        configuration.is_quorum(supporters.map(|other| group.id(other)).sum())
    }

    /// Whether a leader has committed an entry in its own term, and so knows the commit index.
    pub fn is_settled(&self, shard: usize, node: usize) -> bool {
        let replica = &self.shards[shard].replicas[node];
        let committed = replica.log.entries().get(..usize::from(replica.commit));
        let last = committed.and_then(<[_]>::last);
        replica.log.is_empty() || last.is_some_and(|entry| entry.term == replica.term)
    }

    /// A client writes.
    pub fn write(&mut self, bound: &Bound, shard: usize, node: usize) -> bool {
        let must_withhold = self.must_withhold(bound, shard, node);
        let group = &mut self.shards[shard];
        if must_withhold || group.writes >= bound.writes || !group.replicas[node].log.has_capacity() {
            return false;
        }
        group.writes += 1;
        let number = group.writes;
        self.append(bound, shard, node, Kind::Write(number));
        true
    }

    /// An order from the meta group reaches a leader. It may come from any earlier epoch.
    pub fn order(&mut self, bound: &Bound, shard: usize, node: usize, epoch: u8) -> bool {
        let group = &self.shards[shard];
        let replica = &group.replicas[node];
        let applied = group.applied(node, bound);
        // Raft allows one membership change at a time, and none before the leader has committed in its term.
        if applied.is_joint()
            || replica.log.has_change_after(replica.commit)
            || !self.is_settled(shard, node)
            || self.must_withhold(bound, shard, node)
            || !replica.log.has_capacity()
        {
            return false;
        }
        let voters = group.voters(self.meta.targets[usize::from(epoch)]);
        let kind = if voters == applied.voters {
            if epoch <= applied.epoch
                || bound.has(SeededBug::AbortWithoutFence)
                || bound.has(SeededBug::NoEpochs)
            {
                return false;
            }
            Kind::Fence(epoch)
        } else {
            if epoch < applied.epoch && !bound.has(SeededBug::NoEpochs) {
                return false;
            }
            // An outgoing leader only adds voters. It is removed after leadership moves to a remaining voter.
            let stays = voters & group.id(node) != 0 || bound.has(SeededBug::OutgoingLeads);
            let voters = if stays { voters } else { voters | applied.voters };
            let incoming = (0..NODES).filter(|other| voters & group.id(*other) != 0);
            let is_behind = |other: usize| group.replicas[other].incarnation != replica.incarnation;
            if voters == applied.voters
                || (incoming.into_iter().any(is_behind) && !bound.has(SeededBug::EnterBehind))
            {
                return false;
            }
            Kind::Enter(epoch, voters)
        };
        self.append(bound, shard, node, kind);
        true
    }

    /// A leader leaves the joint configuration.
    pub fn leave(&mut self, bound: &Bound, shard: usize, node: usize) -> bool {
        let group = &self.shards[shard];
        let replica = &group.replicas[node];
        let applied = group.applied(node, bound);
        if !applied.is_joint()
            || replica.log.has_change_after(replica.commit)
            || !self.is_settled(shard, node)
            || !replica.log.has_capacity()
            || (applied.voters & group.id(node) == 0 && !bound.has(SeededBug::OutgoingLeads))
            || (applied.entered != replica.term && bound.has(SeededBug::LeaveOnce))
        {
            return false;
        }
        self.append(bound, shard, node, Kind::Leave);
        true
    }

    /// Whether a replica with its first `up_to` entries applied has reached the current epoch's target.
    fn has_reached_target(&self, bound: &Bound, shard: usize, node: usize, up_to: u8) -> bool {
        let group = &self.shards[shard];
        let configuration = group.configuration(node, up_to, bound);
        let voters = group.voters(self.target());
        let skips_epoch = bound.has(SeededBug::AbortWithoutFence) || bound.has(SeededBug::NoEpochs);
        group.replicas[node].incarnation == self.meta.incarnations[shard]
            && !self.is_unconfirmed(shard)
            && voters & group.id(node) != 0
            && configuration.voters == voters
            && !configuration.is_joint()
            && (skips_epoch || configuration.epoch >= self.meta.epoch)
    }

    /// Whether every voter has durably applied the current epoch's target.
    pub fn is_final(&self, bound: &Bound, shard: usize) -> bool {
        let group = &self.shards[shard];
        let voters = group.voters(self.target());
        (0..NODES).all(|node| {
            let replica = &group.replicas[node];
            let forgets =
                bound.has(SeededBug::ConfigurationForgotten) || bound.has(SeededBug::CommitForgotten);
            let up_to = if forgets {
                replica.commit
            } else {
                replica.durable_commit
            };
            voters & group.id(node) == 0
                || self.has_reached_target(bound, shard, node, up_to)
                || (bound.has(SeededBug::PublishEarly)
                    && (0..NODES).any(|leader| {
                        self.leads(shard, leader)
                            && self.has_reached_target(bound, shard, leader, group.replicas[leader].commit)
                    }))
        })
    }

    /// Whether the active nodes, except the abandoned one, could elect a leader.
    pub fn can_elect(&self, bound: &Bound, shard: usize) -> bool {
        let group = &self.shards[shard];
        let incarnation = self.confirmed_incarnation(shard);
        let is_eligible = |node: usize| {
            let is_abandoned = self.meta.abandoned & only(node) != 0;
            let is_reachable =
                self.is_active(node) && !is_abandoned && !self.is_unaware_of_replacement(shard, node);
            is_reachable && self.progress(shard, node).incarnation == incarnation
        };
        (0..NODES).any(|node| {
            let candidate = self.progress(shard, node);
            let votes = |voter: &usize| is_eligible(*voter) && self.progress(shard, *voter) <= candidate;
            let voters = (0..NODES).filter(votes).map(|voter| group.id(voter)).sum();
            let configuration = group.configuration(node, candidate.commit, bound);
            is_eligible(node) && configuration.is_quorum(voters)
        })
    }

    /// A replica's lease promise expires, and with it every lease that depends on it.
    pub fn expire(&mut self, shard: usize, node: usize) -> bool {
        let replica = &mut self.shards[shard].replicas[node];
        let had_promise = replica.promise != 0;
        replica.promise = 0;
        replica.forgot = false;
        had_promise
    }
}

impl Shard {
    /// The replica IDs on the given nodes.
    pub fn ids(&self, nodes: Nodes) -> Replicas {
        let chosen = (0..NODES).filter(|node| nodes & only(*node) != 0);
        chosen.map(|node| self.id(node)).sum()
    }
}

impl Replica {
    /// Persists the commit index. It is written together with new entries, and on its own when a configuration change
    /// is applied, before anything depends on that change.
    fn persist_commit(&mut self, bound: &Bound, appended: bool, applied: u8) {
        let changes =
            self.log.changes_between(applied, self.commit) && !bound.has(SeededBug::ConfigurationForgotten);
        if (appended || changes) && !bound.has(SeededBug::CommitForgotten) {
            self.durable_commit = self.commit;
        }
    }
}
