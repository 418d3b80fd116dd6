//! Runs `pliant-node` against the destination of a schedule, in a copy of the Job that the operator has published.

use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, LogParams, PostParams};
use pliant_crds::{BackupLocation, JOB_TEMPLATE_KEY, PliantBackupSchedule};

use crate::access::Access;
use crate::failure::Failure;
use crate::output::Output;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many polls may find the container not running.
const MAX_PENDING: u32 = 300;

/// Returns the output.
pub(super) async fn run(
    access: &Access,
    schedule: &PliantBackupSchedule,
    arguments: Vec<String>,
    out: Output,
) -> Result<String, Failure> {
    let name = schedule.job_template();
    let template = access.api::<ConfigMap>().get_opt(&name).await?;
    let (job, container) = template.and_then(|template| build(&template, schedule, arguments)).ok_or_else(|| {
        Failure::failed(format!(
            "the ConfigMap {name} has no Job for the schedule's destination; the operator writes it once a node of the cluster is ready"
        ))
    })?;
    let api = access.api::<Job>();
    let name = api.create(&PostParams::default(), &job).await?.name_any();
    out.note(&format!("running the Job {name}"));
    let log = follow(access, &name, container).await;
    // Otherwise it expires.
    let _ = api.delete(&name, &DeleteParams::background()).await;
    log
}

/// Also returns the name of the container.
fn build(
    template: &ConfigMap,
    schedule: &PliantBackupSchedule,
    arguments: Vec<String>,
) -> Option<(Job, String)> {
    let text = template.data.as_ref()?.get(JOB_TEMPLATE_KEY)?;
    let (destination, mut job): (BackupLocation, Job) = serde_json::from_str(text).ok()?;
    if destination.address() != schedule.spec.destination.address() {
        return None;
    }
    (job.metadata.name, job.metadata.namespace) = (None, None);
    job.metadata.generate_name = Some(format!("{}-store-", schedule.name_any()));
    let spec = job.spec.as_mut()?;
    spec.backoff_limit = Some(0);
    let container = spec.template.spec.as_mut()?.containers.first_mut()?;
    let from = container
        .args
        .take()?
        .into_iter()
        .find(|argument| argument.starts_with("--from="))?;
    container.args = Some(arguments.into_iter().chain([from]).collect());
    let name = container.name.clone();
    Some((job, name))
}

/// Follows the container, because an injected sidecar would keep its pod running.
async fn follow(access: &Access, job: &str, container: String) -> Result<String, Failure> {
    let api = access.api::<Pod>();
    let own = ListParams::default().labels(&format!("batch.kubernetes.io/job-name={job}"));
    let mut pending = 0;
    while pending < MAX_PENDING {
        tokio::time::sleep(POLL_INTERVAL).await;
        let pod = api.list(&own).await?.items.pop().unwrap_or_default();
        let mut states = pod
            .status
            .iter()
            .flat_map(|status| status.container_statuses.iter().flatten());
        let state = states
            .find(|found| found.name == container)
            .and_then(|found| found.state.clone());
        let state = state.unwrap_or_default();
        if let Some(ended) = state.terminated {
            let params = LogParams {
                container: Some(container),
                ..LogParams::default()
            };
            let log = api.logs(&pod.name_any(), &params).await?;
            return if ended.exit_code == 0 {
                Ok(log)
            } else {
                Err(Failure::failed(log.trim_end()))
            };
        }
        pending += u32::from(state.running.is_none());
    }
    Err(Failure::failed(format!(
        "the pod of the Job {job} has not started in five minutes; see kubectl get events"
    )))
}
