//! Converts a standalone directory into a node's directory, which bootstraps a cluster with its data.
//!
//! The databases stay in place. Each becomes the state of a group by gaining a few records. The storage's catalog and
//! accounts move into the cluster's log. Each step is durable before the next one starts:
//!
//! 1. The memtables and the WAL are flushed to tables. Up to here the directory is standalone.
//! 2. `FORMAT` is set to "growing". The directory can no longer be opened as standalone, or run as a node.
//! 3. The log store is created, and the bootstrap data is written to it and synced.
//! 4. One batch gives every database its group's records and removes the standalone records. It is synced to the WAL,
//!    then flushed to tables.
//! 5. `FORMAT` is set to "node".
//!
//! After a crash, a "growing" directory that still has the standalone records resumes at step 3, using those records,
//! which cannot have changed. One that no longer has them resumes at step 5.

use std::sync::Arc;
use std::{fs, io};

use pliantdb_core::access::Accounts;
use pliantdb_core::{DatabaseName, GroupId, Timestamp};
use pliantdb_query::CORRECTED_SCHEMA_VERSION;

use super::{NodeDirectory, Opened};
use crate::directory::{DataDirectory, DirectoryKind};
use crate::encryption::SecretKey;
use crate::engine::declared;
use crate::error::StorageError;
use crate::layout::catalog::{Catalog, DatabaseEntry, SharedCatalog};
use crate::layout::reserved::Policy;
use crate::layout::shard::{Position, Shard};
use crate::layout::{keys, records, reserved};
use crate::machine::{StateMachine, schema_records};
use crate::resources::memory::MemoryPlan;
use crate::sharding::replica;
use crate::store::encrypted::{StateStore, with_encryption};
use crate::store::{Batch, Durability, KeyRange, OrderedStore, RocksStore, StoreError};

/// The contents of a standalone storage, which the new cluster takes over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandaloneContents {
    /// The databases.
    pub databases: Vec<(DatabaseName, DatabaseEntry)>,
    /// The highest database id ever assigned.
    pub last_database: u32,
    /// The users, roles and API keys.
    pub accounts: Accounts,
    /// The timestamp of the last command. The groups' commands come after it.
    pub timestamp: Timestamp,
}

/// The data that bootstraps the cluster.
pub struct BootstrapData {
    /// The initial contents of the log store.
    pub log: Batch,
    /// For each database, its group and the position at which the group's log starts.
    pub groups: Vec<(GroupId, Shard, Position)>,
}

/// The steps of a conversion. Each is durable before the next one starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConversionStep {
    /// Flush the standalone storage to tables.
    Flush,
    /// Mark the directory as no longer standalone.
    Leave,
    /// Write the bootstrap data to the log store.
    WriteBootstrapData,
    /// Assign the databases to their groups.
    HandOver,
    /// Flush those assignments to tables.
    FlushState,
    /// Mark the directory as a node's.
    Arrive,
}

/// A standalone directory that awaits conversion into a node directory. It is unchanged until [`DirectoryConversion::finish`],
/// and locked until this is dropped.
pub struct DirectoryConversion {
    state: Arc<StateStore>,
    contents: StandaloneContents,
    catalog: Catalog,
    memory: MemoryPlan,
    key: Option<SecretKey>,
    directory: DataDirectory,
}

impl DirectoryConversion {
    pub(super) fn begin(
        directory: DataDirectory,
        memory: MemoryPlan,
        key: Option<SecretKey>,
    ) -> Result<Opened, StorageError> {
        // Open with the WAL, because the storage may have been killed. This also detects missing synced writes.
        let state = RocksStore::open(&directory.state(), memory)?;
        let state = Arc::new(with_encryption(state, key.as_ref())?);
        if directory.kind() == DirectoryKind::Converting && state.get(&keys::APPLIED, |_| ())?.is_none() {
            // Only the format remains to be updated.
            return switch_to_node(directory, state, memory, key.as_ref(), &mut |_| {}).map(Opened::Node);
        }
        let machine = StateMachine::open(Arc::clone(&state))?;
        let catalog = SharedCatalog(machine.catalog());
        let catalog = catalog.read().clone();
        let (_, accounts) = machine.accounts().current();
        let contents = StandaloneContents {
            databases: catalog
                .databases()
                .map(|(name, state)| (name.clone(), state.entry))
                .collect(),
            last_database: catalog.next_id().get().saturating_sub(1),
            accounts: (*accounts).clone(),
            timestamp: machine.applied().timestamp,
        };
        drop(machine);
        Ok(Opened::Growing(Box::new(Self {
            state,
            contents,
            catalog,
            memory,
            key,
            directory,
        })))
    }

    /// The contents to bootstrap the cluster with.
    #[must_use]
    pub fn contents(&self) -> &StandaloneContents {
        &self.contents
    }

    /// A database whose schema needs a higher apply version than `version`. An unreadable schema counts as one.
    #[must_use]
    pub fn corrected_database(&self, version: u16) -> Option<&DatabaseName> {
        if version >= CORRECTED_SCHEMA_VERSION {
            return None;
        }
        self.catalog.all_stored().find_map(|(name, state)| {
            let schema = declared::load(
                self.state.as_ref(),
                &state.segments,
                schema_records::pointer(&state.metadata)?,
            );
            schema
                .ok()
                .is_none_or(|schema| schema.corrected_part().is_some())
                .then_some(name)
        })
    }

    /// The placement filters that the databases had, if the directory was restored from a cluster's backup.
    ///
    /// # Errors
    /// [`StorageError::Store`].
    pub fn placement_filters(&self) -> Result<Vec<(DatabaseName, String)>, StorageError> {
        let mut filters = Vec::new();
        for (name, entry) in &self.contents.databases {
            let decode = |value: &[u8]| records::decode::<String>("placement filter", value);
            if let Some(filter) = self.state.get(&keys::filter(entry.id), decode)? {
                filters.push((name.clone(), filter?));
            }
        }
        Ok(filters)
    }

    /// The databases that await their restore, if the directory is a seed.
    pub fn reserved_databases(&self) -> Result<Vec<(DatabaseName, Policy)>, StorageError> {
        Ok(reserved::read(&self.state.snapshot())?)
    }

    /// Performs the conversion. `on_step` is called before each step.
    ///
    /// # Errors
    /// [`StorageError::Store`], [`StorageError::Commit`] and [`StorageError::Io`]. If [`ConversionStep::Leave`] was not
    /// completed, the directory is still standalone. Otherwise the next start resumes the conversion.
    pub fn finish(
        self,
        bootstrap: &BootstrapData,
        on_step: &mut dyn FnMut(ConversionStep),
    ) -> Result<NodeDirectory, StorageError> {
        let Self {
            state,
            contents: _,
            catalog,
            memory,
            key,
            mut directory,
        } = self;
        let assignments = assign_groups(&catalog, bootstrap)?;
        if directory.kind() == DirectoryKind::Storage {
            on_step(ConversionStep::Flush);
            state.inner().flush()?;
            on_step(ConversionStep::Leave);
            make_log_folder(&directory)?;
            directory.set_kind(DirectoryKind::Converting)?;
        }
        on_step(ConversionStep::WriteBootstrapData);
        // Any existing log store can be discarded, because no node has run on it.
        remove_log(&directory)?;
        make_log_folder(&directory)?;
        let log = with_encryption(RocksStore::create_log(&directory.log(), memory)?, key.as_ref())?;
        let written = log.write(&bootstrap.log, Durability::Synced);
        written.map_err(StorageError::Commit)?;
        drop(log);
        on_step(ConversionStep::HandOver);
        let written = state.write(&assignments, Durability::Synced);
        written.map_err(StorageError::Commit)?;
        switch_to_node(directory, state, memory, key.as_ref(), on_step)
    }
}

/// Performs the last two steps, once the databases are assigned to their groups.
fn switch_to_node(
    mut directory: DataDirectory,
    state: Arc<StateStore>,
    memory: MemoryPlan,
    key: Option<&SecretKey>,
    on_step: &mut dyn FnMut(ConversionStep),
) -> Result<NodeDirectory, StorageError> {
    on_step(ConversionStep::FlushState);
    state.inner().flush()?;
    // Close the store, to reopen it without a WAL.
    let state = Arc::into_inner(state);
    let state = state.ok_or_else(|| StoreError::Engine("the state store is still in use".to_owned()))?;
    drop(state);
    on_step(ConversionStep::Arrive);
    directory.set_kind(DirectoryKind::Node)?;
    NodeDirectory::reopen(directory, memory, key)
}

/// Builds the batch that assigns every database to its group and removes the standalone records.
fn assign_groups(catalog: &Catalog, bootstrap: &BootstrapData) -> Result<Batch, StorageError> {
    let mut batch = Batch::default();
    batch.delete(keys::APPLIED);
    batch.delete(keys::LAST_DATABASE);
    for prefix in [
        keys::DATABASES,
        keys::GROUPS,
        keys::METADATA,
        keys::ACCOUNTS,
        keys::FILTERS,
        keys::RESERVED,
    ] {
        batch.delete_range(KeyRange::prefixed(&prefix));
    }
    for (group, shard, position) in &bootstrap.groups {
        let state = catalog.get(&shard.database);
        let state = state.filter(|state| state.entry == shard.entry);
        let state = state.ok_or_else(|| {
            StorageError::InvalidShard(format!(
                "group {group} is assigned the database {:?} with id {}, which the storage does not have",
                shard.database,
                shard.entry.id.get()
            ))
        })?;
        replica::put_head(*group, shard, &state.metadata, position, &mut batch)?;
    }
    let databases = catalog.databases().count();
    if bootstrap.groups.len() != databases {
        return Err(StorageError::InvalidShard(format!(
            "there are {} groups for {databases} databases, but each database needs exactly one",
            bootstrap.groups.len()
        )));
    }
    Ok(batch)
}

fn make_log_folder(directory: &DataDirectory) -> Result<(), StorageError> {
    let path = directory.log();
    match crate::directory::permissions::create_folder(&path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(StorageError::io("create", &path, error))
        }
        _ => Ok(()),
    }
}

fn remove_log(directory: &DataDirectory) -> Result<(), StorageError> {
    let path = directory.log();
    match fs::remove_dir_all(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StorageError::io("remove the unfinished", &path, error))
        }
        _ => Ok(()),
    }
}
