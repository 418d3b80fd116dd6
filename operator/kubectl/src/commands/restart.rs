//! `kubectl pliant restart`: a rolling restart, requested by changing an annotation of the pod template.

use std::ops::ControlFlow;
use std::time::Duration;

use jiff::Timestamp;
use kube::ResourceExt;
use pliant_crds::{ConditionType, OperationKind, PliantCluster};
use pliantdb_core::units::parse_positive_duration;
use serde_json::json;

use crate::access::Access;
use crate::failure::Failure;
use crate::output::Output;
use crate::wait;
use crate::wait::NOT_OBSERVED;

/// The annotation that `kubectl rollout restart` sets on workloads.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

/// The text after the options in `--help`.
pub(crate) const ABOUT: &str = "The leader transfers leadership first, so clients keep working unless the cluster has only one \
    node. Like any change of spec.podTemplate, a restart also applies the pod changes of an operator upgrade, including \
    the default version if spec.version and spec.image are unset.";

/// The arguments of `restart`.
#[derive(Debug, clap::Args)]
pub(crate) struct RestartArgs {
    /// The PliantCluster
    name: String,

    /// Wait until every node has restarted
    #[arg(long)]
    wait: bool,

    /// Stop waiting after this time; the restart continues [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_positive_duration, requires = "wait")]
    timeout: Option<Duration>,
}

/// Requests a restart.
///
/// # Errors
/// If the cluster is paused, the request cannot be written, or `--wait` finds the restart blocked or times out.
pub(crate) async fn run(args: &RestartArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let (name, now) = (&args.name, Timestamp::now().to_string());
    let request = |cluster: &PliantCluster| {
        if cluster.spec.paused {
            Err(Failure::failed(format!(
                "{name} is paused, so nothing was requested; set spec.paused to false first"
            )))
        } else {
            Ok((json!({"podTemplate": {"annotations": {RESTARTED_AT: now}}}), ()))
        }
    };
    let (changed, ()) = access.edit(name, request).await?;
    let message = if args.wait {
        let check = |cluster: &PliantCluster| progress(cluster, changed.metadata.generation);
        wait::until(access, name, args.timeout, out, check).await?;
        format!("every node of {name} has restarted")
    } else {
        format!("requested a rolling restart; follow it with: kubectl pliant status {name} --watch")
    };
    out.result(&message, &json!({"restartedAt": now, "completed": args.wait}))
}

/// Breaks when the operator has rolled out `generation`; until then, says what it is doing.
fn progress(cluster: &PliantCluster, generation: Option<i64>) -> Result<ControlFlow<(), String>, Failure> {
    let status = cluster.status.as_ref();
    let status = status.filter(|status| status.observed_generation >= generation);
    let condition = |kind: ConditionType| {
        let mut conditions = status?.conditions.iter();
        conditions.find(|condition| condition.type_ == kind.to_string())
    };
    let Some(progressing) = condition(ConditionType::Progressing) else {
        return Ok(ControlFlow::Continue(NOT_OBSERVED.to_owned()));
    };
    let degraded = condition(ConditionType::Degraded).filter(|degraded| degraded.status == "True");
    let message = &degraded.unwrap_or(progressing).message;
    let mut pending = status.iter().flat_map(|status| &status.pending_operations);
    match progressing.reason.as_str() {
        // Only a mode switch is waiting.
        "WaitingForWindow" if pending.all(|operation| operation.kind != OperationKind::Upgrade) => {
            Ok(ControlFlow::Break(()))
        }
        // The operator reports a pending load balancer only when no rollout is left.
        "UpToDate" | "WaitingForLoadBalancer" => Ok(ControlFlow::Break(())),
        "Blocked" | "Paused" | "Hibernated" => Err(Failure::failed(format!(
            "the restart of {} is on hold, and continues when this is resolved: {message}",
            cluster.name_any()
        ))),
        _ => Ok(ControlFlow::Continue(message.clone())),
    }
}
