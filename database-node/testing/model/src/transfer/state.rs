//! The state of the transfer model.

use super::Transfer;
use super::node::{Node, Replica, Status, Store};

pub const NODES: usize = 3;
pub const DONOR: usize = 0;
pub const RECIPIENT: usize = 1;
pub const GROUPS: [usize; 2] = [DONOR, RECIPIENT];

/// The index and the term of a release. Only forced recovery changes the term.
pub type ReleaseId = (u8, u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Entry {
    /// Changes the transferred slots before their release.
    Write,
    Release(ReleaseId),
    Adopt(ReleaseId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    Preparing,
    HandingOver,
    Settling,
    Done,
    Cancelled,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Log {
    entries: [Option<Entry>; 2],
    pub committed: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub phase: Phase,
    pub logs: [Log; 2],
    pub nodes: [Node; NODES],
    /// The remaining moves of each group.
    pub moves: [u8; 2],
    /// Whether the switch to one-leader mode has started.
    pub is_switching: bool,
    pub is_forced: bool,
}

impl Log {
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.entries.into_iter().flatten()
    }

    #[must_use]
    pub fn last_index(&self) -> u8 {
        self.entries().count() as u8
    }

    #[must_use]
    pub fn after(&self, index: u8) -> Option<Entry> {
        *self.entries.get(usize::from(index))?
    }

    pub fn push(&mut self, entry: Entry) {
        self.entries[usize::from(self.last_index())] = Some(entry);
    }

    /// Forced recovery commits the survivor's log and drops the rest.
    pub fn force(&mut self, last_index: u8) {
        self.entries[usize::from(last_index)..].fill(None);
        self.committed = last_index;
    }

    /// Whether the entries up to an index include the release or the adoption.
    #[must_use]
    pub fn has_handover(&self, up_to: u8) -> bool {
        self.entries()
            .take(up_to.into())
            .any(|entry| entry != Entry::Write)
    }
}

impl State {
    #[must_use]
    pub fn initial(model: &Transfer) -> Self {
        let replica = Replica {
            status: Status::Running,
            is_voter: true,
            persisted: 0,
        };
        let store = Store {
            has_slots: [true, false],
            data: Some(0),
            ..Store::default()
        };
        let mut nodes = [Node {
            replicas: [replica; 2],
            store,
            durable: store,
            ..Node::default()
        }; NODES];
        nodes[NODES - 1].has_stale_meta = model.stale_meta;
        Self {
            phase: Phase::Preparing,
            logs: [Log::default(); 2],
            nodes,
            moves: model.moves,
            is_switching: false,
            is_forced: false,
        }
    }

    #[must_use]
    pub fn is_finished(&self) -> bool {
        matches!(self.phase, Phase::Done | Phase::Cancelled)
    }

    pub fn voters(&self, group: usize) -> impl Iterator<Item = &Node> {
        self.nodes
            .iter()
            .filter(move |node| node.replicas[group].is_voter)
    }

    /// The nodes on which the meta state has a replica of the group.
    pub fn members(&self, group: usize) -> impl Iterator<Item = &Node> {
        self.nodes
            .iter()
            .filter(move |node| node.replicas[group].status != Status::Deleted)
    }

    /// Whether a majority of the voters is running and has the log up to an index.
    #[must_use]
    pub fn has_quorum(&self, group: usize, index: u8) -> bool {
        let has_entry = |node: &&Node| node.runs(group) && node.replicas[group].persisted >= index;
        2 * self.voters(group).filter(has_entry).count() > self.voters(group).count()
    }

    #[must_use]
    pub fn may_lead(&self, group: usize, node: usize) -> bool {
        let replica = self.nodes[node].replicas[group];
        replica.is_voter
            && replica.status == Status::Running
            && replica.persisted == self.logs[group].last_index()
            && self.has_quorum(group, 0)
    }

    #[must_use]
    pub fn has_leader(&self, group: usize) -> bool {
        (0..NODES).any(|node| self.may_lead(group, node))
    }

    /// Whether a group serves the transferred slots. Reads and writes see its committed log, once a replica has applied it.
    #[must_use]
    pub fn serves(&self, group: usize) -> bool {
        let log = &self.logs[group];
        let has_slots = |node: &Node| node.store.has_slots[group];
        log.has_handover(log.committed) == (group == RECIPIENT) && self.nodes.iter().any(has_slots)
    }
}
