//! The leader, its follower and a reader, and their actions.

use std::collections::BTreeMap;

use super::layout::{Id, Segment, Store};
use super::replica::{BOUNDARIES, Command, Entry, Replica};
use super::workload::{Key, PARTICIPANTS, TARGET, Write};
use super::{Repack, SeededBug};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The result of the same writes without segments.
    pub reference: BTreeMap<Key, u8>,
    pub leader: Replica,
    pub follower: Option<Follower>,
    pub read: Option<Read>,
    pub has_misread: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Follower {
    pub replica: Replica,
    durable: Store,
    /// The committed entries that `durable` lacks.
    pub log: Vec<Entry>,
    /// How many of them `replica` has.
    pub applied: usize,
}

/// A point read on the leader: it looks up the segment, reads the key, and validates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Read {
    segment: Segment,
    /// Whether the map's generation has changed since the lookup.
    is_outdated: bool,
    /// Whether the value differed from the reference when it was read.
    pub is_wrong: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// An entry commits, and the leader applies it.
    Append(Entry),
    /// The follower applies this many entries in one batch.
    Apply(usize),
    Flush,
    Crash,
    Install,
    /// The reader takes its next step.
    Read,
}

impl Action {
    pub fn candidates(model: &Repack, actions: &mut Vec<Self>) {
        let mut commands = vec![Command::Step, Command::Commit, Command::Abort];
        commands.extend(BOUNDARIES.map(Command::Begin));
        for subslot in model.documents {
            commands
                .extend([None, Some(0), Some(1)].map(|value| Command::Write(Write::Set(*subslot, value))));
        }
        commands.extend((!model.documents.is_empty()).then_some(Command::Trim));
        commands.extend(model.request.then_some(Command::Write(Write::Request)));
        if model.transaction {
            commands.extend(PARTICIPANTS.map(Write::Prepare).map(Command::Write));
            commands.extend([Write::Decide, Write::Resolve].map(Command::Write));
        }
        if model.handovers {
            commands.extend([Command::Release(1), Command::Release(2), Command::Adopt]);
        }
        for shard in 0..=usize::from(model.handovers) {
            actions.extend(commands.iter().map(|command| Self::Append((shard, *command))));
        }
        if model.lag > 0 {
            actions.extend((1..=model.lag).map(Self::Apply));
            actions.extend([Self::Flush, Self::Crash, Self::Install]);
        }
        actions.extend(model.reader.then_some(Self::Read));
    }
}

impl State {
    pub fn initial(model: &Repack) -> Self {
        let leader = Replica::open(Store::original());
        Self {
            reference: BTreeMap::new(),
            follower: (model.lag > 0).then(|| Follower::new(leader.clone())),
            leader,
            read: None,
            has_misread: false,
        }
    }

    /// Returns `None` if the action is not enabled.
    pub fn after(&self, model: &Repack, action: Action) -> Option<Self> {
        let is_log_full = self
            .follower
            .as_ref()
            .is_some_and(|follower| follower.log.len() == model.lag);
        if is_log_full && matches!(action, Action::Append(_)) {
            return None;
        }
        let mut next = self.clone();
        match action {
            Action::Append(entry) => {
                next.append(model, entry);
                if next == *self {
                    return None;
                }
                if let Some(follower) = &mut next.follower {
                    follower.log.push(entry);
                }
            }
            Action::Apply(count) => {
                let follower = next.follower.as_mut()?;
                follower
                    .replica
                    .apply(model, follower.log[follower.applied..].get(..count)?);
                follower.applied += count;
            }
            Action::Flush => next.follower.as_mut()?.flush(),
            Action::Crash => next.follower.as_mut()?.crash(model),
            Action::Install => next.follower.as_mut()?.install(model, self.leader.store.clone()),
            Action::Read => next.advance_read(model),
        }
        Some(next)
    }

    fn append(&mut self, model: &Repack, entry @ (number, command): Entry) {
        let shard = self.leader.store.shards[number];
        match command {
            Command::Write(write) => {
                for (key, value) in write.changes(shard, |key| self.reference.get(&key).copied()) {
                    match value {
                        Some(value) => self.reference.insert(key, value),
                        None => self.reference.remove(&key),
                    };
                }
            }
            Command::Trim => self
                .reference
                .retain(|key, _| !matches!(key, Key::Document(subslot) if shard.contains(*subslot))),
            _ => {}
        }
        self.leader.apply(model, &[entry]);
        if let Some(read) = &mut self.read {
            read.is_outdated |= !self.leader.map.contains(&read.segment);
        }
    }

    fn advance_read(&mut self, model: &Repack) {
        self.read = match self.read {
            None => self.leader.segment_of(TARGET.home()).map(|segment| Read {
                segment,
                is_outdated: false,
                is_wrong: None,
            }),
            Some(read @ Read { is_wrong: None, .. }) => {
                let value = self.leader.store.records.get(&(TARGET, read.segment.id));
                Some(Read {
                    is_wrong: Some(value != self.reference.get(&TARGET)),
                    ..read
                })
            }
            Some(read) => {
                let is_valid = match model.bug {
                    Some(SeededBug::ReadNotValidated) => true,
                    Some(SeededBug::ReadValidatedBySegment) => self.leader.map.contains(&read.segment),
                    _ => !read.is_outdated,
                };
                self.has_misread |= is_valid && read.is_wrong == Some(true);
                None
            }
        };
    }
}

impl Follower {
    fn new(replica: Replica) -> Self {
        Self {
            durable: replica.store.clone(),
            replica,
            log: Vec::new(),
            applied: 0,
        }
    }

    fn flush(&mut self) {
        self.durable.clone_from(&self.replica.store);
        self.log.drain(..self.applied);
        self.applied = 0;
    }

    fn crash(&mut self, model: &Repack) {
        self.replica = Replica::open(self.durable.clone());
        self.applied = 0;
        if model.has(SeededBug::RestartForgetsOutputs) {
            self.replica.map.retain(Segment::is_active);
        }
    }

    fn install(&mut self, model: &Repack, mut snapshot: Store) {
        if model.has(SeededBug::InstallKeepsPackedRecords) {
            for (key, value) in &self.replica.store.records {
                if matches!(key, (_, Id::Packed(..))) {
                    snapshot.records.entry(*key).or_insert(*value);
                }
            }
        }
        let mut replica = Replica::open(snapshot);
        if model.has(SeededBug::InstallKeepsMap) {
            replica.map.clone_from(&self.replica.map);
        }
        *self = Self::new(replica);
    }
}
