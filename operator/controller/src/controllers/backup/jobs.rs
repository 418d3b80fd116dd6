//! Creates and deletes Jobs, and interprets their pods.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::api::core::v1::{ContainerStateTerminated, Pod};
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, LogParams, PostParams, PropagationPolicy};

use super::messages;
use crate::controllers::cluster::build;
use crate::controllers::cluster::observe::pods;
use crate::metrics::Verb;
use crate::runtime::apply::with_preconditions;
use crate::runtime::context::Context;
use crate::runtime::error::{Error, is_not_found};
use crate::runtime::resources::{Namespaced, created_at};

/// A Job has failed if its pod cannot start for this long, as with a missing Secret or PVC.
const START_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
/// A log comes from the kubelet, which may be unreachable.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, PartialEq, Eq)]
pub enum JobState {
    /// With the reason why its pod cannot start, or why its last attempt failed.
    Running(Option<String>),
    /// With the termination message, which may be empty, unless the pod is gone. A sidecar may still keep the Job active.
    Succeeded(Option<String>),
    Failed(String),
    /// It is still active, but should be deleted.
    Stuck(String),
}

/// Whether `owner` created the object. Another one may be left from a deleted resource of the same name.
pub fn is_owned_by(object: &impl Namespaced, owner: &impl Namespaced) -> bool {
    let mut owners = object.owner_references().iter();
    owners.any(|found| Some(&found.uid) == owner.meta().uid.as_ref())
}

pub async fn create(context: &Context, job: Option<Job>) -> Result<(), Error> {
    let Some(job) = job else { return Ok(()) };
    context.metrics.record_write(Verb::Create, "Job");
    let api = context.api::<Job>(&job.namespace().unwrap_or_default());
    let created = api.create(&PostParams::default(), &job).await;
    created
        .map(drop)
        .map_err(Error::api(format!("create the Job {}", job.name_any())))
}

/// Deletes an object and what it owns.
pub async fn delete<K: Namespaced>(context: &Context, object: &K) -> Result<(), Error> {
    let (kind, name) = (K::kind(&()), object.name_any());
    let params = DeleteParams {
        propagation_policy: Some(PropagationPolicy::Background),
        ..with_preconditions(object.uid(), None)
    };
    context.metrics.record_write(Verb::Delete, &kind);
    match context
        .api::<K>(&object.namespace().unwrap_or_default())
        .delete(&name, &params)
        .await
    {
        Err(error) if !is_not_found(&error) => Err(Error::api(format!("delete the {kind} {name}"))(error)),
        _ => Ok(()),
    }
}

pub async fn state(context: &Context, job: &Job, now: Timestamp) -> Result<JobState, Error> {
    Ok(interpret(job, attempts(context, job).await?, now))
}

/// The end of the running attempt's log, if it can be read.
pub async fn log_tail(context: &Context, job: &Job) -> Option<String> {
    let attempts = attempts(context, job).await.ok()?;
    let name = attempts.into_iter().find(pods::is_running)?.name_any();
    let params = LogParams {
        container: Some(build::CONTAINER.into()),
        tail_lines: Some(5),
        limit_bytes: Some(16 << 10),
        ..LogParams::default()
    };
    let api = context.api::<Pod>(&job.namespace()?);
    let log = tokio::time::timeout(LOG_TIMEOUT, api.logs(&name, &params)).await;
    log.ok()?.ok()
}

async fn attempts(context: &Context, job: &Job) -> Result<Vec<Pod>, Error> {
    let selector = format!(
        "batch.kubernetes.io/controller-uid={}",
        job.uid().unwrap_or_default()
    );
    let api = context.api::<Pod>(&job.namespace().unwrap_or_default());
    let listed = api.list(&ListParams::default().labels(&selector)).await;
    Ok(listed.map_err(Error::api("list the Pods"))?.items)
}

pub fn has_ended(job: &Job) -> bool {
    condition(job, "Complete").or(condition(job, "Failed")).is_some()
}

/// A condition of the Job, if it is true.
fn condition<'a>(job: &'a Job, type_: &str) -> Option<&'a JobCondition> {
    let mut conditions = job.status.as_ref()?.conditions.as_ref()?.iter();
    conditions.find(|condition| condition.type_ == type_ && condition.status == "True")
}

fn interpret(job: &Job, mut attempts: Vec<Pod>, now: Timestamp) -> JobState {
    attempts.sort_by_key(created_at);
    let message = |ended: &ContainerStateTerminated| ended.message.clone().unwrap_or_default();
    let ended = || attempts.iter().rev().filter_map(termination);
    if condition(job, "Complete").is_some() {
        let succeeded = ended().find(|ended| ended.exit_code == 0);
        return JobState::Succeeded(succeeded.map(message));
    }
    let error = ended().find(|ended| ended.exit_code != 0).map(error_message);
    if let Some(failed) = condition(job, "Failed") {
        return JobState::Failed(error.or(failed.message.clone()).unwrap_or_default());
    }
    // An injected sidecar keeps the pod running, so the Job would neither complete nor retry.
    match attempts
        .last()
        .filter(|pod| has_running_container(pod))
        .and_then(termination)
    {
        Some(ended) if ended.exit_code == 0 => return JobState::Succeeded(Some(message(ended))),
        Some(ended) => return JobState::Stuck(error_message(ended)),
        None => {}
    }
    let is_pending =
        |pod: &Pod| pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Pending");
    let describe = format!("see kubectl describe job {}", job.name_any());
    let (waiting_since, problem) = match attempts.last() {
        Some(pod) if is_pending(pod) => (created_at(pod), pods::failure_message(pod)),
        None if job
            .status
            .as_ref()
            .is_none_or(|status| status.failed.is_none() && status.succeeded.is_none()) =>
        {
            (created_at(job), None)
        }
        _ => return JobState::Running(error),
    };
    if now.duration_since(waiting_since) < START_TIMEOUT {
        return JobState::Running(problem.or(error));
    }
    JobState::Stuck(problem.unwrap_or(format!("no pod has started for {START_TIMEOUT:#}; {describe}")))
}

fn has_running_container(pod: &Pod) -> bool {
    let containers = pod
        .status
        .iter()
        .flat_map(|status| status.container_statuses.iter().flatten());
    containers
        .filter_map(|container| container.state.as_ref())
        .any(|state| state.running.is_some())
}

fn termination(pod: &Pod) -> Option<&ContainerStateTerminated> {
    let mut containers = pod.status.as_ref()?.container_statuses.as_ref()?.iter();
    let own = containers.find(|container| container.name == build::CONTAINER)?;
    own.state.as_ref()?.terminated.as_ref()
}

/// The error at the end of the log.
fn error_message(ended: &ContainerStateTerminated) -> String {
    messages::in_log(ended.message.as_deref().unwrap_or_default()).unwrap_or_else(|| {
        let reason = ended.reason.as_deref().unwrap_or("no message");
        format!("exit code {} ({reason})", ended.exit_code)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn state_after(minutes: i64, condition: &str, pods: &[Value]) -> JobState {
        let metadata = json!({"name": "a", "creationTimestamp": "1970-01-01T00:00:00Z"});
        let job =
            json!({"metadata": metadata, "status": {"conditions": [{"type": condition, "status": "True"}]}});
        let pods = pods.iter().map(|status| {
            serde_json::from_value(json!({"metadata": metadata, "status": status})).expect("a Pod")
        });
        let now = Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes);
        interpret(&serde_json::from_value(job).expect("a Job"), pods.collect(), now)
    }

    fn pod(phase: &str, state: Value) -> Value {
        let container = json!({"name": build::CONTAINER, "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
        json!({"phase": phase, "containerStatuses": [container]})
    }

    #[test]
    fn reports_the_error_of_the_last_attempt_and_the_result_of_the_successful_one() {
        let failed = pod(
            "Failed",
            json!({"terminated": {"exitCode": 1, "message": "copied 1 B\npliant-node: denied\n"}}),
        );
        let done = pod(
            "Succeeded",
            json!({"terminated": {"exitCode": 0, "message": "{}"}}),
        );
        let attempts = [failed, done];
        assert_eq!(
            state_after(60, "", &attempts[..1]),
            JobState::Running(Some("denied".into()))
        );
        assert_eq!(
            state_after(60, "Failed", &attempts[..1]),
            JobState::Failed("denied".into())
        );
        assert_eq!(
            state_after(60, "Complete", &attempts),
            JobState::Succeeded(Some("{}".into()))
        );
        assert_eq!(state_after(60, "Complete", &[]), JobState::Succeeded(None));
    }

    #[test]
    fn pod_that_cannot_start_is_reported_and_then_given_up() {
        let waiting = [pod(
            "Pending",
            json!({"waiting": {"reason": "CreateContainerConfigError", "message": "no Secret"}}),
        )];
        let problem = "a cannot start: no Secret".to_owned();
        assert_eq!(
            state_after(1, "", &waiting),
            JobState::Running(Some(problem.clone()))
        );
        assert_eq!(state_after(10, "", &waiting), JobState::Stuck(problem));
        assert!(matches!(state_after(10, "", &[]), JobState::Stuck(_)));
    }

    #[test]
    fn exit_of_the_container_decides_while_a_sidecar_keeps_running() {
        for (code, message, expected) in [
            (0, "{}", JobState::Succeeded(Some("{}".into()))),
            (1, "pliant-node: denied", JobState::Stuck("denied".into())),
        ] {
            let mut sidecar = pod("Running", json!({"running": {}}))["containerStatuses"][0].take();
            sidecar["name"] = "proxy".into();
            let mut pod = pod(
                "Running",
                json!({"terminated": {"exitCode": code, "message": message}}),
            );
            pod["containerStatuses"] = json!([sidecar, pod["containerStatuses"][0]]);
            assert_eq!(state_after(1, "", &[pod]), expected);
        }
    }
}
