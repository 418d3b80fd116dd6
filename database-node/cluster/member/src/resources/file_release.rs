//! Frees the space of deleted table files in small steps.
//!
//! A file system that is mounted with `discard` trims a file's blocks when it is deleted, and syncs of the log wait meanwhile.
//! A compaction, a move or a repack deletes up to gigabytes at once. So the node keeps the stores' tables open, and truncates those
//! that have lost their last link. The kernel frees the rest if the process ends.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use pliantdb_storage::internal::open_files;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::resources::disk_space::DiskSpaceMonitor;

const INTERVAL: Duration = Duration::from_millis(500);
const STEP_BYTES: u64 = 2 << 20;
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// A step frees at least this part of the deleted bytes, so that they cannot pile up under heavy compaction.
const BACKLOG_DIVISOR: u64 = 2048;
/// Files are freed at once beyond this part of the free space.
const FREE_SPACE_DIVISOR: u64 = 2;
/// With less free space, no file is held.
const MIN_FREE_BYTES: u64 = 1 << 30;

/// How many table files a member holds open under a limit of open files. Under a low limit, connections need them all.
#[must_use]
pub fn held_files(limit: u64) -> u64 {
    (limit.saturating_sub(8192) / 16).min(1024)
}

#[derive(Default)]
struct HeldFiles {
    /// By path. A `PathBuf` is parsed for every comparison.
    live: BTreeMap<OsString, File>,
    /// Each with its remaining length.
    deleted: Vec<(File, u64)>,
}

impl HeldFiles {
    fn scan(&mut self, directories: &[PathBuf], max_files: usize, max_bytes: u64) -> io::Result<()> {
        let mut tables = BTreeSet::new();
        for directory in directories {
            for entry in fs::read_dir(directory)? {
                tables.extend(
                    Some(entry?.path())
                        .filter(|path| path.extension() == Some("sst".as_ref()))
                        .map(PathBuf::into_os_string),
                );
            }
        }
        for (_, file) in self.live.extract_if(.., |path, _| !tables.contains(path)) {
            // A backup may have another link to it.
            if let Ok(metadata) = file.metadata()
                && metadata.nlink() == 0
            {
                self.deleted.push((file, metadata.len()));
            }
        }
        while self.deleted_bytes() > max_bytes {
            self.deleted.pop();
        }
        for path in tables {
            if self.live.len() + self.deleted.len() < max_files
                && !self.live.contains_key(&path)
                && let Ok(file) = File::options().write(true).open(&path)
                // Some file systems count no links.
                && file.metadata()?.nlink() > 0
            {
                self.live.insert(path, file);
            }
        }
        Ok(())
    }

    fn deleted_bytes(&self) -> u64 {
        self.deleted.iter().map(|(_, length)| length).sum()
    }

    fn free_step(&mut self) {
        let step = STEP_BYTES.max(self.deleted_bytes() / BACKLOG_DIVISOR);
        if let Some((file, length)) = self.deleted.pop()
            && length > step
            && file.set_len(length - step).is_ok()
        {
            self.deleted.push((file, length - step));
        }
    }
}

/// Runs until it is aborted.
pub(crate) async fn release_files(disk_space: DiskSpaceMonitor) {
    let (mut files, mut scanned) = (HeldFiles::default(), Instant::now());
    let max_files = held_files(open_files::limit()) as usize;
    loop {
        sleep(if files.deleted.is_empty() {
            INTERVAL
        } else {
            STEP_INTERVAL
        })
        .await;
        let disk_space = disk_space.clone();
        let step = spawn_blocking(move || {
            files.free_step();
            disk_space.set_releasing(files.deleted_bytes());
            if scanned.elapsed() >= INTERVAL {
                let free = disk_space
                    .usable()
                    .unwrap_or(0)
                    .saturating_sub(files.deleted_bytes());
                let max_bytes = free / FREE_SPACE_DIVISOR;
                if free < MIN_FREE_BYTES
                    || files
                        .scan(&disk_space.directories(), max_files, max_bytes)
                        .is_err()
                {
                    files = HeldFiles::default();
                }
                disk_space.set_releasing(files.deleted_bytes());
                scanned = Instant::now();
            }
            (files, scanned)
        });
        let Ok(state) = step.await else { return };
        (files, scanned) = state;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_only_tables_that_have_no_link() {
        let root = tempfile::tempdir().unwrap();
        let (path, directories) = (|name| root.path().join(name), [root.path().to_owned()]);
        let readers = ["live.sst", "linked.sst", "deleted.sst"].map(|name| {
            let file = File::create(path(name)).unwrap();
            file.set_len(3 * STEP_BYTES).unwrap();
            file
        });
        let steps_left = || {
            readers
                .each_ref()
                .map(|file| file.metadata().unwrap().len() / STEP_BYTES)
        };
        let mut files = HeldFiles::default();
        files.scan(&directories, 8, u64::MAX).unwrap();
        fs::hard_link(path("linked.sst"), path("backup")).unwrap();
        fs::remove_file(path("linked.sst")).unwrap();
        fs::remove_file(path("deleted.sst")).unwrap();
        files.scan(&directories, 8, u64::MAX).unwrap();
        files.free_step();
        assert_eq!(steps_left(), [3, 3, 2]);
        (0..10).for_each(|_| files.free_step());
        assert_eq!(steps_left(), [3, 3, 1]);
        assert_eq!((files.live.len(), files.deleted.len()), (1, 0));
    }

    /// Holds and then deletes sparse tables of 64 MiB.
    fn deleted_tables(count: usize, directories: &[PathBuf; 1]) -> HeldFiles {
        let paths = (0..count).map(|number| directories[0].join(format!("{number}.sst")));
        for path in paths.clone() {
            File::create(path).unwrap().set_len(64 << 20).unwrap();
        }
        let mut files = HeldFiles::default();
        files.scan(directories, count, u64::MAX).unwrap();
        paths.for_each(|path| fs::remove_file(path).unwrap());
        files.scan(directories, count, u64::MAX).unwrap();
        files
    }

    #[test]
    fn steps_grow_with_the_backlog() {
        let root = tempfile::tempdir().unwrap();
        let mut files = deleted_tables(128, &[root.path().to_owned()]);
        files.free_step();
        assert_eq!(files.deleted_bytes(), (8 << 30) - 2 * STEP_BYTES);
    }

    #[test]
    fn deleted_tables_give_way_as_the_disk_fills() {
        let root = tempfile::tempdir().unwrap();
        let directories = [root.path().to_owned()];
        let mut files = deleted_tables(8, &directories);
        files.scan(&directories, 8, 200 << 20).unwrap();
        assert_eq!(files.deleted_bytes(), 192 << 20);
    }
}
