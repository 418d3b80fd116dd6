//! `kubectl pliant backups`: lists and deletes what the destination of a schedule holds.
//!
//! - `job`: runs `pliant-node` in a pod, which has the credentials or the volume
//! - `inventory`: what a deletion would lose

mod inventory;
mod job;

use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams};
use pliant_crds::{PliantBackup, PliantBackupSchedule, PliantCluster, PliantDatabase, SCHEDULE_LABEL};
use serde_json::Value;

use self::inventory::Inventory;
use crate::access::Access;
use crate::backups;
use crate::failure::Failure;
use crate::output::{Format, Output};

const AS_JSON: &str = "--output=json";

/// The arguments of `backups`.
#[derive(Debug, clap::Args)]
pub(crate) struct StoreArgs {
    /// The PliantCluster
    name: String,

    /// Use the destination of this PliantBackupSchedule [default: the cluster's only schedule]
    #[arg(long, value_name = "NAME")]
    schedule: Option<String>,

    /// Delete these backups and their PliantBackups
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    delete: Vec<String>,

    /// Delete even the newest backup, one that a recovery window or a restore may need, and the archive before the oldest remaining one
    #[arg(long, requires = "delete")]
    force: bool,
}

pub(crate) async fn run(args: &StoreArgs, access: &Access, format: Format) -> Result<(), Failure> {
    let (out, schedules) = (Output::new(format), backups::schedules(access, &args.name).await?);
    let schedule = backups::choose(&schedules, &args.name, args.schedule.as_deref())?;
    let mut arguments = vec!["backups".to_owned()];
    if !args.delete.is_empty() {
        let log = job::run(access, schedule, vec!["backups".into(), AS_JSON.into()], out).await?;
        let inventory: Inventory = serde_json::from_value(result_in(&log))
            .map_err(|error| Failure::failed(format!("cannot read the list of backups: {error}")))?;
        inventory.check_known(&args.delete)?;
        let api = access.api::<PliantBackup>();
        let mut records = api.list(&ListParams::default()).await?.items;
        records.retain(|backup| {
            let id = backup.status.as_ref().and_then(|status| status.id.as_ref());
            id.is_some_and(|id| args.delete.contains(id))
                && backup.spec.destination.address() == schedule.spec.destination.address()
        });
        let loss = in_window(&records, &schedules).or_else(|| inventory.loss(&args.delete));
        if let Some(loss) = loss
            .or(restore_from(access, schedule).await?)
            .filter(|_| !args.force)
        {
            return Err(Failure::failed(format!(
                "nothing was deleted, because {loss}; to accept that, pass --force"
            )));
        }
        // First, so that retention never counts on a backup that is gone.
        for backup in records {
            api.delete(&backup.name_any(), &DeleteParams::default()).await?;
        }
        arguments = vec!["prune".into(), format!("--backup={}", args.delete.join(","))];
    }
    arguments.extend(matches!(format, Format::Json).then(|| AS_JSON.into()));
    let log = job::run(access, schedule, arguments, out).await?;
    out.result(log.trim_end(), &result_in(&log))
}

/// The log has the warnings too.
fn result_in(log: &str) -> Value {
    let mut objects = log
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    objects
        .find(|object| object.get("backups").is_some())
        .unwrap_or_default()
}

fn in_window(records: &[PliantBackup], schedules: &[PliantBackupSchedule]) -> Option<String> {
    let kept = records.iter().find(|backup| {
        schedules.iter().any(|schedule| {
            let retention = schedule.spec.retention.as_ref();
            backup.labels().get(SCHEDULE_LABEL) == schedule.metadata.name.as_ref()
                && retention.is_some_and(|retention| retention.recovery_window.is_some())
        })
    });
    Some(format!(
        "a recovery window may need the PliantBackup {}",
        kept?.name_any()
    ))
}

async fn restore_from(access: &Access, schedule: &PliantBackupSchedule) -> Result<Option<String>, Failure> {
    let clusters = access.api::<PliantCluster>().list(&ListParams::default()).await?;
    let databases = access
        .api::<PliantDatabase>()
        .list(&ListParams::default())
        .await?;
    let clusters = clusters.iter().filter(|it| it.is_restoring());
    let clusters =
        clusters.filter_map(|it| Some((it.name_any(), &it.spec.bootstrap.as_ref()?.backup.source)));
    let databases = databases.iter().filter(|it| it.is_restoring());
    let databases =
        databases.filter_map(|it| Some((it.name_any(), &it.spec.bootstrap.as_ref()?.backup.source)));
    let found = clusters
        .chain(databases)
        .find(|(_, source)| source.address() == schedule.spec.destination.address());
    Ok(found.map(|(name, _)| format!("the unfinished restore of {name} may need these backups")))
}
