//! `kubectl pliant backup`: creates a PliantBackup and follows it, or shows the recoverable times.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{ListParams, LogParams, PostParams};
use pliant_crds::{BackupLocation, BackupPhase, BackupVolume, PliantBackup, PliantBackupSpec};
use serde_json::json;

use crate::access::Access;
use crate::backups;
use crate::failure::{Failure, Kind};
use crate::output::Output;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The arguments of `backup`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("destination").args(["to", "volume", "schedule"]))]
pub(crate) struct BackupArgs {
    /// The PliantCluster
    name: String,

    /// Use the destination of this PliantBackupSchedule, but not its retention [default: the cluster's only schedule]
    #[arg(long, value_name = "NAME")]
    schedule: Option<String>,

    /// Back up to s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH
    #[arg(long, value_name = "URL")]
    to: Option<String>,

    /// The Secret with the object store's credentials [default: workload identity]
    #[arg(long, value_name = "NAME", requires = "to")]
    credentials_secret: Option<String>,

    /// The URL of the object store [default: the cloud provider's]
    #[arg(long, value_name = "URL", requires = "to")]
    endpoint: Option<String>,

    /// The region of an S3 bucket
    #[arg(long, value_name = "NAME", requires = "to")]
    region: Option<String>,

    /// Back up to this PersistentVolumeClaim
    #[arg(long, value_name = "PVC")]
    volume: Option<String>,

    /// Return once the PliantBackup is created
    #[arg(long)]
    no_wait: bool,

    /// Read the stored backup back, and verify its checksums
    #[arg(long)]
    verify: bool,

    /// Take no backup; show the last backup, the recoverable range and the archive's lag of each schedule
    #[arg(long, conflicts_with_all = ["destination", "no_wait", "verify"])]
    status: bool,
}

/// Requests a backup.
///
/// # Errors
/// If there is no destination, the request cannot be written, or the backup fails.
pub(crate) async fn run(args: &BackupArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let cluster = &args.name;
    // This also works after the cluster is lost.
    if args.status {
        let schedules = backups::read(access, cluster).await?;
        let text = backups::text(&schedules)
            .ok_or_else(|| Failure::failed(format!("{cluster} has no PliantBackupSchedule")))?;
        return out.result(&text, &json!({"schedules": schedules}));
    }
    if access.cluster(cluster).await?.spec.hibernated {
        return Err(Failure::failed(format!(
            "{cluster} is hibernated; set spec.hibernated to false first"
        )));
    }
    let mut backup = PliantBackup::new(
        "",
        PliantBackupSpec::new(cluster.clone(), destination(args, access).await?),
    );
    backup.spec.verify = args.verify;
    (backup.metadata.name, backup.metadata.generate_name) = (None, Some(format!("{cluster}-")));
    let backup = access.api().create(&PostParams::default(), &backup).await?;
    let name = backup.name_any();
    if args.no_wait {
        return out.result(&format!("created pliantbackup/{name}"), &json!({"name": name}));
    }
    out.note(&format!(
        "created pliantbackup/{name}; it continues if you interrupt this command"
    ));
    let status = follow(access, &name, out).await?.status.unwrap_or_default();
    let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "unknown".into());
    if status.phase == BackupPhase::Failed {
        return Err(Failure::failed(format!(
            "the backup {name} failed: {}",
            text(&status.message)
        )));
    }
    let message = format!(
        "backup {} completed: {} in {}",
        text(&status.id),
        text(&status.size),
        text(&status.duration)
    );
    let schedules = backups::read(access, cluster).await.unwrap_or_default();
    if let Some(text) = backups::text(&schedules) {
        out.note(&text);
    }
    out.result(
        &message,
        &json!({"name": name, "status": status, "schedules": schedules}),
    )
}

async fn destination(args: &BackupArgs, access: &Access) -> Result<BackupLocation, Failure> {
    if args.to.is_some() || args.volume.is_some() {
        return Ok(BackupLocation {
            url: args.to.clone(),
            credentials_secret: args.credentials_secret.clone(),
            endpoint: args.endpoint.clone(),
            region: args.region.clone(),
            volume: args.volume.clone().map(|claim_name| BackupVolume {
                claim_name,
                path: None,
            }),
            replaces: Vec::new(),
        });
    }
    let (cluster, schedules) = (&args.name, backups::schedules(access, &args.name).await?);
    if schedules.is_empty() {
        return Err(Failure::usage(format!(
            "{cluster} has no PliantBackupSchedule; pass --to or --volume"
        )));
    }
    Ok(backups::choose(&schedules, cluster, args.schedule.as_deref())?
        .spec
        .destination
        .clone())
}

/// Prints each change of the progress, and returns the finished backup.
async fn follow(access: &Access, name: &str, out: Output) -> Result<PliantBackup, Failure> {
    let mut shown = String::new();
    loop {
        let progress = match access
            .api::<PliantBackup>()
            .get(name)
            .await
            .map_err(Failure::from)
        {
            Ok(backup) if backup.phase().is_finished() => return Ok(backup),
            Ok(backup) => {
                let message = backup.status.as_ref().and_then(|status| status.message.clone());
                job_progress(access, &backup).await.or(message)
            }
            Err(failure) if failure.kind == Kind::Unreachable => Some(failure.message),
            Err(failure) => return Err(failure),
        };
        if let Some(progress) = progress.filter(|progress| *progress != shown) {
            out.note(&progress);
            shown = progress;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The last line in the log of the running attempt, if the caller may read it.
async fn job_progress(access: &Access, backup: &PliantBackup) -> Option<String> {
    let (api, label) = (
        access.api::<Pod>(),
        format!("batch.kubernetes.io/job-name={}", backup.job_name()),
    );
    let running = ListParams::default()
        .labels(&label)
        .fields("status.phase=Running");
    let pod = api.list(&running).await.ok()?.items.pop()?;
    let last_line = LogParams {
        tail_lines: Some(1),
        ..LogParams::default()
    };
    let line = api.logs(&pod.name_any(), &last_line).await.ok()?;
    Some(line.trim().to_owned()).filter(|line| !line.is_empty())
}
