//! Loads a database through the logs of its hidden groups, and publishes it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use pliantdb_cluster::meta::{
    MAX_SHARDS, MetaCommand, NewRestore, RebalanceCommand, RestoreCommand, Rule, ShardMap,
};
use pliantdb_cluster::routing::Failure;
use pliantdb_cluster::{EntryId, Meta};
use pliantdb_core::admin::display;
use pliantdb_core::{DatabaseName, GroupId, SlotCount, Subslot};
use pliantdb_storage::internal::DatabaseId;
use pliantdb_storage::internal::recovery::SegmentLayout;
use pliantdb_storage::internal::recovery::protocol::{
    BeginRestore, CallError, FinishRestore, Load, RestoreState,
};
use pliantdb_storage::internal::recovery::sealing::{decode_accounts, decode_metadata};
use pliantdb_storage::internal::shard::RecoveryOperation;
use tokio::time::sleep;

use super::description::{Settings, node_name};
use super::{ClusterNode, Handled, NodeCall};
use crate::cluster::router::{Catalog, now_ms, rpc, shard_of};

/// A block needs this multiple of its size: for the log's WAL and tables, and for the state, which may not compress.
const SPACE_FACTOR: u64 = 4;
/// A restored database's clock never goes back. The limit is generous, because the source's clock may once have been wrong.
const MAX_CLOCK_LEAD_MS: u64 = 366 * 24 * 3_600_000;

/// The database that a restore has created. It is `None` once it is served.
///
/// The error is final, because a client that began again would undo a cancellation.
fn hidden(catalog: &Catalog, id: DatabaseId) -> Result<Option<(&DatabaseName, &Arc<ShardMap>)>, CallError> {
    match catalog.by_id(id) {
        Some((name, map)) if catalog.meta.is_restoring(name) => Ok(Some((name, map))),
        Some((name, _)) if catalog.meta.restore(name).is_some() => Ok(None),
        Some((name, _)) => Err(CallError::Refused(format!(
            "database is {}, but {name} is not being restored; pass the id from begin-restore",
            id.get()
        ))),
        None => Err(cancelled()),
    }
}

fn cancelled() -> CallError {
    CallError::Refused(
        "the restore was cancelled: its database was deleted, or another restore has replaced it".to_owned(),
    )
}

fn check_layout(layout: &SegmentLayout, slots: SlotCount) -> Result<(), CallError> {
    layout.is_valid(slots).then_some(()).ok_or_else(|| {
        CallError::Refused(format!(
            "layout has {} boundaries that do not divide {} slots; pass the layout that the backup recorded",
            layout.boundaries.len(),
            slots.get()
        ))
    })
}

fn settings(request: &BeginRestore) -> Handled<Settings> {
    let settings =
        serde_json::from_value::<Option<Settings>>(request.policy.settings.clone()).map_err(|error| {
            CallError::Refused(format!(
                "policy.settings is invalid: {error}; pass the policy that the backup recorded"
            ))
        })?;
    Ok(settings.unwrap_or_default())
}

impl ClusterNode {
    pub(super) async fn begin_restore(&self, request: BeginRestore) -> Handled<RestoreState> {
        let (name, layout) = (&request.name, &request.layout);
        check_layout(layout, request.slots)?;
        let has_begun = |meta: &Meta| {
            meta.restore(name)
                .is_some_and(|restore| restore.fingerprint == Some(request.fingerprint))
        };
        let mut catalog = self.current_catalog().await?;
        if !has_begun(&catalog.meta) {
            self.create_hidden(&catalog.meta, &request).await?;
            catalog = self.current_catalog().await?;
        }
        let map = catalog
            .any_map(name)
            .filter(|_| has_begun(&catalog.meta))
            .ok_or_else(cancelled)?;
        let (database, count) = (name.clone(), settings(&request)?.read_replicas);
        if count.is_some() && catalog.meta.is_restoring(name) && catalog.meta.supports_capacity() {
            let command = RebalanceCommand::SetReadReplicas { database, count };
            self.member()
                .change_with_index(MetaCommand::Rebalance(command))
                .await?;
        }
        if layout.is_packed && catalog.meta.is_restoring(name) {
            let create = |slots: Range<Subslot>| {
                let starts = layout
                    .starts()
                    .get(layout.starting_in(&slots))
                    .unwrap_or_default();
                RecoveryOperation::CreateSegments {
                    boundaries: [starts, &[slots.end]].concat(),
                }
            };
            self.propose_to_shards(map, create).await?;
        }
        let shards = map.ranges().into_iter();
        let loaded =
            try_join_all(shards.map(|(slots, group)| self.loaded_blocks(group, slots, layout))).await?;
        Ok(RestoreState {
            database: map.entry.id,
            shards: self.locations(&catalog, map),
            loaded: loaded.concat(),
            is_finished: !catalog.meta.is_restoring(name),
        })
    }

    async fn create_hidden(&self, meta: &Arc<Meta>, request: &BeginRestore) -> Handled<()> {
        let name = &request.name;
        meta.check_restore_name(name)?;
        let settings = settings(request)?;
        let rule = Rule {
            replication_factor: settings.replication_factor,
            filter: request.policy.filter.clone(),
            prefer: settings.prefer,
            spread_by: settings.spread_by,
        };
        let minimum_shards = settings.minimum_shards.unwrap_or(1).clamp(1, MAX_SHARDS);
        let restore = NewRestore {
            name: name.clone(),
            fingerprint: request.fingerprint,
            slots: request.slots,
            bytes: request.bytes,
            policy: self.cluster.restored_policy(meta, name, rule).await?,
            minimum_shards,
            maximum_shards: settings.max_shards.map(|maximum| maximum.max(minimum_shards)),
        };
        let spaces = self.cluster_space().await?;
        let free: BTreeMap<_, _> = spaces
            .into_iter()
            .map(|(node, space)| (node, space.usable))
            .collect();
        self.change_restore(meta.place_restore(&restore, &request.layout, request.shards, &free)?)
            .await?;
        tracing::info!(database = %name, "Started restoring a database");
        Ok(())
    }

    async fn loaded_blocks(
        &self,
        group: GroupId,
        slots: Range<Subslot>,
        layout: &SegmentLayout,
    ) -> Result<Vec<u64>, Failure> {
        let choose = |catalog: &Catalog| {
            catalog
                .shard(group)
                .filter(|shard| shard.range() == slots)
                .map(|_| group)
        };
        let attempt = |group, node| {
            self.call_node(
                node,
                rpc::LoadedBlocks {
                    group,
                    slots: slots.clone(),
                },
            )
        };
        let mut loaded = self.router.read_anywhere(choose, attempt).await?;
        // A shard that has finished may have been repacked since. It ignores all loads, so its numbers do not matter.
        loaded.resize(layout.starting_in(&slots).len(), 0);
        Ok(loaded)
    }

    pub(super) async fn load(&self, request: Load, block: Vec<u8>) -> Handled<()> {
        let Load {
            database,
            slot,
            number,
            is_base,
        } = request;
        let mut catalog = self.catalog()?;
        // An outdated catalog is safe, because a shard ignores blocks once its restore has finished.
        let is_hidden = matches!(hidden(&catalog, database), Ok(Some(_)));
        if !is_hidden {
            catalog = self.current_catalog().await?;
        }
        let Some((name, map)) = hidden(&catalog, database)? else {
            return Ok(());
        };
        let (all, group) = (map.entry.slots.subslots(), map.group_of(slot));
        if !all.contains(&slot) {
            let reason =
                format!("slot is {slot}; choose the start of a segment of database {name}, within {all:?}");
            return Err(CallError::Refused(reason).into());
        }
        let pacer = self.router.handle.pacer();
        // A quorum alone would outrun the other replicas, whose backlog stays in the logs. Followers also check no free space.
        for (node, space) in self.wait_for_replicas(&catalog.meta, group).await {
            if space.usable < space.archive_margin + SPACE_FACTOR * block.len() as u64 {
                let reason = format!(
                    "node {} has only {} of free disk space above its reserve; enlarge its volume, or delete database {name}",
                    node_name(&catalog.meta, node),
                    display::bytes(space.usable)
                );
                return Err(CallError::Unavailable(reason).into());
            }
        }
        self.propose_recovery(
            group,
            RecoveryOperation::Load {
                slot,
                number,
                is_base,
                block: block.into(),
            },
        )
        .await?;
        sleep(pacer.finish()).await;
        Ok(())
    }

    pub(super) async fn finish_restore(&self, request: FinishRestore, metadata: &[u8]) -> Handled<()> {
        let FinishRestore {
            database,
            layout,
            blocks,
            at,
        } = request;
        let catalog = self.current_catalog().await?;
        let Some((name, map)) = hidden(&catalog, database)? else {
            return Ok(());
        };
        check_layout(&layout, map.entry.slots)?;
        let count = layout.starts().len();
        if blocks.len() != count {
            let reason = format!(
                "blocks has {} numbers; send one for each of the {count} segments",
                blocks.len()
            );
            return Err(CallError::Refused(reason).into());
        }
        if at.millis() > now_ms() + MAX_CLOCK_LEAD_MS {
            let reason = format!(
                "at is {} ms after the Unix epoch, which is over a year ahead; correct this node's clock, or restore into a directory",
                at.millis()
            );
            return Err(CallError::Refused(reason).into());
        }
        let metadata = decode_metadata(metadata)?;
        let finish = |slots: Range<Subslot>| RecoveryOperation::FinishRestore {
            blocks: if layout.is_packed {
                blocks
                    .get(layout.starting_in(&slots))
                    .unwrap_or_default()
                    .to_vec()
            } else {
                blocks.clone()
            },
            slots,
            metadata: metadata.clone(),
            at,
        };
        let finished = self.propose_to_shards(map, finish).await?;
        let groups: Vec<GroupId> = map.groups().collect();
        let (mut completed_at, mut waits) = (BTreeMap::new(), Vec::new());
        for (group, (position, _)) in groups.into_iter().zip(finished) {
            completed_at.insert(
                group,
                EntryId {
                    index: position.index,
                    term: position.term,
                },
            );
            waits.push(self.wait_for_replicas(&catalog.meta, group));
        }
        // A forced failover to a replica that is still loading would hide the database again.
        join_all(waits).await;
        let lineage = catalog.meta.lineage(name);
        self.change_restore(RestoreCommand::Publish {
            name: name.clone(),
            lineage,
            completed_at,
        })
        .await?;
        tracing::info!(database = %name, "Finished restoring a database");
        Ok(())
    }

    pub(super) async fn restore_accounts(&self, accounts: &[u8]) -> Handled<()> {
        let accounts = Box::new(decode_accounts(accounts)?);
        self.change_restore(RestoreCommand::AddAccounts(accounts)).await
    }

    async fn change_restore(&self, command: RestoreCommand) -> Handled<()> {
        let (_, index) = self
            .member()
            .change_with_index(MetaCommand::Restore(command))
            .await?;
        self.wait_for_propagation(index).await;
        Ok(())
    }
}

impl NodeCall for rpc::LoadedBlocks {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let database = node.current_replica(self.group, Some(self.slots)).await?;
        Ok(database
            .run(|database| shard_of(database)?.loaded_blocks())
            .await?)
    }
}
