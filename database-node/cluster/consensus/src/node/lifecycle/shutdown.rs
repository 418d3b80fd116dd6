//! Graceful shutdown. A stopping node transfers its leadership, and announces the shutdown so that it is not made
//! leader again. Clients then wait a few round trips instead of an election timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;

use crate::group::StoppingNodes;
use crate::ids::{EntryId, NodeId};
use crate::meta::{META, Mode};
use crate::node::{Node, NodeResponse};
use crate::timing::{Instant, Now};
use crate::wire::{Message, Peer};

/// The time limit for the transfers, unless a promotion is in progress.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to look for a transfer target: two election timeouts, within which every reachable node responds.
const TARGET_SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that has not repeated its shutdown announcement for this long has restarted or stopped.
const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(2);
/// A promotion must start this soon after the shutdown request, or not at all. The leader waits longer than this, so it
/// learns of the promotion before it stops.
const PROMOTION_START_WINDOW: Duration = Duration::from_secs(1);
/// No promotion starts if the leader has less time left than this, because a promotion needs both the old and the new
/// leader.
const MIN_PROMOTION_TIME: Duration = Duration::from_secs(4);
/// Caps the timeout that a caller or peer specifies.
const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

/// The known shutdowns of this node and others.
#[derive(Default)]
pub(in crate::node) struct ShutdownState {
    local: Option<LocalShutdown>,
    /// Other stopping nodes, and when they last announced it.
    others: BTreeMap<NodeId, Instant>,
    /// Stopping leaders that wait for another node to be promoted.
    waiting: BTreeMap<NodeId, PromotionWindow>,
}

/// The period for which a stopping leader waits for a promotion.
struct PromotionWindow {
    /// When its first announcement arrived.
    since: Instant,
    until: Instant,
}

impl PromotionWindow {
    /// Whether a promotion that starts now would finish in time.
    fn allows_promotion(&self, now: Instant) -> bool {
        now.since(self.since) < PROMOTION_START_WINDOW && self.until.since(now) >= MIN_PROMOTION_TIME
    }
}

/// This node's shutdown.
struct LocalShutdown {
    since: Instant,
    /// How long the caller waits.
    timeout: Duration,
    /// The pending requests.
    tokens: Vec<u64>,
    /// The entry that promotes another node, until it is applied. This node keeps leading the meta group until then.
    promotion: Option<EntryId>,
}

impl ShutdownState {
    /// The nodes that should not lead group `id`.
    pub(in crate::node) fn stopping_nodes(&self, id: GroupId) -> StoppingNodes<'_> {
        let promotes = |local: &LocalShutdown| local.promotion.is_some() && id == META;
        StoppingNodes {
            includes_self: self.local.as_ref().is_some_and(|local| !promotes(local)),
            others: &self.others,
        }
    }

    /// Whether a node is known to be shutting down. `local` is this node's id.
    pub(in crate::node) fn is_stopping(&self, node: NodeId, local: Option<NodeId>) -> bool {
        let is_local = self.local.is_some() && local == Some(node);
        is_local || self.others.contains_key(&node)
    }

    /// Whether a stopping leader will wait long enough for a promotion.
    pub(in crate::node) fn has_time(&self, leader: NodeId, local: Option<NodeId>, now: Instant) -> bool {
        if local == Some(leader) {
            self.local.as_ref().is_some_and(|local| {
                let waiting = local.waiting();
                waiting.is_some_and(|waiting| waiting.allows_promotion(now))
            })
        } else {
            self.waiting
                .get(&leader)
                .is_some_and(|waiting| waiting.allows_promotion(now))
        }
    }

    /// Records the entry that promotes this node's successor.
    pub(in crate::node) fn record_promotion(&mut self, at: EntryId) {
        if let Some(local) = &mut self.local {
            local.promotion = Some(at);
        }
    }
}

impl LocalShutdown {
    /// The period for which this node waits for a promotion; `None` once it has responded.
    fn waiting(&self) -> Option<PromotionWindow> {
        (!self.tokens.is_empty()).then(|| PromotionWindow {
            since: self.since,
            until: self.since.after(self.timeout),
        })
    }
}

impl<L: OrderedStore> Node<L> {
    /// Whether a node has recently announced that it is shutting down.
    #[must_use]
    pub fn is_shutting_down(&self, node: NodeId) -> bool {
        self.shutdown.is_stopping(node, self.id())
    }

    /// Whether a node's clock has been shown to be accurate enough for the lease that automatic failover needs.
    #[must_use]
    pub fn can_hold_lease(&self, node: NodeId) -> bool {
        self.clocks.trusts(node, self.ticker.last_tick())
    }

    pub(in crate::node) fn handle_transfer_leadership(&mut self, now: Now, token: u64, timeout: Duration) {
        if let Some(local) = &mut self.shutdown.local {
            local.tokens.push(token);
            return;
        }
        self.shutdown.local = Some(LocalShutdown {
            since: now.monotonic,
            timeout: timeout.min(MAX_TIMEOUT),
            tokens: vec![token],
            promotion: None,
        });
        self.promote_before_stop(now);
        self.announce_shutdown(now);
        let led: Vec<GroupId> = self.groups.keys().copied().filter(|id| self.leads(*id)).collect();
        for id in led {
            self.wake(id);
            // Reachable voters respond within a round trip.
            if let Some(group) = self.groups.get_mut(&id) {
                group.request_confirmation();
            }
            self.dirty.mark(id);
        }
    }

    fn announce_shutdown(&mut self, now: Now) {
        let local = self.id();
        let waiting = self.shutdown.local.as_ref().and_then(LocalShutdown::waiting);
        let waiting = waiting.filter(|waiting| {
            local.is_some() && self.leased_leader() == local && waiting.allows_promotion(now.monotonic)
        });
        let remaining = waiting.map(|waiting| waiting.until.since(now.monotonic));
        let nodes = self
            .meta()
            .into_iter()
            .flat_map(|meta| meta.nodes().keys().copied());
        let others: Vec<NodeId> = nodes.filter(|node| Some(*node) != local).collect();
        for node in others {
            self.send_to(Peer::Node(node), Message::ShuttingDown);
            if let Some(remaining) = remaining {
                self.send_to(Peer::Node(node), Message::AwaitsPromotion { remaining });
            }
        }
    }

    /// The leader that automatic failover would replace.
    fn leased_leader(&self) -> Option<NodeId> {
        Some(self.meta()?.leased_leader()?.0)
    }

    /// Records another node's shutdown announcement.
    pub(in crate::node) fn handle_shutting_down(&mut self, now: Now, node: NodeId) {
        self.shutdown.others.insert(node, now.monotonic);
    }

    /// Records that a stopping leader waits for a promotion.
    pub(in crate::node) fn handle_awaits_promotion(&mut self, now: Now, node: NodeId, remaining: Duration) {
        let until = now.monotonic.after(remaining.min(MAX_TIMEOUT));
        let known = self.shutdown.waiting.get(&node);
        let (since, is_new) = (known.map_or(now.monotonic, |known| known.since), known.is_none());
        self.shutdown
            .waiting
            .insert(node, PromotionWindow { since, until });
        if is_new {
            self.promote_before_stop(now);
        }
    }

    pub(in crate::node) fn tick_shutdown(&mut self, now: Now) {
        let is_recent = |at: &Instant| now.monotonic.since(*at) < ANNOUNCEMENT_TTL;
        self.shutdown.others.retain(|_, at| is_recent(at));
        self.shutdown
            .waiting
            .retain(|_, waiting| now.monotonic < waiting.until);
        if self
            .shutdown
            .waiting
            .values()
            .any(|waiting| waiting.allows_promotion(now.monotonic))
        {
            self.promote_before_stop(now);
        }
        let is_due = self.ticker.is_due(self.settings.timing.heartbeat_ticks);
        if self.shutdown.local.is_some() && is_due {
            self.announce_shutdown(now);
        }
    }

    /// Responds to the pending requests once all possible transfers are complete or have timed out.
    pub(in crate::node) fn complete_transfer_requests(&mut self, now: Now) {
        let applied = self.meta_applied();
        let Some(local) = &mut self.shutdown.local else {
            return;
        };
        if local.promotion.is_some_and(|at| at.index <= applied) {
            local.promotion = None;
            self.dirty.mark(META);
        }
        if let Some(local) = &self.shutdown.local
            && !local.tokens.is_empty()
            && let Some(retained) = self.transfer_outcome(now, local)
        {
            let local = self.shutdown.local.as_mut();
            for token in local
                .map(|local| std::mem::take(&mut local.tokens))
                .unwrap_or_default()
            {
                self.reply(token, NodeResponse::LeadershipTransferred { retained });
            }
        }
    }

    /// The number of groups that this node still leads; `None` while it should keep waiting.
    fn transfer_outcome(&self, now: Now, local: &LocalShutdown) -> Option<usize> {
        let waited = now.monotonic.since(local.since);
        let is_promoting = self.waits_for_promotion(local, waited);
        let (mut retained, mut waits) = (0, false);
        for (id, group) in &self.groups {
            if group.leadership().is_none() {
                waits |= self.clients.has_pending_writes(*id);
                waits |= is_promoting && *id != META && group.is_voter();
                continue;
            }
            retained += 1;
            let has_others = !group.is_sole_voter();
            let is_in_progress = group.is_transferring() || waited < TARGET_SEARCH_TIMEOUT;
            let may_transfer =
                || is_in_progress || group.successor(self.shutdown.stopping_nodes(*id)).is_some();
            waits |= is_promoting || (has_others && may_transfer());
        }
        let timeout = if is_promoting {
            local.timeout
        } else {
            TRANSFER_TIMEOUT.min(local.timeout)
        };
        (!waits || waited >= timeout).then_some(retained)
    }

    /// Whether another node is being promoted to replace this one, or is about to be.
    fn waits_for_promotion(&self, local: &LocalShutdown, waited: Duration) -> bool {
        let Some(meta) = self.meta() else {
            return false;
        };
        if meta.leased_leader().map(|(leader, _)| leader) != self.id() {
            return false;
        }
        match meta.switch() {
            Some(_) => matches!(meta.target_mode(), Mode::OneLeader { leader } if Some(leader) != self.id()),
            None if self.is_supervisor() => local.promotion.is_some(),
            // The meta leader may still start a promotion, or may have started one in an entry not known to be
            // committed.
            None => {
                let meta = self.groups.get(&META);
                let is_behind = meta.is_some_and(|meta| meta.last().index > self.meta_applied());
                waited < TARGET_SEARCH_TIMEOUT || (is_behind && local.timeout >= MIN_PROMOTION_TIME)
            }
        }
    }
}
