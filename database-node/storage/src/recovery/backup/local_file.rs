//! Writes objects to a directory whose disk a node may share.
//!
//! A node's log sync waits for all data that the disk is writing at that time. So files are synced in small steps, one step at a
//! time. One thread runs these syncs: it keeps the disk busy while the callers, which may have a low priority, copy more data.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};
use std::thread;

use pliantdb_core::sync::Mutex;

use super::BackupTarget;
use crate::directory::{permissions, sync_directory};

const SYNC_BYTES: usize = 512 << 10;
const WRITE_BEHIND_BYTES: usize = 2 << 20;

/// Its thread ends when it is dropped.
pub(crate) struct LocalDirectory {
    pub(crate) path: PathBuf,
    syncs: Sender<(File, Sender<io::Result<File>>)>,
}

impl LocalDirectory {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        create_folder(path)?;
        let (syncs, queue) = channel::<(File, Sender<_>)>();
        thread::Builder::new()
            .name("backup-sync".to_owned())
            .spawn(move || {
                for (file, done) in queue {
                    let _ = done.send(file.sync_data().map(|()| file));
                }
            })?;
        Ok(Self {
            path: fs::canonicalize(path)?,
            syncs,
        })
    }

    /// Replaces the file atomically and durably, and creates its ancestors.
    pub(super) fn write(&self, relative: &str, bytes: &[u8]) -> io::Result<()> {
        self.write_parts(relative, [Ok([bytes])])
    }

    /// Like [`Self::write`], for parts that consist of blocks. An error among them leaves the file unchanged.
    pub(super) fn write_parts<P: IntoIterator<Item: AsRef<[u8]>>>(
        &self,
        relative: &str,
        parts: impl IntoIterator<Item = io::Result<P>>,
    ) -> io::Result<()> {
        let path = self.path.join(relative);
        let folder = path.parent().unwrap_or(&path);
        // Listings hide names that end like this, and a prune removes them.
        let mut unfinished = path.as_os_str().to_owned();
        unfinished.push(format!("#{}", rand::random::<u64>()));
        create_folder(folder)?;
        // New backups share objects with earlier ones.
        if let Some((top, _)) = relative.split_once('/') {
            permissions::restrict(&self.path.join(top));
        }
        let file = permissions::create_file(Path::new(&unfinished))?;
        let written = parts
            .into_iter()
            .try_fold(file, |file, part| self.append(file, part?));
        // Some network file systems cannot rename an open file.
        if let Err(error) = written.map(drop).and_then(|()| fs::rename(&unfinished, &path)) {
            let _ = fs::remove_file(&unfinished);
            return Err(error);
        }
        sync_directory(folder)
    }

    fn append(&self, mut file: File, blocks: impl IntoIterator<Item: AsRef<[u8]>>) -> io::Result<File> {
        let mut unsynced = 0;
        for block in blocks {
            for step in block.as_ref().chunks(SYNC_BYTES) {
                file.write_all(step)?;
                unsynced += step.len();
                if unsynced >= SYNC_BYTES {
                    (file, unsynced) = (self.sync(file)?, 0);
                }
            }
        }
        if unsynced > 0 { self.sync(file) } else { Ok(file) }
    }

    fn sync(&self, file: File) -> io::Result<File> {
        let (done, result) = channel();
        // If the thread has ended, this drops `done`.
        drop(self.syncs.send((file, done)));
        result.recv().map_err(io::Error::other)?.inspect(evict)
    }
}

impl BackupTarget {
    /// Closes the folders of a directory to other users. Earlier releases left them open, and the archive's objects get the
    /// default modes.
    pub(crate) fn restrict_folders(&self) {
        if let Some(directory) = &self.directory {
            for folder in ["archive", "backups", "files"] {
                permissions::restrict(&directory.path.join(folder));
            }
        }
    }
}

/// Creates a folder and its ancestors durably.
fn create_folder(folder: &Path) -> io::Result<()> {
    // Otherwise another writer could find the folder, and finish before it is durable.
    static CREATING: Mutex<()> = Mutex::new(());
    let (folder, _creating) = (std::path::absolute(folder)?, CREATING.lock());
    let missing = folder
        .ancestors()
        .take_while(|ancestor| !ancestor.is_dir())
        .count();
    permissions::create_folders(&folder)?;
    folder
        .ancestors()
        .skip(1)
        .take(missing)
        .try_for_each(sync_directory)
}

/// Starts the writeback of a file as it grows, so that the final sync is short. The file does not stay in the page cache.
pub(super) struct WriteBehind<'a> {
    file: &'a File,
    dirty_bytes: usize,
}

impl<'a> WriteBehind<'a> {
    pub(super) fn new(file: &'a File) -> Self {
        Self { file, dirty_bytes: 0 }
    }
}

impl Write for WriteBehind<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.dirty_bytes += written;
        if self.dirty_bytes >= WRITE_BEHIND_BYTES {
            // Linux starts the writeback of the pages that it cannot evict yet.
            evict(self.file);
            self.dirty_bytes = 0;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Lets the next step reuse the same pages. Otherwise a backup would fill the page cache, and displace a node's data.
fn evict(file: &File) {
    // The advice is optional, and other systems lack it.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    #[cfg(not(target_os = "linux"))]
    let _ = file;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_writers_get_whole_files_in_a_new_folder() {
        let root = tempfile::tempdir().unwrap();
        let directory = LocalDirectory::open(root.path()).unwrap();
        let content = |number: u8| vec![number; usize::from(number) * (SYNC_BYTES - 1)];
        thread::scope(|scope| {
            for number in 0..4 {
                let directory = &directory;
                scope.spawn(move || {
                    directory
                        .write(&format!("a/b/{number}"), &content(number))
                        .unwrap();
                });
            }
        });
        for number in 0..4 {
            assert!(fs::read(root.path().join(format!("a/b/{number}"))).unwrap() == content(number));
        }
        assert_eq!(fs::read_dir(root.path().join("a/b")).unwrap().count(), 4);
    }

    #[test]
    fn a_failed_write_leaves_no_file() {
        let root = tempfile::tempdir().unwrap();
        let directory = LocalDirectory::open(root.path()).unwrap();
        fs::create_dir(root.path().join("taken")).unwrap();
        assert!(directory.write("taken", b"content").is_err());
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }
}
