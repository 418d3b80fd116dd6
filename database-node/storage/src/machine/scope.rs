//! The scope of a log: what its commands may change.

use pliantdb_core::{DatabaseName, GroupId, Timestamp};

use crate::layout::catalog::{DatabaseEntry, DatabaseMetadata};
use crate::layout::extent::Extent;
use crate::layout::keys::{self, GroupRecord};
use crate::layout::{records, shard};
use crate::store::{Snapshot, StoreError};

/// The log that commands belong to. It determines what they may change and where its records are stored.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Scope {
    /// A standalone storage's log, which covers all databases and the accounts.
    Storage,
    /// A consensus group's log, which covers some slots of one database.
    Shard { group: GroupId, extent: Extent },
}

impl Scope {
    /// The slots of a database that are in this scope.
    pub(crate) fn extent(self, database: DatabaseEntry) -> Extent {
        match self {
            Self::Storage => database.into(),
            Self::Shard { extent, .. } => extent,
        }
    }

    pub(crate) fn metadata_key(self, database: DatabaseEntry) -> Vec<u8> {
        match self {
            Self::Storage => keys::metadata(database.id),
            Self::Shard { group, .. } => keys::group_record(group, GroupRecord::Metadata).to_vec(),
        }
    }

    /// Reads a database's metadata from a snapshot.
    pub(crate) fn metadata_at(
        self,
        snapshot: &impl Snapshot,
        database: DatabaseEntry,
    ) -> Result<DatabaseMetadata, StoreError> {
        let metadata = snapshot.get(&self.metadata_key(database), records::decode_metadata)?;
        Ok(metadata.transpose()?.unwrap_or_default())
    }

    /// The timestamp of the last applied command in a snapshot.
    pub(crate) fn applied_at(self, snapshot: &impl Snapshot) -> Result<Timestamp, StoreError> {
        match self {
            Self::Storage => {
                let applied = snapshot.get(&keys::APPLIED, records::decode_applied)?;
                Ok(applied.transpose()?.unwrap_or_default().timestamp)
            }
            Self::Shard { group, .. } => shard::applied_at(snapshot, group),
        }
    }

    /// Looks up a database by name in a snapshot.
    pub(crate) fn database_at(
        self,
        snapshot: &impl Snapshot,
        name: &DatabaseName,
    ) -> Result<Option<DatabaseEntry>, StoreError> {
        match self {
            Self::Storage => snapshot
                .get(&keys::database(name), records::decode_database)?
                .transpose(),
            Self::Shard { group, .. } => shard::database_at(snapshot, group, name),
        }
    }

    pub(crate) fn is_shard(self) -> bool {
        matches!(self, Self::Shard { .. })
    }
}
