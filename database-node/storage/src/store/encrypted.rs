//! A store wrapper that encrypts values, but not keys.
//!
//! ```text
//! version   u8       1
//! key id    u16      id of the data key, big-endian; starts at 1 in each database
//! nonce     24 bytes, random
//! value     XAES-256-GCM, with the version, the key id and the value's key as associated data
//! tag       16 bytes
//! ```
//! Each database, identified by the first four bytes of a key, has its own data key. Data keys are stored in the inner
//! store under [`DATA_KEYS`], wrapped by the directory key. That range is hidden from callers.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use pliantdb_core::Order;
use pliantdb_core::sync::{RwLock, RwLockReadGuard};

use super::{
    Batch, BatchNumber, Change, Cursor, Durability, Holds, KeyRange, OrderedStore, Snapshot, StoreError,
    Tables,
};
use crate::encryption::{OVERHEAD, SecretKey};
use crate::store::RocksStore;
use crate::store::key_prefixes::DATA_KEYS;

/// The version that this build writes.
const VERSION: u8 = 1;
/// Length of the version and key id.
const HEADER_LEN: usize = 3;

/// An [`OrderedStore`] on top of another, which optionally encrypts values.
///
/// A database's first value creates its data key, in the same batch. A batch that deletes a database's whole range also
/// deletes its data key. Any remains of the database on disk, or in copies of its files, become unreadable once the
/// wrapped key is gone from there too.
pub struct EncryptedStore<S> {
    store: S,
    keys: Option<Keys>,
}

/// The data keys in use.
struct Keys {
    directory: SecretKey,
    /// Write-locked while a batch that adds or removes a data key is written.
    ring: RwLock<Arc<Keyring>>,
}

/// The data key of each database.
type Keyring = HashMap<DatabaseNumber, DataKey>;

/// The first four bytes of a key, or 0 for a shorter key.
type DatabaseNumber = u32;

#[derive(Clone)]
struct DataKey {
    id: u16,
    key: SecretKey,
    /// Whether the key is known to be stored. After a failed batch, it may or may not be.
    stored: bool,
}

impl<S: OrderedStore> EncryptedStore<S> {
    /// Wraps `store` without encryption.
    pub fn plain(store: S) -> Self {
        Self { store, keys: None }
    }

    /// Wraps `store`, which must be encrypted or empty. `directory` is the key that wraps its data keys.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a data key cannot be unwrapped, and any read error.
    pub fn open(store: S, directory: SecretKey) -> Result<Self, StoreError> {
        let mut ring = Keyring::new();
        let snapshot = store.snapshot();
        let mut cursor = snapshot.scan(KeyRange::prefixed(&DATA_KEYS), Order::Ascending)?;
        while let Some((key, wrapped)) = cursor.entry() {
            let (database, id) = parse_record_key(key)?;
            let key = directory.unwrap(key, wrapped).map_err(|_| {
                StoreError::Corrupt(format!(
                    "data key {id} of database {database} cannot be unwrapped: it is damaged"
                ))
            })?;
            // Keys arrive in id order, so the highest id wins.
            ring.insert(
                database,
                DataKey {
                    id,
                    key,
                    stored: true,
                },
            );
            cursor.advance()?;
        }
        drop(cursor);
        drop(snapshot);
        let keys = Some(Keys {
            directory,
            ring: RwLock::new(Arc::new(ring)),
        });
        Ok(Self { store, keys })
    }

    /// The inner store, which holds the encrypted values.
    #[must_use]
    pub fn inner(&self) -> &S {
        &self.store
    }

    pub(crate) fn inner_mut(&mut self) -> &mut S {
        &mut self.store
    }

    /// Whether values are encrypted.
    #[must_use]
    pub(crate) fn is_encrypted(&self) -> bool {
        self.keys.is_some()
    }

    /// Decrypts a value that was read from the inner store.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if decryption fails.
    pub(crate) fn decrypt<'v>(&self, key: &[u8], stored: &'v [u8]) -> Result<Cow<'v, [u8]>, StoreError> {
        let Some(keys) = &self.keys else {
            return Ok(Cow::Borrowed(stored));
        };
        let mut plain = Vec::new();
        unseal(&keys.ring(), key, stored, &mut plain)?;
        Ok(Cow::Owned(plain))
    }

    fn decrypting<'s>(&'s self, snapshot: impl FnOnce(&'s S) -> S::Snapshot<'s>) -> EncryptedSnapshot<'s, S> {
        // Hold the lock, so that the data keys match the snapshot.
        let ring = self.keys.as_ref().map(Keys::ring);
        EncryptedSnapshot {
            snapshot: snapshot(&self.store),
            ring: ring.as_deref().map(Arc::clone),
        }
    }

    /// Returns the inner store.
    #[must_use]
    pub fn into_inner(self) -> S {
        self.store
    }
}

impl Keys {
    fn ring(&self) -> RwLockReadGuard<'_, Arc<Keyring>> {
        self.ring.read()
    }

    /// Returns the batch with its values encrypted, and the new keyring if the batch changes it.
    fn seal(&self, ring: &Keyring, batch: &Batch) -> Result<(Batch, Option<Keyring>), StoreError> {
        let mut sealed = Batch::default();
        let mut changed = None;
        for change in batch.changes() {
            match change {
                Change::Put(key, value) => {
                    check_not_reserved(key)?;
                    let database = database_of(key);
                    let current = changed.as_ref().unwrap_or(ring);
                    let data_key = match current.get(&database) {
                        Some(data_key) if data_key.stored => data_key.clone(),
                        unstored => {
                            let data_key = match unstored {
                                Some(data_key) => DataKey {
                                    stored: true,
                                    ..data_key.clone()
                                },
                                None => DataKey::generate()?,
                            };
                            let record = record_key(database, data_key.id);
                            let wrapped = self.directory.wrap(&record, &data_key.key);
                            sealed.put(record, wrapped.map_err(StoreError::Engine)?);
                            let changed = changed.get_or_insert_with(|| ring.clone());
                            changed.insert(database, data_key.clone());
                            data_key
                        }
                    };
                    sealed.put(key, data_key.seal(key, value)?);
                }
                Change::Delete(key) => {
                    check_not_reserved(key)?;
                    sealed.delete(key);
                }
                Change::DeleteRange(start, end) => {
                    let range = &KeyRange {
                        start: start.to_vec(),
                        end: end.map(<[u8]>::to_vec),
                    };
                    for part in without_reserved(range) {
                        sealed.delete_range(part);
                    }
                    let current = changed.as_ref().unwrap_or(ring);
                    let emptied: Vec<_> = current.keys().copied().filter(|n| covers(range, *n)).collect();
                    for database in emptied {
                        sealed.delete_range(KeyRange::prefixed(&record_prefix(database)));
                        changed.get_or_insert_with(|| ring.clone()).remove(&database);
                    }
                }
            }
        }
        Ok((sealed, changed))
    }
}

impl DataKey {
    fn generate() -> Result<Self, StoreError> {
        Ok(Self {
            id: 1,
            key: SecretKey::generate().map_err(StoreError::Engine)?,
            stored: true,
        })
    }

    fn seal(&self, key: &[u8], value: &[u8]) -> Result<Vec<u8>, StoreError> {
        let mut sealed = Vec::with_capacity(HEADER_LEN + value.len() + OVERHEAD);
        sealed.push(VERSION);
        sealed.extend_from_slice(&self.id.to_be_bytes());
        let context = [&sealed, key].concat();
        self.key
            .seal(&context, value, &mut sealed)
            .map_err(StoreError::Engine)?;
        Ok(sealed)
    }
}

/// Decrypts the value of `key` into `plain`.
fn unseal(ring: &Keyring, key: &[u8], sealed: &[u8], plain: &mut Vec<u8>) -> Result<(), StoreError> {
    let corrupt = |what: &str| {
        let key = key.escape_ascii();
        StoreError::Corrupt(format!("the encrypted value of the key \"{key}\" {what}"))
    };
    let (header, rest) = sealed
        .split_first_chunk::<HEADER_LEN>()
        .ok_or_else(|| corrupt("is cut short"))?;
    let [version, high, low] = *header;
    if version > VERSION {
        return Err(StoreError::NewerRecord {
            kind: "encrypted value",
            found: version,
            supported: VERSION,
        });
    }
    let (database, id) = (database_of(key), u16::from_be_bytes([high, low]));
    let data_key = ring.get(&database).filter(|data_key| data_key.id == id);
    let data_key = data_key.ok_or_else(|| {
        corrupt(&format!(
            "needs data key {id} of database {database}, which is not there"
        ))
    })?;
    let context = [header, key].concat();
    data_key
        .key
        .unseal(&context, rest, plain)
        .map_err(|_| corrupt("is damaged, or was written for another key"))
}

fn database_of(key: &[u8]) -> DatabaseNumber {
    key.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes))
}

fn record_prefix(database: DatabaseNumber) -> Vec<u8> {
    [&DATA_KEYS[..], &database.to_be_bytes()].concat()
}

fn record_key(database: DatabaseNumber, id: u16) -> Vec<u8> {
    [record_prefix(database).as_slice(), &id.to_be_bytes()].concat()
}

fn parse_record_key(key: &[u8]) -> Result<(DatabaseNumber, u16), StoreError> {
    match key.strip_prefix(&DATA_KEYS) {
        Some([a, b, c, d, e, f]) => Ok((u32::from_be_bytes([*a, *b, *c, *d]), u16::from_be_bytes([*e, *f]))),
        _ => Err(StoreError::Corrupt(format!(
            "\"{}\" is not the key of a data key",
            key.escape_ascii()
        ))),
    }
}

fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(&DATA_KEYS)
}

fn check_not_reserved(key: &[u8]) -> Result<(), StoreError> {
    if is_reserved(key) {
        Err(StoreError::Engine(format!(
            "the key \"{}\" is in the range reserved for data keys",
            key.escape_ascii()
        )))
    } else {
        Ok(())
    }
}

/// The parts of `range` before and after the data keys.
fn without_reserved(range: &KeyRange) -> [KeyRange; 2] {
    let reserved = KeyRange::prefixed(&DATA_KEYS);
    let before = match &range.end {
        Some(end) => end.min(&reserved.start),
        None => &reserved.start,
    };
    let after = reserved.end.as_ref().unwrap_or(&reserved.start);
    [
        KeyRange {
            start: range.start.clone(),
            end: Some(before.clone()),
        },
        KeyRange {
            start: range.start.clone().max(after.clone()),
            end: range.end.clone(),
        },
    ]
}

/// Whether `range` covers every key of a database. Never true for the meta range, which also owns all shorter keys.
fn covers(range: &KeyRange, database: DatabaseNumber) -> bool {
    let whole = KeyRange::prefixed(&database.to_be_bytes());
    let to_the_end = match (&range.end, &whole.end) {
        (None, _) => true,
        (Some(_), None) => false,
        (Some(end), Some(last)) => end >= last,
    };
    database > 0 && range.start <= whole.start && to_the_end
}

impl<S: OrderedStore> OrderedStore for EncryptedStore<S> {
    type Snapshot<'a> = EncryptedSnapshot<'a, S>;
    type Kept = KeptEncryptedSnapshot<S>;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        let Some(keys) = &self.keys else {
            return self.store.get(key, read);
        };
        if is_reserved(key) {
            return Ok(None);
        }
        let mut plain = Vec::new();
        // Hold the lock, so that the data key matches the value.
        let ring = keys.ring();
        let found = self
            .store
            .get(key, |sealed| unseal(&ring, key, sealed, &mut plain))?;
        drop(ring);
        Ok(found.transpose()?.map(|()| read(&plain)))
    }

    fn get_cached<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<Option<T>>, StoreError> {
        let Some(keys) = &self.keys else {
            return self.store.get_cached(key, read);
        };
        if is_reserved(key) {
            return Ok(Some(None));
        }
        let mut plain = Vec::new();
        let ring = keys.ring();
        let found = self
            .store
            .get_cached(key, |sealed| unseal(&ring, key, sealed, &mut plain))?;
        drop(ring);
        let Some(found) = found else { return Ok(None) };
        Ok(Some(found.transpose()?.map(|()| read(&plain))))
    }

    fn snapshot(&self) -> EncryptedSnapshot<'_, S> {
        self.decrypting(S::snapshot)
    }

    fn keep(holder: Arc<dyn Holds<Self>>) -> KeptEncryptedSnapshot<S> {
        let inner = Arc::new(InnerHolder(Arc::clone(&holder)));
        let keys = holder.held().keys.as_ref();
        // Hold the lock, so that the data keys match the snapshot.
        let ring = keys.map(Keys::ring);
        KeptEncryptedSnapshot {
            snapshot: S::keep(inner),
            ring: ring.as_deref().map(Arc::clone),
        }
    }

    fn snapshot_cached(&self) -> EncryptedSnapshot<'_, S> {
        self.decrypting(S::snapshot_cached)
    }

    fn write(&self, batch: &Batch, durability: Durability) -> Result<BatchNumber, StoreError> {
        let Some(keys) = &self.keys else {
            return self.store.write(batch, durability);
        };
        // Hold the lock until the write is done, so that the batch's data keys stay in use.
        let ring = keys.ring();
        let (sealed, changed) = keys.seal(&ring, batch)?;
        if changed.is_none() {
            return self.store.write(&sealed, durability);
        }
        drop(ring);
        // Rare: once per database. Readers are blocked, because keys and values must change together.
        let mut ring = keys.ring.write();
        let (sealed, changed) = keys.seal(&ring, batch)?;
        let written = self.store.write(&sealed, durability);
        let mut changed = changed.unwrap_or_else(|| Keyring::clone(&ring));
        if written.is_err() {
            // The failed batch may reappear after a crash. A key that it adds must then be the one in use, and a key
            // that it deletes may still be needed. So keep all keys, and store each again with its next value.
            changed.extend(
                ring.iter()
                    .map(|(database, data_key)| (*database, data_key.clone())),
            );
            changed.values_mut().for_each(|data_key| data_key.stored = false);
        }
        *ring = Arc::new(changed);
        written
    }

    fn sync(&self) -> Result<BatchNumber, StoreError> {
        self.store.sync()
    }

    fn encrypt(&self, puts: Batch) -> Result<Batch, StoreError> {
        let Some(keys) = &self.keys else {
            return Ok(puts);
        };
        // The write lock blocks all readers, so it is taken only for a new data key.
        let ring = Arc::clone(&keys.ring());
        if let (sealed, None) = keys.seal(&ring, &puts)? {
            return Ok(sealed);
        }
        let mut ring = keys.ring.write();
        let (sealed, changed) = keys.seal(&ring, &puts)?;
        let Some(changed) = changed else {
            return Ok(sealed);
        };
        let (mut data_keys, mut values) = (Batch::default(), Batch::default());
        for change in sealed.changes() {
            match change {
                Change::Put(key, wrapped) if is_reserved(key) => data_keys.put(key, wrapped),
                Change::Put(key, value) => values.put(key, value),
                _ => return Err(StoreError::Engine("a deletion cannot be ingested".to_owned())),
            }
        }
        self.store.write(&data_keys, Durability::Buffered)?;
        *ring = Arc::new(changed);
        Ok(values)
    }

    fn tables(&self) -> Option<&dyn Tables> {
        self.store.tables()
    }

    fn repair(&self) -> Option<&dyn super::Repair> {
        self.store.repair()
    }

    fn clear(&self) -> Result<(), StoreError> {
        self.store.clear()?;
        if let Some(keys) = &self.keys {
            *keys.ring.write() = Arc::default();
        }
        Ok(())
    }

    fn lacks_all(&self, keys: &[Vec<u8>]) -> bool {
        self.store.lacks_all(keys)
    }

    fn unflushed(&self) -> u64 {
        self.store.unflushed()
    }

    fn is_near_write_stall(&self) -> bool {
        self.store.is_near_write_stall()
    }

    fn is_flush_premature(&self) -> bool {
        self.store.is_flush_premature()
    }

    fn make_room(&self) -> Result<(), StoreError> {
        self.store.make_room()
    }

    fn written(&self) -> BatchNumber {
        self.store.written()
    }

    fn durable(&self) -> BatchNumber {
        self.store.durable()
    }
}

/// Gives access to the inner store of an encrypted store's holder.
struct InnerHolder<S>(Arc<dyn Holds<EncryptedStore<S>>>);

impl<S: OrderedStore> Holds<S> for InnerHolder<S> {
    fn held(&self) -> &S {
        &self.0.held().store
    }
}

/// An owned snapshot of an [`EncryptedStore`], which keeps the store open.
pub struct KeptEncryptedSnapshot<S: OrderedStore> {
    snapshot: S::Kept,
    ring: Option<Arc<Keyring>>,
}

impl<S: OrderedStore> Snapshot for KeptEncryptedSnapshot<S> {
    type Cursor<'a> = EncryptedCursor<'a, <S::Kept as Snapshot>::Cursor<'a>>;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        get_decrypted(&self.snapshot, self.ring.as_deref(), key, read)
    }

    fn scan(&self, range: KeyRange, order: Order) -> Result<Self::Cursor<'_>, StoreError> {
        EncryptedCursor::open(self.snapshot.scan(range, order)?, self.ring.as_deref())
    }

    fn scan_bulk(&self, range: KeyRange) -> Result<Self::Cursor<'_>, StoreError> {
        EncryptedCursor::open(self.snapshot.scan_bulk(range)?, self.ring.as_deref())
    }

    fn restrict(&mut self, ranges: Vec<KeyRange>) {
        self.snapshot.restrict(ranges);
    }

    fn few_keys(&self, prefixes: &[Vec<u8>]) -> Result<Option<Vec<Vec<u8>>>, StoreError> {
        self.snapshot.few_keys(prefixes)
    }
}

/// A snapshot of an [`EncryptedStore`].
pub struct EncryptedSnapshot<'s, S: OrderedStore + 's> {
    snapshot: S::Snapshot<'s>,
    ring: Option<Arc<Keyring>>,
}

impl<'s, S: OrderedStore> Snapshot for EncryptedSnapshot<'s, S> {
    type Cursor<'a>
        = EncryptedCursor<'a, <S::Snapshot<'s> as Snapshot>::Cursor<'a>>
    where
        Self: 'a;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        get_decrypted(&self.snapshot, self.ring.as_deref(), key, read)
    }

    fn scan(&self, range: KeyRange, order: Order) -> Result<Self::Cursor<'_>, StoreError> {
        EncryptedCursor::open(self.snapshot.scan(range, order)?, self.ring.as_deref())
    }

    fn scan_bulk(&self, range: KeyRange) -> Result<Self::Cursor<'_>, StoreError> {
        EncryptedCursor::open(self.snapshot.scan_bulk(range)?, self.ring.as_deref())
    }

    fn restrict(&mut self, ranges: Vec<KeyRange>) {
        self.snapshot.restrict(ranges);
    }

    fn few_keys(&self, prefixes: &[Vec<u8>]) -> Result<Option<Vec<Vec<u8>>>, StoreError> {
        self.snapshot.few_keys(prefixes)
    }
}

/// Reads and decrypts a value from a snapshot of the inner store.
fn get_decrypted<T>(
    snapshot: &impl Snapshot,
    ring: Option<&Keyring>,
    key: &[u8],
    read: impl FnOnce(&[u8]) -> T,
) -> Result<Option<T>, StoreError> {
    let Some(ring) = ring else {
        return snapshot.get(key, read);
    };
    if is_reserved(key) {
        return Ok(None);
    }
    let mut plain = Vec::new();
    let found = snapshot.get(key, |sealed| unseal(ring, key, sealed, &mut plain))?;
    Ok(found.transpose()?.map(|()| read(&plain)))
}

/// A position in an [`EncryptedSnapshot`].
pub struct EncryptedCursor<'a, C> {
    cursor: C,
    ring: Option<&'a Keyring>,
    /// The decrypted current value, if the store is encrypted.
    plain: Vec<u8>,
}

impl<'a, C: Cursor> EncryptedCursor<'a, C> {
    /// Wraps a cursor of the inner store, positioned at its first entry.
    fn open(cursor: C, ring: Option<&'a Keyring>) -> Result<Self, StoreError> {
        let mut cursor = Self {
            cursor,
            ring,
            plain: Vec::new(),
        };
        cursor.decrypt()?;
        Ok(cursor)
    }

    /// Skips any data keys and decrypts the current value.
    fn decrypt(&mut self) -> Result<(), StoreError> {
        let Some(ring) = self.ring else { return Ok(()) };
        while self.cursor.entry().is_some_and(|(key, _)| is_reserved(key)) {
            self.cursor.advance()?;
        }
        match self.cursor.entry() {
            Some((key, sealed)) => unseal(ring, key, sealed, &mut self.plain),
            None => Ok(()),
        }
    }
}

impl<C: Cursor> Cursor for EncryptedCursor<'_, C> {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        let (key, value) = self.cursor.entry()?;
        Some((key, if self.ring.is_some() { &self.plain } else { value }))
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        self.cursor.advance()?;
        self.decrypt()
    }
}

/// The store type that holds a storage's databases or a node's shards.
pub type StateStore = EncryptedStore<RocksStore>;

/// Wraps a store with encryption if there is a key.
pub(crate) fn with_encryption(store: RocksStore, key: Option<&SecretKey>) -> Result<StateStore, StoreError> {
    match key {
        Some(key) => EncryptedStore::open(store, key.clone()),
        None => Ok(EncryptedStore::plain(store)),
    }
}
