//! Interprets pod statuses. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::Value;

use crate::controllers::cluster::build::CONTAINER;

/// The maximum length of a quoted termination message, in characters.
const MAX_MESSAGE_LENGTH: usize = 400;
/// After this many restarts, an unready container counts as crash-looping even while it runs.
const CRASH_LOOP_RESTARTS: i32 = 2;

/// Whether the pod's readiness probe succeeds.
pub fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|(status, _)| status == "True")
}

/// Whether the pod is an endpoint of its Services, and healthy for its PodDisruptionBudget.
pub fn is_serving(pod: &Pod) -> bool {
    is_ready(pod) && !is_terminating(pod)
}

/// Whether the kubelet last reported the node's container as running, regardless of earlier crashes or readiness.
pub fn is_running(pod: &Pod) -> bool {
    let state = node(pod).and_then(|container| container.state.as_ref());
    state.is_some_and(|state| state.running.is_some())
}

/// When the node's running container started.
pub fn started_at(pod: &Pod) -> Option<Timestamp> {
    let running = node(pod)?.state.as_ref()?.running.as_ref()?;
    running.started_at.as_ref().map(|Time(time)| *time)
}

/// Whether the pod is failing in a way that a different image or setting might fix.
pub fn is_failing(pod: &Pod) -> bool {
    failure_message(pod).is_some() && (!is_running(pod) || added_container_failure(pod).is_some())
}

/// The last transition time of the pod's `Ready` condition.
pub fn ready_transition_time(pod: &Pod) -> Option<Timestamp> {
    let ready = find_condition(pod, "Ready")?;
    ready.last_transition_time.as_ref().map(|Time(time)| *time)
}

/// Since when the node has been running in an unready pod. `None` if the pod is terminating or has a known failure.
pub fn unready_since(pod: &Pod) -> Option<Timestamp> {
    if is_ready(pod) || is_terminating(pod) || failure_message(pod).is_some() {
        return None;
    }
    let container = node(pod)?;
    let started = container.state.as_ref()?.running.as_ref()?.started_at.as_ref()?.0;
    let unready = ready_transition_time(pod).unwrap_or(started);
    // A node that a probe keeps restarting may exit cleanly, and must not look newly started forever.
    if container.restart_count >= CRASH_LOOP_RESTARTS {
        return Some(unready);
    }
    Some(unready.max(started))
}

/// Unlike [`is_ready`], this ignores sidecars and readiness gates.
pub fn is_node_container_ready(pod: &Pod) -> bool {
    node(pod).is_some_and(|container| container.ready)
}

pub fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Whether a scheduled pod's process may be running. This includes pods on unreachable Kubernetes nodes, and
/// crash-looping pods, which can start at any time.
pub fn may_run(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    !matches!(phase, Some("Succeeded" | "Failed"))
}

/// Describes why a pod is failing. `None` if it is ready, terminating or starting normally.
pub fn failure_message(pod: &Pod) -> Option<String> {
    if is_ready(pod) || is_terminating(pod) {
        return None;
    }
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    if let Some(("False", message)) = condition(pod, "PodScheduled") {
        return Some(format!("{name} cannot be scheduled: {message}"));
    }
    let node_failure = node(pod).and_then(|container| container_failure(name, container));
    node_failure.or_else(|| added_container_failure(pod))
}

/// Describes why a sidecar or an init container is failing.
fn added_container_failure(pod: &Pod) -> Option<String> {
    let (name, status) = (pod.metadata.name.as_deref()?, pod.status.as_ref()?);
    let containers = status
        .init_container_statuses
        .iter()
        .chain(&status.container_statuses)
        .flatten();
    // An init container that has completed counts as ready.
    let mut unready = containers.filter(|container| container.name != CONTAINER && !container.ready);
    unready.find_map(|container| {
        container_failure(&format!("the container {} of {name}", container.name), container)
    })
}

fn container_failure(name: &str, container: &ContainerStatus) -> Option<String> {
    let waiting = container.state.as_ref().and_then(|state| state.waiting.as_ref());
    match waiting.and_then(|waiting| waiting.reason.as_deref()) {
        Some("ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull") => {
            return Some(format!("{name} cannot pull the image {}", container.image));
        }
        Some("CreateContainerConfigError" | "CreateContainerError" | "RunContainerError") => {
            let message = waiting.and_then(|waiting| waiting.message.as_deref());
            return Some(format!(
                "{name} cannot start: {}",
                message.unwrap_or("unknown reason")
            ));
        }
        _ => {}
    }
    // A crash-looping container runs briefly between crashes. It has recovered only once it is ready.
    let is_crash_looping = waiting.and_then(|waiting| waiting.reason.as_deref()) == Some("CrashLoopBackOff");
    let Some(failed) = last_failure(container) else {
        return is_crash_looping.then(|| format!("{name} keeps exiting with code 0"));
    };
    (is_crash_looping || container.restart_count >= CRASH_LOOP_RESTARTS)
        .then(|| format!("{name} keeps failing: {}", termination_message(failed)))
}

/// The status of the node's container, as opposed to sidecars.
fn node(pod: &Pod) -> Option<&ContainerStatus> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    containers.iter().find(|container| container.name == CONTAINER)
}

fn last_failure(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    [container.state.as_ref(), container.last_state.as_ref()]
        .into_iter()
        .flatten()
        .filter_map(|state| state.terminated.as_ref())
        .find(|terminated| terminated.exit_code != 0)
}

/// The error from a container's termination message, without timestamps that would differ between crashes.
fn termination_message(failed: &ContainerStateTerminated) -> String {
    let log = failed.message.as_deref().unwrap_or_default().trim();
    let logged: Vec<Value> = log
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect();
    let error = logged
        .iter()
        .rev()
        .find(|line| line["level"] == "ERROR")
        .and_then(|line| line["message"].as_str());
    let plain = || {
        let lines = log.lines().filter(|line| !line.starts_with('{'));
        lines
            .flat_map(str::split_whitespace)
            .collect::<Vec<_>>()
            .join(" ")
    };
    let message = error.map_or_else(plain, str::to_string);
    if message.is_empty() {
        let reason = failed.reason.as_deref().unwrap_or("no message");
        return format!("exit code {} ({reason})", failed.exit_code);
    }
    // Keep the end, which has the error.
    let skipped = message.chars().count().saturating_sub(MAX_MESSAGE_LENGTH);
    message.chars().skip(skipped).collect()
}

fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<(&'a str, &'a str)> {
    let condition = find_condition(pod, type_)?;
    Some((
        condition.status.as_str(),
        condition.message.as_deref().unwrap_or_default(),
    ))
}

fn find_condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == type_)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(status: Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "shop-0"}, "status": status})).expect("a Pod")
    }

    fn container(restarts: i32, state: Value, last_state: Value) -> Pod {
        pod(json!({"containerStatuses": [{
            "name": "node", "image": "example.test/node:9", "imageID": "", "ready": false,
            "restartCount": restarts, "state": state, "lastState": last_state
        }]}))
    }

    fn waiting(reason: &str, last_state: Value) -> Pod {
        container(
            3,
            json!({"waiting": {"reason": reason, "message": "back-off 40s"}}),
            last_state,
        )
    }

    fn terminated(message: &str) -> Value {
        json!({"terminated": {"exitCode": 1, "message": message}})
    }

    #[test]
    fn pod_failures_are_described() {
        assert_eq!(failure_message(&pod(json!({}))), None);
        assert_eq!(failure_message(&waiting("ContainerCreating", json!({}))), None);
        assert_eq!(
            failure_message(&waiting("ImagePullBackOff", json!({}))).as_deref(),
            Some("shop-0 cannot pull the image example.test/node:9")
        );
        let killed = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
        assert_eq!(
            failure_message(&waiting("CrashLoopBackOff", killed)).as_deref(),
            Some("shop-0 keeps failing: exit code 137 (OOMKilled)")
        );
        let unschedulable = pod(json!({"conditions": [
            {"type": "PodScheduled", "status": "False", "message": "0/3 nodes are available"}
        ]}));
        assert_eq!(
            failure_message(&unschedulable).as_deref(),
            Some("shop-0 cannot be scheduled: 0/3 nodes are available")
        );
    }

    #[test]
    fn crash_loop_is_reported_in_every_container_state() {
        let message = Some("shop-0 keeps failing: error: data is locked, try again".to_string());
        let log = "error: data is locked,\n  try again\n";
        let running = json!({"running": {}});
        let rounds = [
            container(2, running.clone(), terminated(log)),
            container(2, terminated(log), json!({})),
            waiting("CrashLoopBackOff", terminated(log)),
            container(3, running.clone(), terminated(log)),
        ];
        for (round, pod) in rounds.iter().enumerate() {
            assert_eq!(failure_message(pod), message, "round {round}");
        }
        assert_eq!(
            failure_message(&container(1, running, terminated(log))),
            None,
            "a single crash is not a loop"
        );
    }

    #[test]
    fn failing_sidecars_and_init_containers_are_named() {
        let status = |name: &str, ready: bool, state: Value| json!({"name": name, "image": "i:1", "imageID": "", "ready": ready, "restartCount": 3, "state": state});
        let running = status("node", true, json!({"running": {}}));
        let unpulled = status("log", false, json!({"waiting": {"reason": "ImagePullBackOff"}}));
        let sidecar = pod(json!({"containerStatuses": [unpulled, running]}));
        assert_eq!(
            failure_message(&sidecar).as_deref(),
            Some("the container log of shop-0 cannot pull the image i:1")
        );
        assert!(is_failing(&sidecar), "a correction must not wait for a window");
        let init = pod(json!({"initContainerStatuses": [status("seed", false, terminated("no bucket"))]}));
        assert_eq!(
            failure_message(&init).as_deref(),
            Some("the container seed of shop-0 keeps failing: no bucket")
        );
    }

    #[test]
    fn json_termination_message_omits_the_timestamp() {
        let log = concat!(
            "{\"timestamp\":\"2026-01-01T00:00:00Z\",\"level\":\"INFO\",\"message\":\"starts\"}\n",
            "{\"timestamp\":\"2026-01-01T00:00:01Z\",\"level\":\"ERROR\",\"message\":\"the disk is gone\"}\n"
        );
        let message = failure_message(&waiting("CrashLoopBackOff", terminated(log)));
        assert_eq!(message.as_deref(), Some("shop-0 keeps failing: the disk is gone"));
    }
}
