//! `kubectl pliant cancel`: cancels a pending operation, a rebalance or a mode switch.

use kube::ResourceExt;
use pliant_crds::{Decision, Mode, OperationKind, PliantCluster, PliantClusterStatus, SwitchPhase};
use serde_json::json;

use super::decision::{self, OperationArgs};
use crate::access::Access;
use crate::failure::Failure;
use crate::output::Output;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Cancelled {
    /// A mode switch, which is reverted to this mode.
    Mode(Mode),
    /// Another pending operation, by name. The change that caused it stays in the spec.
    Operation(String),
    /// A rebalancing plan, which also stops if it is running.
    Plan(String),
}

/// Reverts `spec.mode`, or blocks another operation until it is approved.
pub(crate) async fn cancel(args: &OperationArgs, access: &Access) -> Result<Cancelled, Failure> {
    let change = |cluster: &PliantCluster| {
        let cancelled = resolve_target(cluster, args.operation.as_deref())?;
        let spec = match &cancelled {
            Cancelled::Mode(mode) => json!({ "mode": mode }),
            Cancelled::Operation(operation) | Cancelled::Plan(operation) => {
                let decision = Decision {
                    operation: operation.clone(),
                    not_before: None,
                    cancelled: true,
                    in_window: false,
                };
                decision::decision_patch(cluster, decision)
            }
        };
        Ok((spec, cancelled))
    };
    Ok(access.edit(&args.name, change).await?.1)
}

pub(crate) async fn run(args: &OperationArgs, access: &Access, out: Output) -> Result<(), Failure> {
    match cancel(args, access).await? {
        Cancelled::Mode(mode) => {
            let text = format!("cancelled the switch; spec.mode is {mode:?} again");
            out.result(&text, &json!({"done": "cancelled", "mode": mode}))
        }
        Cancelled::Operation(operation) => {
            let text = format!("{operation} is cancelled and will not start until it is approved");
            out.result(&text, &json!({"done": "cancelled", "operation": operation}))
        }
        Cancelled::Plan(operation) => {
            let text = format!(
                "{operation} is cancelled; finished moves stay, and kubectl pliant approve resumes it"
            );
            out.result(&text, &json!({"done": "cancelled", "operation": operation}))
        }
    }
}

fn resolve_target(cluster: &PliantCluster, operation: Option<&str>) -> Result<Cancelled, Failure> {
    let (name, desired) = (cluster.name_any(), cluster.spec.desired_mode());
    let is_current =
        |status: &&PliantClusterStatus| status.observed_generation >= cluster.metadata.generation;
    let status = cluster.status.as_ref().filter(is_current).ok_or_else(|| {
        Failure::failed("the operator has not reconciled the latest spec yet; try again shortly")
    })?;
    let current = status.mode.as_ref().map_or(desired, |mode| mode.current);
    let phase = status.mode.as_ref().and_then(|mode| mode.phase);
    match (operation, phase) {
        (None, _) if current != desired => return Ok(Cancelled::Mode(current)),
        (None, Some(SwitchPhase::Aborting)) => {
            return Err(Failure::failed(
                "the switch is already cancelled and is rolling back",
            ));
        }
        (None, Some(SwitchPhase::Running)) => {
            return Err(Failure::failed(format!(
                "the cluster is already in {desired:?} mode and the remaining steps cannot be cancelled; to \
                 change the mode, run: kubectl pliant switch {name} MODE"
            )));
        }
        _ => {}
    }
    let operation = decision::select_operation(cluster, operation)?;
    Ok(match operation.kind {
        OperationKind::ModeSwitch => Cancelled::Mode(current),
        OperationKind::Rebalance => Cancelled::Plan(operation.name.clone()),
        _ => Cancelled::Operation(operation.name.clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::cluster;
    use serde_json::Value;

    fn pending(kind: &str) -> Value {
        json!([{"name": "it", "kind": kind, "reason": "x", "expectedSeconds": 60}])
    }

    fn message(cluster: &PliantCluster, operation: Option<&str>) -> String {
        resolve_target(cluster, operation).expect_err("refused").message
    }

    #[test]
    fn pending_or_running_switch_is_reverted() {
        let to_quorum = json!({"mode": "Quorum"});
        let mode = json!({"current": "OneLeader", "desired": "Quorum"});
        let deferred = cluster(
            to_quorum.clone(),
            json!({"mode": mode, "pendingOperations": pending("ModeSwitch")}),
        );
        let back = Cancelled::Mode(Mode::OneLeader);
        assert_eq!(resolve_target(&deferred, None).expect("a mode"), back);
        assert_eq!(resolve_target(&deferred, Some("it")).expect("a mode"), back);
        let mode = json!({"current": "OneLeader", "desired": "Quorum", "phase": "Running"});
        let running = cluster(
            to_quorum.clone(),
            json!({"mode": mode, "pendingOperations": pending("Upgrade")}),
        );
        assert_eq!(resolve_target(&running, None).expect("a mode"), back);
        let stale = cluster(to_quorum, json!({"observedGeneration": 3, "mode": mode}));
        assert!(message(&stale, None).contains("try again"));
    }

    #[test]
    fn aborting_or_finishing_switch_cannot_be_cancelled() {
        let mode = |phase| json!({"mode": {"current": "OneLeader", "desired": "OneLeader", "phase": phase}});
        assert!(message(&cluster(Value::Null, mode("Aborting")), None).contains("already cancelled"));
        assert!(
            message(&cluster(Value::Null, mode("Running")), None).contains("kubectl pliant switch shop MODE")
        );
    }

    #[test]
    fn other_operations_are_cancelled_by_name() {
        for kind in ["Upgrade", "CertificateRotation"] {
            let deferred = cluster(Value::Null, json!({"pendingOperations": pending(kind)}));
            assert_eq!(
                resolve_target(&deferred, None).expect("it"),
                Cancelled::Operation("it".into())
            );
        }
    }
}
