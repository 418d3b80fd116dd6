//! Checks and repairs RocksDB's write-ahead logs before RocksDB opens them. See docs/decisions/0006-torn-log.md.
//!
//! RocksDB cannot distinguish a last write that a power failure tore from corruption of acknowledged writes. It rejects
//! both, and silently skips some corruption. This module distinguishes them: it truncates a torn tail, and reports
//! corruption as an error that says what is lost.

mod analysis;
mod format;
mod readahead;
mod synced;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::StoreError;
use analysis::{Analyzer, Diagnosis, Leftover, LogPosition};
pub(super) use format::{checksum_note, synced_note};
pub(super) use readahead::Readahead;
pub(super) use synced::SyncedFile;

/// The directory for copies of truncated tails.
const TORN_DIRECTORY: &str = "torn";
/// How many of the newest truncated tails are kept. All tails of the latest crash are always kept.
const MAX_SAVED_TAILS: usize = 8;

/// The tail of a WAL file that a crash tore and that was truncated. None of it is known to have been acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornLog {
    /// The WAL file.
    pub log: PathBuf,
    /// The byte offset at which it was truncated.
    pub from: u64,
    /// The number of bytes removed.
    pub length: u64,
    /// The file that holds a copy of those bytes.
    pub kept: PathBuf,
}

/// The result of [`repair`].
#[derive(Debug)]
pub(super) struct Repaired {
    /// The truncated tails.
    pub(super) torn: Vec<TornLog>,
    /// The sequence number of the last intact batch, or 0 if there is none. RocksDB must recover at least this far.
    pub(super) end: u64,
}

/// Scans the WAL files in `store` and truncates a torn tail. `synced` is the number in the [`SyncedFile`]. If
/// `is_recycled`, files may hold leftovers of earlier logs, which are also truncated.
///
/// # Errors
/// [`StoreError::Corrupt`] if acknowledged writes are corrupt, in which case nothing is changed.
/// [`StoreError::NoSpace`] and [`StoreError::Engine`] if the files cannot be read or changed.
pub(super) fn repair(store: &Path, synced: u64, is_recycled: bool) -> Result<Repaired, StoreError> {
    let logs = logs(store).map_err(|error| failed("list the write-ahead logs in", store, &error))?;
    let mut analyzer = Analyzer::new(synced, is_recycled);
    for (at, (number, path)) in logs.iter().enumerate() {
        analyzer.begin_log(at);
        // A fragment stores only the low 32 bits of the log number.
        let number = Some(*number as u32).filter(|_| is_recycled);
        let read = |log| {
            let log = BufReader::with_capacity(1 << 18, log);
            format::read(log, number, |found| analyzer.visit(&found))
        };
        File::open(path)
            .and_then(read)
            .map_err(|error| failed("read", path, &error))?;
    }
    let logs: Vec<_> = logs.into_iter().map(|(_, path)| path).collect();
    let end = analyzer.end();
    let (diagnosis, leftovers) = analyzer.finish();
    let torn = match diagnosis {
        Diagnosis::Intact => Vec::new(),
        Diagnosis::Torn(position) => truncate_from(store, &logs, position)?,
        Diagnosis::Damaged(position, synced) => {
            return Err(StoreError::Corrupt(format!(
                "acknowledged writes in {} cannot be read from byte {} on; the write-ahead log was synced up \
                 to sequence number {synced}, so this is not a write torn by a power failure: the disk has \
                 damaged the file, or it was modified. Nothing was dropped",
                name(&logs, position),
                position.byte,
            )));
        }
        // Leave it to RocksDB, which may understand it.
        Diagnosis::Foreign(position) => {
            let log = name(&logs, position);
            tracing::warn!(
                log,
                byte = position.byte,
                "the write-ahead log contains an unknown record type; skipping its check"
            );
            Vec::new()
        }
    };
    truncate_leftovers(store, &logs, &leftovers)?;
    let truncated = torn.len() + leftovers.len();
    if truncated > 0 {
        let directory = store.join(TORN_DIRECTORY);
        if let Err(error) = remove_old_tails(&directory, MAX_SAVED_TAILS.max(truncated)) {
            tracing::warn!(directory = %directory.display(), %error, "failed to remove old copies of torn write-ahead log tails");
        }
    }
    Ok(Repaired { torn, end })
}

fn name(logs: &[PathBuf], position: LogPosition) -> String {
    logs.get(position.log)
        .map_or_else(String::new, |path| path.display().to_string())
}

/// Lists the WAL files with their numbers, oldest first.
fn logs(store: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(store)? {
        let path = entry?.path();
        let number = path
            .file_stem()
            .and_then(|stem| stem.to_str()?.parse::<u64>().ok());
        if let Some(number) = number
            && path.extension().is_some_and(|extension| extension == "log")
        {
            logs.push((number, path));
        }
    }
    logs.sort_unstable();
    Ok(logs)
}

/// Truncates the leftovers of earlier logs from recycled files, newest first. It saves the bytes between the log's end
/// and the first fragment known to be old, because a last batch that was corrupted after its write would be there.
fn truncate_leftovers(store: &Path, logs: &[PathBuf], leftovers: &[Leftover]) -> Result<(), StoreError> {
    for leftover in leftovers.iter().rev() {
        let Some(log) = logs.get(leftover.position.log) else {
            continue;
        };
        let kept = saved_tail_path(store, log, leftover.position.byte)?;
        let max_bytes = leftover
            .old
            .unwrap_or(u64::MAX)
            .saturating_sub(leftover.position.byte);
        let length = truncate_file(log, leftover.position.byte, &kept, max_bytes)
            .map_err(|error| failed("truncate the recycled log", log, &error))?;
        tracing::debug!(log = %log.display(), from = leftover.position.byte, length, "truncated the leftovers in a recycled write-ahead log");
    }
    Ok(())
}

/// Returns the path for the copy of a truncated tail, creating its directory.
fn saved_tail_path(store: &Path, log: &Path, from: u64) -> Result<PathBuf, StoreError> {
    let directory = store.join(TORN_DIRECTORY);
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
    created.map_err(|error| failed("create", &directory, &error))?;
    let stem = log.file_stem().unwrap_or_default().to_string_lossy();
    Ok(directory.join(format!("{stem}-{from}")))
}

/// Saves a copy of everything from `position` on, and truncates it.
///
/// It starts with the newest log, so that after an interruption the remaining logs still end at `position`.
fn truncate_from(store: &Path, logs: &[PathBuf], position: LogPosition) -> Result<Vec<TornLog>, StoreError> {
    let mut torn = Vec::new();
    for (number, log) in logs.iter().enumerate().skip(position.log).rev() {
        let from = if number == position.log { position.byte } else { 0 };
        let kept = saved_tail_path(store, log, from)?;
        let length = truncate_file(log, from, &kept, u64::MAX)
            .map_err(|error| failed("truncate the torn tail of", log, &error))?;
        if length > 0 {
            tracing::warn!(
                log = %log.display(), from, length, kept = %kept.display(),
                "truncated a torn, unacknowledged write at the end of the write-ahead log, and saved a copy"
            );
            torn.push(TornLog {
                log: log.clone(),
                from,
                length,
                kept,
            });
        }
    }
    Ok(torn)
}

/// Removes all but the newest `keep` saved tails. Log numbers increase over time.
fn remove_old_tails(directory: &Path, keep: usize) -> io::Result<()> {
    let mut tails = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()?.split_once('-'));
        if let Some((log, from)) = name
            && let (Ok(log), Ok(from)) = (log.parse::<u64>(), from.parse::<u64>())
        {
            tails.push((log, from, path));
        }
    }
    tails.sort_unstable();
    let old = tails.len().saturating_sub(keep);
    tails
        .iter()
        .take(old)
        .try_for_each(|(.., path)| fs::remove_file(path))
}

/// Truncates a log at `from`, after saving up to `max_bytes` of the tail. Returns the number of bytes saved.
fn truncate_file(log: &Path, from: u64, kept: &Path, max_bytes: u64) -> io::Result<u64> {
    let mut source = OpenOptions::new().read(true).write(true).open(log)?;
    source.seek(SeekFrom::Start(from))?;
    let mut copy = File::create(kept)?;
    let length = io::copy(&mut source.by_ref().take(max_bytes), &mut copy)?;
    copy.sync_all()?;
    if let Some(directory) = kept.parent() {
        File::open(directory)?.sync_all()?;
    }
    source.set_len(from)?;
    source.sync_all()?;
    Ok(length)
}

fn failed(action: &str, path: &Path, error: &io::Error) -> StoreError {
    let text = format!("cannot {action} {}: {error}", path.display());
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StoreError::NoSpace(text),
        _ => StoreError::Engine(text),
    }
}
