//! Forced failover of shards that cannot elect a leader during a promotion: decide, force, fence, confirm, rejoin.
//! Until it is confirmed, the forced replica serves no requests, the other replicas keep their data, and another
//! replica can replace it.

use crate::bound::{Bound, Mode, SeededBug};
use crate::log::Kind;
use crate::state::{ForcedFailover, MAX_INCARNATIONS, NODES, Nodes, Phase, Replica, State, only};

/// A replica's progress, excluding anything from an unconfirmed incarnation. The replica with the greatest progress
/// should be forced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Progress {
    pub incarnation: u8,
    /// The last log position.
    pub position: (u8, u8),
    /// The commit index.
    pub commit: u8,
}

impl State {
    /// The progress that the shard keeps if this node's replica is forced.
    pub fn progress(&self, shard: usize, node: usize) -> Progress {
        let replica = &self.shards[shard].replicas[node];
        let (incarnation, length, commit) = match self.meta.confirmed[shard] & 1 << replica.incarnation {
            0 => replica.before,
            _ => (replica.incarnation, replica.log.len() as u8, replica.commit),
        };
        Progress {
            incarnation,
            position: replica.log.position_at(length),
            commit,
        }
    }

    /// Whether the replica's incarnation is unconfirmed, so that it must not serve requests.
    pub fn must_withhold(&self, bound: &Bound, shard: usize, node: usize) -> bool {
        let incarnation = self.shards[shard].replicas[node].incarnation;
        match bound.bug {
            Some(SeededBug::AnswerUnconfirmed) => false,
            Some(SeededBug::SupersededStays) => {
                self.is_unconfirmed(shard) && incarnation == self.meta.incarnations[shard]
            }
            Some(SeededBug::ForceOutdated) => {
                (self.meta.confirmed[shard] | self.shards[shard].served_unconfirmed) & 1 << incarnation == 0
            }
            _ => self.meta.confirmed[shard] & 1 << incarnation == 0,
        }
    }

    /// Whether the node's replica can be forced: the node is active and has not lost its disk.
    pub fn can_be_forced(&self, shard: usize, node: usize) -> bool {
        let replica = &self.shards[shard].replicas[node];
        self.is_active(node) && (replica.generation == 0 || !replica.log.is_empty())
    }

    /// Whether an available, fenced replica has a longer log than this node's replica.
    pub fn has_longer_peer(&self, shard: usize, node: usize) -> bool {
        self.fenced_nodes(shard)
            .any(|other| self.rank(shard, other) > self.rank(shard, node))
    }

    /// Whether the node's replica was chosen and then replaced, and has not learned that because it is unreachable.
    pub fn is_unaware_of_replacement(&self, shard: usize, node: usize) -> bool {
        let replica = &self.shards[shard].replicas[node];
        let newest = self.meta.incarnations[shard];
        let mut abandoned = self.confirmed_incarnation(shard) + 1..newest;
        let was_chosen = abandoned.any(|incarnation| {
            usize::from(self.meta.failovers[shard][usize::from(incarnation)].holder) == node
        });
        was_chosen && !replica.fenced && replica.incarnation < newest
    }

    /// The key by which candidates are compared.
    fn rank(&self, shard: usize, node: usize) -> (u8, (u8, u8)) {
        let progress = self.progress(shard, node);
        (progress.incarnation, progress.position)
    }

    /// The available nodes whose replica is fenced.
    fn fenced_nodes(&self, shard: usize) -> impl Iterator<Item = usize> {
        let replicas = &self.shards[shard].replicas;
        (0..NODES).filter(move |node| self.can_be_forced(shard, *node) && replicas[*node].fenced)
    }

    /// The meta group ends a shard's incarnation and chooses the replica to force. Its view of the logs may be stale,
    /// so it may not choose the longest.
    pub fn decide(&mut self, bound: &Bound, shard: usize, node: usize) -> bool {
        let is_eligible =
            |node: usize| self.can_be_forced(shard, node) && self.meta.abandoned & only(node) == 0;
        let is_longer = |other: usize| is_eligible(other) && self.rank(shard, other) > self.rank(shard, node);
        if self.meta.phase != Phase::Promoting
            || self.is_unconfirmed(shard)
            || self.meta.confirmed[shard].count_ones() > u32::from(bound.terms)
            || !is_eligible(node)
            || (bound.replacements == 0 && (0..NODES).any(is_longer))
            || !self.meta_available()
            || self.can_elect(bound, shard)
        {
            return false;
        }
        self.begin_incarnation(shard, node)
    }

    /// Starts a new incarnation of a shard on a node.
    pub(crate) fn begin_incarnation(&mut self, shard: usize, node: usize) -> bool {
        let incarnation = usize::from(self.meta.incarnations[shard]) + 1;
        if incarnation >= MAX_INCARNATIONS {
            return false;
        }
        self.meta.failovers[shard][incarnation] = ForcedFailover {
            holder: node as u8,
            from: self.confirmed_incarnation(shard),
            epoch: self.meta.epoch,
        };
        self.meta.incarnations[shard] += 1;
        true
    }

    /// The node chosen for the shard's newest incarnation.
    fn holder(&self, shard: usize) -> usize {
        usize::from(self.meta.failovers[shard][usize::from(self.meta.incarnations[shard])].holder)
    }

    /// A replica learns that its incarnation has ended, records that, and stops participating.
    pub fn fence(&mut self, bound: &Bound, shard: usize, node: usize) -> bool {
        // The chosen replica forces itself instead.
        let holds = self.is_unconfirmed(shard) && self.holder(shard) == node;
        self.is_active(node) && !holds && self.learn_incarnation(bound, shard, node)
    }

    /// A node learns a shard's newest incarnation, and fences its replica if that is older.
    pub(crate) fn learn_incarnation(&mut self, bound: &Bound, shard: usize, node: usize) -> bool {
        let replica = &self.shards[shard].replicas[node];
        let was_chosen = self.meta.confirmed[shard] & 1 << replica.incarnation == 0;
        if replica.fenced
            || replica.incarnation >= self.meta.incarnations[shard]
            || (was_chosen && bound.has(SeededBug::SupersededStays))
        {
            return false;
        }
        let replica = &mut self.shards[shard].replicas[node];
        replica.fenced = true;
        replica.leads = false;
        true
    }

    /// The chosen replica learns of the decision and forces itself. It may already have been replaced without knowing.
    pub fn force_on(&mut self, bound: &Bound, shard: usize, node: usize, incarnation: u8) -> bool {
        let newest = self.meta.incarnations[shard];
        let holder = usize::from(self.meta.failovers[shard][usize::from(incarnation)].holder);
        let replica = &self.shards[shard].replicas[node];
        let is_outdated = incarnation < newest && replica.fenced;
        if incarnation > newest
            || holder != node
            || !self.can_be_forced(shard, node)
            || replica.incarnation >= incarnation
            || (is_outdated && !bound.has(SeededBug::ForceOutdated))
            || !replica.log.has_capacity()
        {
            return false;
        }
        self.force(shard, node, incarnation);
        self.shards[shard].served_unconfirmed |= u8::from(is_outdated) << incarnation;
        true
    }

    /// Rewrites the shard's configuration to a single replica in a new incarnation.
    pub(crate) fn force(&mut self, shard: usize, node: usize, incarnation: u8) {
        let progress = self.progress(shard, node);
        let epoch = self.meta.failovers[shard][usize::from(incarnation)].epoch;
        let group = &mut self.shards[shard];
        let id = group.id(node);
        let replica = &mut group.replicas[node];
        // Entries appended in an abandoned incarnation do not count as progress.
        replica.before = (progress.incarnation, progress.position.1, progress.commit);
        replica.incarnation = incarnation;
        replica.term += 1;
        replica.leads = true;
        replica.fenced = false;
        replica.log.push(replica.term, Kind::Force(epoch, id));
        replica.commit = replica.log.len() as u8;
        replica.durable_commit = replica.commit;
    }

    /// Whether the old incarnation may still commit. An unfenced replica on an abandoned node could commit only as the
    /// sole voter, which needs a lease that it does not have. A replica that was chosen and is unreachable cannot
    /// commit at all, and serves no requests if it has been forced.
    fn may_still_commit(&self, bound: &Bound, shard: usize, gone: Option<usize>) -> bool {
        let group = &self.shards[shard];
        (0..NODES).any(|node| {
            let incarnation = group.replicas[node].incarnation;
            let free = |other: usize| {
                let replica = &group.replicas[other];
                self.is_active(other) && !replica.fenced && replica.incarnation == incarnation
            };
            let all: Nodes = (0..NODES).filter(|other| free(*other)).map(only).sum();
            let configuration = group.applied(node, bound);
            let may_commit = configuration.is_quorum(group.ids(all));
            let is_sole_voter = configuration.is_quorum(group.id(node));
            free(node)
                && incarnation <= self.confirmed_incarnation(shard)
                && match self.meta.abandoned & only(node) {
                    0 => may_commit || !(gone == Some(node) || self.is_unaware_of_replacement(shard, node)),
                    _ => may_commit && !is_sole_voter,
                }
        })
    }

    /// The meta group confirms the newest incarnation. The forced replica must lead, no other available replica may
    /// still commit or have a longer log, and every lease promise to the old leader must have expired.
    pub fn confirm_force(&mut self, bound: &Bound, shard: usize, incarnation: u8) -> bool {
        let holder = usize::from(self.meta.failovers[shard][usize::from(incarnation)].holder);
        let is_confirmed = self.meta.confirmed[shard] & 1 << incarnation != 0;
        let is_newest = incarnation == self.meta.incarnations[shard] || bound.has(SeededBug::ConfirmOutdated);
        let leads =
            self.leads(shard, holder) && self.shards[shard].replicas[holder].incarnation == incarnation;
        if is_confirmed || !is_newest || !leads || !self.meta_available() {
            return false;
        }
        let is_replacement = self.budget.replacements < bound.replacements;
        let is_blind =
            bound.has(SeededBug::ConfirmShorter) || (is_replacement && bound.has(SeededBug::AnotherShorter));
        let promised = self.shards[shard]
            .replicas
            .iter()
            .any(|replica| replica.promise != 0);
        if (self.may_still_commit(bound, shard, None) && !bound.has(SeededBug::ConfirmWithoutFence))
            || (self.has_longer_peer(shard, holder) && !is_blind)
            || (promised && !bound.has(SeededBug::ForceInsideLease))
        {
            return false;
        }
        let could_elect = self.can_elect(bound, shard);
        if incarnation == self.meta.incarnations[shard] {
            self.confirm(bound, shard, could_elect);
        } else {
            self.meta.confirmed[shard] |= 1 << incarnation;
        }
        true
    }

    /// Lets the newest incarnation serve requests, and declares the writes that it lacks lost.
    pub(crate) fn confirm(&mut self, bound: &Bound, shard: usize, could_elect: bool) {
        let holder = self.holder(shard);
        let group = &self.shards[shard];
        let kept = group.replicas[holder].log.writes(group.replicas[holder].commit);
        let lost = group.acknowledged & !group.lost & !kept;
        let has = |node: usize| {
            group.replicas[node]
                .log
                .writes(self.progress(shard, node).position.1)
        };
        let is_present = self.fenced_nodes(shard).any(|node| lost & has(node) != 0);
        // Unacknowledged entries may have survived; a client that retries learns that.
        self.violations.lost_in_quorum |= lost != 0 && self.meta.published == Mode::Quorum;
        self.violations.lost_needlessly |= lost != 0 && could_elect;
        self.violations.lost_from_present |= is_present;
        self.meta.confirmed[shard] |= 1 << self.meta.incarnations[shard];
        self.shards[shard].lost |= lost;
        self.shards[shard].replicas[holder].before = (0, 0, 0);
        self.advance(bound, shard, holder);
    }

    /// Replaces a forced replica that is lost or unreachable with the longest available replica of the previous
    /// incarnation. All of those must be fenced.
    pub fn force_another(&mut self, bound: &Bound, shard: usize, node: usize) -> bool {
        let holder = self.holder(shard);
        let is_longer = |other: usize| other != holder && self.rank(shard, other) > self.rank(shard, node);
        if !self.is_unconfirmed(shard)
            || self.budget.replacements == 0
            || bound.has(SeededBug::NoOther)
            || node == holder
            || !self.fenced_nodes(shard).any(|other| other == node)
            || (self.fenced_nodes(shard).any(is_longer) && !bound.has(SeededBug::AnotherShorter))
            || self.may_still_commit(bound, shard, Some(holder))
            || !self.meta_available()
        {
            return false;
        }
        self.budget.replacements -= 1;
        let has_served = self.serves_reads(bound, shard, holder);
        let incarnation = self.shards[shard].replicas[holder].incarnation;
        if has_served && incarnation > self.confirmed_incarnation(shard) {
            self.shards[shard].served_unconfirmed |= 1 << incarnation;
        }
        self.begin_incarnation(shard, node)
    }

    /// A replica of an ended incarnation saves its log tail, is wiped, and is restored from the new leader.
    pub fn rejoin(&mut self, bound: &Bound, shard: usize, node: usize) -> bool {
        let newest = self.meta.incarnations[shard];
        let leader = (0..NODES).find(|leader| {
            self.leads(shard, *leader) && self.shards[shard].replicas[*leader].incarnation == newest
        });
        let Some(leader) = leader else { return false };
        let is_active = self.is_active(node);
        let is_allowed = !self.is_unconfirmed(shard) || bound.has(SeededBug::WipeUnconfirmed);
        let group = &mut self.shards[shard];
        let (from, replica) = (group.replicas[leader], group.replicas[node]);
        if !is_active || !is_allowed || replica.incarnation >= newest {
            return false;
        }
        let has = |replica: &Replica| replica.log.writes(replica.log.len() as u8);
        self.violations.wiped |= group.acknowledged & !group.lost & has(&replica) & !has(&from) != 0;
        group.replicas[node] = Replica {
            leads: false,
            fenced: false,
            generation: replica.generation,
            durable_commit: from.commit,
            promise: replica.promise,
            forgot: replica.forgot,
            ..from
        };
        self.advance(bound, shard, leader);
        true
    }
}
