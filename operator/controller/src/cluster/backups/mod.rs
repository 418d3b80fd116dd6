//! Backups, their schedules and restores. The data moves in Jobs, and every Job can be repeated without harm.
//!
//! - `backup`: the controller of `PliantBackup`
//! - `schedule`, `planner`: the controller of `PliantBackupSchedule`, and its decisions
//! - `restore`: `spec.bootstrap` of a `PliantCluster`
//! - `template`: the pod template that Jobs derive from
//! - `jobs`: creating Jobs and reading their results

mod backup;
mod jobs;
mod planner;
mod restore;
mod schedule;
mod template;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

pub use restore::reconcile as restore;

use super::context::Context;
use super::controller;

pub async fn run(shared: Arc<Context>, stop: CancellationToken) {
    tokio::join!(
        controller::run(Arc::clone(&shared), stop.clone(), backup::reconcile),
        controller::run(shared, stop, schedule::reconcile),
    );
}
