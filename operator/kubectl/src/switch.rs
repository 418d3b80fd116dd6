//! Who acknowledges writes: one leader, or a quorum.

use std::ops::ControlFlow;
use std::time::Duration;

use kube::ResourceExt;
use pliant_crds::{
    ConditionType, Mode, ModeStatus, OperationKind, PliantCluster, PliantClusterStatus, SwitchPhase,
};
use serde_json::json;

use crate::access::Access;
use crate::failure::Failure;
use crate::output::Output;
use crate::waiting::UNSEEN;
use crate::{decide, moment, waiting};

/// How long the operator is waited for to take up what it is asked for.
const TAKING_UP: Duration = Duration::from_secs(10);

/// What `--help` says more.
pub(crate) const ABOUT_MODES: &str =
    "Clients go on writing meanwhile. The mode of before gives up a switch that is under way.";

/// A mode to switch to.
#[derive(Debug, clap::Args)]
pub(crate) struct SwitchArgs {
    /// The PliantCluster
    name: String,

    /// quorum: a majority of the nodes that vote acknowledges writes; one-leader: one node does
    #[arg(hide_possible_values = true)]
    mode: Wanted,

    /// Wait until it is reached
    #[arg(long)]
    wait: bool,

    /// Wait no longer than this; it goes on all the same [default: as long as it takes]
    #[arg(long, value_name = "DURATION", value_parser = moment::length, requires = "wait")]
    timeout: Option<Duration>,
}

/// A mode, as an argument.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Wanted {
    /// A majority of the nodes that vote acknowledges
    Quorum,
    /// One node acknowledges
    OneLeader,
}

/// What has come of a mode that was asked for.
#[derive(Debug, PartialEq, Eq)]
enum Outlook {
    /// The operator does not know of it yet.
    Unseen,
    /// It is not reached, and why.
    Ahead(String),
    /// The cluster is in it.
    Reached,
}

/// Sets the mode that a cluster is to be in.
///
/// # Errors
/// Why it cannot be, or is not reached.
pub(crate) async fn run(args: &SwitchArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let mode = match args.mode {
        Wanted::Quorum => Mode::Quorum,
        Wanted::OneLeader => Mode::OneLeader,
    };
    let spec = json!({ "mode": mode });
    let (changed, ()) = access.edit(&args.name, |_| Ok((spec.clone(), ()))).await?;
    let look = |cluster: &PliantCluster| {
        if cluster.spec.mode != mode {
            return Err(Failure::failed(
                "somebody has asked for another mode meanwhile, in spec.mode",
            ));
        }
        Ok(match outlook(cluster, changed.metadata.generation) {
            Outlook::Unseen => ControlFlow::Continue(UNSEEN.to_owned()),
            Outlook::Ahead(why) if args.wait => ControlFlow::Continue(why),
            Outlook::Ahead(why) => ControlFlow::Break(Some(why)),
            Outlook::Reached => ControlFlow::Break(None),
        })
    };
    let timeout = if args.wait { args.timeout } else { Some(TAKING_UP) };
    match waiting::until(access, &args.name, timeout, out, look).await? {
        None => out.result(
            &format!("the mode is {mode:?}"),
            &json!({"mode": mode, "reached": true}),
        ),
        Some(why) => out.result(
            &format!("the mode is to be {mode:?}: {why}"),
            &json!({"mode": mode, "reached": false, "message": why}),
        ),
    }
}

/// What has come of the mode in the spec of a generation.
fn outlook(cluster: &PliantCluster, generation: Option<i64>) -> Outlook {
    let seen = |status: &&PliantClusterStatus| status.observed_generation >= generation;
    let Some(status) = cluster.status.as_ref().filter(seen) else {
        return Outlook::Unseen;
    };
    let mut conditions = status.conditions.iter();
    let reached = conditions.find(|condition| condition.type_ == ConditionType::ModeReached.to_string());
    if reached.is_some_and(|reached| reached.status == "True") {
        return Outlook::Reached;
    }
    let mut waiting = status.pending_operations.iter();
    if let Some(operation) = waiting.find(|operation| operation.kind == OperationKind::ModeSwitch) {
        return Outlook::Ahead(format!(
            "it waits for a maintenance window ({}); to begin at once: kubectl pliant approve {} {}",
            decide::beginning(operation),
            cluster.name_any(),
            operation.name
        ));
    }
    let under_way = status.mode.as_ref().and_then(under_way);
    let why = under_way.or_else(|| Some(reached?.message.clone()));
    Outlook::Ahead(why.unwrap_or_else(|| "it is about to begin".to_owned()))
}

/// How the change of mode or leader is that is under way.
pub(crate) fn under_way(mode: &ModeStatus) -> Option<String> {
    let so_far = mode.progress.as_ref();
    let so_far = so_far.map(|progress| format!(", {progress} databases are where they are to be"));
    let phase = match mode.phase? {
        SwitchPhase::Running => "it goes on",
        SwitchPhase::Aborting => "it was given up and goes back",
    };
    Some(format!("{phase}{}", so_far.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use serde_json::Value;

    fn outlook_of(status: Value) -> Outlook {
        let cluster = samples::cluster(json!({"mode": "Quorum"}), status);
        outlook(&cluster, cluster.metadata.generation)
    }

    fn reached(status: &str) -> Value {
        json!([{
            "type": "ModeReached", "status": status, "reason": "x", "message": "words",
            "lastTransitionTime": "2026-12-18T12:00:00Z",
        }])
    }

    #[test]
    fn a_mode_is_reached_when_that_is_said_of_the_newest_spec() {
        let said = |generation: i64, status| {
            outlook_of(json!({"observedGeneration": generation, "conditions": reached(status)}))
        };
        assert_eq!(said(3, "True"), Outlook::Unseen);
        assert_eq!(said(4, "True"), Outlook::Reached);
        assert_eq!(said(4, "False"), Outlook::Ahead("words".to_owned()));
    }

    #[test]
    fn it_is_said_what_is_waited_for() {
        let mode =
            json!({"current": "OneLeader", "desired": "Quorum", "phase": "Running", "progress": "2/3"});
        let running = json!({"conditions": reached("False"), "mode": mode});
        let expected = "it goes on, 2/3 databases are where they are to be";
        assert_eq!(outlook_of(running), Outlook::Ahead(expected.to_owned()));

        let operation = json!({"name": "mode-7", "kind": "ModeSwitch", "reason": "x", "expectedSeconds": 60});
        let Outlook::Ahead(why) = outlook_of(json!({"pendingOperations": [operation]})) else {
            panic!("it waits");
        };
        assert!(why.ends_with("kubectl pliant approve shop mode-7"), "{why}");
    }
}
