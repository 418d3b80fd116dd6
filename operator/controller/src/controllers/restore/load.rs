//! The Job that restores databases into a running cluster. A repeated Job resumes.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use pliant_crds::{BackupLocation, PliantCluster};

use super::{Report, is_early};
use crate::controllers::backup::jobs::{self, JobState};
use crate::controllers::backup::template;
use crate::controllers::cluster::build::{self, Task};
use crate::nodes::single_line;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::resources::{self, Namespaced};
use crate::runtime::{connection, names};

/// The annotation of the Job with [`Load::request`].
const REQUEST_ANNOTATION: &str = "pliantdb.dev/restoring";

pub(in crate::controllers) struct Load<'a, K> {
    pub owner: &'a K,
    pub cluster: &'a PliantCluster,
    pub source: &'a BackupLocation,
    pub selection: Vec<String>,
    /// A fingerprint of the settings whose change replaces the Job.
    pub request: String,
}

#[derive(Debug, PartialEq)]
pub(in crate::controllers) enum LoadState {
    /// There is no Job.
    Missing,
    /// With the progress.
    Running(Option<String>),
    /// The archive has not reached the requested time. A new attempt follows within seconds.
    Early(String),
    /// The Job retries, or is replaced once it has expired.
    Failed(String),
    Succeeded(Report),
}

impl<K: Namespaced> Load<'_, K> {
    pub fn job_name(&self) -> String {
        names::restore_job(&self.cluster.name_any(), &self.owner.uid().unwrap_or_default())
    }

    /// Also deletes a Job that should not wait for its expiry. A successful one stays, so that a retry still finds its report.
    pub async fn observe(&self, context: &Context) -> Result<LoadState, Error> {
        let Some(job) = resources::read::<Job>(context, self.owner, &self.job_name()).await? else {
            return Ok(LoadState::Missing);
        };
        let failure = |error: String| {
            if is_early(&error) {
                LoadState::Early(error)
            } else {
                LoadState::Failed(error)
            }
        };
        let (is_obsolete, state) = match jobs::state(context, &job, Timestamp::now()).await? {
            JobState::Succeeded(report) => {
                let report = serde_json::from_str(&report.unwrap_or_default()).unwrap_or_default();
                (false, LoadState::Succeeded(report))
            }
            _ if job.annotations().get(REQUEST_ANNOTATION) != Some(&self.request) => {
                (true, LoadState::Running(None))
            }
            JobState::Running(error) => {
                let log = jobs::log_tail(context, &job).await;
                // Progress supersedes the error of an earlier attempt.
                match (log.as_deref().and_then(progress), error) {
                    (None, Some(error)) => (false, failure(error)),
                    (progress, _) => (false, LoadState::Running(progress)),
                }
            }
            JobState::Failed(error) => (is_early(&error), failure(error)),
            JobState::Stuck(error) => (true, failure(error)),
        };
        if is_obsolete {
            jobs::delete(context, &job).await?;
        }
        Ok(state)
    }

    /// Deletes a Job that a sidecar keeps active, and that would therefore never expire.
    pub async fn delete_if_active(&self, context: &Context) -> Result<(), Error> {
        match resources::read::<Job>(context, self.owner, &self.job_name()).await? {
            Some(job) if !jobs::has_ended(&job) => jobs::delete(context, &job).await,
            _ => Ok(()),
        }
    }

    /// Creates the Job, unless no node is ready.
    pub async fn start(&self, context: &Context) -> Result<(), Error> {
        let ready = connection::ready_pods(context, self.cluster).await?;
        let template = template::running(context, self.cluster, &ready).await?;
        let (Some(template), Some(owner)) = (template, self.owner.controller_owner_ref(&())) else {
            return Ok(());
        };
        let base = template::job_base(context, self.cluster, template, self.source).await?;
        let nodes = Vec::from_iter(ready.iter().map(ResourceExt::name_any));
        let task = Task::Load {
            selection: &self.selection,
            nodes: &nodes,
        };
        let mut job = build::job(&base, self.job_name(), owner, self.source, &task);
        if let Some(job) = &mut job {
            job.annotations_mut()
                .insert(REQUEST_ANNOTATION.into(), self.request.clone());
        }
        jobs::create(context, job).await
    }
}

fn progress(log: &str) -> Option<String> {
    let mut amounts = log.lines().filter_map(|line| line.strip_prefix("restored "));
    amounts.rfind(|amount| amount.contains(" of ")).map(single_line)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::samples;
    use crate::samples::api::Api;

    #[test]
    fn progress_is_the_last_amount_in_the_log() {
        let log = "restored 1 MiB of 9 MiB\nrestored 2 MiB of 9 MiB\nwarning: one of two\n";
        assert_eq!(progress(log).as_deref(), Some("2 MiB of 9 MiB"));
    }

    #[tokio::test]
    async fn failed_job_is_replaced_at_once_only_for_an_early_time_or_a_changed_spec() {
        const JOB: &str = "/apis/batch/v1/namespaces/store/jobs/shop-restore-u-1";
        let early = "the archive has not reached that time";
        let cut_off = "this node has not reached the meta leader for five minutes";
        for (request, error, expected, is_kept) in [
            ("a", "denied", LoadState::Failed("denied".into()), true),
            ("a", cut_off, LoadState::Failed(cut_off.into()), true),
            ("a", early, LoadState::Early(early.into()), false),
            ("b", "denied", LoadState::Running(None), false),
        ] {
            let (api, cluster, source) = (Api::default(), samples::cluster(), BackupLocation::default());
            let job = json!({"metadata": {"name": "shop-restore-u-1", "namespace": "store", "uid": "j", "annotations": {REQUEST_ANNOTATION: "a"}}});
            api.objects().by_path.insert(JOB.into(), job);
            samples::end_job(&api, JOB, 1, &format!("pliant-node: {error}"));
            let load = Load {
                owner: &cluster,
                cluster: &cluster,
                source: &source,
                selection: Vec::new(),
                request: request.into(),
            };
            assert_eq!(
                load.observe(&samples::context(&api)).await.expect("read"),
                expected
            );
            assert_eq!(api.objects().by_path.contains_key(JOB), is_kept);
        }
    }
}
