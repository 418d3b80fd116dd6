//! Converts the nodes' view of the cluster into status fields. Pure.
//!
//! The result must be stable while nothing happens, or the status would be rewritten constantly. Values such as lag are
//! therefore bucketed, with hysteresis based on the previous status.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliant_crds::{Member, MemberState, Mode, ModeStatus, PliantClusterStatus, Role, SwitchPhase};
use pliantdb_core::admin::{self, ClusterStatus, NodeState, NodeStatus};

use crate::controllers::cluster::plan::{self, is_reachable};
use crate::nodes::NodeReport;
use crate::runtime::names::{FOLLOWS_LABEL, LEADS_LABEL};

/// A smaller lag is reported as 0.
const MIN_REPORTED_LAG: u64 = 1_000;

/// The status fields that describe the database cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MembershipStatus {
    /// The cluster ID.
    pub cluster: Option<String>,
    pub mode: Option<ModeStatus>,
    /// The leader, in one-leader mode.
    pub leader: Option<String>,
    pub members: Vec<Member>,
}

impl MembershipStatus {
    /// Computes the fields from the nodes' reports and the previous status.
    pub fn next(nodes: &BTreeMap<String, NodeReport>, desired: Mode, before: &PliantClusterStatus) -> Self {
        let before = Self {
            cluster: before.cluster.clone(),
            mode: before.mode.clone(),
            leader: before.leader.clone(),
            members: before.members.clone(),
        };
        match plan::cluster_status(nodes) {
            Some(status) => Self::of(status, desired, &before),
            None => before.all_unreachable(desired),
        }
    }

    /// Computes the fields from one node's view and their previous values.
    pub fn of(status: &ClusterStatus, desired: Mode, before: &Self) -> Self {
        let switch = status.switch.as_ref();
        let (current, mode_before) = (mode(status.mode), before.mode.as_ref());
        let has_changed = mode_before.is_some_and(|before| before.current != current);
        let lag_before = |name: &String| {
            let mut members = before.members.iter();
            members
                .find(|member| member.name == *name)
                .map(|member| member.lag)
        };
        let nodes = status.nodes.iter();
        let mut members: Vec<Member> = nodes.map(|node| member(node, lag_before(&node.name))).collect();
        members.sort_by(|one, other| one.name.cmp(&other.name));
        Self {
            cluster: Some(status.cluster.clone()),
            mode: Some(ModeStatus {
                current,
                desired,
                provisional: current == Mode::OneLeader
                    && mode_before.is_none_or(|before| before.provisional),
                phase: switch.map(|switch| match switch.phase {
                    admin::SwitchPhase::Running => SwitchPhase::Running,
                    admin::SwitchPhase::Aborting => SwitchPhase::Aborting,
                }),
                switch_id: switch
                    .and_then(|switch| i64::try_from(switch.id).ok())
                    .or(mode_before.and_then(|before| before.switch_id)),
                progress: switch.map(|_| format!("{}/{}", status.settled, status.groups)),
                changes: mode_before.map_or(0, |before| before.changes) + i64::from(has_changed),
                forced: status
                    .databases
                    .iter()
                    .map(|database| i64::from(database.forced))
                    .sum(),
            }),
            leader: status.leader.clone(),
            members,
        }
    }

    /// Marks all members unreachable when no node responds. The last known leader is kept.
    fn all_unreachable(self, desired: Mode) -> Self {
        let members = self.members.into_iter().map(|member| Member {
            state: MemberState::Silent,
            ..member
        });
        Self {
            mode: self.mode.map(|mode| ModeStatus { desired, ..mode }),
            members: members.collect(),
            ..self
        }
    }
}

fn mode(mode: admin::Mode) -> Mode {
    match mode {
        admin::Mode::OneLeader => Mode::OneLeader,
        admin::Mode::Quorum => Mode::Quorum,
    }
}

fn member(node: &NodeStatus, lag_before: Option<i64>) -> Member {
    let is_halted = !node.halted.is_empty();
    Member {
        name: node.name.clone(),
        role: match node.role {
            admin::Role::Leader => Role::Leader,
            admin::Role::Voter => Role::Voter,
            admin::Role::Replica => Role::Replica,
        },
        state: match node.state {
            _ if !is_reachable(node) => MemberState::Silent,
            _ if is_halted => MemberState::Halted,
            NodeState::Draining => MemberState::Leaving,
            NodeState::Active => MemberState::Active,
        },
        lag: lag_bucket(node.lag.unwrap_or_default(), lag_before.unwrap_or_default()),
        version: node.version.clone(),
        zone: node.attributes.get("zone").cloned(),
    }
}

/// Rounds a lag down to a power of ten, or to 0 below 1000. The previous bucket is kept until the lag falls below half
/// of it.
fn lag_bucket(lag: u64, before: i64) -> i64 {
    let bucket = |lag: u64| match lag {
        0..MIN_REPORTED_LAG => 0,
        lag => 10_i64.saturating_pow(lag.ilog10()),
    };
    if bucket(lag.saturating_mul(2)) == before {
        return before;
    }
    bucket(lag)
}

/// Describes each halted replica.
pub fn halted(status: &ClusterStatus) -> Vec<String> {
    let nodes = status.nodes.iter();
    nodes
        .flat_map(|node| {
            node.halted.iter().map(|halted| {
                let replica = halted
                    .database
                    .as_ref()
                    .map_or("the meta group replica".into(), |name| {
                        format!("the replica of database {name}")
                    });
                format!("{}: {replica} has halted: {}", node.name, halted.reason)
            })
        })
        .collect()
}

/// Describes each node's damaged replicas.
pub fn damaged(status: &ClusterStatus) -> Vec<String> {
    let describe = |node: &NodeStatus| Some(format!("{}: {}", node.name, node.damage.as_ref()?));
    status.nodes.iter().filter_map(describe).collect()
}

/// The pods whose role labels, which the Services select on, need changing, with the changes. Without a single leader,
/// every pod gets both labels.
pub fn mislabelled<'a>(
    pods: impl Iterator<Item = &'a Pod>,
    status: &ClusterStatus,
) -> Vec<(&'a Pod, BTreeMap<&'static str, Option<&'static str>>)> {
    let is_single_node = status.nodes.len() == 1;
    let desired = |pod: &Pod| {
        let leads = status.leader.is_none() || status.leader == pod.metadata.name;
        let follows = status.leader.is_none() || !leads || is_single_node;
        [(LEADS_LABEL, leads), (FOLLOWS_LABEL, follows)]
    };
    let is_member = |pod: &&Pod| status.nodes.iter().any(|node| node.name == pod.name_any());
    let outdated = pods.filter(is_member).map(|pod| {
        let differs = desired(pod)
            .into_iter()
            .filter(|(label, present)| pod.labels().contains_key(*label) != *present);
        let changes = differs.map(|(label, present)| (label, present.then_some("true")));
        (pod, changes.collect::<BTreeMap<_, _>>())
    });
    let mut outdated: Vec<_> = outdated.filter(|(_, changes)| !changes.is_empty()).collect();
    // The new leader is labelled first, so that the leader Service is never without an endpoint.
    outdated.sort_by_key(|(_, changes)| changes.get(LEADS_LABEL) == Some(&None));
    outdated
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::cluster::plan::samples;
    use serde_json::{Value, json};

    fn pod(name: &str, labels: Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": name, "labels": labels}})).expect("a Pod")
    }

    #[test]
    fn lag_is_bucketed_so_the_status_is_stable() {
        assert_eq!(
            [0, 999, 1_000, 9_999, 12_345].map(|lag| lag_bucket(lag, 0)),
            [0, 0, 1_000, 1_000, 10_000]
        );
        let mut status = samples::status("a", &["a", "b"]);
        let before = MembershipStatus::of(&status, Mode::OneLeader, &MembershipStatus::default());
        status.nodes[1].lag = Some(700);
        status.nodes[1].silent_seconds = Some(0.4);
        assert_eq!(MembershipStatus::of(&status, Mode::OneLeader, &before), before);
        status.nodes[1].silent_seconds = Some(40.0);
        let members = MembershipStatus::of(&status, Mode::OneLeader, &before).members;
        assert_eq!(members[1].state, MemberState::Silent);
    }

    #[test]
    fn lag_bucket_has_hysteresis() {
        let mut buckets = Vec::new();
        let mut before = 0;
        for lag in [900, 1_100, 950, 1_050, 600, 9_900, 10_100, 9_900, 4_000, 300] {
            before = lag_bucket(lag, before);
            buckets.push(before);
        }
        assert_eq!(
            buckets,
            [0, 1_000, 1_000, 1_000, 1_000, 1_000, 10_000, 10_000, 1_000, 0]
        );
    }

    #[test]
    fn mode_changes_are_counted_but_leader_changes_are_not() {
        let count = |reported: &MembershipStatus| reported.mode.as_ref().map(|mode| mode.changes);
        let report = |status: ClusterStatus, before: &MembershipStatus| {
            MembershipStatus::of(&status, Mode::Quorum, before)
        };
        let first = report(samples::status("a", &["a", "b"]), &MembershipStatus::default());
        let promoted = report(samples::status("b", &["a", "b"]), &first);
        assert_eq!((count(&first), count(&promoted)), (Some(0), Some(0)));
        let switched = report(samples::quorum(&["a", "b"]), &promoted);
        assert_eq!(count(&switched), Some(1));
        assert_eq!(count(&report(samples::quorum(&["a", "b"]), &switched)), Some(1));
    }

    #[test]
    fn pods_are_labelled_as_leader_or_follower() {
        let pods = [
            pod("a", json!({})),
            pod(
                "b",
                json!({"pliantdb.dev/leads": "true", "pliantdb.dev/follows": "true"}),
            ),
            pod("stray", json!({})),
        ];
        let changes = |status: &ClusterStatus| -> Vec<(String, Value)> {
            let outdated = mislabelled(pods.iter(), status).into_iter();
            outdated
                .map(|(pod, changes)| (pod.name_any(), json!(changes)))
                .collect()
        };
        assert_eq!(
            changes(&samples::status("a", &["a", "b"])),
            [
                ("a".to_string(), json!({"pliantdb.dev/leads": "true"})),
                ("b".to_string(), json!({"pliantdb.dev/leads": null})),
            ]
        );
        let reversed = mislabelled(pods.iter().rev(), &samples::status("a", &["a", "b"]));
        assert_eq!(reversed[0].0.name_any(), "a", "the new leader comes first");
        let all = json!({"pliantdb.dev/leads": "true", "pliantdb.dev/follows": "true"});
        assert_eq!(
            changes(&samples::quorum(&["a", "b"])),
            [("a".to_string(), all.clone())]
        );
        assert_eq!(changes(&samples::status("a", &["a"])), [("a".to_string(), all)]);
    }
}
