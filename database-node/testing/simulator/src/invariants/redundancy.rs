//! A move never reduces redundancy: its target votes only once it has data, the number of desired voters does not fall
//! below the replication factor, and the source keeps its replica for as long as it votes.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_cluster::membership::GroupConfig;
use pliantdb_cluster::meta::GroupRecord;
use pliantdb_cluster::wire::ReplicaReport;
use pliantdb_cluster::{Incarnation, META, Meta, NodeId, ReplicaId};
use pliantdb_core::GroupId;

use super::Evidence;
use crate::world::{MS, Time};

type Replica = (GroupId, Incarnation, ReplicaId);

pub(super) fn check(evidence: &Evidence<'_>) -> Result<(), String> {
    evidence.moves.redundancy.violation.clone().map_or(Ok(()), Err)
}

/// Watches the desired voters and the replicas on disk as they change.
#[derive(Default)]
pub(crate) struct RedundancyMonitor {
    violation: Option<String>,
    /// The replicas that have held data.
    filled: BTreeSet<Replica>,
    /// The replicas that a move has removed from the desired voters.
    sources: BTreeSet<Replica>,
    /// The last seen replica of each group on each host.
    held: BTreeMap<(usize, GroupId), Replica>,
    /// The newest configuration that any replica has applied.
    configs: BTreeMap<(GroupId, Incarnation), GroupConfig>,
}

impl RedundancyMonitor {
    /// Records a host's current replicas.
    pub(crate) fn observe(&mut self, host: usize, replicas: &[ReplicaReport]) {
        for report in replicas.iter().filter(|report| report.group != META) {
            let replica = (report.group, report.incarnation, report.replica);
            self.held.insert((host, report.group), replica);
            if report.applied > 0 {
                self.filled.insert(replica);
            }
            let key = (report.group, report.config.incarnation);
            if self
                .configs
                .get(&key)
                .is_none_or(|known| known.changed_at < report.config.changed_at)
            {
                self.configs.insert(key, report.config.clone());
            }
        }
    }

    /// The meta group has advanced from one state to another.
    pub(crate) fn applied(&mut self, before: &Meta, after: &Meta, now: Time) {
        if !before.is_planner_active() || !after.is_planner_active() {
            return;
        }
        for (group, new) in after.groups().iter().filter(|(group, _)| **group != META) {
            let old = before.group(*group);
            let Some(old) = old.filter(|old| old.incarnation == new.incarnation && old.voters != new.voters)
            else {
                continue;
            };
            let replica = |node: &NodeId| Some((*group, old.incarnation, old.replica_on(*node)?));
            let dropped = old.voters.difference(&new.voters);
            self.sources.extend(dropped.filter_map(replica));
            // A rollback restores the source as it was, whether or not it had data.
            let is_usable =
                |replica: Replica| self.filled.contains(&replica) || self.sources.contains(&replica);
            let mut added = new.voters.difference(&old.voters);
            let problem = match added.find(|node| !replica(node).is_some_and(is_usable)) {
                Some(node) => format!("the replica on node {node} is empty"),
                None if is_short(*group, (before, old), (after, new)) => "too few remain".to_owned(),
                None => continue,
            };
            self.violation.get_or_insert(format!(
                "the desired voters of group {group} changed from {:?} to {:?} at {} ms, but {problem}",
                old.voters,
                new.voters,
                now / MS
            ));
        }
    }

    /// A host deletes its replica of a group. `meta` is that host's state of the meta group.
    pub(crate) fn destroyed(&mut self, host: usize, group: GroupId, meta: &Meta, now: Time) {
        let Some(held @ (_, incarnation, replica)) = self.held.remove(&(host, group)) else {
            return;
        };
        // Deletion, forced recovery and the replacement of a halted replica destroy voters on purpose.
        let is_moved_away = self.sources.contains(&held)
            && meta.group(group).is_some_and(|record| {
                record.incarnation == incarnation && !record.replicas.contains_key(&replica.node())
            });
        let members = self
            .configs
            .get(&(group, incarnation))
            .map(|config| &config.members);
        let members = members
            .filter(|members| members.voters.contains(&replica) || members.outgoing.contains(&replica));
        if let Some(members) = members.filter(|_| is_moved_away) {
            self.violation.get_or_insert(format!(
                "host {host} deleted replica {replica} of group {group} at {} ms, although it votes in {members:?}",
                now / MS
            ));
        }
    }
}

/// Whether a group has lost a desired voter that it needs. Removing a lost node and undoing a promotion do not count.
fn is_short(
    group: GroupId,
    (before, old): (&Meta, &GroupRecord),
    (after, new): (&Meta, &GroupRecord),
) -> bool {
    let running = before.rebalancing().moves.get(&group);
    let target = running
        .filter(|running| running.change.from.is_none())
        .and_then(|running| running.change.to);
    let voters = old.voters.iter();
    let kept = voters.filter(|node| after.nodes().contains_key(node) && Some(**node) != target);
    let lost = before
        .nodes()
        .keys()
        .filter(|node| !after.nodes().contains_key(node));
    let factor = |meta: &Meta| {
        let policy = new.shard.as_ref().map(|shard| meta.policy(&shard.database));
        policy.map_or(0, |policy| usize::from(meta.replicas_under(policy)))
    };
    // A rollback may also restore a source that has been removed as lost.
    let restored = running.and_then(|running| running.change.from);
    let is_source_lost = restored.is_some_and(|source| !after.nodes().contains_key(&source));
    let needed = kept
        .count()
        .min(factor(before).min(factor(after)).saturating_sub(lost.count()));
    new.voters.len() + usize::from(is_source_lost) < needed
}
