//! The database cluster as its nodes know it, in the terms of the status. Pure.
//!
//! What is reported says the same as long as nothing happens: a number that grows with each write, or hovers around a step,
//! would be written again and again. So it is made from what was reported before.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliant_crds::{Member, MemberState, Mode, ModeStatus, PliantClusterStatus, Role, SwitchPhase};
use pliantdb_core::admin::{self, ClusterStatus, NodeState, NodeStatus};

use super::names::{FOLLOWS_LABEL, LEADS_LABEL};
use super::steering::{self, is_heard};
use crate::nodes::Standing;

/// The smallest lag that is told.
const SMALLEST_LAG: u64 = 1_000;

/// What a status says of the database cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reported {
    /// The number of the cluster.
    pub cluster: Option<String>,
    /// Who acknowledges writes.
    pub mode: Option<ModeStatus>,
    /// The node that does, with one leader.
    pub leader: Option<String>,
    /// The nodes.
    pub members: Vec<Member>,
}

impl Reported {
    /// What to report, from what the nodes say and what was reported before.
    pub fn next(nodes: &BTreeMap<String, Standing>, desired: Mode, before: &PliantClusterStatus) -> Self {
        let before = Self {
            cluster: before.cluster.clone(),
            mode: before.mode.clone(),
            leader: before.leader.clone(),
            members: before.members.clone(),
        };
        match steering::account(nodes) {
            Some(status) => Self::of(status, desired, &before),
            None => before.unheard(desired),
        }
    }

    /// What the nodes say, after what was reported before.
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

    /// The same when no node answers: who leads then, nobody can tell better.
    fn unheard(self, desired: Mode) -> Self {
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
            _ if !is_heard(node) => MemberState::Silent,
            _ if is_halted => MemberState::Halted,
            NodeState::Draining => MemberState::Leaving,
            NodeState::Active => MemberState::Active,
        },
        lag: steps(node.lag.unwrap_or_default(), lag_before.unwrap_or_default()),
        version: node.version.clone(),
        zone: node.attributes.get("zone").cloned(),
    }
}

/// A lag as its power of ten, and nothing below a thousand; or what was told before, down to half of that.
fn steps(lag: u64, before: i64) -> i64 {
    let step = |lag: u64| match lag {
        0..SMALLEST_LAG => 0,
        lag => 10_i64.saturating_pow(lag.ilog10()),
    };
    if step(lag.saturating_mul(2)) == before {
        return before;
    }
    step(lag)
}

/// The replicas that have stopped, in words.
pub fn halted(status: &ClusterStatus) -> Vec<String> {
    let nodes = status.nodes.iter();
    nodes
        .flat_map(|node| {
            node.halted.iter().map(|halted| {
                let what = halted
                    .database
                    .as_ref()
                    .map_or("what it knows of the cluster".into(), |name| {
                        format!("its replica of the database {name}")
                    });
                format!("{}: {what} has stopped: {}", node.name, halted.reason)
            })
        })
        .collect()
}

/// The labels by which Services find a pod, and the pods on which they are not as they should be. Without one leader, every
/// node does for both.
pub fn mislabelled<'a>(
    pods: impl Iterator<Item = &'a Pod>,
    status: &ClusterStatus,
) -> Vec<(&'a Pod, BTreeMap<&'static str, Option<&'static str>>)> {
    let is_alone = status.nodes.len() == 1;
    let wanted = |pod: &Pod| {
        let leads = status.leader.is_none() || status.leader == pod.metadata.name;
        let follows = status.leader.is_none() || !leads || is_alone;
        [(LEADS_LABEL, leads), (FOLLOWS_LABEL, follows)]
    };
    let is_member = |pod: &&Pod| status.nodes.iter().any(|node| node.name == pod.name_any());
    let wrong = pods.filter(is_member).map(|pod| {
        let differs = wanted(pod)
            .into_iter()
            .filter(|(label, holds)| pod.labels().contains_key(*label) != *holds);
        let changes = differs.map(|(label, holds)| (label, holds.then_some("true")));
        (pod, changes.collect::<BTreeMap<_, _>>())
    });
    let mut wrong: Vec<_> = wrong.filter(|(_, changes)| !changes.is_empty()).collect();
    // The new leader is labelled first, so that the leader Service is never without an endpoint.
    wrong.sort_by_key(|(_, changes)| changes.get(LEADS_LABEL) == Some(&None));
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::steering::samples;
    use serde_json::{Value, json};

    fn pod(name: &str, labels: Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": name, "labels": labels}})).expect("a Pod")
    }

    #[test]
    fn a_lag_is_told_in_steps_and_nothing_else_moves() {
        assert_eq!(
            [0, 999, 1_000, 9_999, 12_345].map(|lag| steps(lag, 0)),
            [0, 0, 1_000, 1_000, 10_000]
        );
        let mut status = samples::status("a", &["a", "b"]);
        let before = Reported::of(&status, Mode::OneLeader, &Reported::default());
        status.nodes[1].lag = Some(700);
        status.nodes[1].silent_seconds = Some(0.4);
        assert_eq!(Reported::of(&status, Mode::OneLeader, &before), before);
        status.nodes[1].silent_seconds = Some(40.0);
        let members = Reported::of(&status, Mode::OneLeader, &before).members;
        assert_eq!(members[1].state, MemberState::Silent);
    }

    #[test]
    fn a_lag_that_hovers_around_a_step_is_told_once() {
        let mut told = Vec::new();
        let mut before = 0;
        for lag in [900, 1_100, 950, 1_050, 600, 9_900, 10_100, 9_900, 4_000, 300] {
            before = steps(lag, before);
            told.push(before);
        }
        assert_eq!(
            told,
            [0, 1_000, 1_000, 1_000, 1_000, 1_000, 10_000, 10_000, 1_000, 0]
        );
    }

    #[test]
    fn changes_of_the_mode_are_counted_and_those_of_the_leader_are_not() {
        let count = |reported: &Reported| reported.mode.as_ref().map(|mode| mode.changes);
        let tell = |status: ClusterStatus, before: &Reported| Reported::of(&status, Mode::Quorum, before);
        let first = tell(samples::status("a", &["a", "b"]), &Reported::default());
        let promoted = tell(samples::status("b", &["a", "b"]), &first);
        assert_eq!((count(&first), count(&promoted)), (Some(0), Some(0)));
        let switched = tell(samples::quorum(&["a", "b"]), &promoted);
        assert_eq!(count(&switched), Some(1));
        assert_eq!(count(&tell(samples::quorum(&["a", "b"]), &switched)), Some(1));
    }

    #[test]
    fn services_find_the_leader_and_those_that_follow() {
        let pods = [
            pod("a", json!({})),
            pod(
                "b",
                json!({"pliantdb.dev/leads": "true", "pliantdb.dev/follows": "true"}),
            ),
            pod("stray", json!({})),
        ];
        let changes = |status: &ClusterStatus| -> Vec<(String, Value)> {
            let wrong = mislabelled(pods.iter(), status).into_iter();
            wrong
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
