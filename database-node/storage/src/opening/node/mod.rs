//! The data directory of a cluster node, and the conversion of a standalone directory into one.
//!
//! A node has two stores: one for its groups' Raft logs, which is synced, and one for its shards' state, which has no
//! WAL ([`crate::sharding::replica`]). The state has the same path and keys as in a standalone storage, so a standalone directory
//! is converted in place, without copying ([`DirectoryConversion`]).

mod conversion;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

pub(crate) use conversion::DirectoryConversion;
pub use conversion::{BootstrapData, ConversionStep, StandaloneContents};

use crate::directory::disk_space::DiskSpace;
use crate::directory::{DataDirectory, DirectoryKind, Format, STATE_DIRECTORY, check_store, quarantine};
use crate::encryption::{KeyVault, SecretKey};
use crate::error::StorageError;
use crate::resources::memory::MemoryPlan;
use crate::sharding::replica;
use crate::store::encrypted::{StateStore, with_encryption};
use crate::store::{RocksStats, RocksStore, StoreError};

/// How to open the data directory of a node.
#[derive(Clone, Copy)]
pub struct NodeOptions<'v> {
    /// The master key of an encrypted directory, or the key to encrypt a new directory with. `None` disables
    /// encryption.
    pub encryption: Option<&'v dyn KeyVault>,
    /// The memory budget of both stores together.
    pub memory: MemoryPlan,
    /// Whether a standalone directory may be converted into a node, which bootstraps a cluster with its data.
    pub may_grow: bool,
}

/// The result of [`NodeDirectory::open`].
pub enum Opened {
    /// A node's directory, possibly newly created.
    Node(NodeDirectory),
    /// A standalone directory that must be converted first.
    Growing(Box<DirectoryConversion>),
}

/// The open data directory of a node. It stays locked until this and all users of its stores are dropped.
pub struct NodeDirectory {
    log: Arc<StateStore>,
    state: Arc<StateStore>,
    memory: MemoryPlan,
    /// The stores also hold this, so that the lock outlives them.
    directory: Arc<Locked>,
    closed: Receiver<Infallible>,
}

/// A locked directory, and a channel that disconnects when it is closed.
struct Locked {
    directory: DataDirectory,
    // Declared last, so that the channel disconnects only after the lock is released.
    _open: Sender<Infallible>,
}

impl NodeDirectory {
    /// Opens the directory at `path`, or creates it.
    ///
    /// # Errors
    /// As [`crate::Storage::open`], and [`StorageError::HasDatabases`] for a standalone directory unless `may_grow` is
    /// set.
    pub fn open(path: &Path, options: NodeOptions<'_>) -> Result<Opened, StorageError> {
        let created = Format {
            has_segments: true,
            is_encrypted: options.encryption.is_some(),
            kind: DirectoryKind::Node,
        };
        let directory = DataDirectory::open_or_create(path, created)?;
        let key = super::unlock(&directory, options.encryption)?;
        let memory = options.memory.on_disk(DiskSpace::total(directory.path())?);
        let may_grow = options.may_grow;
        match (directory.kind(), directory.is_new()) {
            (DirectoryKind::Node, true) => {
                let [log_memory, state_memory] = split_memory(memory);
                drop(RocksStore::create_log(&directory.log(), log_memory)?);
                drop(RocksStore::create_state(&directory.state(), state_memory)?);
                directory.finish()?;
                Self::reopen(directory, memory, key.as_ref()).map(Opened::Node)
            }
            (DirectoryKind::Node, false) => Self::reopen(directory, memory, key.as_ref()).map(Opened::Node),
            (DirectoryKind::Storage | DirectoryKind::Converting, _) if !may_grow => {
                Err(StorageError::HasDatabases {
                    path: path.to_owned(),
                })
            }
            (DirectoryKind::Storage | DirectoryKind::Converting, _) => {
                DirectoryConversion::begin(directory, memory, key)
            }
        }
    }

    fn reopen(
        mut directory: DataDirectory,
        memory: MemoryPlan,
        key: Option<&SecretKey>,
    ) -> Result<Self, StorageError> {
        let [log_memory, state_memory] = split_memory(memory);
        let mut log = with_encryption(RocksStore::open_log(&directory.log(), log_memory)?, key)?;
        let mut state = open_or_replace_state(&directory, state_memory, key)?;
        crate::directory::upgrade::raise_format(&mut directory)?;
        let (open, closed) = channel();
        let directory = Arc::new(Locked {
            directory,
            _open: open,
        });
        log.inner_mut().hold(Arc::clone(&directory) as _);
        state.inner_mut().hold(Arc::clone(&directory) as _);
        Ok(Self {
            closed,
            log: Arc::new(log),
            state: Arc::new(state),
            memory,
            directory,
        })
    }

    /// Returns the free space guard for its disk. See [`crate::Options::min_free_space`] for `reserve`.
    #[must_use]
    pub fn disk_space(&self, reserve: Option<u64>) -> DiskSpace {
        DiskSpace::for_node(self.directory.directory.path().to_owned(), reserve, self.memory)
    }

    /// Waits up to `timeout` for all users of the stores to release them. Returns whether the directory can be opened
    /// again.
    #[must_use]
    pub fn close(self, timeout: Duration) -> bool {
        drop((self.log, self.state, self.directory));
        self.closed.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected)
    }

    /// The store of the groups' Raft logs. Log entries contain user data, so it is encrypted like the state.
    #[must_use]
    pub fn log(&self) -> &Arc<StateStore> {
        &self.log
    }

    /// The store of the shards' state.
    #[must_use]
    pub fn state(&self) -> &Arc<StateStore> {
        &self.state
    }

    /// The directory with earlier state stores that could not be opened. The caller deletes it once it is not needed.
    #[must_use]
    pub fn quarantine(&self) -> Option<PathBuf> {
        quarantine::find(self.directory.directory.path())
    }
}

/// Replaces a state store that is too damaged to be opened by an empty one. The logs show which replicas must be rebuilt.
fn open_or_replace_state(
    directory: &DataDirectory,
    memory: MemoryPlan,
    key: Option<&SecretKey>,
) -> Result<StateStore, StorageError> {
    let (root, path) = (directory.path(), directory.state());
    let open = || -> Result<_, StorageError> {
        check_store(root, STATE_DIRECTORY)?;
        let store = with_encryption(RocksStore::open_state(&path, memory)?, key)?;
        // Without this, which lists the replicas, no damage could be attributed.
        replica::clean_up(&store).map(|()| store)
    };
    let reason = match open() {
        Err(StorageError::Incomplete { missing, .. }) => format!("{} is missing or empty", missing.display()),
        Err(StorageError::Store(StoreError::Corrupt(reason))) => reason,
        opened => return opened,
    };
    tracing::error!(
        reason,
        "cannot open the state store; moving it to damaged/ and rebuilding it from other nodes"
    );
    quarantine::move_state(root).map_err(|error| StorageError::io("move", &path, error))?;
    Ok(with_encryption(RocksStore::create_state(&path, memory)?, key)?)
}

/// The combined sizes and counters of a node's log and state stores.
#[must_use]
pub fn stats([log, state]: [&StateStore; 2]) -> RocksStats {
    state.inner().stats().with_logs(log.inner().stats())
}

/// Splits the memory between the log and the state. Log entries are read only once, so the log gets little more than
/// its write buffers.
fn split_memory(memory: MemoryPlan) -> [MemoryPlan; 2] {
    let write_buffers = 2 * memory.write_buffer.min(RocksStore::LOG_BUFFER);
    let log_memory = (memory.cache / 8).max(write_buffers).min(memory.cache / 2);
    let with = |cache| MemoryPlan { cache, ..memory };
    [with(log_memory), with(memory.cache - log_memory)]
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::Storage;

    fn open(path: &Path) -> Result<NodeDirectory, StorageError> {
        let options = NodeOptions {
            encryption: None,
            memory: MemoryPlan::for_limit(64 << 20),
            may_grow: false,
        };
        match NodeDirectory::open(path, options)? {
            Opened::Node(directory) => Ok(directory),
            Opened::Growing(_) => panic!("conversion is not allowed"),
        }
    }

    fn is_rejected_as_node(path: &Path) -> bool {
        matches!(
            (Storage::open(path).err(), crate::check::check(path, None).err(),),
            (
                Some(StorageError::OfNode { .. }),
                Some(StorageError::OfNode { .. })
            )
        )
    }

    #[test]
    fn cannot_be_opened_as_standalone() {
        let root = tempfile::tempdir().unwrap();
        let directory = open(root.path()).unwrap();
        assert!(is_rejected_as_node(root.path()), "while it runs");
        assert!(matches!(
            open(root.path()).err(),
            Some(StorageError::DirectoryInUse { .. })
        ));
        drop(directory);
        assert!(is_rejected_as_node(root.path()));
        drop(open(root.path()).unwrap());
    }

    #[test]
    fn format_1_is_raised_at_open() {
        let root = tempfile::tempdir().unwrap();
        drop(open(root.path()).unwrap());
        let (file, obstacle) = (root.path().join("FORMAT"), root.path().join("FORMAT.new"));
        let format = || fs::read_to_string(&file).unwrap();
        assert_eq!(format(), "pliantdb 2\nnode\n");
        fs::write(&file, "pliantdb 1\nnode\n").unwrap();
        fs::create_dir(&obstacle).unwrap();
        assert!(open(root.path()).is_err());
        assert_eq!(format(), "pliantdb 1\nnode\n");
        fs::remove_dir(obstacle).unwrap();
        drop(open(root.path()).unwrap());
        assert_eq!(format(), "pliantdb 2\nnode\n");
    }

    #[test]
    fn interrupted_creation_starts_over() {
        let root = tempfile::tempdir().unwrap();
        drop(open(root.path()).unwrap());
        let (format, new) = (root.path().join("FORMAT"), root.path().join("FORMAT.new"));
        fs::rename(&format, &new).unwrap();
        fs::remove_file(root.path().join("log/CURRENT")).unwrap();
        drop(open(root.path()).unwrap());
        // A standalone storage can restart the creation too.
        fs::rename(&format, &new).unwrap();
        drop(Storage::open(root.path()).unwrap());
        assert!(matches!(
            open(root.path()).err(),
            Some(StorageError::HasDatabases { .. })
        ));
    }

    #[test]
    fn missing_parts_are_not_recreated() {
        for missing in ["log", "log/CURRENT"] {
            let root = tempfile::tempdir().unwrap();
            drop(open(root.path()).unwrap());
            let path = root.path().join(missing);
            if path.is_dir() {
                fs::remove_dir_all(&path).unwrap();
            } else {
                fs::remove_file(&path).unwrap();
            }
            let error = open(root.path()).err();
            assert!(
                matches!(&error, Some(StorageError::Incomplete { missing, .. }) if *missing == path),
                "{error:?}"
            );
            assert!(is_rejected_as_node(root.path()));
        }
    }

    #[test]
    fn unopenable_state_is_kept_and_replaced() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(open(root.path()).unwrap().quarantine(), None);
        let (state, current) = (root.path().join("state"), root.path().join("state/CURRENT"));
        let manifest = || state.join(fs::read_to_string(&current).unwrap().trim_end());
        let faults: [&dyn Fn(); 4] = [
            &|| fs::remove_file(&current).unwrap(),
            &|| fs::write(&current, b"MANIFEST-\xb00005\n").unwrap(),
            &|| fs::remove_file(manifest()).unwrap(),
            &|| {
                let mut bytes = fs::read(manifest()).unwrap();
                bytes[10] ^= 1;
                fs::write(manifest(), bytes).unwrap();
            },
        ];
        for (number, fault) in (1..).zip(faults) {
            fault();
            let kept = open(root.path()).unwrap().quarantine().unwrap();
            assert!(kept.join(format!("{number}/IDENTITY")).exists(), "{number}");
        }
        fs::remove_dir_all(&state).unwrap();
        drop(open(root.path()).unwrap());
    }

    #[test]
    fn closes_when_the_last_reader_is_dropped() {
        let root = tempfile::tempdir().unwrap();
        let directory = open(root.path()).unwrap();
        let state = Arc::clone(directory.state());
        assert!(!directory.close(Duration::ZERO));
        assert!(matches!(
            open(root.path()).err(),
            Some(StorageError::DirectoryInUse { .. })
        ));
        drop(state);
        assert!(open(root.path()).unwrap().close(Duration::from_secs(10)));
        drop(open(root.path()).unwrap());
    }

    #[test]
    fn the_stores_share_the_memory() {
        for limit in [0, 128 << 20, 4 << 30, 1 << 40] {
            let memory = MemoryPlan::for_limit(limit);
            let [log, state] = split_memory(memory);
            assert_eq!(log.cache + state.cache, memory.cache);
            assert!(log.cache <= state.cache && log.cache >= memory.cache / 8);
        }
    }
}
