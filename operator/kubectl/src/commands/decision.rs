//! `kubectl pliant approve` and `defer`: decisions about pending operations.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use pliant_crds::{Approval, ConditionType, Decision, OperationKind, PendingOperation, PliantCluster};
use serde_json::{Value, json};

use crate::access::Access;
use crate::failure::Failure;
use crate::output::Output;
use crate::times;

/// Selects a pending operation.
#[derive(Debug, clap::Args)]
pub(crate) struct OperationArgs {
    /// The PliantCluster
    pub(crate) name: String,

    /// The operation, as named by `kubectl pliant status` [default: the only pending operation]
    pub(crate) operation: Option<String>,
}

/// An operation to approve.
#[derive(Debug, clap::Args)]
pub(crate) struct ApproveArgs {
    #[command(flatten)]
    target: OperationArgs,

    /// Run it in the maintenance windows that allow it, instead of at once
    #[arg(long)]
    next_window: bool,
}

/// An operation to defer.
#[derive(Debug, clap::Args)]
pub(crate) struct DeferArgs {
    #[command(flatten)]
    target: OperationArgs,

    /// The earliest start, such as 2026-12-24T08:00 (local time); the operation runs in a maintenance window after that
    #[arg(long, value_name = "TIME", value_parser = times::parse_timestamp)]
    until: Timestamp,
}

pub(crate) async fn approve(args: &ApproveArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let (cluster, pending) = decide(&args.target, None, args.next_window, access).await?;
    let operation = pending.name;
    let has_windows = cluster
        .spec
        .maintenance
        .is_some_and(|maintenance| !maintenance.windows.is_empty());
    let text = if args.next_window && has_windows {
        format!("{operation} is approved for the next window that allows it")
    } else {
        format!("{operation} is approved and starts immediately")
    };
    out.result(&text, &json!({"done": "approved", "operation": operation}))
}

pub(crate) async fn defer(args: &DeferArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let until = args.until;
    let (cluster, pending) = decide(&args.target, Some(until), false, access).await?;
    let operation = pending.name;
    let mut text = format!("{operation} will not start before {}", times::format_local(until));
    let is_manual = cluster
        .spec
        .rebalance
        .is_some_and(|spec| spec.approval == Approval::Manual);
    if is_manual
        && matches!(
            pending.kind,
            OperationKind::Rebalance | OperationKind::AddNodes | OperationKind::RemoveNodes
        )
    {
        text += ", and still needs approval";
    }
    out.result(
        &text,
        &json!({"done": "deferred", "operation": operation, "until": until}),
    )
}

/// Writes a decision, and returns the cluster and the operation that it is about.
pub(crate) async fn decide(
    args: &OperationArgs,
    not_before: Option<Timestamp>,
    in_window: bool,
    access: &Access,
) -> Result<(PliantCluster, PendingOperation), Failure> {
    if let Some(past) = not_before.filter(|until| *until <= Timestamp::now()) {
        return Err(Failure::usage(format!(
            "--until is {}, which is in the past",
            times::format_local(past)
        )));
    }
    let change = |cluster: &PliantCluster| {
        let operation = select_operation(cluster, args.operation.as_deref())?.clone();
        let decision = Decision {
            operation: operation.name.clone(),
            not_before: not_before.map(Time),
            cancelled: false,
            in_window,
        };
        Ok((decision_patch(cluster, decision), operation))
    };
    access.edit(&args.name, change).await
}

/// The spec patch that records a decision.
pub(crate) fn decision_patch(cluster: &PliantCluster, decision: Decision) -> Value {
    json!({"maintenance": {"decisions": merge_decision(cluster, decision)}})
}

pub(crate) fn pending_operations(cluster: &PliantCluster) -> &[PendingOperation] {
    let status = cluster.status.as_ref();
    status.map_or(&[], |status| &status.pending_operations)
}

/// Describes when an operation may start.
pub(crate) fn describe_start(operation: &PendingOperation) -> String {
    match (&operation.message, &operation.next_window) {
        _ if operation.cancelled => "cancelled; needs approval".to_owned(),
        (Some(message), _) => message.clone(),
        (None, Some(Time(at))) => times::format_local(*at),
        (None, None) => "never: no window is long enough".to_owned(),
    }
}

/// Selects the named operation or, without a name, the only pending one.
pub(crate) fn select_operation<'a>(
    cluster: &'a PliantCluster,
    name: Option<&str>,
) -> Result<&'a PendingOperation, Failure> {
    let pending = pending_operations(cluster);
    // The last part of a name identifies the cluster, which the command names already.
    let is_match = |operation: &&PendingOperation| {
        let short = operation.name.rsplit_once('-').map(|(short, _)| short);
        name.is_none_or(|name| operation.name == name || short == Some(name))
    };
    let mut candidates = pending.iter().filter(is_match);
    if let (Some(operation), None) = (candidates.next(), candidates.next()) {
        return Ok(operation);
    }
    let names: Vec<_> = pending.iter().map(|operation| operation.name.as_str()).collect();
    let names = names.join(", ");
    Err(Failure::usage(match name {
        _ if pending.is_empty() => {
            format!("{} has no pending operations", cluster.name_any())
        }
        Some(name) => format!("\"{name}\" is not a pending operation; choose one of: {names}"),
        None => format!("several operations are pending; specify one of: {names}"),
    }))
}

/// Adds a decision, replacing any earlier one for the same operation. Decisions for operations that are no longer
/// pending are pruned, unless they hold removals, or a change is in progress that may depend on one.
fn merge_decision(cluster: &PliantCluster, decision: Decision) -> Vec<Decision> {
    let is_pending = |existing: &Decision| {
        let mut pending = pending_operations(cluster).iter();
        pending.any(|operation| applies_to(existing, &operation.name))
    };
    let existing = cluster
        .spec
        .maintenance
        .iter()
        .flat_map(|maintenance| &maintenance.decisions);
    let others = existing.filter(|existing| !applies_to(existing, &decision.operation));
    let mut decisions: Vec<_> = others
        .filter(|existing| {
            is_busy(cluster) || is_pending(existing) || applies_to(existing, OperationKind::REMOVAL_PREFIX)
        })
        .cloned()
        .collect();
    decisions.push(decision);
    decisions
}

/// Whether the operator applies a decision to the operation with this published name. An approval needs the exact name. A
/// cancellation or deferral holds with any suffix, or none.
fn applies_to(decision: &Decision, published: &str) -> bool {
    let is_hash = |hash: &str| hash.len() == 6 && hash.bytes().all(|digit| digit.is_ascii_hexdigit());
    let short = match published.rsplit_once('-') {
        _ if published.starts_with(OperationKind::REMOVAL_PREFIX) => OperationKind::REMOVAL_PREFIX,
        Some((short, hash)) if is_hash(hash) => short,
        _ => published,
    };
    decision.operation == published || decision.holds(short)
}

/// Whether a mode switch or another change is in progress.
fn is_busy(cluster: &PliantCluster) -> bool {
    let progressing = ConditionType::Progressing.to_string();
    cluster.status.as_ref().is_some_and(|status| {
        let mut conditions = status.conditions.iter();
        let switches = status.mode.as_ref().is_some_and(|mode| mode.phase.is_some());
        switches || conditions.any(|condition| condition.type_ == progressing && condition.status == "True")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    /// A cluster with these decisions and pending operations.
    fn cluster(decisions: &[&str], pending: &[&str], mode: Value) -> PliantCluster {
        let decisions: Vec<_> = decisions
            .iter()
            .map(|name| json!({ "operation": name }))
            .collect();
        let operation =
            |name: &&str| json!({"name": name, "kind": "Upgrade", "reason": "x", "expectedSeconds": 60});
        let pending: Vec<_> = pending.iter().map(operation).collect();
        samples::cluster(
            json!({"maintenance": {"decisions": decisions}}),
            json!({"pendingOperations": pending, "mode": mode}),
        )
    }

    fn merged_names(cluster: &PliantCluster, about: &str) -> Vec<String> {
        let decision = Decision {
            operation: about.to_owned(),
            not_before: Some(Time(Timestamp::UNIX_EPOCH)),
            cancelled: false,
            in_window: false,
        };
        let decisions = merge_decision(cluster, decision);
        assert!(
            decisions.last().is_some_and(|last| last.not_before.is_some()),
            "the new one"
        );
        decisions.into_iter().map(|decision| decision.operation).collect()
    }

    #[test]
    fn selects_operation_or_lists_pending_ones() {
        let chosen = |pending: &[&str], name| {
            let cluster = cluster(&[], pending, Value::Null);
            let chosen = select_operation(&cluster, name).map(|operation| operation.name.clone());
            chosen.map_err(|failure| failure.message)
        };
        assert_eq!(chosen(&["a"], None), Ok("a".to_owned()));
        assert_eq!(chosen(&["a", "b"], Some("b")), Ok("b".to_owned()));
        assert_eq!(
            chosen(&["a-1-c0ffee", "a-10-c0ffee"], Some("a-1")),
            Ok("a-1-c0ffee".to_owned())
        );
        for (pending, name, part) in [
            (&["a", "b"][..], None, "specify one of: a, b"),
            (
                &["a", "b"],
                Some("c"),
                "\"c\" is not a pending operation; choose one of: a, b",
            ),
            (&[], Some("c"), "shop has no pending operations"),
        ] {
            let message = chosen(pending, name).expect_err(part);
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn hold_on_a_removal_ends_only_with_a_decision_about_a_removal() {
        let held = "remove-nodes-3-9-c0ffee";
        let cluster = samples::cluster(
            json!({"maintenance": {"decisions": [{"operation": held, "cancelled": true}]}}),
            json!({}),
        );
        assert_eq!(merged_names(&cluster, "a"), [held, "a"]);
        let other = "remove-nodes-6-9-c0ffee";
        assert_eq!(merged_names(&cluster, other), [other]);
    }

    #[test]
    fn decision_replaces_earlier_one_and_prunes_finished_ones() {
        let idle = cluster(&["over", "b", "a"], &["a", "b"], Value::Null);
        assert_eq!(merged_names(&idle, "a"), ["b", "a"]);
        let mode = json!({"current": "OneLeader", "desired": "Quorum", "phase": "Running"});
        let busy = cluster(&["by-this", "a"], &["a"], mode);
        assert_eq!(
            merged_names(&busy, "a"),
            ["by-this", "a"],
            "the running operation may need it"
        );
    }

    #[test]
    fn holds_without_the_current_suffix_are_not_pruned() {
        let pending = ["a-1-c0ffee", "b-1-c0ffee", "c-1-c0ffee"];
        let mut cluster = cluster(&[], &pending, Value::Null);
        let decisions = json!({"decisions": [
            {"operation": "a-1", "cancelled": true},
            {"operation": "a-10", "cancelled": true},
            {"operation": "b-1"},
            {"operation": "b-1-0ddba1", "notBefore": "2030-01-01T00:00:00Z", "inWindow": true},
            {"operation": "c-1", "cancelled": true},
        ]});
        cluster.spec.maintenance = serde_json::from_value(decisions).expect("maintenance");
        assert_eq!(
            merged_names(&cluster, "c-1-c0ffee"),
            ["a-1", "b-1-0ddba1", "c-1-c0ffee"]
        );
    }
}
