//! The groups that the event loop must process.

use std::collections::BTreeSet;
use std::mem;

use pliantdb_core::GroupId;

#[derive(Default)]
pub(in crate::node) struct DirtyGroups {
    /// The groups to process before this step ends.
    pending: BTreeSet<GroupId>,
    /// The groups with unpersisted writes. They are processed again whenever a batch has been persisted.
    persisting: BTreeSet<GroupId>,
}

impl DirtyGroups {
    pub(in crate::node) fn mark(&mut self, id: GroupId) {
        self.pending.insert(id);
    }

    pub(in crate::node) fn mark_all(&mut self, ids: impl IntoIterator<Item = GroupId>) {
        self.pending.extend(ids);
    }

    /// Takes the group with the lowest id, so the meta group is processed first.
    pub(super) fn pop(&mut self) -> Option<GroupId> {
        self.pending.pop_first()
    }

    pub(super) fn mark_persisting(&mut self, id: GroupId) {
        self.persisting.insert(id);
    }

    pub(super) fn take_persisting(&mut self) -> BTreeSet<GroupId> {
        mem::take(&mut self.persisting)
    }
}
