//! Derives the health of each group from the replicas' reports to the meta leader. Pure.
//!
//! The metadata has only the desired voters. Majorities depend on the membership in each group's own log, which can still
//! contain the replicas of removed nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_cluster::membership::Members;
use pliantdb_cluster::membership::Role;
use pliantdb_cluster::meta::GroupRecord;
use pliantdb_cluster::wire::ReplicaReport;
use pliantdb_cluster::{Epoch, META, Meta, Mode, NodeId, ReplicaId};
use pliantdb_core::GroupId;
use pliantdb_core::admin::display;
use pliantdb_core::admin::health::GroupHealth;

/// Longer than an election, so that a crashed leader has a successor before its last report stops counting.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
/// In log entries. Under load, every follower lags a little, and reports are up to half a second apart.
const MAX_LAG: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Voter {
    Healthy,
    Lagging,
    Unreachable,
    /// Its node was removed, or it has halted or has no data.
    Lost,
}

/// The health of the meta group and of every shard. `nodes` has the time since each node's last report, and its replicas.
pub fn group_health<'a>(
    meta: &Meta,
    nodes: impl IntoIterator<Item = (NodeId, Duration, &'a [ReplicaReport])>,
) -> Vec<GroupHealth> {
    let mut contacts = BTreeMap::new();
    let mut reports: BTreeMap<GroupId, Vec<&ReplicaReport>> = BTreeMap::new();
    for (node, since_contact, replicas) in nodes {
        contacts.insert(node, since_contact);
        for replica in replicas {
            reports.entry(replica.group).or_default().push(replica);
        }
    }
    let shards = meta.shards().map(|(group, record, _)| (group, record));
    let groups = meta
        .group(META)
        .map(|record| (META, record))
        .into_iter()
        .chain(shards);
    let assessed = groups.map(|(group, record)| {
        let mut reports = reports.remove(&group).unwrap_or_default();
        reports.retain(|report| report.incarnation == record.incarnation);
        ObservedGroup {
            meta,
            record,
            reports,
            contacts: &contacts,
        }
        .health()
    });
    assessed.collect()
}

struct ObservedGroup<'a> {
    meta: &'a Meta,
    record: &'a GroupRecord,
    reports: Vec<&'a ReplicaReport>,
    /// The time since each node's last report.
    contacts: &'a BTreeMap<NodeId, Duration>,
}

impl ObservedGroup<'_> {
    fn health(&self) -> GroupHealth {
        let members = self.members();
        let is_running = |replica| matches!(self.voter(replica), Voter::Healthy | Voter::Lagging);
        let has_quorum = members.has_quorum(is_running);
        let leads = |report: &&ReplicaReport| {
            report.role == Role::Leader && members.contains(report.replica) && is_running(report.replica)
        };
        let names = |states: &[Voter]| {
            let voters = members.voters.union(&members.outgoing);
            let matching = voters.filter(|replica| states.contains(&self.voter(**replica)));
            matching
                .filter_map(|replica| Some(self.meta.nodes().get(&replica.node())?.name.clone()))
                .collect()
        };
        let spare = |voters: &BTreeSet<ReplicaId>| {
            let healthy = voters
                .iter()
                .filter(|replica| self.voter(**replica) == Voter::Healthy);
            (!voters.is_empty()).then(|| healthy.count() as i32 - (voters.len() / 2 + 1) as i32)
        };
        let shard = self.record.shard.as_ref();
        GroupHealth {
            database: shard.map(|shard| shard.database.clone()),
            slots: shard
                .map(|shard| display::slots(&shard.range()))
                .unwrap_or_default(),
            has_quorum,
            has_leader: has_quorum && self.record.unconfirmed().is_none() && self.reports.iter().any(leads),
            desired: self.desired_voters(),
            healthy: names(&[Voter::Healthy]),
            behind: names(&[Voter::Lagging, Voter::Unreachable]),
            spare: [&members.voters, &members.outgoing]
                .into_iter()
                .filter_map(spare)
                .min()
                .unwrap_or(-1),
        }
    }

    /// The latest membership that a replica has reported, or the desired one if none has.
    fn members(&self) -> Members {
        let configs = self.reports.iter().map(|report| &report.config);
        let latest = configs
            .filter(|config| !config.members.voters.is_empty())
            .max_by_key(|config| config.changed_at);
        latest.map_or_else(
            || Members::new(self.record.voter_replicas(), BTreeSet::new()),
            |config| config.members.clone(),
        )
    }

    fn voter(&self, replica: ReplicaId) -> Voter {
        let node = replica.node();
        let report = self.reports.iter().find(|report| report.replica == replica);
        let exists = match report {
            Some(report) => report.halted.is_none() && !report.config.members.voters.is_empty(),
            None if self.reports.is_empty()
                && self.record.settled != Epoch::default()
                && (self.record.forced.is_some()
                    || !self.record.initial_members.voters.contains(&replica))
                && self
                    .contacts
                    .get(&node)
                    .is_some_and(|since| *since < UNREACHABLE_AFTER) =>
            {
                false
            }
            // A new shard or meta leader has no reports for half a second, which must not look like an outage.
            None => self
                .record
                .replicas
                .get(&node)
                .is_none_or(|assigned| *assigned == replica),
        };
        let applied = self
            .reports
            .iter()
            .map(|report| report.applied)
            .max()
            .unwrap_or(0);
        if !exists || !self.meta.nodes().contains_key(&node) {
            Voter::Lost
        } else if self.contacts.get(&node) >= Some(&UNREACHABLE_AFTER) {
            Voter::Unreachable
        } else if report.is_some_and(|report| report.is_installing || applied - report.applied >= MAX_LAG) {
            Voter::Lagging
        } else {
            Voter::Healthy
        }
    }

    /// Only quorum mode promises more than one voter, and not during a switch.
    fn desired_voters(&self) -> usize {
        match &self.record.shard {
            _ if self.meta.mode() != Mode::Quorum || self.meta.switch().is_some() => 1,
            Some(shard) => self.meta.replicas_under(self.meta.policy(&shard.database)).into(),
            None => 3,
        }
    }
}

#[cfg(test)]
mod tests {
    use pliantdb_cluster::meta::MetaCommand;

    use super::*;
    use crate::status::tests::{bootstrapped, report};

    /// The meta group's health in a cluster of the nodes 1 to 4. Node 1 leads, and `change` alters node 2's report.
    fn health(
        voters: &[u32],
        outgoing: &[u32],
        unreachable: &[u32],
        change: fn(&mut ReplicaReport),
    ) -> GroupHealth {
        let mut meta = bootstrapped();
        for number in 2..=4_u8 {
            let add = MetaCommand::AddNode {
                name: format!("node-{number}"),
                token: number.into(),
                attributes: BTreeMap::new(),
                apply_version: 1,
            };
            meta.apply(&add, number.into()).unwrap();
        }
        let replica = |node: &u32| ReplicaId::new(NodeId::new(*node), 1);
        let reports = [1, 2, 3, 4].map(|node| {
            let mut report = report(
                1,
                if node == 1 { Role::Leader } else { Role::Follower },
                MAX_LAG,
                MAX_LAG,
            );
            report.replica = replica(&node);
            report.config.members.voters = voters.iter().map(replica).collect();
            report.config.members.outgoing = outgoing.iter().map(replica).collect();
            if node == 2 {
                change(&mut report);
            }
            (node, [report])
        });
        let nodes = reports.iter().map(|(node, replicas)| {
            (
                NodeId::new(*node),
                UNREACHABLE_AFTER * u32::from(unreachable.contains(node)),
                &replicas[..],
            )
        });
        group_health(&meta, nodes).remove(0)
    }

    #[test]
    fn spare_voters_follow_the_actual_membership() {
        let assess = |voters: &[u32], outgoing: &[u32], unreachable: &[u32]| {
            let health = health(voters, outgoing, unreachable, |_| {});
            (health.spare, health.has_quorum, health.has_leader)
        };
        assert_eq!(assess(&[1, 2, 3], &[], &[4]), (1, true, true));
        assert_eq!(assess(&[1, 2], &[], &[]), (0, true, true));
        assert_eq!(assess(&[1, 2, 3], &[], &[1]), (0, true, false));
        assert_eq!(assess(&[1, 2, 3], &[], &[2, 3]), (-1, false, false));
        // The nodes 8 and 9 were removed.
        assert_eq!(assess(&[1, 8, 9], &[], &[]), (-1, false, false));
        assert_eq!(assess(&[1, 2, 3], &[1, 2, 9], &[]), (0, true, true));
    }

    #[test]
    fn new_shard_without_reports_has_a_quorum() {
        let mut meta = bootstrapped();
        let add = MetaCommand::AddNode {
            name: "second".into(),
            token: 2,
            attributes: BTreeMap::new(),
            apply_version: 1,
        };
        let create = MetaCommand::CreateDatabase {
            name: "shop".parse().unwrap(),
            slots: pliantdb_core::SlotCount::default(),
        };
        meta.apply(&add, 2).unwrap();
        meta.apply(&create, 3).unwrap();
        assert!(
            meta.shards()
                .all(|(_, record, _)| record.settled != Epoch::default())
        );
        let nodes = meta.nodes().keys().map(|node| (*node, Duration::ZERO, &[][..]));
        assert!(group_health(&meta, nodes)[1].has_quorum);
    }

    #[test]
    fn only_lagging_voters_are_expected_to_return() {
        let assess = |change| {
            let health = health(&[1, 2, 3], &[], &[], change);
            assert_eq!((health.spare, health.healthy.len()), (0, 2));
            health.behind
        };
        assert_eq!(assess(|report| report.applied = 0), ["node-2"]);
        assert_eq!(assess(|report| report.is_installing = true), ["node-2"]);
        assert!(assess(|report| report.halted = Some("damaged".into())).is_empty());
        assert!(assess(|report| report.config.members = Members::default()).is_empty());
    }
}
