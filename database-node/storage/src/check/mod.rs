//! Integrity check of a data directory. It verifies every block's checksum, and decodes every record and checks its
//! location.

mod records;
mod segments;
mod views;

use std::path::Path;

use pliantdb_core::{DatabaseName, Order};

use crate::directory::DataDirectory;
use crate::directory::disk_space::DiskSpace;
use crate::encryption::KeyVault;
use crate::error::StorageError;
use crate::opening;
use crate::resources::memory::{self, MemoryPlan};
use crate::store::{Cursor, EncryptedStore, KeyRange, OrderedStore, RocksStore, Snapshot, StoreError};

use records::RecordChecker;

/// Maximum number of faults listed. Further ones are only counted.
const MAX_FAULTS: usize = 10_000;

/// The result of an integrity check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// The databases, in name order.
    pub databases: Vec<CheckedDatabase>,
    /// The faults found, in key order, at most 10,000.
    pub faults: Vec<Fault>,
    /// The number of faults beyond those listed.
    pub more_faults: u64,
}

impl CheckReport {
    /// Whether no faults were found.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.faults.is_empty()
    }

    fn add(&mut self, fault: Fault) {
        if self.faults.len() < MAX_FAULTS {
            self.faults.push(fault);
        } else {
            self.more_faults += 1;
        }
    }
}

/// The record counts of one database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckedDatabase {
    /// The database name.
    pub name: DatabaseName,
    /// The number of readable documents.
    pub documents: u64,
    /// The number of readable values in the key-value store.
    pub values: u64,
    /// The number of other records, such as those of views and the change log.
    pub others: u64,
    /// The total size of all keys and values in bytes.
    pub bytes: u64,
}

/// A problem found by the check.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// A key range is unreadable.
    #[error("nothing can be read after {after} and before {before}: {reason}")]
    Unreadable {
        /// The last readable record before the range.
        after: String,
        /// Where reading resumed.
        before: String,
        /// The store's error.
        reason: StoreError,
    },
    /// An invalid record that belongs to no database.
    #[error("the record \"{key}\" of the directory: {reason}")]
    Directory {
        /// The record's key, with non-printable bytes escaped.
        key: String,
        /// What is wrong.
        reason: String,
    },
    /// An invalid document.
    #[error("the document {id:?} of the collection {collection:?} of the database {database:?}: {reason}")]
    Document {
        /// The database.
        database: String,
        /// The collection.
        collection: String,
        /// The document.
        id: String,
        /// What is wrong.
        reason: String,
    },
    /// An invalid value in the key-value store.
    #[error("the key {key:?} of the namespace {namespace:?} of the database {database:?}: {reason}")]
    Value {
        /// The database.
        database: String,
        /// The namespace.
        namespace: String,
        /// The key.
        key: String,
        /// What is wrong.
        reason: String,
    },
    /// A view is inconsistent with itself or its documents. To rebuild it, increase its version.
    #[error("the view {view} of the collection {collection:?} of the database {database:?}: {reason}")]
    View {
        /// The database.
        database: String,
        /// The collection.
        collection: String,
        /// The view.
        view: String,
        /// What is wrong.
        reason: String,
    },
    /// Any other invalid record of a database.
    #[error("the record \"{key}\" of the database {database:?}: {reason}")]
    Record {
        /// The database.
        database: String,
        /// The record's key, with non-printable bytes escaped.
        key: String,
        /// What is wrong.
        reason: String,
    },
    /// Records of a database that does not exist.
    #[error("found {records} records of the database with id {number}, which does not exist")]
    NoSuchDatabase {
        /// The database id.
        number: u32,
        /// The number of records.
        records: u64,
    },
}

/// Reads the whole data directory at `path` without changing stored data. The directory must not be in use.
/// `encryption` is its master key, if it is encrypted.
///
/// # Errors
/// Fails only if the directory cannot be opened. All other problems are in the report.
pub fn check(path: &Path, encryption: Option<&dyn KeyVault>) -> Result<CheckReport, StorageError> {
    let directory = DataDirectory::open_existing(path)?;
    let key = opening::unlock(&directory, encryption)?;
    let memory = MemoryPlan::for_limit(memory::limit()).on_disk(DiskSpace::total(directory.path())?);
    let store = RocksStore::open_read_only(&directory.state(), memory)?;
    let store = match key {
        Some(key) => EncryptedStore::open(store, key)?,
        None => EncryptedStore::plain(store),
    };
    let mut records = RecordChecker::new(&store);
    // Scan the raw store and decrypt each value separately, so that a decryption failure does not end the scan.
    let snapshot = store.inner().snapshot();
    let (mut at, mut next) = (Vec::new(), Some(Vec::new()));
    // Whether something was read since the last fault.
    let mut made_progress = true;
    while let Some(start) = next {
        next = None;
        at.clone_from(&start);
        let scanned = scan(&snapshot, start, |key, value| {
            key.clone_into(&mut at);
            made_progress = true;
            records.visit(key, value);
        });
        if let Err(reason) = scanned {
            next = resume_key(&store, &snapshot, &at)?;
            let before = next.as_ref().map(|key| records.describe(key));
            let before = before.unwrap_or_else(|| "the end".to_owned());
            match records.report.faults.last_mut() {
                Some(Fault::Unreadable {
                    before: range_end, ..
                }) if !made_progress => *range_end = before,
                _ => records.report.add(Fault::Unreadable {
                    after: records.describe(&at),
                    before,
                    reason,
                }),
            }
            made_progress = false;
        }
    }
    let mut report = records.finish();
    // Unreadable records are already reported, and every view would report them again.
    if report.is_sound() {
        views::check(&store.snapshot(), &mut report)?;
    }
    Ok(report)
}

/// Visits all records from `start` until the end or the first error.
fn scan(
    snapshot: &impl Snapshot,
    start: Vec<u8>,
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<(), StoreError> {
    let mut cursor = snapshot.scan(KeyRange { start, end: None }, Order::Ascending)?;
    while let Some((key, value)) = cursor.entry() {
        visit(key, value);
        cursor.advance()?;
    }
    Ok(())
}

/// Returns the next key after `at` at which reading may work again. Block boundaries are unknown, so it probes for the
/// longest prefix of `at` that ends in a readable block, and then for the byte after that prefix.
fn resume_key(
    store: &EncryptedStore<RocksStore>,
    snapshot: &impl Snapshot,
    at: &[u8],
) -> Result<Option<Vec<u8>>, StoreError> {
    let mut starts = store.inner().file_starts()?;
    let is_readable = |start: &Vec<u8>| {
        snapshot
            .scan(
                KeyRange {
                    start: start.clone(),
                    end: None,
                },
                Order::Ascending,
            )
            .is_ok()
    };
    let mut rest = at;
    while let Some((last, prefix)) = rest.split_last() {
        let end = KeyRange::prefixed(prefix).end;
        if end.as_ref().is_none_or(is_readable) {
            let later = (*last..=u8::MAX).skip(1).map(|byte| [prefix, &[byte]].concat());
            starts.extend(later.chain(end).find(is_readable));
            break;
        }
        rest = prefix;
    }
    Ok(starts.into_iter().filter(|start| start.as_slice() > at).min())
}
