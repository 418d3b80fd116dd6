//! One node: its replicas of both groups, and the store that they share.

use super::state::{DONOR, Entry, RECIPIENT, ReleaseId};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    Running,
    /// A task failed. The supervisor replaces the replica.
    Halted,
    /// A new replica that needs a snapshot.
    Empty,
    /// Its group was deleted, or its node was lost.
    #[default]
    Deleted,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Replica {
    pub status: Status,
    pub is_voter: bool,
    /// The length of its log. A crash does not shorten it.
    pub persisted: u8,
}

/// The applied state. Arrays are indexed by group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Store {
    pub applied: [u8; 2],
    pub has_slots: [bool; 2],
    /// The record that reserves released slots for the recipient.
    pub released: Option<ReleaseId>,
    /// The number of writes to the transferred slots, or `None` if their keys are not in the store.
    pub data: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node {
    pub replicas: [Replica; 2],
    pub store: Store,
    /// The store after a crash.
    pub durable: Store,
    /// Whether its meta state still shows the transfer as preparing.
    pub has_stale_meta: bool,
    /// Whether one of its original replicas is gone.
    pub was_replaced: bool,
}

impl Store {
    /// `GroupState::destroy`.
    fn destroy(&mut self, group: usize) {
        if self.has_slots[group] || (group == RECIPIENT && self.released.take().is_some()) {
            self.data = None;
        }
        (self.applied[group], self.has_slots[group]) = (0, false);
    }
}

impl Node {
    pub fn runs(&self, group: usize) -> bool {
        self.replicas[group].status == Status::Running
    }

    /// Removes a replica. The log's tombstone is synced and the store is not, so after a crash the node destroys the
    /// replica's durable state as an orphan.
    pub fn remove(&mut self, group: usize, status: Status) {
        self.store.destroy(group);
        self.durable.destroy(group);
        self.replicas[group].status = status;
        self.replicas[group].persisted = 0;
        self.was_replaced |= status == Status::Empty;
    }

    /// Applies a group's next entry. Returns `None` if the entry must wait.
    pub fn apply(&mut self, group: usize, entry: Entry) -> Option<()> {
        let has_recipient = matches!(self.replicas[RECIPIENT].status, Status::Running | Status::Halted);
        let store = &mut self.store;
        match entry {
            Entry::Write => store.data = store.data.map(|writes| writes + 1),
            Entry::Release(id) => {
                store.has_slots[DONOR] = false;
                if has_recipient {
                    store.released = Some(id);
                } else {
                    store.data = None;
                }
            }
            // `awaits_release`.
            Entry::Adopt(_) if store.has_slots[DONOR] => return None,
            Entry::Adopt(id) if store.released == Some(id) => {
                (store.released, store.has_slots[RECIPIENT]) = (None, true);
            }
            Entry::Adopt(_) => {
                self.replicas[group].status = Status::Halted;
                return Some(());
            }
        }
        store.applied[group] += 1;
        Some(())
    }

    /// `Installation::begin`. The installation ends with a flush.
    pub fn install(&mut self, group: usize, source: &Store) {
        let (store, replica) = (&mut self.store, &mut self.replicas[group]);
        if source.has_slots[group] {
            // `check_slots_free`.
            if store.has_slots[1 - group] || (group == DONOR && store.released.is_some()) {
                replica.status = Status::Halted;
                return;
            }
            (store.data, store.released) = (source.data, None);
        } else if store.has_slots[group] {
            store.data = None;
        }
        (store.applied[group], store.has_slots[group]) = (source.applied[group], source.has_slots[group]);
        (replica.status, replica.persisted) = (Status::Running, source.applied[group]);
        self.durable = *store;
    }
}
