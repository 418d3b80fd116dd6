//! `spec.verifySchedule`: tests a restore in a Job.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use pliant_crds::{PliantBackupSchedule, PliantCluster, Verification};

use super::job_template;
use crate::controllers::backup::jobs::{self, JobState};
use crate::controllers::cluster::build::Task;
use crate::controllers::restore::Report;
use crate::runtime::context::Context;
use crate::runtime::error::{Error, FailureKind};
use crate::runtime::{resource_events, resources};

/// Starts a test that `is_due`, or records its result in `last`. Returns whether there was a Job.
pub(super) async fn reconcile(
    context: &Context,
    schedule: &PliantBackupSchedule,
    cluster: &PliantCluster,
    is_due: bool,
    last: &mut Option<Verification>,
    now: Timestamp,
) -> Result<bool, Error> {
    let cluster_id = cluster
        .status
        .as_ref()
        .and_then(|status| status.cluster.as_deref());
    // A test stays due until it has a result.
    let (true, Some(cluster_id)) = (is_due, cluster_id) else {
        return Ok(false);
    };
    let name = format!("{}-verify", schedule.name_any());
    let Some(job) = resources::read::<Job>(context, schedule, &name).await? else {
        let job = job_template::job(context, schedule, cluster, name, &Task::Verify { cluster_id }).await?;
        match jobs::create(context, job).await {
            Err(error) if error.failure().kind == FailureKind::Refused => {
                *last = Some(ended(Err(error.to_string()), now));
            }
            created => created?,
        }
        return Ok(true);
    };
    let result = if jobs::is_owned_by(&job, schedule) {
        let result = match jobs::state(context, &job, now).await? {
            JobState::Running(_)
                if resources::has_elapsed(&schedule.spec.timeout, resources::created_at(&job), now) =>
            {
                Err(format!(
                    "not completed within spec.timeout ({})",
                    schedule.spec.timeout
                ))
            }
            JobState::Running(_) => return Ok(true),
            JobState::Succeeded(report) => {
                let report = serde_json::from_str::<Report>(&report.unwrap_or_default());
                Ok(report.map_or_else(|_| "the latest state".into(), |report| report.describe()))
            }
            JobState::Failed(error) | JobState::Stuck(error) => Err(error),
        };
        jobs::delete(context, &job).await?;
        result
    } else {
        Err(format!("the Job {name} exists and belongs to something else"))
    };
    if let Ok(state) = &result {
        resource_events::normal(context, schedule, "RestoreVerified", &format!("verified {state}")).await;
    }
    *last = Some(ended(result, now));
    Ok(true)
}

fn ended(result: Result<String, String>, now: Timestamp) -> Verification {
    Verification {
        finished_at: Time(now),
        succeeded: result.is_ok(),
        message: result.unwrap_or_else(|error| error),
    }
}
