//! The declared schema of a database with several shards, on a node that may have none of them.

use std::sync::Arc;

use futures::future::BoxFuture;
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::sync::RwLock;
use pliantdb_core::{Body, CollectionName, Consistency, DocumentId, Error, GroupId, Response};
use pliantdb_query::Schema;
use pliantdb_query::admin::Stored;
use pliantdb_storage::internal::DatabaseEntry;
use pliantdb_storage::internal::shard::Partitioner;
use tokio::task::spawn_blocking;

use super::work::unexpected;
use super::{ShardOutput, ShardWork};
use crate::cluster::router::Router;
use crate::execution::shard_work::UniqueViews;
use crate::execution::work::{DeclaredWork, RequestOptions, Work};

pub(crate) struct Declared {
    pub(super) schema: Arc<Schema>,
    /// `None` if the schema was taken from a local replica, and serves only for routing.
    pub(super) unique_views: Option<UniqueViews>,
}

/// The copy may be outdated. Every read names its generation, and fails on a shard that has another.
#[derive(Default)]
pub(in crate::cluster::router) struct DeclaredCache {
    current: RwLock<Option<Arc<Declared>>>,
    /// Keeps concurrent requests from compiling the same schema.
    compiling: tokio::sync::Mutex<()>,
}

impl DeclaredCache {
    pub(in crate::cluster::router) fn schema(&self) -> Option<Arc<Schema>> {
        Some(Arc::clone(&self.current.read().as_ref()?.schema))
    }
}

/// Places documents by this node's copy of the schema. If that is outdated, a shard refuses the request.
pub(in crate::cluster::router) struct CachedPartitioner {
    pub(super) entry: DatabaseEntry,
    pub(super) declared: Option<Arc<Declared>>,
}

impl Partitioner for CachedPartitioner {
    fn entry(&self) -> DatabaseEntry {
        self.entry
    }

    fn has_shard_by(&self, collection: &CollectionName) -> bool {
        self.schema()
            .is_some_and(|schema| schema.shard_field(collection).is_some())
    }
}

impl CachedPartitioner {
    pub(super) fn complete_id(
        &self,
        collection: &CollectionName,
        generated: DocumentId,
        body: &Body,
    ) -> DocumentId {
        match self.schema() {
            Some(schema) => schema.complete_id(collection, generated, body),
            None => generated,
        }
    }

    fn schema(&self) -> Option<&Schema> {
        self.declared.as_ref().map(|declared| declared.schema.as_ref())
    }
}

impl Router {
    pub(in crate::cluster::router) fn partitioner(&self, map: &ShardMap) -> CachedPartitioner {
        let declared = map
            .is_sharded()
            .then(|| self.groups.get(map.first).declared.current.read().clone());
        CachedPartitioner {
            entry: map.entry,
            declared: declared.flatten(),
        }
    }

    /// Takes a newer schema from a local replica, which needs no other node. Returns whether there was one.
    pub(in crate::cluster::router) fn adopt_local_schema(
        &self,
        first: GroupId,
        used: &CachedPartitioner,
    ) -> bool {
        let Ok(map) = self.shard_map(first) else {
            return false;
        };
        let mut local = map.groups().filter_map(|group| {
            self.groups
                .get(group)
                .database()?
                .blocking()
                .declared_schema()
                .ok()?
        });
        let Some(schema) =
            local.find(|schema| Some(schema.generation()) > used.schema().map(Schema::generation))
        else {
            return false;
        };
        *self.groups.get(first).declared.current.write() = Some(Arc::new(Declared {
            schema,
            unique_views: None,
        }));
        true
    }

    /// Updates the copy of the schema, and returns whether `used` was outdated.
    pub(in crate::cluster::router) fn refresh_partitioner<'r>(
        self: &'r Arc<Self>,
        first: GroupId,
        used: &'r CachedPartitioner,
        consistency: Consistency,
    ) -> BoxFuture<'r, Result<bool, Failure>> {
        Box::pin(async move {
            let current = self.fetch_declared(first, consistency).await?;
            Ok(current.map(|declared| declared.schema.generation()) != used.schema().map(Schema::generation))
        })
    }

    /// The schema of a call's generation. `first` is the database's first group.
    pub(super) async fn declared(
        self: &Arc<Self>,
        first: GroupId,
        generation: u64,
        consistency: Consistency,
    ) -> Result<Arc<Declared>, Failure> {
        let is_wanted = |declared: &Arc<Declared>| declared.schema.generation() == generation;
        if let Some(declared) = self.cached_declared(first).filter(is_wanted) {
            return Ok(declared);
        }
        let fetched = Box::pin(self.fetch_declared(first, consistency)).await?;
        Ok(fetched.filter(is_wanted).ok_or_else(Schema::moved)?)
    }

    fn cached_declared(&self, first: GroupId) -> Option<Arc<Declared>> {
        let current = self.groups.get(first).declared.current.read().clone();
        current.filter(|declared| declared.unique_views.is_some())
    }

    pub(crate) async fn fetch_declared(
        self: &Arc<Self>,
        first: GroupId,
        consistency: Consistency,
    ) -> Result<Option<Arc<Declared>>, Failure> {
        let (group, cached) = (self.groups.get(first), self.cached_declared(first));
        let known = cached.as_ref().map_or(0, |declared| declared.schema.generation());
        let fetch = Work::Declared(DeclaredWork::Fetch { known });
        let (fetched, _) = Box::pin(self.execute(first, fetch, RequestOptions::read(consistency))).await?;
        let Response::Value(Some(stored)) = fetched.into_response()? else {
            return Ok(cached);
        };
        let Some(stored) = stored.read::<Option<Stored>>().map_err(Error::invalid)? else {
            return Ok(None);
        };
        let ShardOutput::UniqueViews(unique_views) =
            Box::pin(self.call_shard((None, first), ShardWork::UniqueViews, consistency)).await?
        else {
            return Err(unexpected());
        };
        let _compiling = group.declared.compiling.lock().await;
        if let Some(declared) = self
            .cached_declared(first)
            .filter(|declared| declared.schema.generation() == stored.generation)
        {
            return Ok(Some(declared));
        }
        let schema = spawn_blocking(move || stored.compile())
            .await
            .map_err(|_| Error::Closed)??;
        let declared = Arc::new(Declared {
            schema: Arc::new(schema),
            unique_views: Some(unique_views),
        });
        *group.declared.current.write() = Some(Arc::clone(&declared));
        Ok(Some(declared))
    }
}
