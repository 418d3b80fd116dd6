//! Writes objects to a directory whose disk a node may share.
//!
//! A node's log sync waits for all data that the disk is writing at that time. So a process writes one object at a time, and
//! syncs it in small steps.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use pliantdb_core::sync::Mutex;

use crate::directory::sync_directory;

const SYNC_BYTES: usize = 512 << 10;

static WRITING: Mutex<()> = Mutex::new(());

/// Lets the next step reuse the same pages. Otherwise a backup would fill the page cache, and displace a node's data.
fn evict(file: &File) {
    // The advice is optional, and other systems lack it.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    #[cfg(not(target_os = "linux"))]
    let _ = file;
}

/// Replaces the file atomically and durably, and creates its ancestors.
pub(super) fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let folder = path.parent().unwrap_or(path);
    // Listings hide names that end like this, and a prune removes them.
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(format!("#{}", rand::random::<u64>()));
    let _writing = WRITING.lock();
    let missing = folder
        .ancestors()
        .take_while(|ancestor| !ancestor.is_dir())
        .count();
    fs::create_dir_all(folder)?;
    let mut file = File::create_new(&unfinished)?;
    let written = bytes.chunks(SYNC_BYTES).try_for_each(|step| {
        file.write_all(step)?;
        file.sync_data()?;
        evict(&file);
        Ok(())
    });
    // Some network file systems cannot rename an open file.
    drop(file);
    if let Err(error) = written.and_then(|()| fs::rename(&unfinished, path)) {
        let _ = fs::remove_file(&unfinished);
        return Err(error);
    }
    folder.ancestors().take(missing + 1).try_for_each(sync_directory)
}
