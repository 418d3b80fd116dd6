//! The planner's input and output. Nodes, rules and shards are identified by their index.

use crate::capacity::Peaks;

/// Everything that the planner knows.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Cluster {
    pub nodes: Vec<Node>,
    /// The placement rules. Many shards usually share one.
    pub rules: Vec<Rule>,
    /// The shards, as they will be when the running moves have finished.
    pub shards: Vec<Shard>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Node {
    /// Whether it may keep and receive replicas.
    pub state: NodeState,
    /// The disk space that it can still use, minus what running moves will add; `None` if unknown, which sets no limit.
    pub free_bytes: Option<u64>,
    /// The processor time that it may use.
    pub millicores: u64,
}

/// Whether a node may keep and receive replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// It keeps and receives replicas.
    Active,
    /// It keeps its replicas and receives none.
    Unreachable,
    /// Its replicas must move.
    Draining,
    /// It has been unreachable for the repair delay. Its replicas must be rebuilt elsewhere.
    Failed,
}

/// A placement rule, evaluated for every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The replication factor.
    pub replicas: usize,
    /// One entry for each of [`Cluster::nodes`].
    pub nodes: Vec<Candidate>,
}

/// How a rule applies to one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    /// Whether the node may hold a replica.
    pub is_eligible: bool,
    /// Whether the node is chosen first. Spreading takes precedence, and byte balance comes last.
    pub is_preferred: bool,
    /// The node's failure domains, widest first: usually zone and machine. Equal numbers mean the same domain.
    pub domains: [u32; 2],
}

/// One Raft group.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Shard {
    /// The index of its rule.
    pub rule: usize,
    /// The size of one replica.
    pub bytes: u64,
    /// The load of its whole database.
    pub peaks: Peaks,
    /// Its part of the database's slots, up to 1.
    pub share: f64,
    /// The nodes with a voting replica.
    pub voters: Vec<usize>,
    /// The leader, which is one of the voters.
    pub leader: usize,
    /// The nodes with a read replica. Balancing ignores their bytes, because they yield to voters.
    pub read_replicas: Vec<usize>,
    pub wanted_read_replicas: usize,
    /// The nodes that balancing has lately moved it away from. Byte balance does not move it back.
    pub former_voters: Vec<usize>,
    /// Whether the shard cannot move now. It still counts towards its nodes' usage.
    pub is_pinned: bool,
}

impl Shard {
    /// The nodes with a voter or a read replica.
    pub fn replicas(&self) -> impl Iterator<Item = usize> + Clone {
        self.voters.iter().chain(&self.read_replicas).copied()
    }
}

impl Cluster {
    /// The bytes of each node's voters and read replicas.
    #[must_use]
    pub fn bytes_by_node(&self) -> Vec<u64> {
        let mut bytes = vec![0_u64; self.nodes.len()];
        for shard in &self.shards {
            for node in shard.replicas() {
                bytes[node] = bytes[node].saturating_add(shard.bytes);
            }
        }
        bytes
    }

    /// Changes a shard as the finished move would. The source's space is not freed, because that takes a while.
    pub fn apply(&mut self, shard: usize, action: Action) {
        let shard = &mut self.shards[shard];
        let (from, to) = action.nodes();
        if let Some(to) = to.filter(|to| !shard.replicas().any(|node| node == *to))
            && let Some(free) = &mut self.nodes[to].free_bytes
        {
            *free = free.saturating_sub(shard.bytes);
        }
        match action {
            Action::TransferLeader { to, .. } => shard.leader = to,
            Action::AddReadReplica { to } => shard.read_replicas.push(to),
            Action::RemoveReadReplica { from } => shard.read_replicas.retain(|node| *node != from),
            Action::MoveReplica { .. } | Action::AddReplica { .. } | Action::RemoveReplica { .. } => {
                shard.read_replicas.retain(|node| Some(*node) != to);
                shard.voters.retain(|node| Some(*node) != from);
                shard.voters.extend(to);
                if from == Some(shard.leader) {
                    shard.leader = to.or(shard.voters.iter().copied().min()).unwrap_or(shard.leader);
                }
            }
        }
    }
}

/// Ordered moves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Each move is valid once the earlier moves of its shard are done.
    pub moves: Vec<Move>,
    /// Shards that need a move for which no node qualifies.
    pub blocked: Vec<Blocked>,
}

/// One change to a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    /// The index of the shard.
    pub shard: usize,
    /// The change.
    pub action: Action,
    /// The reason for the change.
    pub reason: Reason,
}

/// What a move changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Moves a replica. If the source leads, the target leads afterwards.
    MoveReplica {
        /// The source node.
        from: usize,
        /// The target node.
        to: usize,
    },
    AddReplica {
        /// The target node.
        to: usize,
    },
    /// Removes a replica. If it leads, the remaining voter with the lowest index leads afterwards.
    RemoveReplica {
        /// The node.
        from: usize,
    },
    /// Transfers leadership to another voter.
    TransferLeader {
        /// The current leader.
        from: usize,
        /// The new leader.
        to: usize,
    },
    AddReadReplica {
        /// The target node.
        to: usize,
    },
    RemoveReadReplica {
        /// The node.
        from: usize,
    },
}

impl Action {
    /// The node that gives something up, and the node that receives it.
    #[must_use]
    pub fn nodes(self) -> (Option<usize>, Option<usize>) {
        match self {
            Self::MoveReplica { from, to } | Self::TransferLeader { from, to } => (Some(from), Some(to)),
            Self::AddReplica { to } | Self::AddReadReplica { to } => (None, Some(to)),
            Self::RemoveReplica { from } | Self::RemoveReadReplica { from } => (Some(from), None),
        }
    }
}

/// Why a move is planned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// A replica is missing or on a failed node.
    Repair,
    /// A replica is on a draining node.
    Drain,
    /// The shard has more replicas than its rule asks for.
    ReplicationFactor,
    /// A replica is on an ineligible node, or the replicas can be spread or preferred better.
    Placement,
    /// The source is busy, and another node has capacity for the shard's load.
    LoadBalance,
    /// The source holds more than its share of the bytes.
    ByteBalance,
    /// The source leads more than its share.
    LeaderBalance,
    /// The shard should have more or fewer read replicas.
    ReadReplicas,
}

/// A shard that needs a move for which no node qualifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Blocked {
    pub shard: usize,
    /// Why it needs the move.
    pub reason: Reason,
    /// Why no node qualifies.
    pub obstacle: Obstacle,
}

/// Why no node qualifies for a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// Every active, eligible node already has a replica.
    NoEligibleNode,
    /// No active, eligible node without a replica has enough free space.
    NoSpace,
}
