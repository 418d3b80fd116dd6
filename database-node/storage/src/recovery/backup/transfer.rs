//! Uploads and downloads of single files, in parts and with bounded memory.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::{iter, thread};

use object_store::{ObjectStoreExt, PutPayload, PutPayloadMut, WriteMultipart};

use super::checksum::Hasher;
use super::local_file::LocalDirectory;
use super::manifest::BackupFile;
use super::{BackupError, BackupTarget, StorageError};
use crate::resources::{memory, time_slice};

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

/// How many files to fetch at once. Each has one part in flight.
pub(super) fn concurrent_downloads() -> usize {
    parts_in_flight(memory::limit())
}

/// How many files to send at once. Each holds two parts. An object store gets the parts of one file in parallel instead, and more
/// requests could time out on a slow link.
pub(super) fn concurrent_uploads(target: &BackupTarget) -> usize {
    if target.directory.is_some() {
        parts_in_flight(memory::limit() / 2)
    } else {
        1
    }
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
            time_slice::end();
        }
        if self.read == self.file.size && self.hash.checksum() != self.file.sha256 {
            return Err(failed(io::Error::other("its content does not match its checksum")).into());
        }
        Ok(part.freeze())
    }

    /// Another thread writes and syncs each part while this one reads the next. The inner result is that of the writes.
    fn write_to(
        mut self,
        directory: &LocalDirectory,
        relative: &str,
        mut progress: impl FnMut(u64),
    ) -> Result<io::Result<()>, BackupError> {
        thread::scope(|scope| {
            // `None` ends the file. If the sender is dropped instead, the writer discards it.
            let (sender, receiver) = sync_channel::<Option<PutPayload>>(0);
            let parts = iter::from_fn(move || receiver.recv().map_err(io::Error::other).transpose());
            let writer = scope.spawn(move || directory.write_parts(relative, parts));
            while sender.send(Some(self.next()?)).is_ok() {
                progress(self.read);
                if self.read == self.file.size {
                    // A writer that has stopped returns its error.
                    let _ = sender.send(None);
                    break;
                }
            }
            Ok(writer
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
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
        if let Some(directory) = &self.directory {
            let written = parts.write_to(directory, object.as_ref(), progress)?;
            return written.map_err(|error| self.failed("write", object.as_ref(), &error));
        }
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
        let mut hash = Hasher::for_checksum(&file.sha256);
        let mut consume = |part: &[u8]| {
            hash.update(part);
            let written = into.write_all(part);
            written.map_err(|error| FetchError::Other(StorageError::io("write", path, error).into()))
        };
        if let Some(directory) = &self.directory {
            let failed = |error: io::Error| match error.kind() {
                io::ErrorKind::NotFound => FetchError::Missing,
                _ => FetchError::Other(self.failed("read", object.as_ref(), &error)),
            };
            // The kernel reads ahead only while a file stays open.
            let mut source = File::open(directory.path.join(object.as_ref())).map_err(failed)?;
            let mut block = Vec::new();
            for start in (0..file.size).step_by(BLOCK_SIZE) {
                block.resize(BLOCK_SIZE.min((file.size - start) as usize), 0);
                source.read_exact(&mut block).map_err(failed)?;
                consume(&block)?;
            }
        } else {
            let failed = |error: object_store::Error| match error {
                object_store::Error::NotFound { .. } => FetchError::Missing,
                error => FetchError::Other(self.failed("read", object.as_ref(), &error)),
            };
            for start in (0..file.size).step_by(PART_SIZE as usize) {
                let part = self
                    .store
                    .get_range(&object, start..file.size.min(start + PART_SIZE));
                consume(&self.block_on(part).map_err(failed)?)?;
            }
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
    fn a_directory_gets_a_file_only_if_it_is_whole_and_matches_its_checksum() {
        for size in [0, 1, PART_SIZE + 1] {
            let root = tempfile::tempdir().unwrap();
            let target = BackupTarget::from_env(root.path().to_str().unwrap()).unwrap();
            let content = Vec::from_iter((0..size).map(|index| (index % 251) as u8));
            let file = |size, hashed: &[u8]| BackupFile {
                path: "table".to_owned(),
                size,
                sha256: Hasher::sha256().hash(hashed),
            };
            for wrong in [file(size, b"other"), file(size + 1, &content)] {
                assert!(target.upload(&*content, &wrong, |_| {}).is_err());
                assert_eq!(std::fs::read_dir(root.path().join("files")).unwrap().count(), 0);
            }
            let (file, mut fetched) = (file(size, &content), Vec::new());
            target.upload(&*content, &file, |_| {}).unwrap();
            assert!(target.fetch(&file, &mut fetched, Path::new("")).is_ok());
            assert!(fetched == content);
        }
    }

    #[test]
    fn parts_in_flight_follow_the_memory_limit() {
        assert_eq!(
            [64, 128, 256, 512, 65_536].map(|mib| parts_in_flight(mib << 20)),
            [1, 1, 2, 4, 4]
        );
    }
}
