//! Bootstraps a cluster. An open [`Node`] starts one without databases. [`BootstrapNode`] builds the initial log of a
//! cluster that starts with databases: either empty ones, or those of the standalone storage in its directory.

use std::collections::BTreeMap;
use std::sync::Arc;

use pliantdb_core::{DatabaseName, SlotCount, Timestamp};
use pliantdb_storage::internal::group::Position;
use pliantdb_storage::internal::node::{BootstrapData, StandaloneContents};
use pliantdb_storage::internal::store::{Batch, OrderedStore, StoreError};

use crate::ids::{Epoch, Incarnation, NodeId, ReplicaId};
use crate::log::{self, Identity};
use crate::membership::{GroupConfig, Members};
use crate::meta::{META, Meta, MetaRejection, NodeRecord, NodeState};
use crate::node::replicas::{INITIAL_ENTRY, encode_config, initial_config, new_record};
use crate::node::{Checkpoint, Node};
use crate::timing::Now;

/// Why a node could not bootstrap a cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    #[error(
        "this data directory already belongs to node {node} of cluster {cluster:032x}; use an empty \
         directory to create a new cluster"
    )]
    IsMember {
        node: NodeId,
        /// The id of its cluster.
        cluster: u128,
    },
    /// The log cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl<L: OrderedStore> Node<L> {
    /// Bootstraps a single-node cluster.
    ///
    /// # Errors
    /// [`BootstrapError`]. The node is unchanged.
    pub fn bootstrap(&mut self, cluster: u128, token: u128, now: Now) -> Result<(), BootstrapError> {
        if let Some(Identity { cluster, node }) = self.join_state.identity() {
            return Err(BootstrapError::IsMember { node, cluster });
        }
        let node = NodeId::FIRST;
        let first_node = NodeRecord {
            name: self.settings.name.clone(),
            token,
            attributes: self.settings.attributes.clone(),
            state: NodeState::Active,
            apply_version: self.announced_version(),
        };
        let meta = Meta::bootstrap(cluster, first_node);
        let identity = Identity { cluster, node };
        self.become_member(identity)?;
        Ok(self.bootstrap_meta(meta, now)?)
    }
}

/// The first node of a new cluster.
#[derive(Debug, Clone)]
pub struct BootstrapNode {
    /// The cluster id, generated at random.
    pub cluster: u128,
    /// The node's join token, generated at random.
    pub token: u128,
    pub name: String,
    pub attributes: BTreeMap<String, String>,
    /// The highest command version that it can apply.
    pub apply_version: u16,
}

impl BootstrapNode {
    /// Returns the initial log batch of a cluster with empty databases. Their replicas are created when the node is
    /// opened.
    ///
    /// # Errors
    /// [`MetaRejection`] for an invalid database, and [`StoreError`].
    pub fn bootstrap(
        self,
        databases: &[(DatabaseName, SlotCount)],
    ) -> Result<Result<Batch, MetaRejection>, StoreError> {
        let identity = self.identity();
        let mut meta = self.meta();
        for (name, slots) in databases {
            if let Err(rejection) = meta.create_database(name, crate::meta::Layout::single(*slots)) {
                return Ok(Err(rejection));
            }
        }
        initial_batch(identity, meta).map(Ok)
    }

    /// Bootstraps a cluster from a standalone storage. Each database becomes a group with the same id. Its log starts
    /// after the existing data, as after a snapshot, so joining nodes fetch a snapshot. `filters` are the placement filters
    /// of a restored backup, and `reserved` the databases of a seed.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn bootstrap_from(
        self,
        heritage: &StandaloneContents,
        filters: &[(DatabaseName, String)],
        reserved: &[DatabaseName],
    ) -> Result<BootstrapData, StoreError> {
        let identity = self.identity();
        let mut meta = self.meta();
        meta.inherit(heritage);
        for (database, filter) in filters {
            meta.inherit_filter(database, filter);
        }
        for name in reserved {
            meta.reserve(name).is_seeded = true;
        }
        let mut groups = Vec::new();
        let mut records = Batch::default();
        for (id, group) in meta.groups() {
            let Some(shard) = &group.shard else {
                continue;
            };
            let Some(replica) = group.replicas.get(&identity.node) else {
                continue;
            };
            let members = Members::new(group.voter_replicas(), group.learner_replicas());
            let config = initial_config(members, group.incarnation);
            let record = new_record(*replica, group.incarnation, INITIAL_ENTRY, group.epoch);
            log::put_record(&mut records, *id, &record)?;
            groups.push((*id, shard.clone(), position(&config, heritage.timestamp)));
        }
        if !reserved.is_empty() {
            // Like any new cluster, a seeded one has the default database. This is refused if a restore will provide it.
            let _ = meta.create_database(&DatabaseName::default_database(), crate::meta::Layout::default());
        }
        let mut batch = initial_batch(identity, meta)?;
        batch.append(&records);
        Ok(BootstrapData { log: batch, groups })
    }

    fn identity(&self) -> Identity {
        Identity {
            cluster: self.cluster,
            node: NodeId::FIRST,
        }
    }

    fn meta(self) -> Meta {
        let record = NodeRecord {
            name: self.name,
            token: self.token,
            attributes: self.attributes,
            state: NodeState::Active,
            apply_version: self.apply_version,
        };
        let mut meta = Meta::bootstrap(self.cluster, record);
        meta.set_default_mode(true);
        meta
    }
}

/// The initial log position of a group with existing data.
fn position(config: &GroupConfig, timestamp: Timestamp) -> Position {
    Position {
        index: INITIAL_ENTRY.index,
        term: INITIAL_ENTRY.term,
        timestamp,
        config: encode_config(config),
    }
}

/// Builds a batch with the node identity, the meta checkpoint and the meta group's log record.
fn initial_batch(identity: Identity, meta: Meta) -> Result<Batch, StoreError> {
    let mut batch = Batch::default();
    log::put_identity(&mut batch, identity)?;
    let initial_members = meta.group(META).map(|record| record.initial_members.clone());
    let initial_members = initial_members.unwrap_or_default();
    let replica = initial_members.voters.first().copied();
    let replica = replica.unwrap_or(ReplicaId::new(identity.node, 1));
    let record = new_record(replica, Incarnation::FIRST, INITIAL_ENTRY, Epoch::default());
    log::put_record(&mut batch, META, &record)?;
    let checkpoint = Checkpoint {
        at: INITIAL_ENTRY,
        config: initial_config(initial_members, Incarnation::FIRST),
        meta: Arc::new(meta),
    };
    log::put_checkpoint(&mut batch, checkpoint.record_version(), &checkpoint)?;
    Ok(batch)
}
