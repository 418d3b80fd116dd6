//! The router's decisions: which node a request goes to, whether a failed attempt is retried, and under which request
//! id. They are free of I/O, so the server and the simulator run the same code.
//!
//! ```text
//! Route::next ──► the caller makes the attempt ──► Route::succeeded
//!      ▲                     │
//!      └── after a delay ── Route::failed ──► the final Failure
//! ```

mod failure;
#[cfg(test)]
mod tests;

use std::time::Duration;

use pliantdb_core::backoff::Backoff;
use pliantdb_core::{Error, GroupId, Precondition, Rejection, RequestId};

use crate::ids::NodeId;
use crate::meta::Meta;
use crate::seeded_bugs::{SeededBug, has};
pub use failure::{Failure, RetryReason};

/// How long a request is retried.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a request that meets damaged data is retried. Within it, every replica gets a read, and the leadership moves.
const DAMAGE_TIMEOUT: Duration = Duration::from_secs(3);
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
/// The longest delay between two attempts.
pub const MAX_BACKOFF: Duration = Duration::from_millis(250);
/// A read goes to the leader while this many requests to it are in flight, beyond twice those to another replica.
const SPREAD_MARGIN: usize = 4;
/// A replica that lags or shuts down fails quickly, and would therefore always be the least busy one.
const AVOIDED_REQUESTS: u16 = 1000;

/// Where a request can run, and whether it can be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// A read that any replica can serve.
    Read,
    /// A read that only the leader can serve, or a repeatable step whose outcome is not that of the client's request.
    LeaderRead,
    /// A write that the log deduplicates if it has a request id. A forwarded write without one is given one.
    Write(Option<RequestId>),
    /// A change that has the same effect however often the leader executes it.
    Idempotent,
    /// A change that must not be repeated.
    NonIdempotent,
}

impl Access {
    /// Whether a retry's `error` proves that no attempt at the request has taken effect, or ever will.
    ///
    /// The log does not remember rejections, so an earlier attempt that is still in transit may succeed afterwards, and one
    /// without a request id may itself have caused the rejection. Neither is possible if a write requires a superseded
    /// revision: revisions only grow, and a retried write has a request id.
    #[must_use]
    pub fn rules_out_all_attempts(self, error: &Error) -> bool {
        matches!(
            (self, error),
            (
                Self::Write(_),
                Error::Rejected(Rejection::PreconditionFailed {
                    wanted: Precondition::Revision(wanted),
                    current: Some(current),
                    ..
                }),
            ) if current > wanted
        )
    }
}

/// What a node knows about a group's leader.
#[derive(Debug, Clone, Copy, Default)]
pub struct LeaderCache {
    leader: Option<NodeId>,
    /// The last election that the local replica saw: the winner and the term.
    elected: Option<(NodeId, u64)>,
    /// A replica that has failed a spread read, and the number of requests for which it is passed over.
    avoided: Option<(NodeId, u16)>,
}

impl LeaderCache {
    /// The node that most likely leads the group.
    #[must_use]
    pub const fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Records the local replica's leader and term. The replica may lag, so only a change overrides what other nodes
    /// have reported.
    pub fn observe(&mut self, elected: Option<(NodeId, u64)>) {
        if let Some((leader, _)) = elected.filter(|_| elected != self.elected) {
            (self.leader, self.elected) = (Some(leader), elected);
        }
    }

    /// The node that has replaced `target` as the leader since `earlier`, a previous state of this cache.
    #[must_use]
    pub fn successor(&self, target: NodeId, earlier: &Self) -> Option<NodeId> {
        let (leader, _) = self.elected.filter(|_| self.elected != earlier.elected)?;
        (leader != target).then_some(leader)
    }
}

/// One attempt at a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attempt {
    /// The node that executes it, which may be the routing node.
    pub target: NodeId,
    /// The request id to send a write with.
    pub id: Option<RequestId>,
    /// Whether the request can be retried, even if this attempt ends without a response.
    pub is_repeatable: bool,
}

/// The routing state of one request.
#[derive(Debug, Clone)]
pub struct Route {
    node: NodeId,
    group: GroupId,
    access: Access,
    timeout: Duration,
    backoff: Backoff,
    generated_id: GeneratedId,
    /// Whether an earlier attempt may have taken effect.
    may_have_written: bool,
    target: NodeId,
    /// The node that serves a read because the local replica lags.
    redirect: Option<NodeId>,
    guesses: usize,
    spreading: Spreading,
    /// Whether an attempt has met damaged data. A read then tries the replicas in turn.
    has_met_damage: bool,
}

/// Only a read's first attempt may go to another node's follower or read replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Spreading {
    Possible,
    To(NodeId),
    Over,
}

/// The id that makes a forwarded write safe to retry when its target fails before responding.
#[derive(Debug, Clone, Copy)]
enum GeneratedId {
    Unneeded,
    Assigned(RequestId),
    /// The leader rejected the id because the clocks differ, so the write is sent without one.
    Rejected,
}

impl Route {
    /// Starts routing a request that arrived at `node`.
    #[must_use]
    pub const fn new(node: NodeId, group: GroupId, access: Access) -> Self {
        Self {
            node,
            group,
            access,
            timeout: RETRY_TIMEOUT,
            backoff: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
            generated_id: GeneratedId::Unneeded,
            may_have_written: false,
            target: node,
            redirect: None,
            guesses: 0,
            spreading: Spreading::Possible,
            has_met_damage: false,
        }
    }

    /// Follows the local replica's redirect but never backs off, for a step of a request that has its own retries.
    #[must_use]
    pub const fn without_retries(mut self) -> Self {
        self.timeout = Duration::ZERO;
        self
    }

    /// Continues in the group that now owns the request's slot. The request id and any ambiguity carry over.
    pub fn retarget(&mut self, group: GroupId) {
        if self.group != group {
            (self.group, self.redirect, self.guesses) = (group, None, 0);
        }
    }

    /// Sends a read to the least busy replica if the leader is much busier. Otherwise the leader responds sooner, because it needs
    /// no read index. `in_flight` counts the routing node's requests to a node, and is `None` for an unreachable one.
    pub fn spread(&mut self, cache: &LeaderCache, meta: &Meta, in_flight: impl Fn(NodeId) -> Option<usize>) {
        let may_spread = self.access == Access::Read && self.spreading == Spreading::Possible;
        let Some(leader) = cache.leader.filter(|_| may_spread) else {
            return;
        };
        let of_leader = in_flight(leader).unwrap_or(usize::MAX);
        if of_leader <= SPREAD_MARGIN {
            return;
        }
        let avoided = cache.avoided.map(|(node, _)| node);
        let others = meta
            .serving_nodes(self.group)
            .filter(|node| *node != self.node && Some(*node) != avoided);
        let least = others.filter_map(|node| Some((in_flight(node)?, node))).min();
        if let Some((_, node)) = least.filter(|(count, _)| 2 * count + SPREAD_MARGIN < of_leader) {
            self.spreading = Spreading::To(node);
        }
    }

    /// Chooses the next attempt. `has_replica` says whether the routing node has a usable replica of the group.
    pub fn next(
        &mut self,
        cache: &LeaderCache,
        meta: &Meta,
        has_replica: bool,
        new_id: impl FnOnce() -> RequestId,
    ) -> Attempt {
        let target = match (has_replica, self.access) {
            (_, Access::Read) if self.has_met_damage => self.next_replica(meta),
            _ if let Spreading::To(node) = self.spreading => Some(node),
            (true, Access::Read) => self.redirect.take(),
            // If no leader is cached, the local replica names one.
            (true, _) => cache.leader,
            (false, _) => cache
                .leader
                .filter(|leader| *leader != self.node)
                .or_else(|| self.guess(meta)),
        };
        self.target = target.unwrap_or(self.node);
        if self.target != self.node
            && let (Access::Write(None), GeneratedId::Unneeded) = (self.access, self.generated_id)
        {
            self.generated_id = GeneratedId::Assigned(new_id());
        }
        Attempt {
            target: self.target,
            id: self.id(),
            is_repeatable: self.is_repeatable(),
        }
    }

    /// The assigned leader comes first. It may be down or still fetching its replica, so later guesses rotate through the
    /// other replicas, which redirect to the real leader.
    fn guess(&mut self, meta: &Meta) -> Option<NodeId> {
        let record = meta.group(self.group)?;
        let mut nodes: Vec<_> = record
            .replicas
            .keys()
            .copied()
            .filter(|node| *node != self.node)
            .collect();
        nodes.sort_by_key(|node| *node != record.leader);
        self.guesses += 1;
        nodes.get((self.guesses - 1).checked_rem(nodes.len())?).copied()
    }

    /// The replica after the last target. A redirect is not followed, because the leader may be the damaged one.
    fn next_replica(&self, meta: &Meta) -> Option<NodeId> {
        let mut nodes = meta.group(self.group)?.replicas.keys().copied();
        nodes
            .clone()
            .find(|node| *node > self.target)
            .or_else(|| nodes.next())
    }

    fn id(&self) -> Option<RequestId> {
        match (self.access, self.generated_id) {
            (Access::Write(Some(id)), _) | (_, GeneratedId::Assigned(id)) => Some(id),
            _ => None,
        }
    }

    fn is_repeatable(&self) -> bool {
        match self.access {
            Access::Write(_) => self.id().is_some(),
            access => access != Access::NonIdempotent,
        }
    }

    /// Records that the last attempt succeeded.
    pub fn succeeded(&self, cache: &mut LeaderCache) {
        let is_any_replica =
            self.target == self.node || self.has_met_damage || matches!(self.spreading, Spreading::To(_));
        if self.access != Access::Read || !is_any_replica {
            cache.leader = Some(self.target);
        }
        cache.avoided = cache
            .avoided
            .and_then(|(node, requests)| Some((node, requests.checked_sub(1)?)));
    }

    /// Returns the delay before the next attempt. `elapsed` is the time since the first.
    ///
    /// # Errors
    /// The request's final failure, which is [`Failure::Ambiguous`] if any attempt may have taken effect.
    pub fn failed(
        &mut self,
        failure: Failure,
        cache: &mut LeaderCache,
        elapsed: Duration,
    ) -> Result<Duration, Failure> {
        if let (Spreading::To(node), Failure::NotLeader(_) | Failure::Retryable(_) | Failure::Ambiguous(_)) =
            (self.spreading, &failure)
        {
            cache.avoided = Some((node, AVOIDED_REQUESTS));
        }
        self.spreading = Spreading::Over;
        let is_remote = self.target != self.node;
        let is_wrong_target = match failure {
            Failure::NotLeader(_) => true,
            Failure::Retryable(_) | Failure::Ambiguous(_) => is_remote,
            Failure::Rejected(_) | Failure::SessionEnded => false,
        };
        if is_wrong_target && cache.leader == Some(self.target) {
            cache.leader = None;
        }
        match failure {
            Failure::Rejected(Error::Corrupt(_))
                if self.access != Access::NonIdempotent && elapsed < DAMAGE_TIMEOUT.min(self.timeout) =>
            {
                self.has_met_damage = true;
            }
            Failure::Rejected(error) => return self.backoff_after_rejection(error),
            Failure::SessionEnded => return Err(failure),
            Failure::Ambiguous(_) if !self.is_repeatable() && !has(SeededBug::RetryWithoutId) => {
                return Err(failure);
            }
            Failure::Ambiguous(_) if has(SeededBug::AmbiguityForgotten) => {}
            Failure::Ambiguous(_) => {
                self.may_have_written |= !matches!(self.access, Access::Read | Access::LeaderRead);
            }
            Failure::NotLeader(Some(leader)) if leader != self.target && leader != self.node => {
                (cache.leader, self.redirect) = (Some(leader), Some(leader));
                // Nodes with stale hints can redirect to each other, so their redirects back off.
                if !is_remote {
                    return Ok(Duration::ZERO);
                }
            }
            Failure::NotLeader(_) | Failure::Retryable(_) => {}
        }
        if elapsed < self.timeout {
            Ok(self.backoff.next_delay())
        } else {
            Err(self.give_up(&failure))
        }
    }

    /// The final failure of a request that is not retried after `last`.
    #[must_use]
    pub fn give_up(&self, last: &Failure) -> Failure {
        match last {
            _ if self.may_have_written => Failure::Ambiguous(last.to_string()),
            Failure::Retryable(_) => last.clone(),
            _ => Failure::retryable(last.to_string()),
        }
    }

    fn backoff_after_rejection(&mut self, error: Error) -> Result<Duration, Failure> {
        if self.may_have_written && !self.access.rules_out_all_attempts(&error) {
            return Err(Failure::Ambiguous(error.to_string()));
        }
        let is_expired = matches!(error, Error::Rejected(Rejection::RequestExpired { .. }));
        if is_expired && matches!(self.generated_id, GeneratedId::Assigned(_)) {
            self.generated_id = GeneratedId::Rejected;
            return Ok(Duration::ZERO);
        }
        Err(Failure::Rejected(error))
    }
}
