//! Published lease states, which let readers bypass the node thread.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use pliantdb_cluster::NodeId;
use pliantdb_cluster::node::LeaseState;
use pliantdb_core::GroupId;
use pliantdb_core::sync::RwLock;

/// Each group's lease state as of the node's last step.
#[derive(Default)]
pub(crate) struct LeaseStates {
    published: RwLock<HashMap<GroupId, Published>>,
    /// Whether any `is_read` flag is set.
    any_read: AtomicBool,
    /// The meta group has no lease state. This is its leader, and how often that has changed.
    meta_leader: RwLock<(Option<NodeId>, u64)>,
}

struct Published {
    lease: LeaseState,
    /// Whether the state has served a read since the last `take_read`.
    is_read: AtomicBool,
}

impl LeaseStates {
    pub(crate) fn publish(&self, states: Vec<(GroupId, Option<LeaseState>)>) {
        if states.is_empty() {
            return;
        }
        let mut published = self.published.write();
        for (group, lease) in states {
            match (lease, published.get_mut(&group)) {
                (Some(lease), Some(published)) => published.lease = lease,
                (Some(lease), None) => {
                    let is_read = AtomicBool::new(false);
                    published.insert(group, Published { lease, is_read });
                }
                (None, _) => {
                    published.remove(&group);
                }
            }
        }
    }

    pub(crate) fn publish_meta_leader(&self, leader: Option<NodeId>) {
        let (known, changes) = *self.meta_leader.read();
        if known != leader {
            *self.meta_leader.write() = (leader, changes + 1);
        }
    }

    pub(crate) fn meta_leader(&self) -> Option<(NodeId, u64)> {
        let (leader, changes) = *self.meta_leader.read();
        Some((leader?, changes))
    }

    pub(crate) fn get(&self, group: GroupId) -> Option<LeaseState> {
        let published = self.published.read();
        published.get(&group).map(|published| published.lease)
    }

    /// Calls `find` on the group's lease state and records a read if it returns a value. The read bypasses the node,
    /// which would otherwise consider the group idle.
    pub(crate) fn read<T>(&self, group: GroupId, find: impl FnOnce(LeaseState) -> Option<T>) -> Option<T> {
        let published = self.published.read();
        let published = published.get(&group)?;
        let found = find(published.lease)?;
        // Write at most once per tick, so that readers keep sharing the cache line.
        if !published.is_read.load(Ordering::Relaxed) {
            published.is_read.store(true, Ordering::Relaxed);
            self.any_read.store(true, Ordering::Release);
        }
        Some(found)
    }

    /// Returns the groups that were read since the last call.
    pub(crate) fn take_read(&self) -> Vec<GroupId> {
        if !self.any_read.load(Ordering::Relaxed) || !self.any_read.swap(false, Ordering::Acquire) {
            return Vec::new();
        }
        let published = self.published.read();
        let read = published
            .iter()
            .filter(|(_, published)| published.is_read.swap(false, Ordering::Relaxed));
        read.map(|(group, _)| *group).collect()
    }

    /// Invalidates all lease states.
    pub(crate) fn clear(&self) {
        let mut published = self.published.write();
        published.clear();
        self.publish_meta_leader(None);
    }
}
