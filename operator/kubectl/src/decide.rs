//! Decisions about single pieces of work that wait for a maintenance window.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use pliant_crds::{Approval, ConditionType, Decision, OperationKind, PendingOperation, PliantCluster};
use serde_json::{Value, json};

use crate::access::Access;
use crate::failure::Failure;
use crate::moment;
use crate::output::Output;

/// Work that waits.
#[derive(Debug, clap::Args)]
pub(crate) struct OperationArgs {
    /// The PliantCluster
    pub(crate) name: String,

    /// The work, by the name that `kubectl pliant status` shows [default: what waits, if it is one thing only]
    pub(crate) operation: Option<String>,
}

/// An operation to approve.
#[derive(Debug, clap::Args)]
pub(crate) struct ApproveArgs {
    #[command(flatten)]
    what: OperationArgs,

    /// Run it in the maintenance windows that allow it, instead of at once
    #[arg(long)]
    next_window: bool,
}

/// Work that is to wait longer.
#[derive(Debug, clap::Args)]
pub(crate) struct DeferArgs {
    #[command(flatten)]
    what: OperationArgs,

    /// Until then, as in 2026-12-24T08:00 by the clock of this machine; after that, a maintenance window may begin it
    #[arg(long, value_name = "TIME", value_parser = moment::moment)]
    until: Timestamp,
}

/// Approves an operation.
///
/// # Errors
/// Why it cannot.
pub(crate) async fn approve(args: &ApproveArgs, access: &Access, out: Output) -> Result<(), Failure> {
    // An operator that predates `inWindow` would take a decision without `notBefore` for "at once".
    let not_before = args.next_window.then(Timestamp::now);
    let (cluster, pending) = decide(&args.what, not_before, args.next_window, access).await?;
    let operation = pending.name;
    let has_windows = cluster
        .spec
        .maintenance
        .is_some_and(|maintenance| !maintenance.windows.is_empty());
    let text = match args.next_window && has_windows {
        true => format!("{operation} is approved for the next window that allows it"),
        false => format!("{operation} begins at once"),
    };
    out.result(&text, &json!({"done": "approved", "operation": operation}))
}

/// Lets work wait longer.
///
/// # Errors
/// Why it cannot.
pub(crate) async fn defer(args: &DeferArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let until = args.until;
    if until <= Timestamp::now() {
        return Err(Failure::usage(format!(
            "--until is {}, which is past",
            moment::here(until)
        )));
    }
    let (cluster, pending) = decide(&args.what, Some(until), false, access).await?;
    let operation = pending.name;
    let mut text = format!("{operation} does not begin before {}", moment::here(until));
    let is_manual = cluster
        .spec
        .rebalance
        .is_some_and(|spec| spec.approval == Approval::Manual);
    if pending.kind == OperationKind::Rebalance && is_manual {
        text += ", and still needs approval";
    }
    out.result(
        &text,
        &json!({"done": "deferred", "operation": operation, "until": until}),
    )
}

/// Writes a decision, and returns the cluster and the operation that it is about.
async fn decide(
    args: &OperationArgs,
    not_before: Option<Timestamp>,
    in_window: bool,
    access: &Access,
) -> Result<(PliantCluster, PendingOperation), Failure> {
    let change = |cluster: &PliantCluster| {
        let operation = chosen(cluster, args.operation.as_deref())?.clone();
        let decision = Decision {
            operation: operation.name.clone(),
            not_before: not_before.map(Time),
            cancelled: false,
            in_window,
        };
        Ok((decided(cluster, decision), operation))
    };
    access.edit(&args.name, change).await
}

/// The change of the spec that makes a decision.
pub(crate) fn decided(cluster: &PliantCluster, decision: Decision) -> Value {
    json!({"maintenance": {"decisions": with(cluster, decision)}})
}

/// The work that waits.
pub(crate) fn waiting(cluster: &PliantCluster) -> &[PendingOperation] {
    let status = cluster.status.as_ref();
    status.map_or(&[], |status| &status.pending_operations)
}

/// When work may begin, in words.
pub(crate) fn beginning(operation: &PendingOperation) -> String {
    match (&operation.message, &operation.next_window) {
        _ if operation.cancelled => "not before it is approved: it was cancelled".to_owned(),
        (Some(message), _) => message.clone(),
        (None, Some(Time(at))) => moment::here(*at),
        (None, None) => "never: no window can hold it".to_owned(),
    }
}

/// The work that is meant: that of a name, or the only one that waits.
pub(crate) fn chosen<'a>(
    cluster: &'a PliantCluster,
    name: Option<&str>,
) -> Result<&'a PendingOperation, Failure> {
    let waiting = waiting(cluster);
    let is_meant = |operation: &&PendingOperation| name.is_none_or(|name| operation.name == name);
    let mut meant = waiting.iter().filter(is_meant);
    if let (Some(operation), None) = (meant.next(), meant.next()) {
        return Ok(operation);
    }
    let names: Vec<_> = waiting.iter().map(|operation| operation.name.as_str()).collect();
    let names = names.join(", ");
    Err(Failure::usage(match name {
        _ if waiting.is_empty() => {
            format!("nothing of {} waits for a maintenance window", cluster.name_any())
        }
        Some(name) => format!("\"{name}\" does not wait; what does: {names}"),
        None => format!("several things wait, say which: {names}"),
    }))
}

/// The decisions with one more, which takes the place of an earlier one about the same work. Those about work that is over
/// go; while something is under way, it may be by one of them.
fn with(cluster: &PliantCluster, decision: Decision) -> Vec<Decision> {
    let is_waiting = |made: &Decision| {
        let mut waiting = waiting(cluster).iter();
        waiting.any(|operation| operation.name == made.operation)
    };
    let made = cluster
        .spec
        .maintenance
        .iter()
        .flat_map(|maintenance| &maintenance.decisions);
    let others = made.filter(|made| made.operation != decision.operation);
    let mut decisions: Vec<_> = others
        .filter(|made| is_busy(cluster) || is_waiting(made))
        .cloned()
        .collect();
    decisions.push(decision);
    decisions
}

/// Whether something of a cluster is being changed.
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

    /// With these decisions, and work of these names that waits.
    fn cluster(decisions: &[&str], waiting: &[&str], mode: Value) -> PliantCluster {
        let decisions: Vec<_> = decisions
            .iter()
            .map(|name| json!({ "operation": name }))
            .collect();
        let operation =
            |name: &&str| json!({"name": name, "kind": "Upgrade", "reason": "x", "expectedSeconds": 60});
        let waiting: Vec<_> = waiting.iter().map(operation).collect();
        samples::cluster(
            json!({"maintenance": {"decisions": decisions}}),
            json!({"pendingOperations": waiting, "mode": mode}),
        )
    }

    fn decided_with(cluster: &PliantCluster, about: &str) -> Vec<String> {
        let decision = Decision {
            operation: about.to_owned(),
            not_before: Some(Time(Timestamp::UNIX_EPOCH)),
            cancelled: false,
            in_window: false,
        };
        let decisions = with(cluster, decision);
        assert!(
            decisions.last().is_some_and(|last| last.not_before.is_some()),
            "the new one"
        );
        decisions.into_iter().map(|decision| decision.operation).collect()
    }

    #[test]
    fn the_work_that_is_meant_is_found_or_what_waits_is_named() {
        let chosen = |waiting: &[&str], name| {
            let cluster = cluster(&[], waiting, Value::Null);
            let chosen = chosen(&cluster, name).map(|operation| operation.name.clone());
            chosen.map_err(|failure| failure.message)
        };
        assert_eq!(chosen(&["a"], None), Ok("a".to_owned()));
        assert_eq!(chosen(&["a", "b"], Some("b")), Ok("b".to_owned()));
        for (waiting, name, part) in [
            (&["a", "b"][..], None, "say which: a, b"),
            (&["a", "b"], Some("c"), "\"c\" does not wait; what does: a, b"),
            (&[], Some("c"), "nothing of shop waits"),
        ] {
            let message = chosen(waiting, name).expect_err(part);
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn a_decision_takes_the_place_of_the_one_before_and_of_those_about_work_that_is_over() {
        let at_rest = cluster(&["over", "b", "a"], &["a", "b"], Value::Null);
        assert_eq!(decided_with(&at_rest, "a"), ["b", "a"]);
        let mode = json!({"current": "OneLeader", "desired": "Quorum", "phase": "Running"});
        let busy = cluster(&["by-this", "a"], &["a"], mode);
        assert_eq!(
            decided_with(&busy, "a"),
            ["by-this", "a"],
            "what is under way may need it"
        );
    }
}
