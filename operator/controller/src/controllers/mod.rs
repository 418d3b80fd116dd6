//! The controllers.
//!
//! - `cluster`: `PliantCluster`, and its `PliantRebalance` records
//! - `database`: `PliantDatabase`
//! - `accounts`: `PliantUser` and `PliantRole`
//! - `backup`: `PliantBackup`
//! - `restore`: `spec.bootstrap`
//! - `backup_schedule`: `PliantBackupSchedule`, which creates and prunes backups

mod accounts;
mod backup;
mod backup_schedule;
pub(crate) mod cluster;
mod database;
mod restore;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use kube::Client;
use tokio_util::sync::CancellationToken;

use self::cluster::observe::poller::StatusPoller;
use crate::metrics::Metrics;
use crate::runtime::context::Context;
use crate::settings::Settings;

/// Runs the controllers until `stop`, and lets running reconciliations finish. Sets `ready` once PliantClusters can be
/// listed.
pub async fn run(
    client: Client,
    settings: Settings,
    metrics: Arc<Metrics>,
    ready: Arc<AtomicBool>,
    stop: CancellationToken,
) {
    let (poller, triggers) = StatusPoller::new();
    let context = Context::new(client, settings, metrics, poller);
    tokio::join!(
        cluster::run(Arc::clone(&context), triggers, ready, stop.clone()),
        database::run(Arc::clone(&context), stop.clone()),
        backup::run(Arc::clone(&context), stop.clone()),
        backup_schedule::run(Arc::clone(&context), stop.clone()),
        accounts::run(context, stop),
    );
}
