//! The status of a cluster, from what was observed and what the reconciliation came to. Pure.
//!
//! Messages say the same as long as nothing happens: a message that counts or tells the time would be
//! written again and again.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use pliant_crds::{ConditionType, Mode, OperationKind, PendingOperation, PliantCluster, PliantClusterStatus};
use pliantdb_core::admin::{FailoverPolicy, NodeStatus};

use super::build;
use super::fetch::{Observed, own_volume_size, wanted};
use super::schedule::Permit;
use super::steering::{self, Reached};
use super::verdict::{ClusterVerdict, Doing, Problem, Verdict};
use super::{members, names, pods, release, rollout, volumes, windows};
use crate::nodes::Standing;

/// A condition before it is dated.
struct Finding {
    type_: ConditionType,
    status: bool,
    reason: &'static str,
    message: String,
}

/// The status to report. `endpoint` is where the database is reached. Times change only with a condition's
/// status, so an unchanged cluster has an unchanged status.
pub fn status(
    cluster: &PliantCluster,
    observed: &Observed,
    verdict: &Verdict,
    endpoint: String,
    now: Timestamp,
) -> PliantClusterStatus {
    let before = cluster.status.clone().unwrap_or_default();
    let generation = cluster.metadata.generation;
    let findings = [
        Some(ready(cluster, observed, verdict)),
        Some(progressing(cluster, observed, verdict)),
        Some(degraded(cluster, observed, verdict)),
        verdict
            .cluster
            .as_ref()
            .map(|found| mode_reached(cluster, observed, found)),
        verdict
            .cluster
            .as_ref()
            .and_then(|found| window_too_short(found, observed)),
    ];
    let not_looked_at = before.conditions.iter().filter(|condition| {
        let found_with_the_cluster = [ConditionType::ModeReached, ConditionType::WindowTooShort];
        verdict.cluster.is_none()
            // What was said of another spec is no answer to this one.
            && condition.observed_generation == generation
            && found_with_the_cluster.iter().any(|type_| type_.to_string() == condition.type_)
    });
    let sets = observed.sets.values().filter_map(|set| set.stateful_set.as_ref());
    let own: Vec<&StatefulSet> = sets
        .filter(|set| {
            let mut owners = set.owner_references().iter();
            owners.any(|owner| Some(&owner.uid) == cluster.metadata.uid.as_ref())
        })
        .collect();
    let replicas = own.iter().filter_map(|set| set.status.as_ref());
    let members = members::Reported::next(&observed.nodes, cluster.spec.mode, &before);
    // What was not looked at is as it was.
    let (promotion, mut windows) = match &verdict.cluster {
        Some(found) => (found.promotion.clone(), found.windows.clone()),
        None => (
            before.promotion.clone(),
            windows::Reported {
                pending: before.pending_operations.clone(),
                next: before.next_window.clone(),
                last: before.last_window.clone(),
            },
        ),
    };
    add_rebalance(&mut windows, observed, &before);
    // Also when nothing was planned, as in a pause: from now on it would count as asked for again.
    let has_found = before.cluster.is_none() && members.cluster.is_some();
    let asked = cluster.spec.promotion.as_ref().filter(|_| has_found);
    let promotion = asked.and_then(steering::copied).or(promotion);
    let with_shared_size = observed
        .sets
        .iter()
        .filter(|(name, set)| set.volume_size.is_some() && own_volume_size(cluster, name).is_none());
    let claims = with_shared_size.flat_map(|(_, set)| &set.claims);
    PliantClusterStatus {
        observed_generation: generation,
        conditions: findings
            .into_iter()
            .flatten()
            .map(|finding| dated(finding, &before.conditions, generation, now))
            .chain(not_looked_at.cloned())
            .collect(),
        nodes: replicas.map(|status| status.replicas).sum(),
        ready_nodes: ready_nodes(observed),
        cluster: members.cluster,
        mode: members.mode,
        leader: members.leader,
        members: members.members,
        promotion,
        rebalance: match &observed.rebalance {
            Some(report) => report.summary.clone(),
            None => before.rebalance,
        },
        pending_operations: windows.pending,
        next_window: windows.next,
        last_window: windows.last,
        image: own
            .first()
            .and_then(|set| build::node_image(set))
            .map(str::to_string),
        volume_size: volumes::reached(&cluster.spec.storage.size, claims).or(before.volume_size),
        endpoint: Some(endpoint),
        selector: Some(names::cluster_selector(&cluster.name_any())),
    }
}

/// Lists the current plan among the pending operations, and in the window that it runs in.
fn add_rebalance(windows: &mut windows::Reported, observed: &Observed, before: &PliantClusterStatus) {
    let is_plan = |operation: &PendingOperation| operation.kind == OperationKind::Rebalance;
    windows.pending.retain(|operation| !is_plan(operation));
    let Some(report) = &observed.rebalance else {
        windows
            .pending
            .extend(before.pending_operations.iter().filter(|it| is_plan(it)).cloned());
        return;
    };
    if let (Some(plan), Some(window)) = (&report.pending, &mut windows.next)
        && report.is_running
        && window.open
        && !window.begun.contains(&plan.name)
    {
        window.begun.push(plan.name.clone());
    }
    windows.pending.extend(report.pending.clone());
}

/// The status without the fields that were added for rebalancing.
pub fn without_rebalancing(status: &PliantClusterStatus) -> PliantClusterStatus {
    let mut status = status.clone();
    status.rebalance = None;
    for operation in &mut status.pending_operations {
        (operation.bytes, operation.message) = (None, None);
    }
    status
}

fn ready_nodes(observed: &Observed) -> i32 {
    let ready = observed.pods().filter(|pod| serves(pod)).count();
    i32::try_from(ready).unwrap_or(i32::MAX)
}

/// Without those that are about to go.
fn ready_wanted_nodes(cluster: &PliantCluster, observed: &Observed) -> i32 {
    let wanted = wanted(cluster);
    let ready = observed.sets.iter().flat_map(|(set, found)| {
        let wanted = wanted.get(set).copied().unwrap_or(0);
        let is_wanted =
            move |pod: &&Pod| names::ordinal(&pod.name_any(), set).is_some_and(|ordinal| ordinal < wanted);
        found.pods.iter().filter(is_wanted).filter(|pod| serves(pod))
    });
    i32::try_from(ready.count()).unwrap_or(i32::MAX)
}

fn serves(pod: &Pod) -> bool {
    pods::is_ready(pod) && !pods::is_terminating(pod)
}

fn ready(cluster: &PliantCluster, observed: &Observed, verdict: &Verdict) -> Finding {
    let (wanted, ready) = (cluster.spec.total_nodes(), ready_wanted_nodes(cluster, observed));
    let type_ = ConditionType::Ready;
    if ready >= wanted {
        let message = format!("{wanted} of {wanted} nodes serve requests");
        return Finding {
            type_,
            status: true,
            reason: "NodesReady",
            message,
        };
    }
    let trouble = troubles(observed);
    let has_nodes = observed
        .sets
        .values()
        .any(|set| set.stateful_set.is_some() || !set.pods.is_empty());
    let (reason, message) = if let Some(trouble) = trouble {
        ("NodesFailing", trouble)
    } else if has_nodes {
        (
            "NodesNotReady",
            format!("{ready} of {wanted} nodes serve requests; the others are starting"),
        )
    } else if matches!(verdict.doing, Doing::Pausing | Doing::Blocked) {
        (
            "NotCreated",
            "the nodes have not been created; Progressing and Degraded say why".into(),
        )
    } else {
        ("Creating", "the nodes are being created".into())
    };
    Finding {
        type_,
        status: false,
        reason,
        message,
    }
}

fn mode_reached(cluster: &PliantCluster, observed: &Observed, found: &ClusterVerdict) -> Finding {
    let wanted = cluster.spec.mode;
    let crowded = match wanted {
        Mode::Quorum => crowded_machine(observed).unwrap_or_default(),
        Mode::OneLeader => String::new(),
    };
    let (reason, message) = match &found.mode {
        Reached::Yes => ("AsWanted", format!("the mode is {wanted:?}{crowded}")),
        Reached::Switching => (
            "Switching",
            format!(
                "the mode changes to {wanted:?}; status.mode has the progress{}{crowded}",
                silent(observed)
            ),
        ),
        Reached::Aborting => (
            "Aborting",
            format!(
                "a change was given up, and everything goes back to where it was{}",
                silent(observed)
            ),
        ),
        Reached::Missing(missing) => ("Preflight", missing.join("; ")),
        Reached::Waits(Permit::Now) => ("Switching", format!("the mode is about to change to {wanted:?}")),
        Reached::Waits(Permit::At(at)) => (
            "WaitingForWindow",
            format!("the mode changes to {wanted:?} in the maintenance window that opens at {at}"),
        ),
        Reached::Waits(Permit::Cancelled) => (
            "Cancelled",
            format!("the change to {wanted:?} was cancelled; kubectl pliant approve begins it all the same"),
        ),
        Reached::Waits(Permit::Never) => (
            "WaitingForWindow",
            format!("no maintenance window is long enough for a change to {wanted:?}"),
        ),
        Reached::Unknown => ("Unknown", "no node says how the cluster is".into()),
    };
    Finding {
        type_: ConditionType::ModeReached,
        status: found.mode == Reached::Yes,
        reason,
        message,
    }
}

/// The nodes that a change waits for, if any, to be said behind something else.
fn silent(observed: &Observed) -> String {
    let silent = steering::account(&observed.nodes).map(steering::silent);
    match silent.unwrap_or_default().as_str() {
        "" => String::new(),
        silent => format!(
            "; it waits for {silent}, not heard: who is gone for good is replaced when its claim and its pod are deleted"
        ),
    }
}

/// What it means that the leader is not heard, where nobody replaces it by himself.
fn silent_leader(cluster: &PliantCluster, observed: &Observed) -> Option<String> {
    // Else nobody has asked all the others. Of two nodes only the leader would.
    let status =
        steering::account(&observed.nodes).filter(|status| status.supervised || status.nodes.len() == 2)?;
    let leader = status.leader.as_deref()?;
    if matches!(observed.nodes.get(leader), Some(Standing::Member(_))) {
        return None;
    }
    let is_silent = |node: &&NodeStatus| node.name == leader && !steering::is_heard(node);
    status.nodes.iter().find(is_silent)?;
    if status.failover.policy == FailoverPolicy::Automatic {
        return Some(format!(
            "the leader {leader} is not heard; another node replaces it after the delay"
        ));
    }
    let next = match status.supervised {
        true => steering::successor(status, |node| node.name != leader),
        false => status.nodes.iter().find(|node| node.name != leader),
    };
    // One that keeps failing may come up at any moment: nothing proves that it is gone.
    let keeps_failing = observed.placed.contains_key(leader)
        && observed
            .pods()
            .any(|pod| pod.name_any() == leader && pods::trouble(pod).is_some());
    let consent = match keeps_failing {
        true => "--accept-split-brain",
        false => "--old-leader-is-gone",
    };
    Some(format!(
        "the leader {leader} is not heard, and nothing is written until it is back. If it is gone for good: kubectl pliant \
         promote {} {} --force {consent}",
        cluster.name_any(),
        next.map_or("NODE", |next| &next.name)
    ))
}

/// The machine without which the other nodes would be no majority, if there is one: Kubernetes keeps nodes apart only as far as
/// there is room.
fn crowded_machine(observed: &Observed) -> Option<String> {
    let mut machines: BTreeMap<&str, usize> = BTreeMap::new();
    for pod in observed.pods() {
        let machine = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        *machines.entry(machine?).or_default() += 1;
    }
    let all: usize = machines.values().sum();
    let (machine, nodes) = machines.into_iter().max_by_key(|(_, nodes)| *nodes)?;
    let is_needed = all - nodes < all / 2 + 1;
    is_needed
        .then(|| format!("; {machine} runs {nodes} of {all} nodes, and without it the others cannot decide"))
}

/// Only where there are windows.
fn window_too_short(found: &ClusterVerdict, observed: &Observed) -> Option<Finding> {
    let pending = found
        .windows
        .pending
        .iter()
        .filter(|pending| pending.next_window.is_none() && !pending.cancelled);
    let pending: Vec<&str> = pending.map(|pending| pending.name.as_str()).collect();
    let others = (!pending.is_empty()).then(|| {
        let names = pending.join(", ");
        format!("no maintenance window within the next year can hold {names}; make one longer, or approve it")
    });
    let plan = observed.rebalance.as_ref().and_then(|report| {
        Some(format!(
            "{}: {}",
            report.pending.as_ref()?.name,
            report.window_too_short.as_ref()?
        ))
    });
    let problems: Vec<String> = others.into_iter().chain(plan).collect();
    let (reason, message) = match problems.is_empty() {
        true => (
            "WindowsSuffice",
            "maintenance windows can hold all work that waits".into(),
        ),
        false => ("WindowTooShort", problems.join("; ")),
    };
    found.has_windows.then_some(Finding {
        type_: ConditionType::WindowTooShort,
        status: !problems.is_empty(),
        reason,
        message,
    })
}

fn progressing(cluster: &PliantCluster, observed: &Observed, verdict: &Verdict) -> Finding {
    let type_ = ConditionType::Progressing;
    let going = |reason, message| Finding {
        type_,
        status: true,
        reason,
        message,
    };
    let resting = |reason, message: &str| Finding {
        type_,
        status: false,
        reason,
        message: message.into(),
    };
    // Moves leave groups unsettled, which would otherwise be reported as a cluster change that comes and goes.
    let running = observed.rebalance.as_ref().filter(|report| report.is_running);
    if let Some(plan) = running.and_then(|report| report.pending.as_ref())
        && matches!(
            verdict.doing,
            Doing::Nothing | Doing::Holding | Doing::Changing(_)
        )
    {
        return going(
            "Rebalancing",
            format!("{} is running; see kubectl pliant rebalance show", plan.name),
        );
    }
    match &verdict.doing {
        Doing::Pausing => {
            return resting(
                "Paused",
                "spec.paused is true: the operator changes nothing of this cluster",
            );
        }
        Doing::Blocked => return resting("Blocked", "a problem must be solved first; Degraded says which"),
        Doing::Retrying(message) => return going("Retrying", message.clone()),
        Doing::Waiting(message) => return going("Waiting", message.clone()),
        Doing::Restarting(pod) => {
            return going("Restarting", format!("{pod} restarts to run what the spec says"));
        }
        Doing::Changing(message) => return going("ChangingCluster", message.clone()),
        Doing::Nothing | Doing::Holding => {}
    }
    if let Some(message) = observed.growing_claim().and_then(volumes::growth) {
        return going("ResizingVolumes", message);
    }
    let pending = verdict.cluster.iter().flat_map(|found| &found.windows.pending);
    let waiting: Vec<_> = pending
        .filter(|operation| operation.kind == OperationKind::Upgrade)
        .collect();
    let mut sets = observed.sets.iter();
    if sets.any(|(name, set)| {
        let waits = |operation: &&PendingOperation| release::is_upgrade_of(name, &operation.name);
        let live = set.stateful_set.as_ref();
        !waiting.iter().any(waits) && live.is_some_and(|live| rollout::is_unfinished(live, &set.pods))
    }) {
        return going(
            "Restarting",
            "nodes restart one at a time to run what the spec says".into(),
        );
    }
    if ready_wanted_nodes(cluster, observed) < cluster.spec.total_nodes() {
        return going("WaitingForNodes", "the nodes are not ready yet".into());
    }
    if !waiting.is_empty() {
        let message = "an upgrade waits for a maintenance window, or was cancelled; status.pendingOperations says which";
        return resting("WaitingForWindow", message);
    }
    if verdict.doing == Doing::Holding {
        let message = "this version of the operator would run the nodes differently; it does so when spec.version, image, resources or podTemplate next change";
        return resting("UpdateHeld", message);
    }
    if let Some(service) = observed
        .services
        .iter()
        .find(|service| build::awaits_address(service))
    {
        let message = format!(
            "the load balancer of the Service {} has no address yet; if its controller refuses to mix TCP and UDP, set its protocols in spec.services to [HTTP]",
            service.name_any()
        );
        return going("WaitingForLoadBalancer", message);
    }
    resting("UpToDate", "the cluster is as the spec says")
}

fn degraded(cluster: &PliantCluster, observed: &Observed, verdict: &Verdict) -> Finding {
    let type_ = ConditionType::Degraded;
    let found = |reason, message| Finding {
        type_,
        status: true,
        reason,
        message,
    };
    let problem = verdict.problem.as_ref().map(|problem| match problem {
        Problem::InvalidSpec(errors) => {
            let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
            ("InvalidSpec", errors.join("; "))
        }
        Problem::ResizeRefused(message) => ("ResizeRefused", message.clone()),
        Problem::NameTaken(message) => ("NameTaken", message.clone()),
        Problem::Refused(message) => ("Refused", message.clone()),
        Problem::ChangeRefused(message) => ("ChangeRefused", message.clone()),
        Problem::NoCertificate(message) => ("NoCertificate", message.clone()),
        Problem::LeaderLost(message) => ("LeaderLost", message.clone()),
        Problem::DataLost(message) => ("DataLost", message.clone()),
        Problem::Failing(message) => ("Failing", message.clone()),
    });
    let diagnosis = &observed.diagnosis;
    let expansion = diagnosis.expansions.first();
    let trouble = problem
        .or_else(|| Some(("NodesFailing", troubles(observed)?)))
        .or_else(|| {
            Some((
                "ResizeFailed",
                format!("{}; fix the cause, or set the size back", expansion?),
            ))
        })
        .or_else(|| Some(("LoadBalancerFailed", diagnosis.load_balancers.first()?.clone())));
    match (silent_leader(cluster, observed), trouble) {
        // These say more of the same.
        (_, Some((reason @ ("LeaderLost" | "DataLost"), message))) => found(reason, message),
        // A problem that lasts must not hide it.
        (Some(leader), trouble) => {
            let trouble = trouble.map(|(_, message)| format!("; {message}"));
            found("LeaderSilent", leader + &trouble.unwrap_or_default())
        }
        (None, Some((reason, message))) => found(reason, message),
        (None, None) => Finding {
            type_,
            status: false,
            reason: "AsExpected",
            message: "no problem is known".into(),
        },
    }
}

fn troubles(observed: &Observed) -> Option<String> {
    let halted = steering::account(&observed.nodes)
        .map(members::halted)
        .unwrap_or_default();
    let strangers = observed.nodes.iter().filter_map(|(node, standing)| match standing {
        Standing::Stranger(cluster) => Some(format!(
            "{node} has the data of another database cluster ({cluster}): put its own volume back, or delete its claim and the pod"
        )),
        _ => None,
    });
    let pods = observed.pods().filter_map(pods::trouble);
    let stuck = observed.diagnosis.pods.values().flatten().cloned();
    let troubles: Vec<String> = pods.chain(stuck).chain(halted).chain(strangers).collect();
    (!troubles.is_empty()).then(|| troubles.join("; "))
}

fn dated(finding: Finding, before: &[Condition], generation: Option<i64>, now: Timestamp) -> Condition {
    let type_ = finding.type_.to_string();
    let status = if finding.status { "True" } else { "False" }.to_string();
    let earlier = before
        .iter()
        .find(|condition| condition.type_ == type_ && condition.status == status);
    Condition {
        last_transition_time: earlier.map_or(Time(now), |condition| condition.last_transition_time.clone()),
        type_,
        status,
        reason: finding.reason.into(),
        message: finding.message,
        observed_generation: generation,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::fetch::{NodeSet, Placed};
    use crate::cluster::samples;
    use serde_json::json;

    fn observed(ready: bool) -> Observed {
        let ready = if ready { "True" } else { "False" };
        let set = NodeSet {
            stateful_set: serde_json::from_value(json!({
                "metadata": {"name": "shop", "ownerReferences": [
                    {"apiVersion": "x", "kind": "x", "name": "shop", "uid": "u-1", "controller": true}
                ]},
                "spec": {"selector": {}, "template": {"spec": {"containers": [{"name": "node", "image": "i:1"}]}}},
                "status": {"replicas": 1}
            }))
            .expect("a StatefulSet"),
            pods: serde_json::from_value(json!([{
                "metadata": {"name": "shop-0"},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}
            }]))
            .expect("pods"),
            ..NodeSet::default()
        };
        Observed {
            sets: [("shop".to_string(), set)].into(),
            ..Observed::default()
        }
    }

    fn report(
        cluster: &PliantCluster,
        observed: &Observed,
        verdict: &Verdict,
        second: i64,
    ) -> PliantClusterStatus {
        let now = Timestamp::from_second(second).expect("a time");
        status(cluster, observed, verdict, "http://shop".into(), now)
    }

    fn reason(status: &PliantClusterStatus, type_: ConditionType) -> (String, String) {
        let condition = status
            .conditions
            .iter()
            .find(|found| found.type_ == type_.to_string())
            .expect("present");
        (condition.status.clone(), condition.reason.clone())
    }

    fn found(status: &str, reason: &str) -> (String, String) {
        (status.into(), reason.into())
    }

    #[test]
    fn a_cluster_at_rest_keeps_its_status_to_the_letter() {
        let mut cluster = samples::cluster();
        let first = report(&cluster, &observed(true), &Verdict::doing(Doing::Nothing), 1);
        assert_eq!(reason(&first, ConditionType::Ready), found("True", "NodesReady"));
        assert_eq!(
            reason(&first, ConditionType::Progressing),
            found("False", "UpToDate")
        );
        assert_eq!(
            reason(&first, ConditionType::Degraded),
            found("False", "AsExpected")
        );
        assert_eq!(
            (first.nodes, first.ready_nodes, first.image.as_deref()),
            (1, 1, Some("i:1"))
        );
        cluster.status = Some(first.clone());
        assert_eq!(
            report(&cluster, &observed(true), &Verdict::doing(Doing::Nothing), 999),
            first
        );
    }

    #[test]
    fn a_forced_promotion_in_a_copy_is_over_when_its_database_is_found_also_in_a_pause() {
        let mut cluster = samples::cluster();
        let promotion = json!({"request": "r1", "node": "shop-1", "force": "AcceptSplitBrain"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
        let mut observed = observed(true);
        let waiting = report(&cluster, &observed, &Verdict::doing(Doing::Pausing), 1);
        assert_eq!((waiting.cluster, waiting.promotion), (None, None));
        let member = Standing::Member(Box::new(steering::samples::status(
            "shop-0",
            &["shop-0", "shop-1"],
        )));
        observed.nodes = [("shop-1".to_string(), member)].into();
        let found = report(&cluster, &observed, &Verdict::doing(Doing::Pausing), 2);
        assert!(found.cluster.is_some());
        let promotion = found.promotion.expect("what came of it");
        assert_eq!(promotion.phase, pliant_crds::PromotionPhase::Refused);
    }

    #[test]
    fn a_condition_is_dated_when_its_status_changes() {
        let mut cluster = samples::cluster();
        cluster.status = Some(report(
            &cluster,
            &observed(true),
            &Verdict::doing(Doing::Nothing),
            1,
        ));
        let second = report(&cluster, &observed(false), &Verdict::doing(Doing::Nothing), 2);
        let ready = &second.conditions[0];
        assert_eq!(
            (ready.status.as_str(), ready.last_transition_time.0.as_second()),
            ("False", 2)
        );
        assert_eq!(second.conditions[2].last_transition_time.0.as_second(), 1);
        assert_eq!(
            reason(&second, ConditionType::Progressing),
            found("True", "WaitingForNodes")
        );
    }

    #[test]
    fn an_invalid_spec_names_every_field_and_leaves_the_nodes_ready() {
        let cluster = samples::cluster();
        let errors = vec![
            super::super::validate::FieldError {
                field: "spec.a".into(),
                problem: "is wrong".into(),
            },
            super::super::validate::FieldError {
                field: "spec.b".into(),
                problem: "is too".into(),
            },
        ];
        let status = report(&cluster, &observed(true), &Verdict::invalid(errors), 1);
        assert_eq!(reason(&status, ConditionType::Ready), found("True", "NodesReady"));
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("True", "InvalidSpec")
        );
        assert_eq!(status.conditions[2].message, "spec.a: is wrong; spec.b: is too");
    }

    #[test]
    fn a_change_that_kubernetes_has_not_seen_yet_is_progress() {
        let mut observed = observed(true);
        for set in observed
            .sets
            .values_mut()
            .filter_map(|set| set.stateful_set.as_mut())
        {
            set.metadata.generation = Some(2);
        }
        let status = report(&samples::cluster(), &observed, &Verdict::doing(Doing::Nothing), 1);
        assert_eq!(
            reason(&status, ConditionType::Progressing),
            found("True", "Restarting")
        );
    }

    #[test]
    fn what_was_never_created_is_not_said_to_be_on_its_way() {
        let none = Observed::default();
        let status = report(&samples::cluster(), &none, &Verdict::doing(Doing::Pausing), 1);
        assert_eq!(
            reason(&status, ConditionType::Ready),
            found("False", "NotCreated")
        );
        let status = report(&samples::cluster(), &none, &Verdict::doing(Doing::Nothing), 1);
        assert_eq!(reason(&status, ConditionType::Ready), found("False", "Creating"));
    }

    #[test]
    fn a_restart_does_not_hide_a_problem() {
        let problem = Some(Problem::ResizeRefused("the class says no".into()));
        let verdict = Verdict {
            problem,
            ..Verdict::doing(Doing::Restarting("shop-0".into()))
        };
        let status = report(&samples::cluster(), &observed(true), &verdict, 1);
        assert_eq!(
            reason(&status, ConditionType::Progressing),
            found("True", "Restarting")
        );
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("True", "ResizeRefused")
        );
    }

    #[test]
    fn an_upgrade_that_waits_amid_its_restarts_is_no_progress() {
        let mut observed = observed(true);
        for set in observed
            .sets
            .values_mut()
            .filter_map(|set| set.stateful_set.as_mut())
        {
            set.status.get_or_insert_default().update_revision = Some("new".into());
        }
        let progressing = |waits: &[&str]| {
            let waits = waits.iter();
            let waits = waits
                .map(|name| json!({"name": name, "kind": "Upgrade", "reason": "x", "expectedSeconds": 60}));
            let mut verdict = Verdict::doing(Doing::Nothing);
            verdict.cluster = Some(ClusterVerdict {
                mode: Reached::Yes,
                promotion: None,
                windows: windows::Reported {
                    pending: serde_json::from_value(waits.collect()).expect("operations"),
                    ..windows::Reported::default()
                },
                has_windows: true,
                again: None,
            });
            let status = report(&samples::cluster(), &observed, &verdict, 1);
            reason(&status, ConditionType::Progressing)
        };
        let restarting = found("True", "Restarting");
        assert_eq!(progressing(&[]), restarting);
        assert_eq!(
            progressing(&["upgrade-shop-big-1-0a1b2c3d"]),
            restarting,
            "another group waits"
        );
        assert_eq!(
            progressing(&["upgrade-shop-1-0a1b2c3d"]),
            found("False", "WaitingForWindow")
        );
    }

    #[test]
    fn a_machine_without_which_a_quorum_ends_is_named() {
        let told = |machines: [&str; 3]| {
            let pod = |machine: &&str| {
                serde_json::from_value(json!({"spec": {"nodeName": machine, "containers": []}}))
            };
            let set = NodeSet {
                pods: machines
                    .iter()
                    .map(|machine| pod(machine).expect("a Pod"))
                    .collect(),
                ..NodeSet::default()
            };
            let observed = Observed {
                sets: [("shop".to_string(), set)].into(),
                ..Observed::default()
            };
            crowded_machine(&observed)
        };
        assert_eq!(told(["a", "b", "c"]), None);
        let message = told(["a", "b", "a"]).expect("a message");
        assert!(message.contains("a runs 2 of 3 nodes"), "{message}");
    }

    #[test]
    fn what_a_failed_step_has_not_looked_at_stays_unless_the_spec_is_another() {
        let mut cluster = samples::cluster();
        cluster.metadata.generation = Some(3);
        let mut looked = Verdict::doing(Doing::Nothing);
        looked.cluster = Some(ClusterVerdict {
            mode: Reached::Yes,
            promotion: None,
            windows: windows::Reported::default(),
            has_windows: true,
            again: None,
        });
        let first = report(&cluster, &observed(true), &looked, 1);
        assert_eq!(
            reason(&first, ConditionType::ModeReached),
            found("True", "AsWanted")
        );
        cluster.status = Some(first.clone());
        let failed = Verdict::doing(Doing::Retrying("a node did not answer".into()));
        let kept = report(&cluster, &observed(true), &failed, 2);
        assert_eq!(kept.conditions[3..], first.conditions[3..]);
        cluster.metadata.generation = Some(4);
        assert_eq!(report(&cluster, &observed(true), &failed, 3).conditions.len(), 3);
    }

    #[test]
    fn of_two_nodes_the_leader_is_missed_though_nobody_is_left_to_decide() {
        let mut nodes = steering::samples::status("shop-0", &["shop-0", "shop-1"]);
        (nodes.node, nodes.supervised) = (Some("shop-1".into()), false);
        for node in &mut nodes.nodes {
            (node.silent_seconds, node.lag) = (None, None);
        }
        let mut observed = observed(true);
        observed
            .nodes
            .insert("shop-1".into(), Standing::Member(Box::new(nodes)));
        let status = report(&samples::cluster(), &observed, &Verdict::doing(Doing::Nothing), 1);
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("True", "LeaderSilent")
        );
        let message = &status.conditions[2].message;
        assert!(message.contains("promote shop shop-1 --force"), "{message}");
    }

    #[test]
    fn a_leader_that_is_not_heard_is_told_with_what_to_do() {
        let mut nodes = steering::samples::status("shop-0", &["shop-0", "shop-1"]);
        nodes.nodes[0].silent_seconds = Some(9.0);
        let mut observed = observed(true);
        let standing = Standing::Member(Box::new(nodes));
        observed.nodes.insert("shop-1".into(), standing);
        let verdict = Verdict::doing(Doing::Nothing);
        let status = report(&samples::cluster(), &observed, &verdict, 1);
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("True", "LeaderSilent")
        );
        let message = &status.conditions[2].message;
        assert!(
            message.ends_with("kubectl pliant promote shop shop-1 --force --old-leader-is-gone"),
            "{message}"
        );

        // What else is wrong is told beside it.
        let refused = Verdict {
            problem: Some(Problem::Refused("a quota says no".into())),
            ..Verdict::doing(Doing::Blocked)
        };
        let status = report(&samples::cluster(), &observed, &refused, 1);
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("True", "LeaderSilent")
        );
        let message = &status.conditions[2].message;
        assert!(
            message.ends_with("--old-leader-is-gone; a quota says no"),
            "{message}"
        );

        // One that may come up at any moment is not gone.
        let crashing = json!({"metadata": {"name": "shop-0"}, "status": {"containerStatuses": [{
            "name": "node", "image": "i:1", "imageID": "", "ready": false, "restartCount": 4,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 1, "message": "error: the data cannot be read"}}
        }]}});
        let set = observed.sets.get_mut("shop").expect("there");
        set.pods = vec![serde_json::from_value(crashing).expect("a Pod")];
        let placed = Placed {
            machine: "a".into(),
            may_run: true,
        };
        observed.placed.insert("shop-0".into(), placed);
        let status = report(&samples::cluster(), &observed, &verdict, 1);
        let message = &status.conditions[2].message;
        let advice = "kubectl pliant promote shop shop-1 --force --accept-split-brain; shop-0 keeps failing";
        assert!(message.contains(advice), "{message}");
    }

    #[test]
    fn a_running_plan_is_progress_and_stays_listed_while_the_nodes_are_unreachable() {
        let plan = json!({"name": "rebalance-1", "kind": "Rebalance", "reason": "x", "expectedSeconds": 9, "bytes": 5});
        let mut moving = observed(true);
        moving.rebalance = Some(crate::cluster::rebalance::Report {
            pending: serde_json::from_value(plan).expect("an operation"),
            is_running: true,
            ..Default::default()
        });
        let mut cluster = samples::cluster();
        let verdict = Verdict::doing(Doing::Changing("a group is unsettled".into()));
        let status = report(&cluster, &moving, &verdict, 1);
        assert_eq!(
            reason(&status, ConditionType::Progressing),
            found("True", "Rebalancing")
        );
        assert_eq!(reason(&status, ConditionType::Ready), found("True", "NodesReady"));
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("False", "AsExpected")
        );
        assert_eq!(status.pending_operations[0].bytes, Some(5));
        cluster.status = Some(status.clone());
        for observed in [moving, observed(true)] {
            assert_eq!(
                report(&cluster, &observed, &verdict, 2).pending_operations,
                status.pending_operations
            );
        }
    }

    #[test]
    fn a_held_update_is_said() {
        let status = report(
            &samples::cluster(),
            &observed(true),
            &Verdict::doing(Doing::Holding),
            1,
        );
        assert_eq!(
            reason(&status, ConditionType::Progressing),
            found("False", "UpdateHeld")
        );
    }
}
