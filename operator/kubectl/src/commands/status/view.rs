//! The text and JSON of `kubectl pliant status`. Pure.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::ResourceExt;
use pliant_crds::{
    ConditionType, Member, MemberState, ModeStatus, PastWindow, PendingOperation, PliantCluster,
    PromotionPhase, PromotionStatus, RebalanceSummary, RestoreStatus, Role, UpcomingWindow,
};
use serde::Serialize;

use crate::backups::{self, ScheduleView};
use crate::commands::{decision, rebalance, switch};
use crate::output::table;
use crate::{objects, times};

/// The conditions that are healthy when `True`. All others are healthy when `False`.
const POSITIVE: [ConditionType; 2] = [ConditionType::Ready, ConditionType::ModeReached];

#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StatusView {
    name: String,
    namespace: String,
    /// Whether the operator has reconciled the latest spec.
    observed: bool,
    paused: bool,
    mode: Option<ModeStatus>,
    leader: Option<String>,
    promotion: Option<PromotionStatus>,
    endpoint: Option<String>,
    nodes: Vec<Node>,
    /// Only the unhealthy conditions.
    conditions: Vec<Condition>,
    rebalance: Option<RebalanceSummary>,
    pending_operations: Vec<PendingOperation>,
    next_window: Option<UpcomingWindow>,
    last_window: Option<PastWindow>,
    restore: Option<RestoreStatus>,
    schedules: Vec<ScheduleView>,
}

/// A node's pod state combined with its membership state.
#[derive(Debug, PartialEq, Serialize)]
struct Node {
    name: String,
    ready: bool,
    role: Option<Role>,
    state: Option<MemberState>,
    lag: Option<i64>,
    version: Option<String>,
    zone: Option<String>,
}

impl Node {
    fn new(name: &str, pod: Option<&Pod>, member: Option<&Member>) -> Self {
        let version = member.and_then(|member| member.version.as_ref());
        let version = version.or_else(|| pod?.labels().get(objects::VERSION_LABEL));
        Self {
            name: name.to_owned(),
            ready: pod.is_some_and(objects::is_ready),
            role: member.map(|member| member.role),
            state: member.map(|member| member.state),
            lag: member.map(|member| member.lag),
            version: version.cloned(),
            zone: member.and_then(|member| member.zone.clone()),
        }
    }

    fn row(&self) -> [String; 7] {
        let lag = match (self.role, self.lag) {
            (Some(Role::Leader), _) | (_, None) => String::new(),
            (_, Some(0)) => "<1000".to_owned(),
            (_, Some(lag)) => format!("≥{lag}"),
        };
        [
            self.name.clone(),
            if self.ready { "yes" } else { "no" }.to_owned(),
            self.role.map(|role| format!("{role:?}")).unwrap_or_default(),
            self.state.map(|state| format!("{state:?}")).unwrap_or_default(),
            lag,
            self.version.clone().unwrap_or_default(),
            self.zone.clone().unwrap_or_default(),
        ]
    }
}

impl StatusView {
    pub(super) fn new(cluster: PliantCluster, pods: &[Pod], schedules: Vec<ScheduleView>) -> Self {
        let (name, namespace) = (cluster.name_any(), cluster.namespace().unwrap_or_default());
        let status = cluster.status.unwrap_or_default();
        let is_unhealthy = |condition: &Condition| {
            let is_positive = POSITIVE
                .iter()
                .any(|positive| positive.to_string() == condition.type_);
            condition.status != if is_positive { "True" } else { "False" }
        };
        let members = status.members.iter().map(|member| member.name.clone());
        let names: BTreeSet<_> = members.chain(pods.iter().map(ResourceExt::name_any)).collect();
        let nodes = names.iter().map(|name| {
            let pod = pods.iter().find(|pod| pod.name_any() == *name);
            Node::new(
                name,
                pod,
                status.members.iter().find(|member| member.name == *name),
            )
        });
        Self {
            name,
            namespace,
            observed: status.observed_generation >= cluster.metadata.generation,
            paused: cluster.spec.paused,
            mode: status.mode,
            leader: status.leader,
            promotion: status.promotion,
            endpoint: status.endpoint,
            nodes: nodes.collect(),
            conditions: status.conditions.into_iter().filter(is_unhealthy).collect(),
            rebalance: status.rebalance,
            pending_operations: status.pending_operations,
            next_window: status.next_window,
            last_window: status.last_window,
            restore: status.restore,
            schedules,
        }
    }

    pub(super) fn text(&self) -> String {
        let headings = ["NODE", "READY", "ROLE", "STATE", "LAG", "VERSION", "ZONE"];
        let mut parts = vec![self.summary(), table(headings, self.nodes.iter().map(Node::row))];
        if !self.conditions.is_empty() {
            let row = |condition: &Condition| {
                let Condition {
                    type_,
                    status,
                    reason,
                    message,
                    ..
                } = condition;
                [type_, status, reason, message].map(Clone::clone)
            };
            let headings = ["CONDITION", "STATUS", "REASON", "MESSAGE"];
            parts.push(table(headings, self.conditions.iter().map(row)));
        }
        if !self.pending_operations.is_empty() {
            let row = |operation: &PendingOperation| {
                let duration = SignedDuration::from_secs(operation.expected_seconds);
                [
                    operation.name.clone(),
                    decision::describe_start(operation),
                    format!("{duration:#}"),
                    operation.reason.clone(),
                ]
            };
            let headings = ["OPERATION", "EARLIEST START", "DURATION", "REASON"];
            parts.push(table(headings, self.pending_operations.iter().map(row)));
        }
        parts.extend(self.rebalance.iter().flat_map(rebalance::unplanned));
        parts.extend(backups::text(&self.schedules));
        parts.join("\n\n")
    }

    fn summary(&self) -> String {
        let led_by = self.leader.as_ref().map(|leader| format!(", led by {leader}"));
        let mode = self.mode.as_ref();
        let in_progress = mode.and_then(|mode| {
            let to = (mode.current != mode.desired).then(|| format!("to {:?}: ", mode.desired));
            Some(format!(
                "{}{}",
                to.unwrap_or_default(),
                switch::describe_progress(mode)?
            ))
        });
        let promotion = self.promotion.as_ref();
        let promotion = promotion.filter(|promotion| promotion.phase != PromotionPhase::Done);
        let restore = self.restore.as_ref().filter(|restore| restore.is_unfinished());
        let restore = restore.map(|restore| {
            restore
                .progress
                .clone()
                .unwrap_or_else(|| format!("{:?}", restore.phase))
        });
        let lines = [
            (
                "mode",
                mode.map(|mode| format!("{:?}{}", mode.current, led_by.unwrap_or_default())),
            ),
            ("in progress", in_progress),
            (
                "promotion",
                promotion.map(|promotion| format!("{:?}: {}", promotion.phase, promotion.message)),
            ),
            ("restore", restore),
            ("endpoint", self.endpoint.clone()),
            ("next window", self.next_window.as_ref().map(upcoming)),
            ("last window", self.last_window.as_ref().map(past)),
            (
                "paused",
                self.paused
                    .then(|| "reconciliation is suspended (spec.paused)".to_owned()),
            ),
            (
                "outdated",
                (!self.observed).then(|| "the operator has not reconciled the latest spec".to_owned()),
            ),
        ];
        let lines = lines
            .into_iter()
            .filter_map(|(name, text)| Some(format!("{name:<14}{}", text?)));
        Vec::from_iter(lines).join("\n")
    }
}

fn upcoming(window: &UpcomingWindow) -> String {
    let until = |closes: &Time| format!(" to {}", times::format_local(closes.0));
    let until = window.closes.as_ref().map(until).unwrap_or_default();
    format!(
        "{}{until} ({})",
        times::format_local(window.opens.0),
        window.windows.join(", ")
    )
}

fn past(window: &PastWindow) -> String {
    let listed = |what: &str, names: &[String]| match names {
        [] => String::new(),
        names => format!("; {what}: {}", names.join(", ")),
    };
    let (opened, closed): (Timestamp, Timestamp) = (window.opened.0, window.closed.0);
    format!(
        "{} to {}{}{}",
        times::format_local(opened),
        times::format_local(closed),
        listed("started", &window.done),
        listed("still pending", &window.left)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use serde_json::{Value, json};

    fn view(status: Value, pods: Value) -> StatusView {
        let cluster = samples::cluster(json!({"mode": "Quorum"}), status);
        StatusView::new(
            cluster,
            &serde_json::from_value::<Vec<_>>(pods).expect("pods"),
            Vec::new(),
        )
    }

    fn pod(name: &str, ready: &str) -> Value {
        json!({
            "metadata": {"name": name, "labels": {"app.kubernetes.io/version": "0.2.0"}},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        })
    }

    #[test]
    fn node_row_combines_pod_and_member() {
        let members = json!([
            {"name": "shop-0", "role": "Leader", "state": "Active", "version": "0.1.0", "zone": "a"},
            {"name": "shop-1", "role": "Replica", "state": "Silent", "lag": 10_000, "version": "0.1.0"},
        ]);
        let view = view(
            json!({ "members": members }),
            json!([pod("shop-0", "True"), pod("shop-2", "False")]),
        );
        let rows: Vec<_> = view.nodes.iter().map(|node| node.row().join("|")).collect();
        assert_eq!(
            rows,
            [
                "shop-0|yes|Leader|Active||0.1.0|a",
                "shop-1|no|Replica|Silent|≥10000|0.1.0|",
                "shop-2|no||||0.2.0|",
            ]
        );
    }

    #[test]
    fn only_unhealthy_conditions_are_shown() {
        let condition = |(type_, status): (&str, &str)| {
            json!({
                "type": type_, "status": status, "reason": "x", "message": "x",
                "lastTransitionTime": "2026-12-18T12:00:00Z",
            })
        };
        let conditions = [
            ("Ready", "False"),
            ("Progressing", "False"),
            ("Degraded", "True"),
            ("ModeReached", "True"),
            ("WindowTooShort", "Unknown"),
        ];
        let view = view(json!({"conditions": conditions.map(condition)}), json!([]));
        let types: Vec<_> = view
            .conditions
            .iter()
            .map(|condition| condition.type_.as_str())
            .collect();
        assert_eq!(types, ["Ready", "Degraded", "WindowTooShort"]);
    }

    #[test]
    fn summary_shows_switch_in_progress() {
        let mode =
            json!({"current": "OneLeader", "desired": "Quorum", "phase": "Running", "progress": "1/3"});
        let status = json!({"observedGeneration": 3, "mode": mode, "leader": "shop-0"});
        assert_eq!(
            view(status, json!([])).summary(),
            "mode          OneLeader, led by shop-0\n\
             in progress   to Quorum: in progress, 1/3 replication groups done\n\
             outdated      the operator has not reconciled the latest spec"
        );
    }
}
