//! Plans the steps from a group's current membership to its desired membership.

use crate::ids::{Epoch, ReplicaId};
use crate::membership::{DesiredMembership, GroupConfig, MembershipChange};
use crate::seeded_bugs::{SeededBug, has};

/// The most entries by which the target of a leadership transfer may lag. Writes stop until it has caught up.
pub(super) const MAX_TRANSFER_LAG: u64 = 256;

/// A leader's next step towards the desired membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Fences requests from earlier epochs.
    Fence(Epoch),
    Change(MembershipChange),
    TransferLeader(ReplicaId),
}

/// A leader's view of its group.
pub(crate) struct View<'a> {
    pub(crate) replica: ReplicaId,
    pub(crate) config: &'a GroupConfig,
    /// Whether a membership change is proposed but not yet applied.
    pub(crate) has_pending: bool,
    /// The last log index.
    pub(crate) last: u64,
    /// The index that a replica must reach before it is promoted to voter.
    pub(crate) catch_up_index: u64,
    /// The replicas that are too damaged to take over the leadership.
    pub(crate) unfit_leaders: &'a [ReplicaId],
}

/// Returns the next step, if one can be taken now. `progress_of` returns a replica's match index and whether it is
/// live.
pub(crate) fn next_step(
    view: &View<'_>,
    desired: &DesiredMembership,
    progress_of: impl Fn(ReplicaId) -> Option<(u64, bool)>,
) -> Option<Step> {
    let (config, members) = (view.config, &view.config.members);
    let is_stale = desired.epoch < config.epoch && !has(SeededBug::OrdersWithoutEpoch);
    if view.has_pending || is_stale {
        return None;
    }
    if desired.epoch > config.epoch {
        return Some(Step::Fence(desired.epoch));
    }
    let has_reached = |replica: ReplicaId, index: u64| {
        replica == view.replica
            || progress_of(replica).is_some_and(|(matched, is_live)| is_live && matched >= index)
    };
    let can_lead = |replica: ReplicaId| {
        !view.unfit_leaders.contains(&replica)
            && has_reached(replica, view.last.saturating_sub(MAX_TRANSFER_LAG))
    };
    let transfer_target = || {
        let staying = desired.voters.intersection(&members.voters).copied();
        let preferred = std::iter::once(desired.leader)
            .chain(staying)
            .chain(members.voters.iter().copied());
        preferred
            .filter(|replica| *replica != view.replica && members.voters.contains(replica))
            .find(|replica| can_lead(*replica))
    };
    if members.is_joint() {
        // Joint consensus must be left first, even if the desired membership has changed since.
        return if members.voters.contains(&view.replica) {
            Some(Step::Change(MembershipChange::LeaveJoint))
        } else {
            transfer_target().map(Step::TransferLeader)
        };
    }
    let desired_members = || desired.voters.union(&desired.learners);
    if let Some(missing) = desired_members().find(|replica| !members.contains(**replica)) {
        return Some(Step::Change(MembershipChange::AddLearner(*missing)));
    }
    if members.voters != desired.voters && !desired.voters.contains(&view.replica) {
        // A departing leader must not remove other voters: with its longer log, it could lock out the remaining ones.
        // It transfers leadership to a remaining voter, and first promotes one if there is none (decision 8, rule 6).
        let stays = |replica: &ReplicaId| desired.voters.contains(replica);
        if members.voters.iter().any(stays) {
            return transfer_target()
                .filter(|transfer_target| desired.voters.contains(transfer_target))
                .map(Step::TransferLeader);
        }
        let first = std::iter::once(&desired.leader).chain(&desired.voters);
        let first = first
            .filter(|replica| stays(replica))
            .find(|replica| has_reached(**replica, view.catch_up_index))?;
        let mut voters = members.voters.clone();
        voters.insert(*first);
        return Some(Step::Change(MembershipChange::EnterJoint { voters }));
    }
    if members.voters != desired.voters {
        let has_caught_up = |replica: &&ReplicaId| has_reached(**replica, view.catch_up_index);
        let are_new_ready = desired
            .voters
            .difference(&members.voters)
            .all(|replica| has_caught_up(&replica));
        // Entering joint consensus is irreversible, so a majority of the new voters must be available now.
        let ready = desired.voters.iter().filter(has_caught_up).count();
        return (are_new_ready && ready > desired.voters.len() / 2).then(|| {
            let voters = desired.voters.clone();
            Step::Change(MembershipChange::EnterJoint { voters })
        });
    }
    let is_extra = |replica: &&ReplicaId| !desired.learners.contains(replica);
    if let Some(extra) = members.learners.iter().find(is_extra) {
        return Some(Step::Change(MembershipChange::Remove(*extra)));
    }
    let keeps_leadership = desired.leader == view.replica || !desired.voters.contains(&desired.leader);
    if !keeps_leadership && can_lead(desired.leader) {
        return Some(Step::TransferLeader(desired.leader));
    }
    None
}

#[cfg(test)]
mod tests;
