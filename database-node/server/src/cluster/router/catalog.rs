//! Maps database names to shards.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::{Meta, NodeId};
use pliantdb_cluster_driver::MetaView;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{DatabaseName, Error, GroupId};
use pliantdb_storage::internal::group::Shard;
use pliantdb_storage::internal::{DatabaseId, FeedHistory};
use tokio::sync::watch;
use tokio::time::timeout;

/// An index of the databases in one version of the meta state.
pub(crate) struct Catalog {
    pub(crate) meta: Arc<Meta>,
    /// The served databases.
    pub(crate) databases: HashMap<DatabaseName, Arc<ShardMap>>,
    /// The databases that are being restored. No client request is routed to their groups.
    hidden: HashMap<DatabaseName, Arc<ShardMap>>,
    by_group: HashMap<GroupId, Arc<ShardMap>>,
}

impl Catalog {
    fn of(meta: Arc<Meta>) -> Self {
        let databases = meta
            .shard_maps()
            .into_iter()
            .map(|(name, map)| (name, Arc::new(map)));
        let (hidden, databases): (HashMap<_, _>, HashMap<_, _>) =
            databases.partition(|(name, _)| meta.is_restoring(name));
        let shards = meta
            .groups()
            .iter()
            .filter_map(|(group, record)| Some((*group, record.shard.as_ref()?)));
        let by_group = shards
            .filter_map(|(group, shard)| Some((group, Arc::clone(databases.get(&shard.database)?))))
            .collect();
        Self {
            databases,
            hidden,
            by_group,
            meta,
        }
    }

    pub(crate) fn find(&self, handle: &DatabaseHandle) -> Result<Arc<ShardMap>, Error> {
        let found = self.databases.get(&handle.name).cloned();
        let found = found.filter(|map| {
            handle
                .number
                .is_none_or(|expected| expected == map.entry.id.get())
        });
        found.ok_or_else(|| {
            let name = &handle.name;
            // A handle of a deleted database stays invalid, even if a restore takes its name.
            let is_same = handle.number.is_none() || handle.number == self.hidden.get(name).map(|map| map.entry.id.get());
            if is_same && self.meta.is_restoring(name) {
                Error::Unavailable(format!(
                    "database {name} is being restored; wait for the restore, run it again if it was interrupted, or delete \
                     the database"
                ))
            } else {
                Error::UnknownDatabase(name.clone())
            }
        })
    }

    /// The shards of a database, even if it is being restored.
    pub(crate) fn any_map(&self, name: &DatabaseName) -> Option<&Arc<ShardMap>> {
        self.databases.get(name).or_else(|| self.hidden.get(name))
    }

    /// Like [`Catalog::any_map`]. A database has the id of its first group, which no merge deletes.
    pub(crate) fn by_id(&self, id: DatabaseId) -> Option<(&DatabaseName, &Arc<ShardMap>)> {
        let shard = self
            .shard(GroupId::new(id.get().into()))
            .filter(|shard| shard.entry.id == id)?;
        Some((&shard.database, self.any_map(&shard.database)?))
    }

    /// The shards of a group's database, if it is served.
    pub(crate) fn map_of(&self, group: GroupId) -> Option<&Arc<ShardMap>> {
        self.by_group.get(&group)
    }

    pub(crate) fn shard(&self, group: GroupId) -> Option<&Shard> {
        self.meta.group(group)?.shard.as_ref()
    }

    /// The history of a group's database.
    pub(crate) fn feed_history(&self, group: GroupId) -> Option<FeedHistory> {
        let shard = self.shard(group)?;
        Some(self.meta.feed_history(&shard.database, shard.entry.id))
    }

    /// The node that the meta group wants to lead a group. An election may have chosen another.
    pub(crate) fn assigned_leader(&self, group: GroupId) -> Option<NodeId> {
        self.meta.group(group).map(|record| record.leader)
    }
}

/// Rebuilds the catalog when the meta state has changed.
pub(super) struct CatalogCache {
    view: watch::Receiver<MetaView>,
    cached: Mutex<Option<Arc<Catalog>>>,
}

impl CatalogCache {
    pub(super) fn new(view: watch::Receiver<MetaView>) -> Self {
        Self {
            view,
            cached: Mutex::default(),
        }
    }

    /// Waits until `known` is out of date, for at most `time_limit`.
    pub(super) async fn wait_for_change(&self, known: &Catalog, time_limit: Duration) {
        let mut view = self.view.clone();
        let changed = async {
            // A stopped node has no more changes.
            if view
                .wait_for(|view| {
                    view.meta
                        .as_ref()
                        .is_some_and(|meta| !Arc::ptr_eq(meta, &known.meta))
                })
                .await
                .is_err()
            {
                std::future::pending::<()>().await;
            }
        };
        let _ = timeout(time_limit, changed).await;
    }

    pub(super) fn current(&self) -> Result<Arc<Catalog>, Error> {
        let meta = self.view.borrow().meta.clone();
        let meta =
            meta.ok_or_else(|| Error::Unavailable("this node is not yet part of a cluster".to_owned()))?;
        let mut cached = self.cached.lock();
        match cached.as_ref() {
            Some(catalog) if Arc::ptr_eq(&catalog.meta, &meta) => Ok(Arc::clone(catalog)),
            _ => Ok(Arc::clone(cached.insert(Arc::new(Catalog::of(meta))))),
        }
    }
}
