//! Uploads and downloads of single files, in parts and with bounded memory.

use std::io::{self, Read, Write};
use std::path::Path;

use futures::{StreamExt, stream};
use object_store::{ObjectStoreExt, PutPayload, PutPayloadMut, WriteMultipart};

use super::checksum::Hasher;
use super::manifest::BackupFile;
use super::{BackupError, BackupTarget, StorageError};
use crate::resources::memory;

/// S3 requires parts of at least 5 MiB, and at most 10,000 of them.
const PART_SIZE: u64 = 8 << 20;
/// An uploaded part consists of blocks that the allocator reuses. It returns those of 1 MiB or more to the kernel at once.
const BLOCK_SIZE: usize = 256 << 10;

/// Why a file could not be fetched intact.
pub(super) enum FetchError {
    Missing,
    Mismatch(String),
    Other(BackupError),
}

/// The parts in flight take at most a sixteenth of the memory limit. An upload reads one more part meanwhile.
fn parts_in_flight(memory_limit: u64) -> usize {
    (memory_limit / 16 / PART_SIZE).clamp(1, 4) as usize
}

/// Reads a file part by part. It fails instead of returning the last part if the checksum is wrong, so wrong content
/// never becomes an object that later backups reuse.
struct Parts<'a, R> {
    source: R,
    file: &'a BackupFile,
    hash: Hasher,
    read: u64,
}

impl<R: Read> Parts<'_, R> {
    fn next(&mut self) -> Result<PutPayload, BackupError> {
        let failed = |error| StorageError::io("read", Path::new(&self.file.path), error);
        let end = self.file.size.min(self.read + PART_SIZE);
        let (mut part, mut block) = (PutPayloadMut::new().with_block_size(BLOCK_SIZE), Vec::new());
        while self.read < end {
            block.resize(BLOCK_SIZE.min((end - self.read) as usize), 0);
            self.source.read_exact(&mut block).map_err(failed)?;
            self.hash.update(&block);
            part.extend_from_slice(&block);
            self.read += block.len() as u64;
        }
        if self.read == self.file.size && self.hash.checksum() != self.file.sha256 {
            return Err(failed(io::Error::other("its content does not match its checksum")).into());
        }
        Ok(part.freeze())
    }
}

impl BackupTarget {
    /// Uploads the content of `file`. `progress` gets the number of bytes read so far.
    pub(super) fn upload(
        &self,
        source: impl Read,
        file: &BackupFile,
        mut progress: impl FnMut(u64),
    ) -> Result<(), BackupError> {
        let object = self.content_path(file);
        let failed = |error| self.failed("write", object.as_ref(), &error);
        let mut parts = Parts {
            source,
            file,
            hash: Hasher::for_checksum(&file.sha256),
            read: 0,
        };
        if file.size <= PART_SIZE {
            let put = self.block_on(self.store.put(&object, parts.next()?));
            return put.map(drop).map_err(failed);
        }
        let in_flight = parts_in_flight(memory::limit());
        self.block_on(async {
            let upload = self.store.put_multipart(&object).await.map_err(failed)?;
            let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_SIZE as usize);
            let sending = async {
                while parts.read < file.size {
                    let part = parts.next()?;
                    upload.wait_for_capacity(in_flight).await.map_err(failed)?;
                    part.into_iter().for_each(|block| upload.put(block));
                    progress(parts.read);
                }
                upload.wait_for_capacity(0).await.map_err(failed)
            };
            match sending.await {
                Ok(()) => upload.finish().await.map(drop).map_err(failed),
                Err(error) => {
                    // An unfinished upload never becomes an object, so a failed abort only wastes space.
                    let _ = upload.abort().await;
                    Err(error)
                }
            }
        })
    }

    /// Downloads a file to `into` and verifies it. The caller has checked the object's size.
    pub(super) fn fetch(
        &self,
        file: &BackupFile,
        into: &mut dyn Write,
        path: &Path,
    ) -> Result<(), FetchError> {
        let object = self.content_path(file);
        let failed = |error: object_store::Error| match error {
            object_store::Error::NotFound { .. } => FetchError::Missing,
            error => FetchError::Other(self.failed("read", object.as_ref(), &error)),
        };
        let starts = (0..file.size).step_by(PART_SIZE as usize);
        let requests = starts.map(|start| {
            self.store
                .get_range(&object, start..file.size.min(start + PART_SIZE))
        });
        let mut parts = stream::iter(requests).buffered(parts_in_flight(memory::limit()));
        let mut hash = Hasher::for_checksum(&file.sha256);
        while let Some(part) = self.block_on(parts.next()) {
            let part = part.map_err(failed)?;
            hash.update(&part);
            let written = into.write_all(&part);
            written.map_err(|error| FetchError::Other(StorageError::io("write", path, error).into()))?;
        }
        let found = hash.checksum();
        if found != file.sha256 {
            let expected = &file.sha256;
            return Err(FetchError::Mismatch(format!(
                "has the checksum {found}, expected {expected}"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_in_flight_follow_the_memory_limit() {
        assert_eq!(
            [64, 128, 256, 512, 65_536].map(|mib| parts_in_flight(mib << 20)),
            [1, 1, 2, 4, 4]
        );
    }
}
