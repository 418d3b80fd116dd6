//! `kubectl pliant backups`: lists and deletes what the destination of a schedule holds. Only a pod has its credentials or volume.

use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, LogParams, PostParams};
use pliant_crds::{JOB_TEMPLATE_KEY, PliantBackup, PliantBackupSchedule, SCHEDULE_LABEL};
use serde_json::Value;

use crate::access::Access;
use crate::backups;
use crate::failure::Failure;
use crate::output::{Format, Output};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many times a pod may be seen pending.
const MAX_PENDING: u32 = 300;

/// The arguments of `backups`.
#[derive(Debug, clap::Args)]
pub(crate) struct StoreArgs {
    /// The PliantCluster
    name: String,

    /// Use the destination of this PliantBackupSchedule [default: the cluster's only schedule]
    #[arg(long, value_name = "NAME")]
    schedule: Option<String>,

    /// Delete these backups and their PliantBackups, and the archive before the oldest remaining one
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    delete: Vec<String>,

    /// Delete a backup even if a schedule keeps it for its recovery window
    #[arg(long, requires = "delete")]
    force: bool,
}

pub(crate) async fn run(args: &StoreArgs, access: &Access, format: Format) -> Result<(), Failure> {
    let (out, schedules) = (Output::new(format), backups::schedules(access, &args.name).await?);
    let schedule = backups::choose(&schedules, &args.name, args.schedule.as_deref())?;
    let (api, mut records) = (access.api::<PliantBackup>(), Vec::new());
    let mut arguments = vec!["backups".to_owned()];
    if !args.delete.is_empty() {
        records = api.list(&ListParams::default()).await?.items;
        records.retain(|backup| {
            let id = backup.status.as_ref().and_then(|status| status.id.as_ref());
            id.is_some_and(|id| args.delete.contains(id))
        });
        for backup in &records {
            check_deletion(backup, schedule, &schedules, args.force)?;
        }
        arguments = vec!["prune".into(), format!("--backup={}", args.delete.join(","))];
    }
    arguments.extend(matches!(format, Format::Json).then(|| "--output=json".into()));
    let log = run_job(access, schedule, arguments, out).await?;
    for backup in records {
        api.delete(&backup.name_any(), &DeleteParams::default()).await?;
    }
    // The log has the warnings too.
    let mut objects = log
        .lines()
        .rev()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    out.result(
        log.trim_end(),
        &objects.find(|object| object.get("backups").is_some()),
    )
}

fn check_deletion(
    backup: &PliantBackup,
    chosen: &PliantBackupSchedule,
    schedules: &[PliantBackupSchedule],
    is_forced: bool,
) -> Result<(), Failure> {
    let (name, [own, other]) = (
        backup.name_any(),
        [&backup.spec.destination, &chosen.spec.destination],
    );
    let has_window = schedules.iter().any(|schedule| {
        let retention = schedule.spec.retention.as_ref();
        backup.labels().get(SCHEDULE_LABEL) == schedule.metadata.name.as_ref()
            && retention.is_some_and(|retention| retention.recovery_window.is_some())
    });
    let problem = if own.address() != other.address() {
        format!(
            "is not in the destination of {}; pass another --schedule",
            chosen.name_any()
        )
    } else if !backup.phase().is_finished() {
        "is still running; delete that resource to cancel it".into()
    } else if has_window && !is_forced {
        "belongs to a schedule with a recovery window; shorten that, or pass --force".into()
    } else {
        return Ok(());
    };
    Err(Failure::failed(format!("the PliantBackup {name} {problem}")))
}

/// Runs `pliant-node` against the destination, and returns its output.
async fn run_job(
    access: &Access,
    schedule: &PliantBackupSchedule,
    arguments: Vec<String>,
    out: Output,
) -> Result<String, Failure> {
    let name = schedule.job_template();
    let template = access.api::<ConfigMap>().get_opt(&name).await?;
    let job = template.and_then(|template| {
        let mut job: Job = serde_json::from_str(template.data?.get(JOB_TEMPLATE_KEY)?).ok()?;
        (job.metadata.name, job.metadata.generate_name) =
            (None, Some(format!("{}-list-", schedule.name_any())));
        job.metadata.namespace = None;
        let spec = job.spec.as_mut()?;
        spec.backoff_limit = Some(0);
        let container = spec.template.spec.as_mut()?.containers.first_mut()?;
        let from = container
            .args
            .take()?
            .into_iter()
            .find(|argument| argument.starts_with("--from="))?;
        container.args = Some(arguments.into_iter().chain([from]).collect());
        Some(job)
    });
    let job = job.ok_or_else(|| {
        Failure::failed(format!(
            "the ConfigMap {name} has no Job; the operator writes it once a node of the cluster is ready"
        ))
    })?;
    let api = access.api::<Job>();
    let name = api.create(&PostParams::default(), &job).await?.name_any();
    out.note(&format!("running the Job {name}"));
    let log = follow(access, &name).await;
    // Otherwise it expires.
    let _ = api.delete(&name, &DeleteParams::background()).await;
    log
}

async fn follow(access: &Access, job: &str) -> Result<String, Failure> {
    let api = access.api::<Pod>();
    let own = ListParams::default().labels(&format!("batch.kubernetes.io/job-name={job}"));
    let mut pending = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let pod = api.list(&own).await?.items.pop().unwrap_or_default();
        match pod.status.as_ref().and_then(|status| status.phase.as_deref()) {
            Some("Succeeded") => return Ok(api.logs(&pod.name_any(), &LogParams::default()).await?),
            Some("Failed") => {
                let log = api.logs(&pod.name_any(), &LogParams::default()).await?;
                return Err(Failure::failed(log.trim_end()));
            }
            Some("Running") => {}
            _ if pending < MAX_PENDING => pending += 1,
            _ => {
                return Err(Failure::failed(format!(
                    "the pod of the Job {job} has not started in five minutes; see kubectl get events"
                )));
            }
        }
    }
}
