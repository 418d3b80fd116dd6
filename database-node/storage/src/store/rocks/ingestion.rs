//! Bulk loading of sorted data through table files, without the memtable or compaction.

use std::path::{Path, PathBuf};

use rocksdb::{IngestExternalFileOptions, SstFileWriter};

use super::options::options;
use super::{RocksStore, store_error};
use crate::store::{Batch, Change, KeyRange, StoreError};

impl RocksStore {
    /// Removes the table files that have only keys of `range`. That may uncover older values, so the range must be deleted next.
    pub(crate) fn drop_files(&self, range: &KeyRange) -> Result<(), StoreError> {
        let Some(end) = &range.end else { return Ok(()) };
        self.db
            .delete_file_in_range(&range.start, end)
            .map_err(store_error)
    }

    /// Adds the puts of all batches atomically. Their keys must ascend across batches. Memory use does not depend on the
    /// total size.
    ///
    /// `scratch` is an empty directory on the store's file system. After an error the store is unchanged, and the caller
    /// removes the files that remain in `scratch`.
    pub(crate) fn ingest<E: From<StoreError>>(
        &self,
        scratch: &Path,
        mut next_batch: impl FnMut() -> Result<Option<Batch>, E>,
    ) -> Result<(), E> {
        let options = options(&self.cache, self.memory, self.kind).map_err(store_error)?;
        let mut files: Vec<PathBuf> = Vec::new();
        // RocksDB cannot write an empty table file, so empty batches are skipped.
        let mut next_batch = || loop {
            match next_batch() {
                Ok(Some(batch)) if batch.is_empty() => {}
                other => return other,
            }
        };
        let mut next = next_batch()?;
        while next.is_some() {
            let path = scratch.join(format!("{}.sst", files.len()));
            let mut writer = SstFileWriter::create(&options);
            writer.open(&path).map_err(store_error)?;
            let mut bytes = 0;
            while let Some(batch) = next.take_if(|_| bytes < self.memory.table_file) {
                for change in batch.changes() {
                    let Change::Put(key, value) = change else {
                        return Err(StoreError::Engine("a deletion cannot be ingested".to_owned()).into());
                    };
                    writer.put(key, value).map_err(store_error)?;
                }
                bytes += batch.size();
                next = next_batch()?;
            }
            writer.finish().map_err(store_error)?;
            files.push(path);
        }
        if files.is_empty() {
            return Ok(());
        }
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let ingested = self.db.ingest_external_file_opts(&options, files);
        Ok(ingested.map_err(store_error)?)
    }
}
