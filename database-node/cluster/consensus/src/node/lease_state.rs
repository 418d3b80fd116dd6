//! Published lease state, which lets readers bypass the node.
//!
//! The driver publishes each group's [`LeaseState`] after [`Node::take_outputs`] and before it executes those outputs.
//! This order makes such reads linearizable:
//!
//! - An unexpired lease proves that there is no other leader. A leader revokes its lease in the step that starts a
//!   leadership transfer, so the revocation is published before the transfer message is sent.
//! - The leader publishes a commit index before any replica learns of it. So a reader that finds that index applied
//!   locally sees every write that any client has seen.

use std::collections::BTreeSet;
use std::mem;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;

use super::{LogPosition, Node};
use crate::group::Group;
use crate::ids::{Incarnation, NodeId};
use crate::meta::{Failover, META};
use crate::timing::{Instant, Now};

/// A replica's commit progress and leader lease, as last published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseState {
    pub(super) incarnation: Incarnation,
    pub(super) term: u64,
    /// The leader in `term`, if the replica knows it.
    pub(super) leader: Option<NodeId>,
    /// The local commit index.
    pub(super) committed: u64,
    /// A lower bound on the applied index.
    pub(super) applied: u64,
    /// When the leader lease expires; `None` if the replica holds none.
    pub(super) lease_expiry: Option<Instant>,
    pub(super) is_unreadable: bool,
}

impl LeaseState {
    /// The leader that the replica knows, and its term.
    #[must_use]
    pub fn leader(&self) -> Option<(NodeId, u64)> {
        self.leader.map(|leader| (leader, self.term))
    }

    /// Whether the replica is damaged, so that reads should prefer another one.
    #[must_use]
    pub const fn is_unreadable(&self) -> bool {
        self.is_unreadable
    }

    /// The commit position. The replica's state never exceeds it, because it is published before the entries are
    /// applied.
    #[must_use]
    pub const fn committed(&self) -> LogPosition {
        LogPosition {
            incarnation: self.incarnation,
            term: self.term,
            index: self.committed,
        }
    }

    /// The read index: a replica that has applied it can serve a linearizable read. `None` unless this replica holds
    /// the leader lease.
    #[must_use]
    pub fn read_index(&self, now: Instant) -> Option<LogPosition> {
        self.lease_expiry
            .filter(|until| now < *until)
            .map(|_| self.committed())
    }

    /// The read index, if this replica has applied it and can therefore serve the read now.
    #[must_use]
    pub fn applied_read_index(&self, now: Instant) -> Option<LogPosition> {
        self.read_index(now)
            .filter(|position| self.has_applied(*position))
    }

    /// Whether this replica has applied `position`.
    #[must_use]
    pub fn has_applied(&self, position: LogPosition) -> bool {
        self.incarnation == position.incarnation && self.applied >= position.index
    }
}

/// What has changed since the last [`Node::take_lease_states`].
#[derive(Default)]
pub(super) struct LeaseChanges {
    /// The groups whose lease state may have changed.
    groups: BTreeSet<GroupId>,
    /// The node-wide inputs at that call.
    inputs: Option<LeaseInputs>,
}

impl LeaseChanges {
    pub(super) fn mark_changed(&mut self, id: GroupId) {
        self.groups.insert(id);
    }
}

/// The node-wide inputs that affect the lease state of every group.
#[derive(Clone, Copy, PartialEq, Eq)]
struct LeaseInputs {
    /// The meta group's applied index and incarnation.
    meta: (u64, Option<Incarnation>),
    is_meta_current: bool,
    /// When the meta leader last granted this node a lease.
    lease_granted_at: Option<Instant>,
}

impl<L: OrderedStore> Node<L> {
    /// Returns the lease states that may have changed since the last call, with `None` for a replica that cannot serve
    /// reads. Call it after [`Node::take_outputs`], with the same time.
    pub fn take_lease_states(&mut self, now: Now) -> Vec<(GroupId, Option<LeaseState>)> {
        let mut dirty = mem::take(&mut self.lease_changes.groups);
        let inputs = LeaseInputs {
            meta: (self.meta_applied(), self.incarnation(META)),
            is_meta_current: self.is_meta_current(),
            lease_granted_at: self.reporting.lease_granted_at(),
        };
        if self.lease_changes.inputs.replace(inputs) != Some(inputs) {
            dirty.extend(self.groups.keys().copied());
        }
        dirty.remove(&META);
        let lease_state = |id| (id, self.lease_state(now, id));
        dirty.into_iter().map(lease_state).collect()
    }

    fn lease_state(&self, now: Now, id: GroupId) -> Option<LeaseState> {
        let group = self.groups.get(&id)?;
        let is_unavailable = group.halt().is_some()
            || group.is_installing()
            || group.is_stalled()
            || self.apply.is_forcing(id)
            || self.is_unconfirmed(id)
            || !self.is_meta_current();
        (!is_unavailable).then(|| LeaseState {
            incarnation: group.incarnation(),
            term: group.term(),
            leader: group.leader().map(|replica| replica.node()),
            committed: group.committed(),
            applied: group.applied(),
            lease_expiry: self.lease_expiry(now, id, group),
            is_unreadable: group.is_unreadable(),
        })
    }

    fn lease_expiry(&self, now: Now, id: GroupId, group: &Group<L>) -> Option<Instant> {
        let until = group
            .lease_until(now.monotonic)
            .filter(|_| group.is_established_leader() && self.may_act_as_leader(now, id))?;
        match self.meta()?.failover() {
            Failover::Automatic { delay } if group.is_sole_voter() => {
                let lease = self.settings.timing.granted_lease(delay);
                let granted_until = self.reporting.lease_granted_at()?.after(lease);
                Some(until.min(granted_until))
            }
            _ => Some(until),
        }
    }
}
