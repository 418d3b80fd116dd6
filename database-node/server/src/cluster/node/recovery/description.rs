//! Describes the cluster's databases to a recovery client.

use std::sync::Arc;

use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::{Meta, NodeId};
use pliantdb_core::admin::ENCRYPTED;
use pliantdb_core::{DatabaseName, Error, Timestamp};
use pliantdb_storage::internal::DatabaseId;
use pliantdb_storage::internal::recovery::protocol::{
    CallError, DatabaseDescription, Describe, Description, Location, Policy,
};
use pliantdb_storage::internal::recovery::sealing::{encode_accounts, seal};
use serde::{Deserialize, Serialize};

use super::{ClusterNode, Handled};
use crate::cluster::router::{Catalog, now_ms};

/// The form of [`Policy::settings`]. Backups store it, so its names never change.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Settings {
    pub(super) replication_factor: Option<u8>,
    pub(super) prefer: Option<String>,
    pub(super) spread_by: Option<String>,
    pub(super) minimum_shards: Option<u16>,
    pub(super) max_shards: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) read_replicas: Option<u16>,
}

fn policy(meta: &Meta, name: &DatabaseName) -> Result<Policy, Error> {
    let rule = meta.policy(name).rule.unpacked();
    let settings = Settings {
        replication_factor: rule.replication_factor,
        prefer: rule.prefer,
        spread_by: rule.spread_by,
        minimum_shards: Some(meta.minimum_shards(name)),
        max_shards: meta.maximum_shards(name),
        read_replicas: meta.read_replica_count(name).into(),
    };
    Ok(Policy {
        filter: rule.filter,
        settings: serde_json::to_value(settings).map_err(Error::invalid)?,
    })
}

pub(super) fn node_name(meta: &Meta, node: NodeId) -> String {
    meta.nodes()
        .get(&node)
        .map_or_else(|| node.to_string(), |node| node.name.clone())
}

/// A served database, as of a linearizable read.
pub(super) struct Source {
    pub(super) catalog: Arc<Catalog>,
    pub(super) map: Arc<ShardMap>,
    pub(super) lineage: u64,
}

impl ClusterNode {
    pub(super) async fn describe(&self, request: Describe) -> Handled<(Description, Vec<u8>)> {
        // Read first, so that the list has every database that was created before this time.
        let now = Timestamp::at_millis(now_ms());
        let catalog = self.current_catalog().await?;
        let meta = &catalog.meta;
        let (key, wrapped) = self.choose_key(meta, request.key).await?.unzip();
        let mut databases = Vec::new();
        for (name, map) in &catalog.databases {
            databases.push(DatabaseDescription {
                name: name.clone(),
                entry: map.entry,
                lineage: meta.lineage(name),
                shards: self.locations(&catalog, map),
                policy: policy(meta, name)?,
            });
        }
        databases.sort_by_key(|database| database.entry.id);
        let description = Description {
            cluster: format!("{:032x}", meta.cluster()),
            node: node_name(meta, self.router.node),
            now,
            key: wrapped,
            last_database: u32::try_from(meta.last_group()).unwrap_or(u32::MAX),
            databases,
            missing: meta.missing_databases().cloned().collect(),
            unencrypted_nodes: meta
                .nodes()
                .values()
                .filter(|node| !node.attributes.contains_key(ENCRYPTED))
                .map(|node| node.name.clone())
                .collect(),
        };
        Ok((
            description,
            seal(key.as_ref(), &encode_accounts(meta.accounts())?)?,
        ))
    }

    /// The shards and their likely leaders.
    pub(super) fn locations(&self, catalog: &Catalog, map: &ShardMap) -> Vec<Location> {
        let locations = map.ranges().into_iter().map(|(slots, group)| {
            let leader = self.likely_leader(catalog, group).unwrap_or(self.router.node);
            Location {
                slots,
                node: node_name(&catalog.meta, leader),
            }
        });
        locations.collect()
    }

    pub(super) async fn source(&self, id: DatabaseId) -> Handled<Source> {
        let catalog = self.current_catalog().await?;
        let served = catalog
            .by_id(id)
            .filter(|(name, _)| !catalog.meta.is_restoring(name));
        let (name, map) = served.ok_or_else(|| {
            CallError::Gone(format!(
                "the database with the id {} was deleted, or is being restored",
                id.get()
            ))
        })?;
        let (map, lineage) = (Arc::clone(map), catalog.meta.lineage(name));
        Ok(Source {
            catalog,
            map,
            lineage,
        })
    }
}
