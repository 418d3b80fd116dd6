//! Giving up work that waits, or a change of the mode that is under way.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use pliant_crds::{Decision, Mode, OperationKind, PliantCluster, PliantClusterStatus, SwitchPhase};
use serde_json::json;

use crate::access::Access;
use crate::decide::{self, OperationArgs};
use crate::failure::Failure;
use crate::output::Output;

/// The first moment of the year 9999, the last that all can write.
const NEVER: Timestamp = Timestamp::constant(253_370_764_800, 0);

/// What is given up.
#[derive(Clone, Debug, PartialEq)]
enum Cancelled {
    /// A change of the mode: it is to be this one again.
    Mode(Mode),
    /// Other work, by its name. What asked for it stays.
    Work(String),
    /// A rebalancing plan, which also stops if it is running.
    Plan(String),
}

/// Sets the mode back to what it was, or lets other work not begin until it is approved.
///
/// # Errors
/// When there is nothing to give up, or it is not said what.
pub(crate) async fn run(args: &OperationArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let change = |cluster: &PliantCluster| {
        let cancelled = meant(cluster, args.operation.as_deref())?;
        let spec = match &cancelled {
            Cancelled::Mode(mode) => json!({ "mode": mode }),
            Cancelled::Work(operation) | Cancelled::Plan(operation) => {
                let decision = Decision {
                    operation: operation.clone(),
                    // Whoever does not know what is cancelled would take it for approved.
                    not_before: Some(Time(NEVER)),
                    cancelled: true,
                    in_window: false,
                };
                decide::decided(cluster, decision)
            }
        };
        Ok((spec, cancelled))
    };
    match access.edit(&args.name, change).await?.1 {
        Cancelled::Mode(mode) => {
            let text = format!("the mode is to be {mode:?} as before");
            out.result(&text, &json!({"done": "cancelled", "mode": mode}))
        }
        Cancelled::Work(operation) => {
            let text = format!("{operation} does not begin until it is approved");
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

/// What is to be given up.
fn meant(cluster: &PliantCluster, operation: Option<&str>) -> Result<Cancelled, Failure> {
    let (name, wanted) = (cluster.name_any(), cluster.spec.mode);
    let seen = |status: &&PliantClusterStatus| status.observed_generation >= cluster.metadata.generation;
    let status = cluster.status.as_ref().filter(seen).ok_or_else(|| {
        Failure::failed("the operator has not taken up the newest spec yet; try again in a moment")
    })?;
    let current = status.mode.as_ref().map_or(wanted, |mode| mode.current);
    let phase = status.mode.as_ref().and_then(|mode| mode.phase);
    match (operation, phase) {
        (None, _) if current != wanted => return Ok(Cancelled::Mode(current)),
        (None, Some(SwitchPhase::Aborting)) => {
            return Err(Failure::failed("it was given up already, and goes back"));
        }
        (None, Some(SwitchPhase::Running)) => {
            return Err(Failure::failed(format!(
                "{wanted:?} holds already, and what is under way completes it; for another mode: kubectl pliant switch \
                 {name} MODE"
            )));
        }
        _ => {}
    }
    let operation = decide::chosen(cluster, operation)?;
    Ok(match operation.kind {
        OperationKind::ModeSwitch => Cancelled::Mode(current),
        OperationKind::Rebalance => Cancelled::Plan(operation.name.clone()),
        _ => Cancelled::Work(operation.name.clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::cluster;
    use serde_json::Value;

    fn waiting(kind: &str) -> Value {
        json!([{"name": "it", "kind": kind, "reason": "x", "expectedSeconds": 60}])
    }

    fn message(cluster: &PliantCluster, operation: Option<&str>) -> String {
        meant(cluster, operation).expect_err("refused").message
    }

    #[test]
    fn a_switch_goes_back_whether_it_waits_or_runs() {
        let to_quorum = json!({"mode": "Quorum"});
        let mode = json!({"current": "OneLeader", "desired": "Quorum"});
        let waits = cluster(
            to_quorum.clone(),
            json!({"mode": mode, "pendingOperations": waiting("ModeSwitch")}),
        );
        let back = Cancelled::Mode(Mode::OneLeader);
        assert_eq!(meant(&waits, None).expect("a mode"), back);
        assert_eq!(meant(&waits, Some("it")).expect("a mode"), back);
        let mode = json!({"current": "OneLeader", "desired": "Quorum", "phase": "Running"});
        let runs = cluster(
            to_quorum.clone(),
            json!({"mode": mode, "pendingOperations": waiting("Upgrade")}),
        );
        assert_eq!(meant(&runs, None).expect("a mode"), back);
        let unseen = cluster(to_quorum, json!({"observedGeneration": 3, "mode": mode}));
        assert!(message(&unseen, None).contains("try again"));
    }

    #[test]
    fn what_goes_back_already_is_left_alone() {
        let mode = |phase| json!({"mode": {"current": "OneLeader", "desired": "OneLeader", "phase": phase}});
        assert!(message(&cluster(Value::Null, mode("Aborting")), None).contains("already"));
        assert!(
            message(&cluster(Value::Null, mode("Running")), None).contains("kubectl pliant switch shop MODE")
        );
    }

    #[test]
    fn other_work_is_given_up_by_its_name() {
        for kind in ["Upgrade", "CertificateRotation"] {
            let waits = cluster(Value::Null, json!({"pendingOperations": waiting(kind)}));
            assert_eq!(meant(&waits, None).expect("it"), Cancelled::Work("it".into()));
        }
    }
}
