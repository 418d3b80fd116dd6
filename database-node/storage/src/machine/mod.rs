//! The state machine: the only code that changes state.

mod access;
mod deduplication;
mod documents;
pub(crate) mod log_clock;
mod pending;
pub(crate) mod recovery;
pub(crate) mod repack;
pub(crate) mod replay_rules;
mod schema;
pub(crate) mod schema_records;
mod scope;
pub mod seeded_bugs;
pub(crate) mod transactions;
mod values;
pub(crate) mod views;

use std::borrow::Cow;
use std::sync::{Arc, RwLock};

use pliantdb_core::access::Accounts;
use pliantdb_core::{APPLY_VERSION, Command, DatabaseName, Operation, Outcome, Rejection, Timestamp};

use crate::directory::upgrade;
use crate::error::StorageError;
use crate::layout::accounts::{self, SharedAccounts};
use crate::layout::catalog::{Catalog, SharedCatalog, StoredDatabase};
pub use crate::layout::records::Applied;
use crate::layout::records::{self, corrupt};
use crate::layout::segment_map::SegmentMap;
use crate::layout::{counts, keys};
use crate::store::{Batch, Cursor, Durability, KeyRange, OrderedStore, Snapshot};
pub(crate) use deduplication::DEDUP_WINDOW_MS;
pub(crate) use pending::Pending;
use recovery::RecoveryState;
use repack::{RepackOperation, SegmentStatus, Transition};
pub(crate) use scope::Scope;
use transactions::locks::Locks;
use transactions::operation::ShardOutcome;

/// The first apply version.
const OLDEST_VERSION: u16 = 1;

/// Applies commands to a store.
///
/// It is deterministic: the same commands in the same order produce the same bytes, however they are batched. Nothing
/// here may read a clock, use randomness, or depend on hash map order.
#[derive(Debug)]
pub struct StateMachine<S> {
    store: Arc<S>,
    catalog: SharedCatalog,
    accounts: Arc<SharedAccounts>,
    applied: Applied,
    /// The timestamp of the last durable command.
    synced: Timestamp,
}

/// The result of one command.
pub type CommandResult = Result<Outcome, Rejection>;

impl<S: OrderedStore> StateMachine<S> {
    /// Resumes from the state in `store`, which may be empty.
    ///
    /// # Errors
    /// [`StorageError::Store`] if the store fails or its meta range cannot be decoded.
    pub fn open(store: Arc<S>) -> Result<Self, StorageError> {
        let applied = store
            .get(&keys::APPLIED, records::decode_applied)?
            .transpose()?
            .unwrap_or_default();
        let maintained = counts::mark_maintained(records::encode_applied(&applied)?);
        let (mut entries, mut cleanup) = (Vec::new(), Batch::default());
        let mut catalog = Catalog::default();
        if let Some(id) = store
            .get(&keys::LAST_DATABASE, records::decode_last_database)?
            .transpose()?
        {
            catalog.record_assigned_id(id);
        }
        let snapshot = store.snapshot();
        let databases = KeyRange::prefixed(&keys::DATABASES);
        let mut cursor = snapshot.scan(databases, pliantdb_core::Order::Ascending)?;
        while let Some((key, value)) = cursor.entry() {
            let name = str::from_utf8(key.get(keys::DATABASES.len()..).unwrap_or_default())
                .map_err(|error| corrupt("database", error))?
                .parse()
                .map_err(|error| corrupt("database", error))?;
            let entry = records::decode_database(value)?;
            entries.push(entry);
            let metadata = snapshot
                .get(&keys::metadata(entry.id), records::decode_metadata)?
                .transpose()?;
            let segments = SegmentMap::read(&snapshot, entry.into())?;
            catalog.insert(name, StoredDatabase::new(segments, metadata.unwrap_or_default()));
            cursor.advance()?;
        }
        drop(cursor);
        let accounts = accounts::read(&snapshot)?;
        upgrade::discard_stale_counts(&snapshot, &keys::APPLIED, &maintained, &entries, &mut cleanup)?;
        drop(snapshot);
        if !cleanup.is_empty() {
            store.write(&cleanup, Durability::Buffered)?;
        }
        Ok(Self {
            store,
            catalog: SharedCatalog::new(catalog),
            accounts: Arc::new(SharedAccounts::new(accounts)),
            applied,
            synced: applied.timestamp,
        })
    }

    /// The catalog, shared with readers and updated as commands are applied.
    #[must_use]
    pub fn catalog(&self) -> Arc<RwLock<Catalog>> {
        Arc::clone(&self.catalog.0)
    }

    /// The users, roles and API keys, shared with readers and updated as commands are applied.
    #[must_use]
    pub(crate) fn accounts(&self) -> Arc<SharedAccounts> {
        Arc::clone(&self.accounts)
    }

    /// The applied position.
    #[must_use]
    pub fn applied(&self) -> Applied {
        self.applied
    }

    /// The timestamp of the last durable command. Later commands were rejected and changed nothing.
    #[must_use]
    pub(crate) fn synced(&self) -> Timestamp {
        self.synced
    }

    /// Applies `commands` in order as one atomic batch, which is synced if it changes anything. Returns each command's
    /// result. A rejected command changes nothing. Each command sees the effects of the earlier ones.
    ///
    /// # Errors
    /// [`StorageError::UnknownApplyVersion`] and [`StorageError::TimestampOrder`] before anything is applied,
    /// [`StorageError::Store`] if the store cannot be read, and [`StorageError::Commit`] if it cannot be written. On
    /// error, readers and later commands see none of the batch. After a failed commit and a restart, the whole batch
    /// may reappear.
    pub fn apply(&mut self, commands: &[Command]) -> Result<Vec<CommandResult>, StorageError> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        // The state machine is the catalog's only writer (see below).
        let catalog = self.catalog.read();
        let (_, accounts) = self.accounts.current();
        let store = self.store.as_ref();
        let scope = Scope::Storage;
        let mut applier = Applier::new(store, scope, APPLY_VERSION, &catalog, &accounts, self.applied);
        let results = commands
            .iter()
            .map(|command| {
                let start = applier.pending.length();
                let result = applier.apply_command(command)?;
                if let Some(name) = command.operation.database() {
                    applier.mirror(name, start)?;
                }
                Ok(result)
            })
            .collect::<Result<Vec<_>, StorageError>>()?;
        let Applier {
            pending,
            changed,
            changed_accounts,
            applied,
            ..
        } = applier;
        let mut batch = pending.into_counted_batch()?;
        if let Some(changed) = &changed {
            catalog.retire_replaced(changed);
        }
        drop(catalog);
        // A batch of rejections needs no sync, because they only reflect state that is already on disk. If a crash
        // loses the batch, its timestamps are reused, but no client can have seen them.
        let durability = if batch.is_empty() {
            Durability::Buffered
        } else {
            Durability::Synced
        };
        batch.put(
            keys::APPLIED,
            counts::mark_maintained(records::encode_applied(&applied)?),
        );
        self.store
            .write(&batch, durability)
            .map_err(StorageError::Commit)?;
        self.applied = applied;
        if durability == Durability::Synced {
            self.synced = applied.timestamp;
        }
        if let Some(changed) = changed {
            *self.catalog.write() = changed;
        }
        if let Some(changed) = changed_accounts {
            self.accounts.replace(changed);
        }
        Ok(results)
    }

    /// Applies a repack operation as a batch of its own. A crash may lose any but a commit.
    pub(crate) fn repack(
        &mut self,
        name: &DatabaseName,
        operation: &RepackOperation,
    ) -> Result<ShardOutcome, StorageError> {
        let (store, before) = (self.store.as_ref(), self.stored(name)?);
        let mut transition = Transition::new(store, &before, operation, self.applied.timestamp)?;
        let durability = if transition.is_commit() {
            Durability::Synced
        } else {
            Durability::Buffered
        };
        transition.write(store, &self.catalog, name, durability)?;
        Ok(transition.outcome)
    }

    pub(crate) fn segments(&self, name: &DatabaseName) -> Result<SegmentStatus, StorageError> {
        Ok(SegmentStatus::read(self.store(), &self.stored(name)?.segments)?)
    }

    fn stored(&self, name: &DatabaseName) -> Result<StoredDatabase, StorageError> {
        let stored = self.catalog.read().stored(name).cloned();
        stored.ok_or_else(|| StorageError::UnknownDatabase(name.clone()))
    }

    /// Writes one view's node-local, rebuildable data. This is not a command, and a crash may lose it.
    ///
    /// # Errors
    /// Those of [`Catalog::check_local_write`], and [`StorageError::Commit`].
    pub(crate) fn write_local(&self, batch: &Batch, generation: u64) -> Result<(), StorageError> {
        let Some(first) = batch.change(0) else {
            return Ok(());
        };
        self.catalog.read().check_local_write(first.key(), generation)?;
        let written = self.store.write(batch, Durability::Buffered);
        written.map(|_| ()).map_err(StorageError::Commit)
    }

    pub(crate) fn store(&self) -> &S {
        &self.store
    }

    /// Rewrites the unchanged applied record to test whether the store accepts writes.
    ///
    /// # Errors
    /// [`StorageError::Commit`] if it does not.
    pub(crate) fn probe(&self) -> Result<(), StorageError> {
        let mut batch = Batch::default();
        batch.put(
            keys::APPLIED,
            counts::mark_maintained(records::encode_applied(&self.applied)?),
        );
        let probed = self.store.write(&batch, Durability::Synced);
        probed.map(|_| ()).map_err(StorageError::Commit)
    }
}

/// Checks that a command has a `supported` version, and is later than the `last` one.
pub(crate) fn check_command(
    version: u16,
    timestamp: Timestamp,
    supported: u16,
    last: Timestamp,
) -> Result<(), StorageError> {
    if !(OLDEST_VERSION..=supported).contains(&version) {
        return Err(StorageError::UnknownApplyVersion {
            found: version,
            supported,
        });
    }
    if timestamp <= last {
        return Err(StorageError::TimestampOrder {
            found: timestamp,
            last,
        });
    }
    Ok(())
}

/// Applies one batch of commands.
pub(crate) struct Applier<'a, S> {
    scope: Scope,
    /// The highest supported apply version.
    max_version: u16,
    /// The apply version of the current command.
    version: u16,
    /// Whether the command applies a committed intent. A leader with an outdated view of the cluster can give it a lower version
    /// than the prepare had.
    is_resolving: bool,
    pub(crate) pending: Pending<'a, S>,
    /// The catalog before the batch.
    shared: &'a Catalog,
    /// The new catalog, if the batch has changed it.
    pub(crate) changed: Option<Catalog>,
    /// The accounts before the batch.
    accounts: &'a Accounts,
    /// The new accounts, if the batch may have changed them.
    changed_accounts: Option<Accounts>,
    pub(crate) applied: Applied,
    /// The locks of a shard's prepared transactions.
    pub(crate) locks: Arc<Locks>,
    /// Whether a router retries the commands that are skipped.
    pub(crate) has_router: bool,
    pub(crate) recovery: RecoveryState,
}

impl<'a, S: OrderedStore> Applier<'a, S> {
    pub(crate) fn new(
        store: &'a S,
        scope: Scope,
        max_version: u16,
        catalog: &'a Catalog,
        accounts: &'a Accounts,
        applied: Applied,
    ) -> Self {
        Self {
            scope,
            max_version,
            version: OLDEST_VERSION,
            is_resolving: false,
            pending: Pending::new(store),
            shared: catalog,
            changed: None,
            accounts,
            changed_accounts: None,
            applied,
            locks: Arc::default(),
            has_router: false,
            recovery: RecoveryState::default(),
        }
    }

    /// Checks a command's version and timestamp, and counts it as applied.
    pub(crate) fn begin(&mut self, version: u16, timestamp: Timestamp) -> Result<(), StorageError> {
        check_command(version, timestamp, self.max_version, self.applied.timestamp)?;
        self.version = version;
        self.applied = Applied {
            index: self.applied.index + 1,
            timestamp,
        };
        Ok(())
    }

    /// Applies one command. A rejected command changes nothing.
    pub(crate) fn apply_command(&mut self, command: &Command) -> Result<CommandResult, StorageError> {
        self.begin(command.version, command.timestamp)?;
        let before = self.pending.savepoint();
        match self.apply_operation(&command.operation, command.timestamp) {
            Ok(outcome) => Ok(Ok(outcome)),
            Err(StorageError::Rejected(rejection)) => {
                self.pending.roll_back(&before);
                Ok(Err(rejection))
            }
            Err(failure) => Err(failure),
        }
    }

    fn apply_operation(&mut self, operation: &Operation, time: Timestamp) -> Result<Outcome, StorageError> {
        match operation {
            Operation::CreateDatabase { .. }
            | Operation::DeleteDatabase { .. }
            | Operation::ChangeAccounts(_)
                if self.scope.is_shard() =>
            {
                return Err(Rejection::NotOfShard.into());
            }
            Operation::CreateDatabase { name, slots } => self.create_database(name, *slots)?,
            Operation::DeleteDatabase { name } => self.delete_database(name)?,
            Operation::DefineSchema {
                database,
                schema,
                views,
            } => self.define_schema(database, schema, views, time)?,
            Operation::Transact { database, changes } => {
                let state = self.database(database)?;
                return self.transact(&state, changes, time).map(Outcome::Transacted);
            }
            Operation::BuildView {
                database,
                view,
                documents,
                is_last,
            } => self.build_view(database, *view, documents, *is_last, time)?,
            Operation::FailView {
                database,
                view,
                reason,
            } => self.fail_view(database, *view, reason.clone())?,
            Operation::CheckpointView {
                database,
                view,
                checkpoints,
            } => self.checkpoint_view(database, *view, checkpoints)?,
            Operation::ChangeKey {
                database,
                namespace,
                key,
                action,
            } => {
                let state = self.database(database)?;
                return self
                    .change_key(&state, namespace, key, action, time)
                    .map(Outcome::Key);
            }
            Operation::ExpireKeys { database, keys } => {
                let state = self.database(database)?;
                self.expire_keys(&state, keys, time)?;
            }
            Operation::TrimChanges { database, before } => self.trim_changes(database, *before)?,
            Operation::Once { database, id, write } => return self.apply_once(database, *id, write, time),
            Operation::ChangeAccounts(change) => self.change_accounts(change)?,
            Operation::ForgetRequests { database, before } => {
                self.forget_requests(database, *before, time)?;
            }
        }
        Ok(Outcome::Done)
    }

    /// Looks up a database, including this batch's changes so far.
    fn database(&self, name: &DatabaseName) -> Result<Cow<'a, StoredDatabase>, StorageError> {
        let found = match &self.changed {
            Some(changed) => changed.stored(name).cloned().map(Cow::Owned),
            None => self.shared.stored(name).map(Cow::Borrowed),
        };
        let unknown = || Rejection::UnknownDatabase {
            database: name.clone(),
        };
        Ok(found.ok_or_else(unknown)?)
    }

    /// Must follow every entry, whose changes start at the index `first`. It keeps the outputs of a repack current.
    pub(crate) fn mirror(&mut self, name: &DatabaseName, first: usize) -> Result<(), StorageError> {
        if let Some(state) = self.changed.as_ref().unwrap_or(self.shared).stored(name) {
            repack::mirror(&mut self.pending, state, first)?;
        }
        Ok(())
    }

    /// Returns the catalog for modification, copying it on first use.
    fn catalog_mut(&mut self) -> &mut Catalog {
        self.changed.get_or_insert_with(|| self.shared.clone())
    }
}
