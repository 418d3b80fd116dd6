//! The text and JSON of `kubectl pliant rebalance`. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::{
    BlockedDatabase, ConditionType, Move, PliantCluster, PliantRebalance, PliantRebalanceStatus,
    RebalancePhase, RebalanceSummary,
};
use pliantdb_core::admin::display;
use serde::Serialize;

use crate::output::table;
use crate::times;

/// A cluster's planner and its latest plan.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct View {
    /// Absent in one-leader mode.
    planner: Option<RebalanceSummary>,
    pub(super) plan: Option<Plan>,
    /// Whether a change of the cluster is in progress, which may lead to a plan.
    #[serde(skip)]
    is_changing: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Plan {
    /// The name that approve, defer and cancel take.
    pub(super) name: String,
    #[serde(flatten)]
    pub(super) status: PliantRebalanceStatus,
}

impl View {
    pub(super) fn new(cluster: PliantCluster, latest: Option<PliantRebalance>) -> Self {
        let status = cluster.status.unwrap_or_default();
        let progressing = ConditionType::Progressing.to_string();
        let is_progressing = status
            .conditions
            .iter()
            .any(|it| it.type_ == progressing && it.status == "True");
        Self {
            is_changing: is_progressing || status.observed_generation < cluster.metadata.generation,
            planner: status.rebalance,
            plan: latest.map(|record| Plan {
                name: record.spec.operation(),
                status: record.status.unwrap_or_default(),
            }),
        }
    }

    /// Whether no plan is to be expected.
    pub(super) fn is_idle(&self) -> bool {
        let is_planning = self.planner.as_ref().is_some_and(|planner| {
            planner.state == "Waiting" || planner.plan.is_some() || planner.required_move_count > 0
        });
        !self.is_changing && !is_planning
    }

    /// The planner's message, if only blocked shards are left.
    pub(super) fn blocked(&self) -> Option<&str> {
        let planner = self.planner.as_ref()?;
        (planner.state == "Blocked").then_some(&planner.message)
    }

    /// Without `all_moves`, only the moves in flight and those with a problem are listed.
    pub(super) fn text(&self, all_moves: bool) -> String {
        let mut parts = Vec::new();
        if self.plan.as_ref().is_none_or(|plan| plan.status.phase.is_final()) {
            parts.push(match &self.planner {
                Some(planner) => format!("{:<10}{}: {}", "planner", planner.state, planner.message),
                None => "rebalancing is inactive: it requires Quorum mode".into(),
            });
        }
        if let Some(plan) = &self.plan {
            parts.extend([plan.summary(self.planner.as_ref()), plan.bars()]);
            let is_notable = |it: &&Move| {
                all_moves
                    || it.message.is_some()
                    || ["Copying", "Finishing", "Failed"].contains(&it.state.as_str())
            };
            let listed: Vec<_> = plan.status.moves.iter().filter(is_notable).collect();
            parts.push(moves(
                &listed,
                if all_moves { plan.status.moves_total } else { 0 },
            ));
        }
        if let Some(mut planner) = self.planner.clone() {
            planner.warnings.retain(|warning| {
                self.plan
                    .iter()
                    .all(|plan| !plan.status.warnings.contains(warning))
            });
            parts.extend(unplanned(&planner));
        }
        parts.retain(|part| !part.is_empty());
        parts.join("\n\n")
    }
}

impl Plan {
    fn summary(&self, planner: Option<&RebalanceSummary>) -> String {
        let status = &self.status;
        let [moved, total, rate, remaining] = [
            status.bytes_moved,
            status.bytes_total,
            status.bytes_per_second,
            status.remaining_seconds,
        ]
        .map(i64::unsigned_abs);
        let message = status.message.as_ref().map(|message| format!(": {message}"));
        let window = match (&status.not_before, &status.closes) {
            (Some(Time(opens)), Some(Time(closes))) => Some(format!(
                "{} to {}",
                times::format_local(*opens),
                times::format_local(*closes)
            )),
            (Some(Time(opens)), None) => Some(format!("from {}", times::format_local(*opens))),
            (None, _) => None,
        };
        let progress = match status.phase {
            RebalancePhase::Completed | RebalancePhase::Superseded | RebalancePhase::Failed => {
                status.progress.clone()
            }
            _ => display::progress(moved, total, rate, remaining),
        };
        let fields = [
            ("plan", Some(self.name.clone())),
            (
                "phase",
                Some(format!("{:?}{}", status.phase, message.unwrap_or_default())),
            ),
            ("reason", Some(status.reason.clone())),
            (
                "expected",
                status
                    .capacity
                    .as_ref()
                    .map(|capacity| display::capacity(&capacity.expected_gain, &capacity.limited_by)),
            ),
            ("window", window),
            (
                "windows",
                status.windows_needed.map(|count| format!("{count} needed")),
            ),
            (
                "moves",
                Some(format!("{} of {} done", status.moves_done, status.moves_total)),
            ),
            ("progress", Some(progress)),
            ("limits", planner.and_then(|planner| planner.limits.clone())),
        ];
        let lines = fields
            .into_iter()
            .chain(
                status
                    .warnings
                    .iter()
                    .map(|warning| ("warning", Some(warning.clone()))),
            )
            .filter_map(|(name, value)| Some(format!("{name:<10}{}", value?)));
        Vec::from_iter(lines).join("\n")
    }

    fn bars(&self) -> String {
        let nodes = self.status.nodes.iter();
        let nodes = nodes.map(|node| {
            (
                node.name.as_str(),
                node.bytes.unsigned_abs(),
                node.bytes_after.unsigned_abs(),
            )
        });
        display::node_bars(&Vec::from_iter(nodes)).trim_end().into()
    }
}

/// The warnings, and the tables of required moves and blocked databases, where there are any.
pub(crate) fn unplanned(planner: &RebalanceSummary) -> Vec<String> {
    let mut parts = Vec::from_iter(
        planner
            .warnings
            .iter()
            .map(|warning| format!("warning   {warning}")),
    );
    if !planner.required_moves.is_empty() {
        let listed = moves(
            &Vec::from_iter(&planner.required_moves),
            planner.required_move_count,
        );
        parts.push(format!(
            "Required moves (these do not wait for a window):\n{listed}"
        ));
    }
    if !planner.blocked.is_empty() {
        let row = |blocked: &BlockedDatabase| [blocked.database.clone(), blocked.message.clone()];
        let listed = table(["BLOCKED DATABASE", "WHY"], planner.blocked.iter().map(row));
        parts.push(listed + &omitted(planner.blocked.len(), planner.blocked_count));
    }
    parts
}

fn moves(listed: &[&Move], total: i64) -> String {
    if listed.is_empty() {
        return String::new();
    }
    let row = |planned: &&Move| {
        let state = match (&planned.message, planned.state.as_str()) {
            (Some(message), state) => format!("{state}: {message}"),
            (None, "Copying") => format!(
                "Copying, {} done",
                display::bytes(planned.bytes_moved.unsigned_abs())
            ),
            (None, state) => state.into(),
        };
        [
            display::shard(&planned.database, planned.slots.as_deref()),
            planned.kind.clone(),
            planned.from.clone().unwrap_or_default(),
            planned.to.clone().unwrap_or_default(),
            display::bytes(planned.bytes.unsigned_abs()),
            // A repack only borrows the reason of a split or merge.
            if planned.kind == "Repack" {
                String::new()
            } else {
                planned.reason.clone()
            },
            state,
        ]
    };
    let headings = ["DATABASE", "KIND", "FROM", "TO", "SIZE", "REASON", "STATE"];
    table(headings, listed.iter().map(row)) + &omitted(listed.len(), total)
}

fn omitted(listed: usize, total: i64) -> String {
    match usize::try_from(total).unwrap_or(0).saturating_sub(listed) {
        0 => String::new(),
        omitted => format!("\nand {omitted} more"),
    }
}
