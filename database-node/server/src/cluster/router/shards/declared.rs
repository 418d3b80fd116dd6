//! The declared schema of a database with several shards, on a node that may have none of them.

use std::sync::Arc;

use pliantdb_cluster::routing::Failure;
use pliantdb_core::sync::RwLock;
use pliantdb_core::{Consistency, Error, GroupId, Response};
use pliantdb_query::Schema;
use pliantdb_query::admin::Stored;
use tokio::task::spawn_blocking;

use super::work::unexpected;
use super::{ShardOutput, ShardWork};
use crate::cluster::router::Router;
use crate::execution::shard_work::UniqueViews;
use crate::execution::work::{DeclaredWork, RequestOptions, Work};

pub(super) struct Declared {
    pub(super) schema: Schema,
    /// `None` until every node can look up the owners of their keys.
    pub(super) unique_views: Option<UniqueViews>,
}

/// The copy may be outdated. Every read names its generation, and fails on a shard that has another.
#[derive(Default)]
pub(in crate::cluster::router) struct DeclaredCache {
    current: RwLock<Option<Arc<Declared>>>,
    /// Keeps concurrent requests from compiling the same schema.
    compiling: tokio::sync::Mutex<()>,
}

impl Router {
    /// The schema of a call's generation. `first` is the database's first group.
    pub(super) async fn declared(
        self: &Arc<Self>,
        first: GroupId,
        generation: u64,
        consistency: Consistency,
    ) -> Result<Arc<Declared>, Failure> {
        let (group, has_owners) = (self.groups.get(first), self.has_promises());
        let cached = || {
            let current = group.declared.current.read().clone();
            current.filter(|declared| {
                declared.schema.generation() == generation && declared.unique_views.is_some() == has_owners
            })
        };
        if let Some(declared) = cached() {
            return Ok(declared);
        }
        let fetch = Work::Declared(DeclaredWork::Fetch { known: 0 });
        let (fetched, _) = Box::pin(self.execute(first, fetch, RequestOptions::read(consistency))).await?;
        let stored: Option<Stored> = match fetched.into_response()? {
            Response::Value(Some(stored)) => stored.read().map_err(Error::invalid)?,
            _ => None,
        };
        let stored = stored
            .filter(|stored| stored.generation == generation)
            .ok_or_else(Schema::moved)?;
        let mut unique_views = None;
        if has_owners {
            let ShardOutput::UniqueViews(views) =
                Box::pin(self.call_shard((None, first), ShardWork::UniqueViews, consistency)).await?
            else {
                return Err(unexpected());
            };
            unique_views = Some(views);
        }
        let _compiling = group.declared.compiling.lock().await;
        if let Some(declared) = cached() {
            return Ok(declared);
        }
        let schema = spawn_blocking(move || stored.compile())
            .await
            .map_err(|_| Error::Closed)??;
        let declared = Arc::new(Declared { schema, unique_views });
        *group.declared.current.write() = Some(Arc::clone(&declared));
        Ok(declared)
    }
}
