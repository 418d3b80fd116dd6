//! Keeps each large value of a log store in a file of its own, so that it is written once instead of to the WAL and to a blob file.
//!
//! ```text
//! values/NUMBER   key length u64 | XXH3 of the key u64 | key | value | bytes of an earlier use
//! reference       MARK | file number u64 | value length u64 | XXH3 of the value u64
//! ```
//! Numbers are little-endian. RocksDB holds the reference in place of the value. A file is synced before its reference is written.
//! It is reused or removed only when the reference's deletion is durable, and no reader can see the reference.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pliantdb_core::sync::Mutex;
use rocksdb::DB;
use xxhash_rust::xxh3::xxh3_64;

use super::{RocksStore, store_error};
use crate::store::{Batch, BatchNumber, Change, OrderedStore, StoreError};

const DIRECTORY: &str = "values";
/// No log record starts with this byte, so releases up to 0.1.1 report a reference instead of misreading it.
const MARK: [u8; 8] = *b"\xffpliant\x01";
/// A smaller value is not worth a sync of its own.
const MIN_FILE_VALUE: usize = 256 << 10;
/// A file is reused for a value of at least this part of its size.
const MAX_WASTE_FACTOR: u64 = 4;
/// Overwriting a file needs no journal commit and no discard, so unused ones are kept for this long.
pub(super) const SPARE_LIFETIME: Duration = Duration::from_secs(5);

/// The location of a value.
#[derive(Clone, Copy)]
struct Reference {
    file: u64,
    length: u64,
    checksum: u64,
}

impl Reference {
    fn encode(self) -> Vec<u8> {
        let [file, length, checksum] = [self.file, self.length, self.checksum].map(u64::to_le_bytes);
        [MARK, file, length, checksum].concat()
    }

    fn decode(stored: &[u8]) -> Option<Self> {
        let (&[MARK, file, length, checksum], []) = stored.as_chunks() else {
            return None;
        };
        let [file, length, checksum] = [file, length, checksum].map(u64::from_le_bytes);
        Some(Self {
            file,
            length,
            checksum,
        })
    }
}

/// Ordered by size, for the choice of a spare file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ValueFile {
    size: u64,
    number: u64,
}

/// The files of a batch, by the position of their change.
#[derive(Default)]
pub(super) struct Written(BTreeMap<usize, (ValueFile, Reference)>);

impl Written {
    pub(super) fn reference(&self, position: usize) -> Option<Vec<u8>> {
        Some(self.0.get(&position)?.1.encode())
    }

    /// The size of the values.
    pub(super) fn bytes(&self) -> usize {
        self.0
            .values()
            .map(|(_, reference)| reference.length as usize)
            .sum()
    }
}

#[derive(Default)]
struct Inventory {
    live: BTreeMap<Vec<u8>, ValueFile>,
    /// With the batch that deleted the reference.
    deleted: BTreeSet<(BatchNumber, ValueFile)>,
    /// With the time since which each is unused.
    spare: BTreeMap<ValueFile, Instant>,
    next_number: u64,
}

pub(super) struct ValueFiles {
    directory: PathBuf,
    is_enabled: AtomicBool,
    inventory: Mutex<Inventory>,
    /// Each [`Reader`] has a clone.
    readers: Arc<()>,
}

/// Keeps the files of all references that are visible after its creation.
pub(super) struct Reader<'a> {
    files: &'a ValueFiles,
    _guard: Arc<()>,
}

impl ValueFiles {
    /// Finds the files to which `db` refers. All of its batches must be durable.
    pub(super) fn open(db: &DB) -> Result<Self, StoreError> {
        let (directory, mut inventory) = (db.path().join(DIRECTORY), Inventory::default());
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries.and_then(Iterator::collect::<io::Result<Vec<_>>>),
        };
        for entry in entries.map_err(io_error(&directory))? {
            let Some(number): Option<u64> = entry.file_name().to_str().and_then(|name| name.parse().ok())
            else {
                continue;
            };
            inventory.next_number = inventory.next_number.max(number.saturating_add(1));
            let (size, key) = read_key(&entry.path()).map_err(io_error(&entry.path()))?;
            let Some(key) = key.or_else(|| (size == 0).then(Vec::new)) else {
                // Its value may be intact and still needed.
                tracing::warn!(path = %entry.path().display(), "Keeping a log value file whose header is damaged");
                continue;
            };
            let (stored, file) = (
                db.get_pinned(&key).map_err(store_error)?,
                ValueFile { size, number },
            );
            match stored.as_deref().and_then(Reference::decode) {
                Some(reference) if reference.file == number => drop(inventory.live.insert(key, file)),
                _ => drop(inventory.spare.insert(file, Instant::now())),
            }
        }
        // A process that was killed may have created a file without syncing its name.
        if inventory.next_number > 0 {
            sync_directories(&directory).map_err(io_error(&directory))?;
        }
        Ok(Self {
            directory,
            is_enabled: AtomicBool::new(false),
            inventory: Mutex::new(inventory),
            readers: Arc::default(),
        })
    }

    pub(super) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_used(&self) -> bool {
        self.inventory.lock().next_number > 0
    }

    /// Must precede the read or the snapshot.
    pub(super) fn reader(&self) -> Reader<'_> {
        Reader {
            files: self,
            _guard: Arc::clone(&self.readers),
        }
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(number.to_string())
    }

    /// Stores the large values of a batch durably. If the batch is not committed, their files stay until the store is opened again.
    pub(super) fn write(&self, batch: &Batch, durable: BatchNumber) -> Result<Written, StoreError> {
        let (is_enabled, mut written) = (self.is_enabled.load(Ordering::Relaxed), Written::default());
        for (position, change) in batch.changes().enumerate() {
            // A value that resembles a reference cannot be stored as it is.
            if let Change::Put(key, value) = change
                && ((is_enabled && value.len() >= MIN_FILE_VALUE) || is_reference(value))
            {
                written.0.insert(position, self.write_value(key, value, durable)?);
            }
        }
        Ok(written)
    }

    fn write_value(
        &self,
        key: &[u8],
        value: &[u8],
        durable: BatchNumber,
    ) -> Result<(ValueFile, Reference), StoreError> {
        let header = header(key);
        let needed = (header.len() + value.len()) as u64;
        let ValueFile { size, number } = self.allocate(needed, durable);
        let (path, is_new) = (self.path(number), size == 0);
        let write = || {
            if is_new {
                fs::create_dir_all(&self.directory)?;
            }
            let file = File::options().write(true).create(is_new).open(&path)?;
            file.write_all_at(&header, 0)?;
            file.write_all_at(value, header.len() as u64)?;
            file.sync_data()?;
            if is_new {
                sync_directories(&self.directory)
            } else {
                Ok(())
            }
        };
        if let Err(error) = write() {
            let _ = fs::remove_file(&path);
            return Err(io_error(&path)(error));
        }
        let reference = Reference {
            file: number,
            length: value.len() as u64,
            checksum: xxh3_64(value),
        };
        Ok((
            ValueFile {
                size: size.max(needed),
                number,
            },
            reference,
        ))
    }

    /// The smallest spare file that fits, or else the largest that must grow, or else a new one.
    fn allocate(&self, size: u64, durable: BatchNumber) -> ValueFile {
        let mut inventory = self.inventory.lock();
        self.release(&mut inventory, durable);
        let at = |size| ValueFile { size, number: 0 };
        let fitting = inventory
            .spare
            .range(at(size)..at(size * MAX_WASTE_FACTOR))
            .next();
        let spare = fitting.or_else(|| inventory.spare.range(..at(size)).next_back());
        if let Some((&file, _)) = spare {
            inventory.spare.remove(&file);
            return file;
        }
        inventory.next_number += 1;
        ValueFile {
            size: 0,
            number: inventory.next_number - 1,
        }
    }

    /// Records a batch that RocksDB has applied.
    pub(super) fn commit(&self, batch: &Batch, written: &Written, number: BatchNumber) {
        let Inventory { live, deleted, .. } = &mut *self.inventory.lock();
        for (position, change) in batch.changes().enumerate() {
            let key = change.key();
            match change {
                Change::Put(..) | Change::Delete(_) => {
                    deleted.extend(live.remove(key).map(|file| (number, file)));
                }
                Change::DeleteRange(_, Some(end)) if end <= key => {}
                Change::DeleteRange(_, end) => {
                    let end = end.map_or(Bound::Unbounded, |end| Bound::Excluded(end.to_vec()));
                    let removed = live.extract_if((Bound::Included(key.to_vec()), end), |_, _| true);
                    deleted.extend(removed.map(|(_, file)| (number, file)));
                }
            }
            live.extend(written.0.get(&position).map(|(file, _)| (key.to_vec(), *file)));
        }
    }

    fn release(&self, inventory: &mut Inventory, durable: BatchNumber) {
        if Arc::strong_count(&self.readers) == 1 {
            let released = inventory.deleted.extract_if(.., |(batch, _)| *batch <= durable);
            inventory
                .spare
                .extend(released.map(|(_, file)| (file, Instant::now())));
        }
    }

    /// Whether a sync would release a file.
    fn awaits_sync(&self, durable: BatchNumber) -> bool {
        self.inventory
            .lock()
            .deleted
            .last()
            .is_some_and(|(batch, _)| *batch > durable)
    }

    /// Removes the files that have been spare for `age`.
    fn trim(&self, durable: BatchNumber, age: Duration) -> Result<(), StoreError> {
        let mut inventory = self.inventory.lock();
        self.release(&mut inventory, durable);
        let expired = Vec::from_iter(inventory.spare.extract_if(.., |_, since| since.elapsed() >= age));
        drop(inventory);
        let mut result = Ok(());
        for (file, _) in expired {
            let path = self.path(file.number);
            result = result.and(fs::remove_file(&path).map_err(io_error(&path)));
        }
        result
    }
}

impl Reader<'_> {
    /// The value to which a stored one refers. `None` if it is not a reference.
    pub(super) fn resolve(&self, key: &[u8], stored: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(reference) = Reference::decode(stored) else {
            return Ok(None);
        };
        let path = self.files.path(reference.file);
        let read = || {
            let (mut file, mut value) = (File::open(&path)?, Vec::with_capacity(reference.length as usize));
            file.seek(SeekFrom::Start(header(key).len() as u64))?;
            file.take(reference.length).read_to_end(&mut value).map(|_| value)
        };
        let damage = match read() {
            Ok(value) if xxh3_64(&value) == reference.checksum => return Ok(Some(value)),
            Ok(_) => "has a wrong checksum",
            Err(error) if error.kind() == io::ErrorKind::NotFound => "is missing",
            Err(error) => return Err(io_error(&path)(error)),
        };
        Err(StoreError::Corrupt(format!(
            "the log entry in {} {damage}",
            path.display()
        )))
    }
}

pub(super) fn is_reference(stored: &[u8]) -> bool {
    Reference::decode(stored).is_some()
}

/// Passes a stored value to `read`, or the value to which it refers.
pub(super) fn read_value<T>(
    files: Option<&Reader<'_>>,
    key: &[u8],
    stored: &[u8],
    read: impl FnOnce(&[u8]) -> T,
) -> Result<T, StoreError> {
    let resolved = files.map_or(Ok(None), |files| files.resolve(key, stored))?;
    Ok(read(resolved.as_deref().unwrap_or(stored)))
}

impl RocksStore {
    /// Removes the value files that have been unused for `age`.
    pub(super) fn trim_value_files(&self, age: Duration) -> Result<(), StoreError> {
        let Some(files) = &self.value_files else {
            return Ok(());
        };
        let synced = if files.awaits_sync(self.durable()) {
            self.sync().map(drop)
        } else {
            Ok(())
        };
        files.trim(self.durable(), age).and(synced)
    }
}

fn header(key: &[u8]) -> Vec<u8> {
    [
        (key.len() as u64).to_le_bytes().as_slice(),
        &xxh3_64(key).to_le_bytes(),
        key,
    ]
    .concat()
}

/// Returns the file's size, and its key unless the header is damaged or incomplete.
fn read_key(path: &Path) -> io::Result<(u64, Option<Vec<u8>>)> {
    let (mut file, mut numbers, mut key) = (File::open(path)?, [[0; 8]; 2], Vec::new());
    let size = file.metadata()?.len();
    if size < size_of_val(&numbers) as u64 {
        return Ok((size, None));
    }
    file.read_exact(numbers.as_flattened_mut())?;
    let [length, checksum] = numbers.map(u64::from_le_bytes);
    file.take(length).read_to_end(&mut key)?;
    Ok((size, (xxh3_64(&key) == checksum).then_some(key)))
}

/// Syncs the directory, and its own name.
fn sync_directories(directory: &Path) -> io::Result<()> {
    directory
        .ancestors()
        .take(2)
        .try_for_each(|directory| File::open(directory)?.sync_all())
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> StoreError {
    move |error| {
        let text = format!("cannot access {}: {error}", path.display());
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StoreError::NoSpace(text),
            _ => StoreError::Engine(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::memory::MemoryPlan;
    use crate::store::Durability;

    #[test]
    fn encodings_are_stable() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create_log(directory.path(), MemoryPlan::for_limit(0)).unwrap();
        let (value, mut batch) = (vec![7; MIN_FILE_VALUE], Batch::default());
        batch.put(b"key", &value);
        store.enable_value_files();
        store.write(&batch, Durability::Synced).unwrap();

        let location = b"\xffpliant\x01\0\0\0\0\0\0\0\0\0\0\x04\0\0\0\0\0".as_slice();
        let reference = [location, &xxh3_64(&value).to_le_bytes()].concat();
        assert_eq!(store.db().get(b"key").unwrap(), Some(reference));
        let file = fs::read(directory.path().join("values/0")).unwrap();
        let header = [
            b"\x03\0\0\0\0\0\0\0".as_slice(),
            &xxh3_64(b"key").to_le_bytes(),
            b"key",
        ]
        .concat();
        assert_eq!(file.strip_suffix(&*value), Some(&*header));
    }
}
