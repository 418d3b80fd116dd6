//! The model state: nodes, shards with their replicas, and the meta group.

use crate::bound::{Bound, Mode};
use crate::log::{Configuration, Log, Replicas};

pub const NODES: usize = 3;

/// The maximum number of epochs.
pub const EPOCHS: usize = 8;

/// The maximum number of incarnations of a shard.
pub const MAX_INCARNATIONS: usize = 8;

/// A bit set of nodes.
pub type Nodes = u8;

/// The set that contains only `node`.
pub fn only(node: usize) -> Nodes {
    1 << node
}

/// The configuration that an epoch asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Target {
    /// One voter for each shard, on this node.
    One(u8),
    /// A voter for each shard on every node.
    #[default]
    Quorum,
}

/// The meta group's current operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// No operation.
    Stable,
    /// A switch, or its abort.
    Switching,
    /// A forced promotion.
    Promoting,
}

/// The forced failover that started an incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ForcedFailover {
    /// The node whose replica is forced.
    pub holder: u8,
    /// The preceding confirmed incarnation.
    pub from: u8,
    /// The epoch in which it was decided.
    pub epoch: u8,
}

/// The meta group's committed state. It has a single history, and each command checks the epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Meta {
    /// Incremented by every decision that changes the target.
    pub epoch: u8,
    /// The target of each epoch. Orders from any of them may still be in flight.
    pub targets: [Target; EPOCHS],
    /// The current operation.
    pub phase: Phase,
    /// The published guarantee.
    pub published: Mode,
    /// The leader node, which holds the lease.
    pub home: u8,
    /// The nodes abandoned by the current promotion.
    pub abandoned: Nodes,
    /// Whether the promotion accepted that the old leader may keep running.
    pub split_brain: bool,
    /// Whether the meta group considers the lease expired.
    pub expired: bool,
    /// The incarnation of each shard.
    pub incarnations: [u8; 2],
    /// How each incarnation of each shard started. Entry 0 is unused.
    pub failovers: [[ForcedFailover; MAX_INCARNATIONS]; 2],
    /// For each shard, a bit set of the incarnations that may serve requests: the first and all confirmed ones.
    pub confirmed: [u8; 2],
}

/// A shard's replica on one node. Everything except `leads`, `commit` and the promise is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Replica {
    /// The incarnation that the log belongs to.
    pub incarnation: u8,
    /// The highest term that it has seen.
    pub term: u8,
    /// Whether it leads in this term.
    pub leads: bool,
    /// Whether it has stopped participating in its incarnation.
    pub fenced: bool,
    /// While it is forced but unconfirmed: its previous incarnation, log length and commit index.
    pub before: (u8, u8, u8),
    /// The number of disk losses.
    pub generation: u8,
    /// The commit index, which is also the applied index.
    pub commit: u8,
    /// The durable commit index, which survives a crash.
    pub durable_commit: u8,
    /// A bit set of the leaders to which it has promised not to vote for another node.
    pub promise: u8,
    /// Whether it has forgotten the promise.
    pub forgot: bool,
    /// The entries.
    pub log: Log,
}

/// A shard: its replicas, and the responses that clients received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Shard {
    /// One on each node.
    pub replicas: [Replica; NODES],
    /// The number of writes issued.
    pub writes: u8,
    /// A bit set of the acknowledged writes.
    pub acknowledged: u8,
    /// The acknowledged writes that a promotion declared lost.
    pub lost: u8,
    /// A bit set of the incarnations that served a request before being confirmed.
    pub served_unconfirmed: u8,
}

/// Violations that occur during a step and are not visible in the resulting state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Violations {
    /// A leader of an ended incarnation acknowledged a write.
    pub superseded: bool,
    /// A promotion lost acknowledged writes while Quorum was published.
    pub lost_in_quorum: bool,
    /// A promotion lost acknowledged writes of a shard that could have elected a leader.
    pub lost_needlessly: bool,
    /// A replica truncated entries that it knew to be committed.
    pub conflict: bool,
    /// A confirmed failover lost acknowledged writes that another available replica had.
    pub lost_from_present: bool,
    /// A wiped replica had acknowledged writes that the leader lacks and that were not declared lost.
    pub wiped: bool,
}

/// The remaining number of each bounded event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Budget {
    pub crashes: u8,
    /// Disk losses.
    pub disks: u8,
    pub switches: u8,
    pub aborts: u8,
    pub promotions: u8,
    /// Replacements of an unconfirmed forced replica.
    pub replacements: u8,
}

/// The complete state of the model.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct State {
    /// The running nodes.
    pub up: Nodes,
    /// The nodes that have synced with the meta group since starting, and so participate.
    pub joined: Nodes,
    /// The nodes that believe they hold the lease.
    pub lease_holders: Nodes,
    /// The meta group.
    pub meta: Meta,
    /// The shards. Those beyond the bound stay empty.
    pub shards: [Shard; 2],
    /// The remaining event budget.
    pub budget: Budget,
    /// The violations so far.
    pub violations: Violations,
}

impl State {
    /// The initial state: a stable cluster, led by node 0 in term 1.
    pub fn initial(bound: &Bound) -> Self {
        let replica = |node| Replica {
            term: 1,
            leads: node == 0,
            ..Replica::default()
        };
        let shard = Shard {
            replicas: [replica(0), replica(1), replica(2)],
            ..Shard::default()
        };
        let mut shards = [Shard::default(); 2];
        shards[..bound.shards].fill(shard);
        let mut targets = [Target::Quorum; EPOCHS];
        if bound.start == Mode::OneLeader {
            targets[0] = Target::One(0);
        }
        Self {
            up: 7,
            joined: 7,
            lease_holders: 1,
            meta: Meta {
                epoch: 0,
                targets,
                phase: Phase::Stable,
                published: bound.start,
                home: 0,
                abandoned: 0,
                split_brain: false,
                expired: false,
                incarnations: [0; 2],
                failovers: [[ForcedFailover::default(); MAX_INCARNATIONS]; 2],
                confirmed: [1; 2],
            },
            shards,
            budget: Budget {
                crashes: bound.crashes,
                disks: bound.disks,
                switches: bound.switches,
                aborts: bound.aborts,
                promotions: bound.promotions,
                replacements: bound.replacements,
            },
            violations: Violations::default(),
        }
    }

    /// Whether a node is running.
    pub fn is_up(&self, node: usize) -> bool {
        self.up & only(node) != 0
    }

    /// Whether a node is running and has rejoined.
    pub fn is_active(&self, node: usize) -> bool {
        self.up & self.joined & only(node) != 0
    }

    /// Whether the meta group, which has a voter on each node, can commit.
    pub fn meta_available(&self) -> bool {
        self.up.count_ones() >= 2
    }

    /// The shard's last confirmed incarnation.
    pub fn confirmed_incarnation(&self, shard: usize) -> u8 {
        (u8::BITS - 1 - self.meta.confirmed[shard].leading_zeros()) as u8
    }

    /// Whether the shard has an unconfirmed forced failover.
    pub fn is_unconfirmed(&self, shard: usize) -> bool {
        self.confirmed_incarnation(shard) < self.meta.incarnations[shard]
    }

    /// The target of the current epoch.
    pub fn target(&self) -> Target {
        self.meta.targets[usize::from(self.meta.epoch)]
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            up,
            joined,
            lease_holders,
            meta,
            violations,
            ..
        } = self;
        writeln!(
            formatter,
            "    up {up:03b} joined {joined:03b} believes {lease_holders:03b} {violations:?}"
        )?;
        let targets = &meta.targets[..=usize::from(meta.epoch)];
        writeln!(
            formatter,
            "    meta {:?} published {:?} home {} abandoned {:03b} expired {} targets {targets:?}",
            meta.phase, meta.published, meta.home, meta.abandoned, meta.expired
        )?;
        for (number, shard) in self
            .shards
            .iter()
            .enumerate()
            .filter(|(_, shard)| shard.replicas[0].term > 0)
        {
            writeln!(
                formatter,
                "    shard {number} of incarnation {}, confirmed {:b}: acknowledged {:b} lost {:b}",
                meta.incarnations[number], meta.confirmed[number], shard.acknowledged, shard.lost
            )?;
            for (node, replica) in shard.replicas.iter().enumerate() {
                writeln!(
                    formatter,
                    "      {node}: incarnation {} term {}{}{} generation {} commit {} durable {} promise {:03b}{} {:?}",
                    replica.incarnation,
                    replica.term,
                    if replica.leads { " leads" } else { "" },
                    if replica.fenced { " fenced" } else { "" },
                    replica.generation,
                    replica.commit,
                    replica.durable_commit,
                    replica.promise,
                    if replica.forgot { " forgot" } else { "" },
                    replica.log
                )?;
            }
        }
        Ok(())
    }
}

impl Shard {
    pub fn id(&self, node: usize) -> Replicas {
        1 << (node + NODES * usize::from(self.replicas[node].generation))
    }

    /// The voters that a target requires.
    pub fn voters(&self, target: Target) -> Replicas {
        match target {
            Target::One(node) => self.id(usize::from(node)),
            Target::Quorum => (0..NODES).map(|node| self.id(node)).sum(),
        }
    }

    /// The configuration that a replica has applied.
    pub fn applied(&self, node: usize, bound: &Bound) -> Configuration {
        self.configuration(node, self.replicas[node].commit, bound)
    }

    /// A replica's configuration after its first `up_to` entries.
    pub fn configuration(&self, node: usize, up_to: u8, bound: &Bound) -> Configuration {
        let first = match bound.start {
            Mode::OneLeader => 1,
            Mode::Quorum => 7,
        };
        self.replicas[node].log.configuration(up_to, first, bound)
    }

    /// The leader of the newest term of an incarnation, if it still leads.
    pub fn newest_leader(&self, newest: u8) -> Option<usize> {
        let current = self
            .replicas
            .iter()
            .filter(|replica| replica.incarnation == newest);
        let term = current.map(|replica| replica.term).max().unwrap_or_default();
        (0..NODES).find(|node| {
            let replica = &self.replicas[*node];
            replica.leads && replica.incarnation == newest && replica.term == term
        })
    }
}
