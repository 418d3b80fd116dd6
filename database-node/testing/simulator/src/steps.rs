//! The steps of switches, failovers, membership changes, snapshots and moves. A fault can be injected after each.

use pliantdb_cluster::Meta;
use pliantdb_cluster::membership::GroupConfig;
use pliantdb_cluster::meta::{NodeState, TransferPhase};
use pliantdb_core::GroupId;

/// A protocol step that the simulator observes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Step {
    /// A node applied the start of a switch.
    SwitchBegun,
    /// A node applied the abort of a switch.
    SwitchAborted,
    /// A node applied the end of a switch.
    SwitchEnded,
    /// A replica learned that a fence was committed.
    Fenced,
    /// A replica learned that a learner was added.
    LearnerAdded,
    /// A replica entered a joint configuration.
    JointEntered,
    /// A replica left a joint configuration.
    JointLeft,
    /// A replica learned that another was removed.
    ReplicaRemoved,
    /// A leader started a leadership transfer.
    HandedOver,
    /// A node learned that a group has settled.
    Settled,
    /// A node applied a forced failover.
    Forced,
    /// A node applied the confirmation of a forced failover.
    ForceConfirmed,
    /// A node applied the addition of a node.
    NodeAdded,
    /// A node applied the start of a drain.
    NodeDrained,
    /// A node applied the removal of a node.
    NodeRemoved,
    /// A leader has offered a snapshot.
    SnapshotOffered,
    /// A replica has received a complete snapshot.
    SnapshotStaged,
    /// A replica has written the marker that a snapshot installation is in progress.
    SnapshotMarked,
    /// A replica has installed a snapshot.
    SnapshotInstalled,
    MoveStarted,
    /// A move's target has received its first chunks.
    MoveCopying,
    /// A move's target has staged its snapshot, and begins to install it.
    MoveInstalling,
    /// A move's target has become a desired voter.
    MovePromoted,
    /// A move's group has entered its joint configuration.
    MoveJoint,
    /// A move has ended with its new voters and leader in place.
    MoveFinished,
    /// A move has been rolled back.
    MoveRolledBack,
    /// A node applied the start of a split or merge.
    TransferStarted,
    /// A node learned that a transfer's handover may begin.
    TransferHandingOver,
    /// A replica of the donor has released the slots.
    SlotsReleased,
    /// A replica of the recipient has adopted them.
    SlotsAdopted,
    /// A node applied the new shard map.
    TransferSettling,
    /// A node applied the end of a transfer.
    TransferEnded,
    /// A coordinator has all votes, and has not proposed the commit yet.
    TransactionPrepared,
    /// A transaction has committed at home, and its intents are not resolved yet.
    TransactionCommitted,
    /// A replica has created the outputs of a repack.
    RepackBegun,
    /// A replica has copied some records to them.
    RepackCopying,
    /// A replica has copied the last record.
    RepackCopied,
    RepackCommitted,
    RepackAborted,
}

impl Step {
    pub const ALL: [Self; 26] = [
        Self::SwitchBegun,
        Self::SwitchAborted,
        Self::SwitchEnded,
        Self::Fenced,
        Self::LearnerAdded,
        Self::JointEntered,
        Self::JointLeft,
        Self::ReplicaRemoved,
        Self::HandedOver,
        Self::Settled,
        Self::Forced,
        Self::ForceConfirmed,
        Self::NodeAdded,
        Self::NodeDrained,
        Self::NodeRemoved,
        Self::SnapshotOffered,
        Self::SnapshotStaged,
        Self::SnapshotMarked,
        Self::SnapshotInstalled,
        Self::MoveStarted,
        Self::MoveCopying,
        Self::MoveInstalling,
        Self::MovePromoted,
        Self::MoveJoint,
        Self::MoveFinished,
        Self::MoveRolledBack,
    ];

    /// The steps of the sharding scenario. They are not in [`Step::ALL`].
    pub const SHARDING: [Self; 8] = [
        Self::TransferStarted,
        Self::TransferHandingOver,
        Self::SlotsReleased,
        Self::SlotsAdopted,
        Self::TransferSettling,
        Self::TransferEnded,
        Self::TransactionPrepared,
        Self::TransactionCommitted,
    ];

    /// Only the sharding scenario injects faults after these. They are not in [`Step::ALL`].
    pub const REPACK_PHASES: [Self; 5] = [
        Self::RepackBegun,
        Self::RepackCopying,
        Self::RepackCopied,
        Self::RepackCommitted,
        Self::RepackAborted,
    ];

    pub const MOVE_PHASES: [Self; 7] = [
        Self::MoveStarted,
        Self::MoveCopying,
        Self::MoveInstalling,
        Self::MovePromoted,
        Self::MoveJoint,
        Self::MoveFinished,
        Self::MoveRolledBack,
    ];
}

/// A step that a node has taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObservedStep {
    /// The node's host.
    pub host: usize,
    pub step: Step,
    /// The group, if the step concerns one.
    pub group: Option<GroupId>,
    /// For [`Step::HandedOver`], the host that takes over.
    pub to: Option<usize>,
}

/// The steps between two states of the meta group.
#[must_use]
pub fn between(before: &Meta, after: &Meta) -> Vec<(Step, Option<GroupId>)> {
    let mut steps = Vec::new();
    let mut push_if = |occurred: bool, step: Step| {
        if occurred {
            steps.push((step, None));
        }
    };
    let is_aborting = |meta: &Meta| meta.switch().is_some_and(|switch| switch.is_aborting);
    push_if(
        before.switch().is_none() && after.switch().is_some(),
        Step::SwitchBegun,
    );
    push_if(!is_aborting(before) && is_aborting(after), Step::SwitchAborted);
    push_if(
        before.switch().is_some() && after.switch().is_none(),
        Step::SwitchEnded,
    );
    let is_new = |node| !before.nodes().contains_key(node);
    push_if(after.nodes().keys().any(is_new), Step::NodeAdded);
    let is_gone = |node| !after.nodes().contains_key(node);
    push_if(before.nodes().keys().any(is_gone), Step::NodeRemoved);
    let drains = |meta: &Meta, node| {
        let record = meta.nodes().get(node);
        record.is_some_and(|record| record.state == NodeState::Draining)
    };
    let mut nodes = after.nodes().keys();
    push_if(
        nodes.any(|node| drains(after, node) && !drains(before, node)),
        Step::NodeDrained,
    );
    for (group, record) in after.groups() {
        let Some(known) = before.group(*group) else {
            continue;
        };
        if known.incarnation != record.incarnation {
            steps.push((Step::Forced, Some(*group)));
        }
        if !known.is_settled() && record.is_settled() {
            steps.push((Step::Settled, Some(*group)));
        }
    }
    let (old, new) = (&before.resharding().transfers, &after.resharding().transfers);
    for (id, transfer) in new {
        if old.get(id).is_none_or(|known| known.phase != transfer.phase) {
            let step = match transfer.phase {
                TransferPhase::Preparing => Step::TransferStarted,
                TransferPhase::HandingOver => Step::TransferHandingOver,
                TransferPhase::Settling => Step::TransferSettling,
            };
            steps.push((step, Some(transfer.donor)));
        }
    }
    let ended = old.iter().filter(|(id, _)| !new.contains_key(id));
    steps.extend(ended.map(|(_, transfer)| (Step::TransferEnded, Some(transfer.recipient))));
    steps
}

/// The steps between two configurations of a group.
#[must_use]
pub fn between_configs(before: &GroupConfig, after: &GroupConfig) -> Vec<Step> {
    let (old, new) = (&before.members, &after.members);
    let is_fence = after.epoch > before.epoch && old == new;
    let changes = [
        (is_fence, Step::Fenced),
        (
            new.learners.iter().any(|replica| !old.contains(*replica)),
            Step::LearnerAdded,
        ),
        (!old.is_joint() && new.is_joint(), Step::JointEntered),
        (old.is_joint() && !new.is_joint(), Step::JointLeft),
        (
            old.all().any(|replica| !new.contains(replica)),
            Step::ReplicaRemoved,
        ),
    ];
    changes
        .into_iter()
        .filter(|(occurred, _)| *occurred)
        .map(|(_, step)| step)
        .collect()
}
