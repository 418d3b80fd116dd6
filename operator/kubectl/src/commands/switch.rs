//! `kubectl pliant switch`: changes the replication mode.

use std::ops::ControlFlow;
use std::time::Duration;

use kube::ResourceExt;
use pliant_crds::{
    ConditionType, Mode, ModeStatus, OperationKind, PliantCluster, PliantClusterStatus, SwitchPhase,
};
use pliantdb_core::units::parse_positive_duration;
use serde_json::json;

use super::decision;
use crate::access::Access;
use crate::failure::Failure;
use crate::output::Output;
use crate::wait::{self, NOT_OBSERVED};

/// How long to wait for the operator to observe the new spec, without `--wait`.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const ABOUT_MODES: &str = "Clients can keep writing during a switch. Switching back to the previous mode aborts a switch in progress.";

/// The arguments of `switch`.
#[derive(Debug, clap::Args)]
pub(crate) struct SwitchArgs {
    /// The PliantCluster
    name: String,

    /// quorum: a majority of the voters acknowledges writes; one-leader: the leader alone does
    #[arg(hide_possible_values = true)]
    mode: ModeArg,

    /// Wait until the switch has finished
    #[arg(long)]
    wait: bool,

    /// Stop waiting after this time; the switch continues [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_positive_duration, requires = "wait")]
    timeout: Option<Duration>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum ModeArg {
    /// A majority of the voters acknowledges writes
    Quorum,
    /// The leader alone acknowledges writes
    OneLeader,
}

#[derive(Debug, PartialEq, Eq)]
enum SwitchState {
    /// The operator has not reconciled the new spec yet.
    NotObserved,
    /// The switch is pending or running, with an explanation.
    Pending(String),
    Reached,
}

/// Sets `spec.mode` and reports the progress of the switch.
pub(crate) async fn run(args: &SwitchArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let mode = match args.mode {
        ModeArg::Quorum => Mode::Quorum,
        ModeArg::OneLeader => Mode::OneLeader,
    };
    let spec = json!({ "mode": mode });
    let (changed, ()) = access.edit(&args.name, |_| Ok((spec.clone(), ()))).await?;
    let check = |cluster: &PliantCluster| {
        if cluster.spec.mode != Some(mode) {
            return Err(Failure::failed("spec.mode was changed again by another client"));
        }
        Ok(match switch_state(cluster, changed.metadata.generation) {
            SwitchState::NotObserved => ControlFlow::Continue(NOT_OBSERVED.to_owned()),
            SwitchState::Pending(detail) if args.wait => ControlFlow::Continue(detail),
            SwitchState::Pending(detail) => ControlFlow::Break(Some(detail)),
            SwitchState::Reached => ControlFlow::Break(None),
        })
    };
    let timeout = if args.wait {
        args.timeout
    } else {
        Some(OBSERVE_TIMEOUT)
    };
    match wait::until(access, &args.name, timeout, out, check).await? {
        None => out.result(
            &format!("the mode is {mode:?}"),
            &json!({"mode": mode, "reached": true}),
        ),
        Some(detail) => out.result(
            &format!("switching to {mode:?}: {detail}"),
            &json!({"mode": mode, "reached": false, "message": detail}),
        ),
    }
}

/// The state of the switch that `generation` of the spec requested.
fn switch_state(cluster: &PliantCluster, generation: Option<i64>) -> SwitchState {
    let is_current = |status: &&PliantClusterStatus| status.observed_generation >= generation;
    let Some(status) = cluster.status.as_ref().filter(is_current) else {
        return SwitchState::NotObserved;
    };
    let mut conditions = status.conditions.iter();
    let reached = conditions.find(|condition| condition.type_ == ConditionType::ModeReached.to_string());
    if reached.is_some_and(|reached| reached.status == "True") {
        return SwitchState::Reached;
    }
    let mut pending = status.pending_operations.iter();
    if let Some(operation) = pending.find(|operation| operation.kind == OperationKind::ModeSwitch) {
        return SwitchState::Pending(format!(
            "waiting for a maintenance window ({}); to start now, run: kubectl pliant approve {} {}",
            decision::describe_start(operation),
            cluster.name_any(),
            operation.name
        ));
    }
    let in_progress = status.mode.as_ref().and_then(describe_progress);
    let detail = in_progress.or_else(|| Some(reached?.message.clone()));
    SwitchState::Pending(detail.unwrap_or_else(|| "about to start".to_owned()))
}

/// Describes the mode switch or leader change in progress, if any.
pub(crate) fn describe_progress(mode: &ModeStatus) -> Option<String> {
    let completed = mode.progress.as_ref();
    let completed = completed.map(|progress| format!(", {progress} replication groups done"));
    let phase = match mode.phase? {
        SwitchPhase::Running => "in progress",
        SwitchPhase::Aborting => "aborted and rolling back",
    };
    Some(format!("{phase}{}", completed.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use serde_json::Value;

    fn state_of(status: Value) -> SwitchState {
        let cluster = samples::cluster(json!({"mode": "Quorum"}), status);
        switch_state(&cluster, cluster.metadata.generation)
    }

    fn reached(status: &str) -> Value {
        json!([{
            "type": "ModeReached", "status": status, "reason": "x", "message": "words",
            "lastTransitionTime": "2026-12-18T12:00:00Z",
        }])
    }

    #[test]
    fn mode_is_reached_only_for_latest_generation() {
        let state_at = |generation: i64, status| {
            state_of(json!({"observedGeneration": generation, "conditions": reached(status)}))
        };
        assert_eq!(state_at(3, "True"), SwitchState::NotObserved);
        assert_eq!(state_at(4, "True"), SwitchState::Reached);
        assert_eq!(state_at(4, "False"), SwitchState::Pending("words".to_owned()));
    }

    #[test]
    fn pending_switch_is_explained() {
        let mode =
            json!({"current": "OneLeader", "desired": "Quorum", "phase": "Running", "progress": "2/3"});
        let running = json!({"conditions": reached("False"), "mode": mode});
        let expected = "in progress, 2/3 replication groups done";
        assert_eq!(state_of(running), SwitchState::Pending(expected.to_owned()));

        let operation = json!({"name": "mode-7", "kind": "ModeSwitch", "reason": "x", "expectedSeconds": 60});
        let SwitchState::Pending(detail) = state_of(json!({"pendingOperations": [operation]})) else {
            panic!("the switch should be pending");
        };
        assert!(detail.ends_with("kubectl pliant approve shop mode-7"), "{detail}");
    }
}
