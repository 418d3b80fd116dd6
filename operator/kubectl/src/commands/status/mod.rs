//! `kubectl pliant status`: shows or watches a cluster's status.

mod view;

use std::pin::pin;

use futures::stream::select;
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::{WatchStreamExt, watcher};
use pliant_crds::{PliantBackupSchedule, PliantCluster};

use crate::access::Access;
use crate::failure::{Failure, Kind};
use crate::output::Output;
use crate::{backups, objects};
use view::StatusView;

/// The maximum number of watch events that are handled with one refresh.
const MAX_BATCH: usize = 100;

/// The arguments of `status`.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// The PliantCluster
    name: String,

    /// Refresh on every change, until interrupted
    #[arg(short, long)]
    watch: bool,
}

pub(crate) async fn run(args: &StatusArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let mut view = read(access, &args.name).await?;
    out.result(&view.text(), &view)?;
    if !args.watch {
        return Ok(());
    }
    let nodes = watcher::Config::default().labels(&objects::selector(&args.name));
    let nodes = watcher(access.api::<Pod>(), nodes).default_backoff().map_ok(drop);
    let cluster = watcher::watch_object(access.api::<PliantCluster>(), &args.name);
    let cluster = cluster.default_backoff().map_ok(drop);
    let schedules = watcher(access.api::<PliantBackupSchedule>(), watcher::Config::default());
    let schedules = schedules
        .default_backoff()
        .map_ok(drop)
        .filter(|change| std::future::ready(change.is_ok()));
    let mut changes = pin!(select(select(cluster, nodes), schedules).ready_chunks(MAX_BATCH));
    while let Some(changes) = changes.next().await {
        let latest = match changes.into_iter().collect::<watcher::Result<()>>() {
            Ok(()) => read(access, &args.name).await,
            Err(error) => Err(error.into()),
        };
        match latest {
            Ok(latest) if latest == view => {}
            Ok(latest) => {
                out.refresh(&latest.text(), &latest)?;
                view = latest;
            }
            // The watcher reconnects.
            Err(failure) if failure.kind == Kind::Unreachable => out.note(&failure.message),
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

async fn read(access: &Access, name: &str) -> Result<StatusView, Failure> {
    let (cluster, pods) = tokio::try_join!(access.cluster(name), access.pods(name))?;
    // The caller may lack the permission to list schedules.
    let schedules = backups::read(access, name).await.unwrap_or_default();
    Ok(StatusView::new(cluster, &pods, schedules))
}
