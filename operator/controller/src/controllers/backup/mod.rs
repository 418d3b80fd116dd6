//! The controller of `PliantBackup`. The data moves in Jobs, and every Job can be repeated without harm.
//!
//! - `reconcile`: the phases of a backup
//! - `template`: the pod template that Jobs derive from
//! - `jobs`: creating Jobs and reading their results

pub(super) mod jobs;
mod reconcile;
pub(super) mod template;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::runtime::context::Context;
use crate::runtime::resource_loop;

pub async fn run(shared: Arc<Context>, stop: CancellationToken) {
    resource_loop::run(shared, stop, reconcile::reconcile).await;
}
