//! Log entries, and the voter configurations derived from them.

use crate::bound::{Bound, SeededBug};

/// The maximum length of a log.
pub const CAPACITY: usize = 20;

/// A set of replicas. Bit `n` is the replica on node `n`; bit `3 + n` is its replacement after a disk loss.
pub type Replicas = u8;

/// The payload of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Kind {
    /// A new leader's first entry.
    #[default]
    Noop,
    /// A client's write, by its number.
    Write(u8),
    /// Enters the joint configuration of the current and the given voters, as ordered in an epoch.
    Enter(u8, Replicas),
    /// Leaves the joint configuration.
    Leave,
    /// Invalidates later orders from lower epochs.
    Fence(u8),
    /// Forces a single-replica configuration in an epoch.
    Force(u8, Replicas),
}

/// An entry of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Entry {
    /// The term of the leader that appended it.
    pub term: u8,
    /// The payload.
    pub kind: Kind,
}

/// The log of a replica. All of it is durable.
#[derive(Clone, Copy, Default)]
pub struct Log {
    length: u8,
    entries: [Entry; CAPACITY],
}

impl Log {
    /// The entries in order.
    pub fn entries(&self) -> &[Entry] {
        &self.entries[..self.len()]
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        usize::from(self.length)
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Whether another entry fits.
    pub fn has_capacity(&self) -> bool {
        self.len() < CAPACITY
    }

    /// Appends an entry, unless the log is full.
    pub fn push(&mut self, term: u8, kind: Kind) {
        if let Some(entry) = self.entries.get_mut(usize::from(self.length)) {
            *entry = Entry { term, kind };
            self.length += 1;
        }
    }

    /// The position that elections compare: the last term, then the length.
    pub fn position(&self) -> (u8, u8) {
        self.position_at(self.length)
    }

    /// The position of the first `length` entries.
    pub fn position_at(&self, length: u8) -> (u8, u8) {
        let length = length.min(self.length);
        let last = self.entries()[..usize::from(length)].last();
        (last.map_or(0, |entry| entry.term), length)
    }

    /// The length of the common prefix of two logs.
    pub fn common_prefix(&self, other: &Self) -> usize {
        let same = self.entries().iter().zip(other.entries());
        same.take_while(|(one, another)| one == another).count()
    }

    /// The writes in the first `up_to` entries, as a bit set.
    pub fn writes(&self, up_to: u8) -> u8 {
        let mut writes = 0;
        for entry in &self.entries()[..usize::from(up_to).min(self.len())] {
            if let Kind::Write(number) = entry.kind {
                writes |= 1 << number;
            }
        }
        writes
    }

    /// Maps every replica set in the log.
    pub fn rename(&mut self, rename: impl Fn(Replicas) -> Replicas) {
        for entry in &mut self.entries[..usize::from(self.length)] {
            entry.kind = match entry.kind {
                Kind::Enter(epoch, replicas) => Kind::Enter(epoch, rename(replicas)),
                Kind::Force(epoch, replicas) => Kind::Force(epoch, rename(replicas)),
                other => other,
            };
        }
    }

    /// The configuration after the first `up_to` entries.
    pub fn configuration(&self, up_to: u8, first: Replicas, bound: &Bound) -> Configuration {
        let mut configuration = Configuration {
            voters: first,
            outgoing: 0,
            epoch: 0,
            entered: 0,
        };
        for entry in &self.entries()[..usize::from(up_to).min(self.len())] {
            configuration.apply(*entry, bound);
        }
        configuration
    }

    /// Whether any entry after the first `up_to` changes the configuration or its epoch.
    pub fn has_change_after(&self, up_to: u8) -> bool {
        self.changes_between(up_to, self.length)
    }

    /// Whether any entry in `after..up_to` changes the configuration or its epoch.
    pub fn changes_between(&self, after: u8, up_to: u8) -> bool {
        let entries = self.entries().get(usize::from(after)..usize::from(up_to));
        entries
            .unwrap_or_default()
            .iter()
            .any(|entry| !matches!(entry.kind, Kind::Noop | Kind::Write(_)))
    }
}

impl PartialEq for Log {
    fn eq(&self, other: &Self) -> bool {
        self.entries() == other.entries()
    }
}

impl Eq for Log {}

impl PartialOrd for Log {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Log {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.entries().cmp(other.entries())
    }
}

impl std::hash::Hash for Log {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.entries().hash(state);
    }
}

impl std::fmt::Debug for Log {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let entries = self.entries().iter();
        formatter
            .debug_list()
            .entries(entries.map(|entry| format!("{}:{:?}", entry.term, entry.kind)))
            .finish()
    }
}

/// A voter configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// The voters; in a joint configuration the incoming ones.
    pub voters: Replicas,
    /// The outgoing voters of a joint configuration; otherwise empty.
    pub outgoing: Replicas,
    /// The highest epoch of an order that was applied.
    pub epoch: u8,
    /// The term in which the joint configuration was entered.
    pub entered: u8,
}

impl Configuration {
    /// Whether both old and new voters must agree.
    pub fn is_joint(&self) -> bool {
        self.outgoing != 0
    }

    /// Whether these replicas form a quorum.
    pub fn is_quorum(&self, replicas: Replicas) -> bool {
        let majority = |voters: Replicas| (voters & replicas).count_ones() * 2 > voters.count_ones();
        majority(self.voters) && (self.outgoing == 0 || majority(self.outgoing))
    }

    fn apply(&mut self, entry: Entry, bound: &Bound) {
        match entry.kind {
            Kind::Noop | Kind::Write(_) => {}
            Kind::Enter(epoch, voters) => {
                // Ignore orders from lower epochs, and any order while already joint.
                if self.is_joint() || (epoch < self.epoch && !bound.has(SeededBug::NoEpochs)) {
                    return;
                }
                if !bound.has(SeededBug::OneStep) {
                    self.outgoing = self.voters;
                }
                self.voters = voters;
                self.epoch = epoch.max(self.epoch);
                self.entered = entry.term;
            }
            Kind::Leave => self.outgoing = 0,
            Kind::Fence(epoch) => self.epoch = epoch.max(self.epoch),
            Kind::Force(epoch, voters) => {
                self.voters = voters;
                self.outgoing = 0;
                self.epoch = epoch.max(self.epoch);
            }
        }
    }
}
