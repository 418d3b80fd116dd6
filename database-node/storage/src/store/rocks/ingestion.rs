//! Bulk loading of sorted data through table files, without the memtable or compaction.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{DBCompressionType, IngestExternalFileOptions, Options, SstFileWriter};
use self_cell::self_cell;

use super::options::options;
use super::writer_thread::WriterThread;
use super::{RocksStore, store_error};
use crate::resources::time_slice;
use crate::store::{Batch, Change, KeyRange, StoreError, TableId, TableWriter, Tables};

/// The subdirectory of a store for tables that await ingestion.
const INCOMING: &str = "incoming";
/// The name of the table that an owner is writing.
const UNFINISHED: u128 = 0;
/// The writer pauses after this many bytes.
const PAUSE_BYTES: usize = 64 << 10;

self_cell!(
    struct OwnedWriter {
        owner: Options,
        #[covariant]
        dependent: SstFileWriter,
    }
);

struct FileWriter {
    writer: OwnedWriter,
    directory: PathBuf,
    owner: u64,
    /// The bytes of keys and values that still fit.
    remaining: usize,
    pause_bytes: usize,
}

fn path(directory: &Path, owner: u64, name: u128) -> PathBuf {
    directory.join(format!("{owner}-{name:x}"))
}

fn io_error(error: io::Error) -> StoreError {
    let text = format!("cannot access the store's directory {INCOMING}: {error}");
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StoreError::NoSpace(text),
        _ => StoreError::Engine(text),
    }
}

fn sync_directory(directory: &Path) -> Result<(), StoreError> {
    File::open(directory)
        .and_then(|directory| directory.sync_all())
        .map_err(io_error)
}

impl FileWriter {
    /// Completes and syncs the file.
    fn close(&mut self) -> Result<(), StoreError> {
        self.writer
            .with_dependent_mut(|_, writer| writer.finish())
            .map_err(store_error)
    }
}

impl TableWriter for FileWriter {
    fn append(&mut self, puts: &Batch) -> Result<(), StoreError> {
        self.remaining = self.remaining.saturating_sub(puts.size());
        let mut written = 0;
        for change in puts.changes() {
            let Change::Put(key, value) = change else {
                return Err(StoreError::Engine("a deletion cannot be ingested".to_owned()));
            };
            self.writer
                .with_dependent_mut(|_, writer| writer.put(key, value))
                .map_err(store_error)?;
            written += key.len() + value.len();
            if written >= self.pause_bytes {
                written = 0;
                time_slice::end();
            }
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.remaining == 0
    }

    fn finish(mut self: Box<Self>, name: u128) -> Result<(), StoreError> {
        self.close()?;
        let [from, to] = [UNFINISHED, name].map(|name| path(&self.directory, self.owner, name));
        fs::rename(from, to).map_err(io_error)?;
        sync_directory(&self.directory)
    }
}

impl RocksStore {
    fn incoming(&self) -> PathBuf {
        self.db().path().join(INCOMING)
    }

    /// Ingests and removes the files.
    fn move_in(&self, files: Vec<PathBuf>) -> Result<(), StoreError> {
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let _exclusive = self.reclamation.file_changes.lock();
        // Ingestion can consume sequence numbers, and recovery accepts a gap only between WAL files. A flush starts a new one.
        let blocked_writes = self.kind.has_wal().then(|| self.written.lock());
        if blocked_writes.is_some() {
            self.flush()?;
        }
        self.documents
            .invalidate_all(|| self.db().ingest_external_file_opts(&options, files))
            .map_err(store_error)
            .inspect_err(|error| {
                if let StoreError::Corrupt(reason) = error {
                    self.instance().health.damage.record(None, reason);
                }
            })
    }

    fn create_table(
        &self,
        owner: u64,
        name: u128,
        configure: impl FnOnce(&mut Options),
    ) -> Result<Box<FileWriter>, StoreError> {
        let directory = self.incoming();
        if !directory.exists() {
            fs::create_dir_all(&directory).map_err(io_error)?;
            sync_directory(self.db().path())?;
        }
        let mut options = options(&self.cache, self.memory, self.kind).map_err(store_error)?;
        let tuning = *self.tuning.lock();
        tuning.set_compression(&mut options);
        configure(&mut options);
        let writer = OwnedWriter::new(options, |options| SstFileWriter::create(options));
        writer
            .borrow_dependent()
            .open(path(&directory, owner, name))
            .map_err(store_error)?;
        Ok(Box::new(FileWriter {
            writer,
            directory,
            owner,
            remaining: tuning.file_bytes,
            pause_bytes: PAUSE_BYTES,
        }))
    }
}

impl Tables for RocksStore {
    fn create(&self, owner: u64) -> Result<Box<dyn TableWriter>, StoreError> {
        Ok(self.create_table(owner, UNFINISHED, |_| {})?)
    }

    fn create_fast(&self, owner: u64) -> Result<Box<dyn TableWriter>, StoreError> {
        Ok(self.create_table(owner, UNFINISHED, |options| {
            options.set_bottommost_compression_type(DBCompressionType::Lz4);
        })?)
    }

    fn create_in_background(&self, owner: u64) -> Result<Box<dyn TableWriter>, StoreError> {
        let file_bytes = self.tuning.lock().file_bytes;
        Ok(Box::new(WriterThread::start(self.create(owner)?, file_bytes)?))
    }

    fn sort_bytes(&self) -> usize {
        2 * self.memory.write_buffer
    }

    fn list(&self) -> Result<Vec<TableId>, StoreError> {
        let files = match fs::read_dir(self.incoming()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            files => files
                .and_then(Iterator::collect::<io::Result<Vec<_>>>)
                .map_err(io_error)?,
        };
        let tables = files.iter().filter_map(|file| {
            let file = file.file_name();
            let (owner, name) = file.to_str()?.split_once('-')?;
            Some(TableId {
                owner: owner.parse().ok()?,
                name: u128::from_str_radix(name, 16).ok()?,
            })
        });
        Ok(tables.collect())
    }

    fn remove(&self, table: TableId) -> Result<(), StoreError> {
        fs::remove_file(path(&self.incoming(), table.owner, table.name)).map_err(io_error)
    }

    fn ingest(&self, tables: &[TableId]) -> Result<(), StoreError> {
        // RocksDB removes the files that it is given, so it gets links.
        let mut links = Vec::new();
        for table in tables {
            let [file, link] =
                [table.name, rand::random()].map(|name| path(&self.incoming(), table.owner, name));
            fs::hard_link(&file, &link)
                .or_else(|_| fs::copy(&file, &link).map(drop))
                .map_err(io_error)?;
            links.push(link);
        }
        if links.is_empty() {
            return Ok(());
        }
        self.move_in(links)
    }

    fn ingest_batch(&self, owner: u64, puts: &Batch, lz4_shrinks_it: bool) -> Result<(), StoreError> {
        // A crash can leave this name linked to a live table, so it must never be written again.
        let name = rand::random();
        let compresses = lz4_shrinks_it || self.tuning.lock().is_dense;
        let mut table = self.create_table(owner, name, |options| {
            if !compresses {
                options.set_bottommost_compression_type(DBCompressionType::None);
            }
        })?;
        table.pause_bytes = usize::MAX;
        table.append(puts)?;
        table.close()?;
        self.move_in(vec![path(&table.directory, owner, name)])
    }

    fn mark_deleted(&self, range: KeyRange) {
        self.reclamation.deleted.lock().push((range, 0));
    }

    fn mark_large(&self, key: &[u8]) {
        self.reclamation.large.lock().push(key.to_vec());
    }

    fn stored_bytes(&self, range: &KeyRange) -> u64 {
        let Some(end) = range.end.as_ref().filter(|_| !range.is_empty()) else {
            return 0;
        };
        self.db()
            .get_approximate_sizes(&[rocksdb::Range::new(&range.start, end)])
            .iter()
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use super::RocksStore;
    use crate::resources::memory::MemoryPlan;

    #[test]
    fn checkpoint_with_a_wal_waits_for_an_ingestion() {
        let (source, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let store = RocksStore::create(source.path(), MemoryPlan::for_limit(1 << 30)).unwrap();
        let copy = target.path().join("copy");
        thread::scope(|scope| {
            let ingestion = store.reclamation.file_changes.lock();
            let checkpoint = scope.spawn(|| store.checkpoint(&copy));
            thread::sleep(Duration::from_millis(200));
            assert_eq!(target.path().read_dir().unwrap().count(), 0);
            drop(ingestion);
            checkpoint.join().unwrap().unwrap();
        });
        assert!(copy.exists());
    }
}
