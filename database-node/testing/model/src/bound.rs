//! Limits of the state space, and seeded bugs.

/// What authorizes a forced failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Policy {
    /// An operator, with proof that the old leader's process has stopped.
    Manual,
    /// An operator who accepts that the old leader may keep running for a while.
    AcceptSplitBrain,
    /// The meta group, once the leader's lease has expired.
    Automatic,
}

/// The replication mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mode {
    /// Each shard has one voter, the home node.
    OneLeader,
    /// Each shard has a voter on every node.
    Quorum,
}

/// The limits of a run. Every repeatable event has a budget, which keeps the state space finite.
#[derive(Clone, Copy, Debug)]
pub struct Bound {
    /// Shards, 1 or 2.
    pub shards: usize,
    /// Whether to model the second shard coarsely: it takes no writes, its leader updates all reachable replicas in one
    /// step, and it holds an election only if it has no leader or the wrong one. This shrinks the state space and
    /// preserves the interactions between shards.
    pub coarse: bool,
    /// Writes for each shard, at most 3.
    pub writes: u8,
    /// The highest term that an election may reach. The first leaders have term 1.
    pub terms: u8,
    /// Crashes of nodes. Restarts are not counted: a node that is down may come back at any time.
    pub crashes: u8,
    /// How many of the crashes may lose the disk.
    pub disks: u8,
    /// Switches that begin.
    pub switches: u8,
    /// Switches that are aborted.
    pub aborts: u8,
    /// Forced promotions.
    pub promotions: u8,
    /// How often an unconfirmed forced replica may be replaced by another.
    pub replacements: u8,
    /// What authorizes a promotion.
    pub policy: Policy,
    /// Whether leaders with several voters serve lease reads. Turning it off omits lease promises from the state.
    pub read_leases: bool,
    /// The initial mode.
    pub start: Mode,
    /// Whether to check that the switch can finish from every state, with all nodes and without any one of them.
    pub liveness: bool,
    /// Whether to merge states that differ only in the numbering of shards and nodes.
    pub symmetry: bool,
    pub bug: Option<SeededBug>,
}

impl Bound {
    pub fn has(&self, bug: SeededBug) -> bool {
        self.bug == Some(bug)
    }

    pub fn with(self, bug: SeededBug) -> Self {
        Self {
            bug: Some(bug),
            ..self
        }
    }
}

/// A protocol rule that is omitted. Each must produce a counterexample; otherwise the rule is unnecessary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SeededBug {
    /// {L} becomes {L, A, B} in one step.
    OneStep,
    /// A failover decided before a switch skips the epoch check, and forces every shard to the log of its target node.
    BlindFailover,
    /// The stronger guarantee is published as soon as the leaders have the final configuration.
    PublishEarly,
    /// An applied configuration is relied on before the fact that it was applied is durable, as in plain raft-rs.
    ConfigurationForgotten,
    /// The weaker guarantee is published only when the switch ends.
    WeakenLate,
    /// A restarted voter votes immediately.
    VoteAfterRestart,
    /// A leader that is the only voter acknowledges writes without its lease.
    LeaseIgnored,
    /// The meta group considers a lease expired while its holder still considers it valid.
    LeaseWithoutDrift,
    /// A voter that lost its disk comes back as the same voter.
    WipedKeepsId,
    /// Shards accept orders from any epoch.
    NoEpochs,
    /// A shard with nothing to undo is not notified of an abort.
    AbortWithoutFence,
    /// The commit index is not persisted with the entries, so a crash may roll it back arbitrarily far.
    CommitForgotten,
    /// A restarted node participates before it has synced with the meta group.
    RestartWithoutMeta,
    /// The abandoned leader participates again while the promotion is in progress.
    GivenUpReturns,
    /// A forced failover is confirmed before the other replicas are fenced.
    ConfirmWithoutFence,
    /// A forced failover is confirmed while the old leader's lease is valid.
    ForceInsideLease,
    /// A forced failover is confirmed although another available replica has a longer log.
    ConfirmShorter,
    /// A confirmation skips its precondition check, and confirms a replica that has been replaced.
    ConfirmOutdated,
    /// A forced replica serves requests before it is confirmed.
    AnswerUnconfirmed,
    /// The other replicas are wiped before the forced one is confirmed.
    WipeUnconfirmed,
    /// When the forced replica is lost, its replacement is chosen and confirmed without comparing logs.
    AnotherShorter,
    /// When the forced replica is lost, it is not replaced.
    NoOther,
    /// A replica that was chosen but not yet forced still forces itself after learning of its replacement. It serves
    /// requests, because the unconfirmed incarnation is not its own.
    ForceOutdated,
    /// A forced replica keeps running after learning of its replacement, and withholds responses only while its own
    /// incarnation is the newest.
    SupersededStays,
    /// A replica that is not a voter in its own configuration refuses to vote.
    OutgoingRefusesVotes,
    /// An outgoing voter leads the group into and out of the joint configuration.
    OutgoingLeads,
    /// Replicas become voters before they have joined the shard's current incarnation.
    EnterBehind,
    /// Only the leader that entered a joint configuration leaves it.
    LeaveOnce,
}

impl SeededBug {
    pub const ALL: [Self; 28] = [
        Self::OneStep,
        Self::BlindFailover,
        Self::PublishEarly,
        Self::ConfigurationForgotten,
        Self::WeakenLate,
        Self::VoteAfterRestart,
        Self::LeaseIgnored,
        Self::LeaseWithoutDrift,
        Self::WipedKeepsId,
        Self::NoEpochs,
        Self::AbortWithoutFence,
        Self::CommitForgotten,
        Self::RestartWithoutMeta,
        Self::GivenUpReturns,
        Self::ConfirmWithoutFence,
        Self::ForceInsideLease,
        Self::ConfirmShorter,
        Self::ConfirmOutdated,
        Self::AnswerUnconfirmed,
        Self::WipeUnconfirmed,
        Self::AnotherShorter,
        Self::NoOther,
        Self::ForceOutdated,
        Self::SupersededStays,
        Self::OutgoingRefusesVotes,
        Self::OutgoingLeads,
        Self::EnterBehind,
        Self::LeaveOnce,
    ];

    /// Looks up a seeded bug by variant name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bug| format!("{bug:?}") == name)
    }
}
