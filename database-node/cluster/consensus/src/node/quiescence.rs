//! Node-level quiescence. One node heartbeat replaces the Raft heartbeats of all quiescent groups between two nodes.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;

use super::{Freshness, Node};
use crate::ids::{Incarnation, NodeId, ReplicaId};
use crate::meta::META;
use crate::timing::Now;
use crate::wire::raft::RaftMessage;
use crate::wire::{Message, NodeHeartbeat, Peer, Quiesce};

/// Tracks quiescent groups and the node heartbeats that keep them quiescent.
pub(super) struct QuiescenceState {
    /// The groups that are ticked.
    awake: BTreeSet<GroupId>,
    /// The quiescent groups that this node leads, with the nodes that need its heartbeat.
    led: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// For each of those nodes, the number of such groups.
    heartbeat_targets: BTreeMap<NodeId, usize>,
    /// The quiescent groups that other nodes lead, with the leader's node.
    following: BTreeMap<GroupId, NodeId>,
    leaders: BTreeMap<NodeId, WatchedLeader>,
    /// The groups that this node has quiesced during its current leadership of them.
    quiesced: BTreeSet<GroupId>,
    heartbeat: NodeHeartbeat,
    quiesce_count: u64,
}

/// A node that leads, or has led, quiescent groups with a replica here.
struct WatchedLeader {
    heartbeat: NodeHeartbeat,
    /// The tick of its last heartbeat.
    last_contact: u64,
    groups: BTreeSet<GroupId>,
}

impl QuiescenceState {
    /// `process` is the random id of this process.
    pub(super) fn new(process: u64) -> Self {
        Self {
            awake: BTreeSet::new(),
            led: BTreeMap::new(),
            heartbeat_targets: BTreeMap::new(),
            following: BTreeMap::new(),
            leaders: BTreeMap::new(),
            quiesced: BTreeSet::new(),
            heartbeat: NodeHeartbeat {
                process,
                lost_leaderships: 0,
            },
            quiesce_count: 0,
        }
    }

    pub(super) fn opened(&mut self, id: GroupId) {
        self.removed(id);
        self.awake.insert(id);
    }

    pub(super) fn removed(&mut self, id: GroupId) {
        self.unregister(id);
        self.awake.remove(&id);
        self.leadership_lost(id);
    }

    /// Changes the heartbeat when this node loses a group that it has quiesced, because nothing else may wake that
    /// group's followers.
    pub(super) fn leadership_lost(&mut self, id: GroupId) {
        if self.quiesced.remove(&id) {
            self.heartbeat.lost_leaderships += 1;
        }
    }

    /// Removes a group from the quiescent sets.
    fn unregister(&mut self, id: GroupId) {
        for node in self.led.remove(&id).unwrap_or_default() {
            if let Some(count) = self.heartbeat_targets.get_mut(&node) {
                *count -= 1;
                if *count == 0 {
                    self.heartbeat_targets.remove(&node);
                }
            }
        }
        if let Some(node) = self.following.remove(&id)
            && let Some(watched) = self.leaders.get_mut(&node)
        {
            watched.groups.remove(&id);
        }
    }

    fn quiesce_as_leader(&mut self, id: GroupId, nodes: BTreeSet<NodeId>) {
        self.awake.remove(&id);
        self.quiesced.insert(id);
        self.quiesce_count += 1;
        for node in &nodes {
            *self.heartbeat_targets.entry(*node).or_default() += 1;
        }
        self.led.insert(id, nodes);
    }

    fn quiesce_as_follower(&mut self, id: GroupId, node: NodeId) {
        self.awake.remove(&id);
        self.following.insert(id, node);
        if let Some(watched) = self.leaders.get_mut(&node) {
            watched.groups.insert(id);
        }
    }

    #[cfg(test)]
    pub(super) fn heartbeat(&self) -> NodeHeartbeat {
        self.heartbeat
    }

    /// A node's last heartbeat, and the number of quiescent groups that it leads.
    #[cfg(test)]
    pub(super) fn watched(&self, node: NodeId) -> (NodeHeartbeat, usize) {
        let watched = &self.leaders[&node];
        (watched.heartbeat, watched.groups.len())
    }

    /// The ticks since the last heartbeat from a quiescent group's leader.
    fn ticks_since_contact(&self, id: GroupId, ticks: u64) -> u64 {
        let node = self.following.get(&id);
        let watched = node.and_then(|node| self.leaders.get(node));
        watched.map_or(0, |watched| ticks - watched.last_contact)
    }
}

impl<L: OrderedStore> Node<L> {
    /// The number of quiescent local replicas. They use no CPU time until they are woken.
    #[must_use]
    pub fn quiescent_count(&self) -> usize {
        self.quiescence.led.len() + self.quiescence.following.len()
    }

    /// How many times this process has quiesced a group that it leads.
    #[must_use]
    pub fn quiesce_count(&self) -> u64 {
        self.quiescence.quiesce_count
    }

    /// Ticks the awake groups and sends node heartbeats.
    pub(super) fn tick_groups(&mut self, now: Now) {
        let is_meta_current = self.is_meta_current();
        let awake: Vec<GroupId> = self.quiescence.awake.iter().copied().collect();
        for id in awake {
            if id != META && (!is_meta_current || self.try_quiesce(now, id)) {
                continue;
            }
            if let Some(group) = self.groups.get_mut(&id) {
                group.tick(&self.settings.timing);
                self.dirty.mark(id);
            }
        }
        self.check_node_heartbeats();
        if self.ticker.is_due(self.settings.timing.heartbeat_ticks) {
            let nodes: Vec<NodeId> = self.quiescence.heartbeat_targets.keys().copied().collect();
            for node in nodes {
                self.send_to(
                    Peer::Node(node),
                    Message::NodeHeartbeat(self.quiescence.heartbeat),
                );
            }
        }
    }

    /// Quiesces a group that this node leads, if it is idle and has no pending requests.
    fn try_quiesce(&mut self, now: Now, id: GroupId) -> bool {
        let stopping = self.shutdown.stopping_nodes(id);
        let Some(group) = self.groups.get_mut(&id) else {
            return false;
        };
        if !group.may_quiesce(now, &self.settings.timing, stopping) || self.clients.has_pending(id) {
            return false;
        }
        let heartbeat = self.quiescence.heartbeat;
        let (from, term, last) = (group.replica(), group.term(), group.last());
        let incarnation = group.incarnation();
        let members = group.config().members.all();
        let others: Vec<ReplicaId> = members.filter(|replica| *replica != from).collect();
        group.quiesce(now.monotonic);
        let nodes = others.iter().map(|replica| replica.node()).collect();
        self.quiescence.quiesce_as_leader(id, nodes);
        for to in others {
            let quiesce = Quiesce {
                group: id,
                incarnation,
                from,
                to,
                term,
                last,
                sent_at: now.monotonic,
                heartbeat,
            };
            self.send_to(Peer::Node(to.node()), Message::Quiesce(quiesce));
        }
        true
    }

    /// Handles a leader's quiesce message. A lagging follower stays awake, and later wakes the leader.
    pub(super) fn handle_quiesce(&mut self, node: NodeId, quiesce: &Quiesce) {
        let id = quiesce.group;
        let is_current = self.handle_node_heartbeat(node, quiesce.heartbeat);
        let participates = id != META && self.is_meta_current() && !self.apply.is_forcing(id);
        if !is_current || !participates || self.clients.has_pending(id) || self.snapshots.is_fetching(id) {
            return;
        }
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        let is_recipient = group.replica() == quiesce.to && group.incarnation() == quiesce.incarnation;
        let agrees =
            is_recipient && group.accepts_quiesce(quiesce.from, quiesce.term, quiesce.last, quiesce.sent_at);
        if agrees && !group.is_quiescent() {
            group.quiesce(quiesce.sent_at);
            self.quiescence.quiesce_as_follower(id, node);
        }
    }

    /// Handles a node heartbeat, and returns `false` if it is outdated. A changed heartbeat wakes the node's groups,
    /// because a restart or a lost leadership may have left them without a leader.
    pub(super) fn handle_node_heartbeat(&mut self, node: NodeId, heartbeat: NodeHeartbeat) -> bool {
        let ticks = self.ticker.count();
        let watched = self
            .quiescence
            .leaders
            .entry(node)
            .or_insert_with(|| WatchedLeader {
                heartbeat,
                last_contact: ticks,
                groups: BTreeSet::new(),
            });
        if watched.heartbeat.process == heartbeat.process
            && watched.heartbeat.lost_leaderships > heartbeat.lost_leaderships
        {
            return false;
        }
        if watched.heartbeat != heartbeat {
            watched.heartbeat = heartbeat;
            self.wake_groups_led_by(node);
        }
        if let Some(watched) = self.quiescence.leaders.get_mut(&node) {
            watched.last_contact = ticks;
        }
        true
    }

    fn wake_groups_led_by(&mut self, node: NodeId) {
        let watched = self.quiescence.leaders.get(&node);
        let groups: Vec<GroupId> = watched
            .iter()
            .flat_map(|watched| &watched.groups)
            .copied()
            .collect();
        for id in groups {
            self.wake(id);
        }
    }

    /// Wakes the groups of nodes that have sent no heartbeat for an election timeout.
    fn check_node_heartbeats(&mut self) {
        let timeout = u64::from(self.settings.timing.election_ticks);
        let watched = self.quiescence.leaders.iter();
        let timed_out = watched.filter(|(_, watched)| self.ticker.count() - watched.last_contact >= timeout);
        let timed_out: Vec<NodeId> = timed_out.map(|(node, _)| *node).collect();
        for node in timed_out {
            self.wake_groups_led_by(node);
        }
    }

    /// Handles a follower's request that its leader wake up.
    pub(super) fn handle_wake(
        &mut self,
        id: GroupId,
        incarnation: Incarnation,
        from: ReplicaId,
        to: ReplicaId,
    ) {
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        let is_recipient = group.replica() == to && group.incarnation() == incarnation;
        if is_recipient && group.leadership().is_some() && group.config().members.contains(from) {
            group.reset_idle_timer();
            self.wake(id);
        }
    }

    pub(super) fn wake(&mut self, id: GroupId) {
        let elapsed = self.quiescence.ticks_since_contact(id, self.ticker.count());
        let Some(group) = self.groups.get_mut(&id).filter(|group| group.is_quiescent()) else {
            return;
        };
        group.wake(elapsed, &self.settings.timing);
        self.quiescence.unregister(id);
        self.quiescence.awake.insert(id);
        self.dirty.mark(id);
    }

    /// Wakes the target group of a message, unless the message was sent before the group quiesced.
    pub(super) fn wake_for(&mut self, message: &RaftMessage) {
        let group = self.groups.get(&message.group);
        if group.is_some_and(|group| group.is_woken_by(message)) {
            self.wake(message.group);
        }
    }

    /// Wakes a group, and keeps it awake, if a read needs a quorum's confirmation or a fresh staleness bound from the
    /// leader.
    pub(super) fn wake_for_read(&mut self, now: Now, id: GroupId, freshness: Freshness) {
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        let leads = group.leadership().is_some();
        match freshness {
            // A follower rejects these reads.
            Freshness::Linearizable | Freshness::Quorum if !leads => {}
            Freshness::Linearizable | Freshness::Quorum => {
                let is_confirmed = freshness == Freshness::Linearizable
                    && group.has_lease(now.monotonic, &self.settings.timing);
                if !group.is_sole_voter() {
                    group.reset_idle_timer();
                }
                if is_confirmed {
                    return;
                }
                if group.is_quiescent() {
                    self.wake(id);
                } else {
                    group.request_confirmation();
                }
            }
            Freshness::Within(_) if !group.is_sole_voter() => {
                if leads {
                    group.reset_idle_timer();
                } else {
                    group.request_leader_wake(&self.settings.timing);
                }
                self.wake(id);
            }
            Freshness::Within(_) | Freshness::AtLeast(_) => {}
        }
    }

    /// Records a read that was served from the published lease state ([`Node::take_lease_states`]). The group stays
    /// awake if its lease depends on other voters.
    pub fn record_lease_read(&mut self, id: GroupId) {
        let led = self.groups.get_mut(&id);
        if let Some(group) = led.filter(|group| group.leadership().is_some() && !group.is_sole_voter()) {
            group.reset_idle_timer();
            self.wake(id);
        }
    }

    /// Wakes a group that has work, and sends a due wake request to its leader.
    pub(super) fn process_quiescence(&mut self, id: GroupId) {
        let Some(group) = self.groups.get(&id) else {
            return;
        };
        let applied = group.applied();
        if group.is_quiescent() && (!group.is_idle() || self.clients.has_read_after(id, applied)) {
            self.wake(id);
        }
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        let (from, incarnation, others) = (group.replica(), group.incarnation(), group.take_wake_targets());
        for to in others {
            let wake = Message::Wake {
                group: id,
                incarnation,
                from,
                to,
            };
            self.send_to(Peer::Node(to.node()), wake);
        }
    }
}
