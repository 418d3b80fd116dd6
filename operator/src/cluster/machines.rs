//! Which nodes' processes may still be running. That a pod is gone proves it only where the machine is known to be: who
//! deletes a pod by force takes it off Kubernetes' books, and its process may go on where nobody reaches it.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Api;
use pliant_crds::{ForceMode, PliantClusterStatus};
use pliantdb_core::admin::NodeStatus;

use super::context::Context;
use super::error::{Error, is_refusal};
use super::fetch::{Observed, Placed};
use super::names::MACHINE_ATTRIBUTE;
use super::steering;
use super::validate::ValidCluster;
use crate::nodes::Standing;

/// A machine with this taint is off, as its owner says.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// For how long a machine must have been ready until all processes have ended there whose pods are gone.
const CLEARED_AFTER: SignedDuration = SignedDuration::from_mins(1);

/// The members whose processes may still be running, as far as Kubernetes knows. Nobody, unless the owner asks for a
/// promotion that rests on it.
///
/// # Errors
/// When the API server does not say how a machine is.
pub async fn running(
    context: &Context,
    wanted: &ValidCluster,
    before: &PliantClusterStatus,
    observed: &Observed,
) -> Result<BTreeSet<String>, Error> {
    let mut running = BTreeSet::new();
    let asked = wanted.promotion.as_ref();
    let needs_proof = asked.is_some_and(|asked| {
        let ended = before
            .promotion
            .as_ref()
            .filter(|before| steering::has_ended(before));
        asked.force == Some(ForceMode::OldLeaderIsGone)
            && ended.is_none_or(|ended| ended.request != asked.request)
    });
    let Some(status) = steering::account(&observed.nodes).filter(|_| needs_proof) else {
        return Ok(running);
    };
    let machines: Api<Node> = Api::all(context.client.clone());
    for node in &status.nodes {
        let may_run = match last_known(node, &observed.placed, &observed.nodes) {
            Known::Runs(may_run) => may_run,
            Known::Nowhere => true,
            Known::WasOn(machine) => {
                match machines.get_opt(machine).await {
                    Ok(found) => !found.is_none_or(|found| has_cleared(&found, Timestamp::now())),
                    // An operator that has rights in one namespace only knows of no machines.
                    Err(error) if is_refusal(&error) => true,
                    Err(error) => return Err(Error::api(format!("read the Node {machine}"))(error)),
                }
            }
        };
        if may_run {
            running.insert(node.name.clone());
        }
    }
    Ok(running)
}

/// What is known of the process that a member was.
#[derive(Debug, PartialEq)]
enum Known<'n> {
    /// Whether it may be running.
    Runs(bool),
    /// Its pod is gone, or is another somewhere else; it was on this machine.
    WasOn(&'n str),
    /// Its pod is gone, and nobody knows where it was.
    Nowhere,
}

fn last_known<'n>(
    node: &'n NodeStatus,
    placed: &BTreeMap<String, Placed>,
    nodes: &BTreeMap<String, Standing>,
) -> Known<'n> {
    let pod = placed.get(&node.name);
    // With an empty volume it is not the one that it was.
    let is_new = matches!(nodes.get(&node.name), Some(Standing::Awaits { .. }));
    // Wherever it was said to be: who has just started elsewhere may not have been heard saying so, and one whose pod has just
    // gone takes a moment to end.
    let answers = matches!(nodes.get(&node.name), Some(Standing::Member(_)));
    if answers || steering::is_heard(node) || pod.is_some_and(|pod| pod.may_run && !is_new) {
        return Known::Runs(true);
    }
    match (node.attributes.get(MACHINE_ATTRIBUTE), pod) {
        (Some(machine), pod) if pod.is_none_or(|pod| pod.machine != *machine) => Known::WasOn(machine),
        (None, None) => Known::Nowhere,
        _ => Known::Runs(false),
    }
}

/// Whether no process runs on a machine any more whose pod is gone: its owner has said that it is off, or it is reached.
fn has_cleared(machine: &Node, now: Timestamp) -> bool {
    let taints = machine.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    if taints.is_some_and(|taints| taints.iter().any(|taint| taint.key == OUT_OF_SERVICE)) {
        return true;
    }
    let conditions = machine
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_ref());
    let mut conditions = conditions.into_iter().flatten();
    let ready = conditions.find(|condition| condition.type_ == "Ready" && condition.status == "True");
    let since = ready.and_then(|ready| ready.last_transition_time.as_ref());
    since.is_some_and(|Time(since)| now.duration_since(*since) >= CLEARED_AFTER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::steering::samples;
    use serde_json::{Value, json};

    fn machine(taint: Option<&str>, is_ready: &str) -> Node {
        let taints: Vec<Value> = taint
            .iter()
            .map(|key| json!({"key": key, "effect": "NoExecute"}))
            .collect();
        let ready =
            json!({"type": "Ready", "status": is_ready, "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let machine = json!({"metadata": {}, "spec": {"taints": taints}, "status": {"conditions": [ready]}});
        serde_json::from_value(machine).expect("a Node")
    }

    #[test]
    fn a_machine_that_is_not_reached_proves_nothing() {
        let at = |text: &str| text.parse::<Timestamp>().expect("a time");
        let (soon, later) = (at("2026-01-01T00:00:59Z"), at("2026-01-01T00:01:00Z"));
        assert!(!has_cleared(
            &machine(Some("node.kubernetes.io/unreachable"), "Unknown"),
            later
        ));
        assert!(has_cleared(&machine(Some(OUT_OF_SERVICE), "Unknown"), soon));
        assert!(has_cleared(&machine(None, "True"), later));
        assert!(
            !has_cleared(&machine(None, "True"), soon),
            "it has only just come back"
        );
    }

    #[test]
    fn a_pod_tells_of_the_process_only_where_that_was() {
        let mut node = samples::status("a", &["a"]).nodes.remove(0);
        node.silent_seconds = Some(60.0);
        let placed = |machine: &str, may_run| {
            let pod = Placed {
                machine: machine.into(),
                may_run,
            };
            BTreeMap::from([("a".to_string(), pod)])
        };
        let (none, silent) = (BTreeMap::new(), BTreeMap::new());
        let new = BTreeMap::from([("a".to_string(), Standing::Awaits { has_databases: false })]);
        assert_eq!(last_known(&node, &none, &silent), Known::Nowhere);
        node.attributes.insert(MACHINE_ATTRIBUTE.into(), "m1".into());
        assert_eq!(last_known(&node, &none, &silent), Known::WasOn("m1"));
        assert_eq!(last_known(&node, &placed("m1", true), &silent), Known::Runs(true));
        assert_eq!(
            last_known(&node, &placed("m1", false), &silent),
            Known::Runs(false)
        );
        assert_eq!(last_known(&node, &placed("m1", true), &new), Known::Runs(false));
        assert_eq!(last_known(&node, &placed("m2", true), &new), Known::WasOn("m1"));
        // It has started elsewhere, and nobody has heard of that.
        assert_eq!(last_known(&node, &placed("m2", true), &silent), Known::Runs(true));
        // Its pod has just gone, and the others hear it still.
        node.silent_seconds = Some(0.1);
        assert_eq!(last_known(&node, &none, &silent), Known::Runs(true));
    }
}
