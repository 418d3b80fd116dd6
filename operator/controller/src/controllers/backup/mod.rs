//! The controller of `PliantBackup`. The data moves in Jobs, and every Job can be repeated without harm.
//!
//! - `reconcile`: the phases of a backup
//! - `record`: the copy of a finished backup's status
//! - `template`: the pod template that Jobs derive from
//! - `jobs`: creating Jobs and reading their results
//! - `messages`: their errors, in terms of the resources' fields

pub(super) mod jobs;
pub(super) mod messages;
mod reconcile;
mod record;
pub(super) mod template;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::runtime::context::Context;
use crate::runtime::resource_loop;

pub async fn run(shared: Arc<Context>, stop: CancellationToken) {
    resource_loop::run(shared, stop, reconcile::reconcile).await;
}
