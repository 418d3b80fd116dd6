//! The steps of the transfer model. Each names the function of the implementation that it stands for.

use std::sync::LazyLock;

use super::node::{Node, Status};
use super::state::{DONOR, Entry, GROUPS, NODES, Phase, RECIPIENT, State};
use super::{Kind, SeededBug, Transfer};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Advance,
    Apply {
        group: usize,
        node: usize,
    },
    Append {
        group: usize,
        node: usize,
    },
    Propose {
        group: usize,
        node: usize,
    },
    Flush {
        node: usize,
    },
    /// Makes a node the group's only voter, for one-leader mode.
    Shrink {
        group: usize,
        node: usize,
    },
    ReplaceHalted {
        group: usize,
        node: usize,
    },
    Snapshot {
        group: usize,
        from: usize,
        to: usize,
    },
    Cancel,
    Write {
        node: usize,
    },
    Crash {
        node: usize,
    },
    Move {
        group: usize,
        node: usize,
    },
    Switch,
    Force {
        node: usize,
    },
}

fn replicas() -> impl Iterator<Item = (usize, usize)> {
    GROUPS
        .into_iter()
        .flat_map(|group| (0..NODES).map(move |node| (group, node)))
}

/// The steps of the protocol, in the order in which the liveness check prefers them.
pub static PROTOCOL: LazyLock<Vec<Action>> = LazyLock::new(|| {
    let mut actions = vec![Action::Advance];
    actions.extend(replicas().map(|(group, node)| Action::Apply { group, node }));
    actions.extend(replicas().map(|(group, node)| Action::Append { group, node }));
    actions.extend(replicas().map(|(group, node)| Action::Propose { group, node }));
    actions.extend((0..NODES).map(|node| Action::Flush { node }));
    actions.extend(replicas().map(|(group, node)| Action::Shrink { group, node }));
    actions.extend(replicas().map(|(group, node)| Action::ReplaceHalted { group, node }));
    actions.extend(
        replicas().flat_map(|(group, to)| (0..NODES).map(move |from| Action::Snapshot { group, from, to })),
    );
    actions.push(Action::Cancel);
    actions
});

/// The steps of clients, operators and faults. Progress must not depend on them.
pub static ENVIRONMENT: LazyLock<Vec<Action>> = LazyLock::new(|| {
    let mut actions = vec![Action::Switch];
    actions.extend((0..NODES).flat_map(|node| {
        [
            Action::Write { node },
            Action::Crash { node },
            Action::Force { node },
        ]
    }));
    actions.extend(replicas().map(|(group, node)| Action::Move { group, node }));
    actions
});

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl Action {
    /// The next state, if the action is enabled and changes anything.
    #[must_use]
    pub fn apply(self, model: &Transfer, last: &State) -> Option<State> {
        let mut state = *last;
        match self {
            Self::Advance => state.advance(model)?,
            Self::Apply { group, node } => {
                let (log, node) = (&state.logs[group], &mut state.nodes[node]);
                let applied = node.store.applied[group];
                require(node.runs(group) && applied < node.replicas[group].persisted.min(log.committed))?;
                node.apply(group, log.after(applied)?)?;
            }
            Self::Append { group, node } => state.append(model, group, node)?,
            Self::Propose { group, node } => state.propose_handover(group, node)?,
            Self::Flush { node } => state.nodes[node].durable = state.nodes[node].store,
            Self::Shrink { group, node } => state.shrink(model, group, node)?,
            Self::ReplaceHalted { group, node } => {
                let replica = state.nodes[node].replicas[group];
                // `is_needed` ignores whether the other voters are running.
                let is_needed = replica.is_voter && state.voters(group).count() == 1;
                require(replica.status == Status::Halted && !is_needed)?;
                state.nodes[node].remove(group, Status::Empty);
            }
            Self::Snapshot { group, from, to } => state.send_snapshot(model, group, from, to)?,
            Self::Cancel => {
                require(state.phase == Phase::Preparing)?;
                state.end(Phase::Cancelled, (model.kind == Kind::Split).then_some(RECIPIENT));
            }
            Self::Write { node } => {
                require(state.logs[DONOR].last_index() == 0)?;
                state.propose(DONOR, node, Entry::Write)?;
            }
            Self::Crash { node } => state.nodes[node].store = state.nodes[node].durable,
            Self::Move { group, node } => state.move_replica(model, group, node)?,
            Self::Switch => state.is_switching |= model.switch && !state.is_forced,
            Self::Force { node } => state.force(model, node)?,
        }
        require(state != *last)?;
        for group in GROUPS {
            while state.has_quorum(group, state.logs[group].committed + 1) {
                state.logs[group].committed += 1;
            }
        }
        Some(state)
    }
}

impl State {
    /// `send_desired_memberships` skips the groups of a handover.
    fn is_frozen(&self, model: &Transfer) -> bool {
        self.phase == Phase::HandingOver && !model.has(SeededBug::UnfrozenMembership)
    }

    /// `next_transfer_command`.
    fn advance(&mut self, model: &Transfer) -> Option<()> {
        let is_prepared = |group| {
            self.members(group).all(|node| node.runs(group))
                && (!self.is_switching || self.voters(group).count() == 1)
        };
        let is_final = |group| {
            self.members(group).all(|node| {
                let store = if model.has(SeededBug::EndUnflushed) {
                    node.store
                } else {
                    node.durable
                };
                node.runs(group) && store.has_slots[group] == (group == RECIPIENT)
            })
        };
        let has_adopted = |node: &Node| node.runs(RECIPIENT) && node.store.has_slots[RECIPIENT];
        match self.phase {
            Phase::Preparing if GROUPS.into_iter().all(is_prepared) => self.phase = Phase::HandingOver,
            Phase::HandingOver if self.nodes.iter().any(has_adopted) => self.phase = Phase::Settling,
            Phase::Settling if GROUPS.into_iter().all(is_final) => {
                self.end(Phase::Done, (model.kind == Kind::Merge).then_some(DONOR));
            }
            _ => return None,
        }
        Some(())
    }

    /// `end_transfer`, and the removal of the deleted group's replicas.
    fn end(&mut self, phase: Phase, deleted: Option<usize>) {
        self.phase = phase;
        if let Some(group) = deleted {
            for node in self.nodes.iter_mut().filter(|node| !node.has_stale_meta) {
                node.remove(group, Status::Deleted);
            }
        }
    }

    fn propose(&mut self, group: usize, node: usize, entry: Entry) -> Option<()> {
        require(self.may_lead(group, node))?;
        self.logs[group].push(entry);
        self.nodes[node].replicas[group].persisted += 1;
        Some(())
    }

    /// `propose_handover`.
    fn propose_handover(&mut self, group: usize, node: usize) -> Option<()> {
        let (log, leader) = (&self.logs[group], &self.nodes[node]);
        require(matches!(self.phase, Phase::HandingOver | Phase::Settling) && !leader.has_stale_meta)?;
        require(!log.has_handover(log.last_index()))?;
        let entry = if group == DONOR {
            require(leader.store.has_slots[DONOR] && self.has_leader(RECIPIENT))?;
            Entry::Release((log.last_index() + 1, self.is_forced.into()))
        } else {
            Entry::Adopt(leader.store.released?)
        };
        self.propose(group, node, entry)
    }

    /// Replicates one entry, unless `lacks_adopted_slots` refuses it.
    fn append(&mut self, model: &Transfer, group: usize, node: usize) -> Option<()> {
        let follower = &self.nodes[node];
        let entry = self.logs[group].after(follower.replicas[group].persisted)?;
        require(follower.runs(group) && self.has_leader(group))?;
        if let Entry::Adopt(id @ (index, _)) = entry {
            let will_release = follower.store.applied[DONOR] < index
                && index <= follower.replicas[DONOR].persisted
                && self.logs[DONOR].after(index - 1) == Some(Entry::Release(id));
            require(
                will_release
                    || follower.store.released == Some(id)
                    || model.has(SeededBug::AcceptWithoutRelease),
            )?;
        }
        self.nodes[node].replicas[group].persisted += 1;
        Some(())
    }

    fn send_snapshot(&mut self, model: &Transfer, group: usize, from: usize, to: usize) -> Option<()> {
        let (leader, replica) = (self.nodes[from], self.nodes[to].replicas[group]);
        // `compact_log`, with `must_compact_adoption` and `is_log_needed_for_handover`.
        let is_compacted =
            (group == RECIPIENT || model.low_disk) && leader.durable.applied[group] > replica.persisted;
        require(match replica.status {
            Status::Running => is_compacted,
            Status::Empty => !self.is_frozen(model),
            Status::Halted | Status::Deleted => false,
        })?;
        require(self.may_lead(group, from))?;
        self.nodes[to].install(group, &leader.store);
        Some(())
    }

    /// `transfer_blocks` lets a move start only while the transfer settles. Committing the membership change replicates
    /// the log to the other voters.
    fn move_replica(&mut self, model: &Transfer, group: usize, node: usize) -> Option<()> {
        let may_start =
            self.phase == Phase::Settling || (self.phase == Phase::HandingOver && !self.is_frozen(model));
        require(may_start && !self.is_switching && self.moves[group] > 0 && self.nodes[node].runs(group))?;
        require((0..NODES).all(|other| other == node || self.may_lead(group, other)))?;
        require(
            group == RECIPIENT
                || self.nodes[node].replicas[RECIPIENT].status == Status::Empty
                || model.has(SeededBug::DonorMovesFirst),
        )?;
        self.moves[group] -= 1;
        self.nodes[node].remove(group, Status::Empty);
        Some(())
    }

    /// The other replicas stay as learners.
    fn shrink(&mut self, model: &Transfer, group: usize, node: usize) -> Option<()> {
        require(self.is_switching && !self.is_frozen(model) && self.may_lead(group, node))?;
        let log = &self.logs[group];
        require(log.committed == log.last_index() && self.nodes[node].replicas[1 - group].is_voter)?;
        for (index, other) in self.nodes.iter_mut().enumerate() {
            other.replicas[group].is_voter = index == node;
        }
        Some(())
    }

    /// `complete_unsafe_recovery` and `reopen_transfers`. The survivor's meta state becomes the cluster's.
    fn force(&mut self, model: &Transfer, node: usize) -> Option<()> {
        let mut survivor = self.nodes[node];
        let is_usable = |group| survivor.runs(group) || self.members(group).next().is_none();
        require(model.force && !self.is_forced && GROUPS.into_iter().all(is_usable))?;
        // A new replica that has never had the slots cannot restore them.
        require(!survivor.was_replaced || survivor.store.data.is_some())?;
        if std::mem::take(&mut survivor.has_stale_meta) {
            self.phase = Phase::Preparing;
        }
        if self.phase == Phase::Settling
            || (self.phase == Phase::Preparing && !model.has(SeededBug::CancelAfterForce))
        {
            self.phase = Phase::HandingOver;
        }
        for group in GROUPS {
            self.logs[group].force(survivor.replicas[group].persisted);
            survivor.replicas[group].is_voter = true;
        }
        self.nodes = [Node::default(); NODES];
        self.nodes[node] = survivor;
        self.is_forced = true;
        Some(())
    }
}
