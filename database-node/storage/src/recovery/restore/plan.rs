//! The objects that make up one recoverable state.

use std::iter;

use pliantdb_core::{DatabaseName, Timestamp};
use serde::{Deserialize, Serialize};

use crate::encryption::backup_key::WrappedKey;
use crate::recovery::{Base, Catalog, Object, RecoveryError, Sealed};

/// It is stored as JSON in a directory whose restore awaits the master key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub cluster: String,
    pub last_database: u32,
    pub accounts: Sealed,
    pub databases: Vec<DatabasePlan>,
}

/// A base, and the archived writes in `base.at < timestamp <= until`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabasePlan {
    pub base: Base,
    pub until: Timestamp,
    /// Write lists that have each subslot's writes in timestamp order. Writes outside the range are skipped.
    pub writes: Vec<Sealed>,
}

impl From<Catalog> for Plan {
    fn from(catalog: Catalog) -> Self {
        Self {
            cluster: catalog.cluster,
            last_database: catalog.last_database,
            accounts: catalog.accounts,
            databases: catalog.databases.into_iter().map(DatabasePlan::from).collect(),
        }
    }
}

impl From<Base> for DatabasePlan {
    fn from(base: Base) -> Self {
        Self {
            until: base.at,
            base,
            writes: Vec::new(),
        }
    }
}

impl Plan {
    /// The stored size of all objects.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.objects().map(|object| object.size).sum()
    }

    /// Keeps one database, and optionally renames it.
    pub fn select(
        mut self,
        name: &DatabaseName,
        new_name: Option<DatabaseName>,
    ) -> Result<Self, RecoveryError> {
        let Some(position) = self.databases.iter().position(|database| database.name() == name) else {
            let names: Vec<_> = self.databases.iter().map(DatabasePlan::name).collect();
            return Err(RecoveryError::Invalid(format!(
                "the backup has no database {name:?}; choose another backup or time, or one of {names:?}"
            )));
        };
        let mut selected = self.databases.swap_remove(position);
        if let Some(name) = new_name {
            selected.base.database.name = name;
        }
        self.databases = vec![selected];
        Ok(self)
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = Object> {
        let of_databases = self.databases.iter().flat_map(DatabasePlan::objects);
        iter::once(self.accounts.object.clone()).chain(of_databases)
    }

    /// The id of the master key that the plan needs, if it is encrypted.
    #[must_use]
    pub fn master_key(&self) -> Option<&str> {
        self.keys().next().map(|key| key.master_key.as_str())
    }

    /// May repeat a key.
    pub(super) fn keys(&self) -> impl Iterator<Item = &WrappedKey> {
        let of_databases = self.databases.iter().flat_map(|database| {
            let of_writes = database.writes.iter().filter_map(|list| list.key.as_ref());
            database.base.key.iter().chain(of_writes)
        });
        of_databases.chain(&self.accounts.key)
    }

    /// Rejects a plan that would restore a wrong state, or that no single master key can read.
    pub(super) fn validate(&self) -> Result<(), RecoveryError> {
        for database in &self.databases {
            let (name, base) = (database.name(), &database.base);
            let layout = base.layout();
            let (found, segments) = (base.slots.len(), layout.starts().len());
            let fault = if !layout.is_valid(base.database.entry.slots) {
                format!("has the invalid segment boundaries {:?}", layout.boundaries)
            } else if found != segments {
                format!("lists {found} of its {segments} segments")
            } else if database.until < base.at {
                "is later than the requested time".to_owned()
            } else {
                continue;
            };
            return Err(RecoveryError::Invalid(format!(
                "the backup of the database {name:?} {fault}; choose another backup or time"
            )));
        }
        let first = self.master_key().unwrap_or_default();
        match self.keys().find(|key| key.master_key != first) {
            Some(other) => Err(RecoveryError::Invalid(format!(
                "this state needs both the master keys {first} and {}; choose a time before or after their rotation",
                other.master_key
            ))),
            None => Ok(()),
        }
    }
}

impl DatabasePlan {
    pub(super) fn name(&self) -> &DatabaseName {
        &self.base.database.name
    }

    pub(super) fn objects(&self) -> impl Iterator<Item = Object> {
        self.base
            .objects()
            .chain(self.writes.iter().map(|list| list.object.clone()))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.objects().map(|object| object.size).sum()
    }

    /// The uncompressed size of the largest base block.
    pub(super) fn largest_block(&self) -> u64 {
        self.base
            .slots
            .iter()
            .flatten()
            .map(|block| block.plain)
            .max()
            .unwrap_or(0)
    }
}
