//! The controller of `PliantDatabase`.
//!
//! - `reconcile`: creation, placement and deletion
//! - `bootstrap`: restoring a missing database
//! - `restored`: the record of finished restores
//! - `layout`: whether the database can have the spec's shards and slots
//! - `schema`: the declared schema and its migrations
//! - `functions`: the WebAssembly functions
//! - `data_loss`: holding a resource whose database is gone
//! - `status`: the conditions

mod bootstrap;
mod data_loss;
mod functions;
mod layout;
mod reconcile;
mod restored;
mod schema;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use pliant_crds::PliantDatabase;
use tokio_util::sync::CancellationToken;

pub(super) use self::reconcile::desired;
use crate::runtime::context::Context;
use crate::runtime::resource_loop::{self, KindContext};

type DatabaseContext = KindContext<PliantDatabase, schema::Attempts>;

pub async fn run(shared: Arc<Context>, stop: CancellationToken) {
    resource_loop::run(shared, stop, reconcile::reconcile).await;
}
