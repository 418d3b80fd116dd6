//! Adapts a store's table files and compactions to its size, its disk and its workload.

use rocksdb::{DBCompressionType, Options};

use super::compaction_pacing::Urgency;
use super::options::{DENSE_BASE_FILES, DENSE_MULTIPLIER};
use super::{BACKOFF_LEVEL0_FILES, RocksStore, store_error};
use crate::resources::memory::MemoryPlan;
use crate::store::StoreError;

/// Small files let a removed replica be dropped almost whole, and deleting one does not stall the disk.
const MIN_FILE_BYTES: usize = 16 << 20;
/// Files grow beyond this number, because only so many can stay open.
const FILES: u64 = 256;
/// RocksDB's default number of level 0 files that start a compaction. Every store opens with it.
pub(super) const LEVEL0_TRIGGER: u64 = 4;
/// Compactions are deferred until level 0 has this many files. Every range scan reads them all.
const MAX_DEFERRED_FILES: u64 = 24;
/// On a disk that is a third full, they are deferred only with free space for this many memtables: the deferred files, and their compaction's output.
const DEFERRAL_BUFFERS: u64 = 4 * MAX_DEFERRED_FILES;
/// An embedded store's memtable grows to about this fraction of the store during bulk writes.
const BULK_BUFFER_DIVISOR: u64 = 8;
/// Compactions with a larger backlog are not paced. RocksDB delays writes from 64 GiB on.
const MAX_PACED_BYTES: u64 = 8 << 30;
/// For ingested tables, and during moves and bulk writes. It halves the time to compress a table, and can make it a quarter larger
/// until its next compaction.
const LZ4_ACCELERATION: i32 = 4;
/// RocksDB's `kDefaultCompressionLevel`.
const DEFAULT_LEVEL: i32 = 32767;

/// So small that all levels are in use. RocksDB ingests a table into level 0 if each level in use has a file that spans it, as
/// between two other shards. A whole shard there would stall writes.
const DEFERRED_BASE_BYTES: usize = 1;

/// What a node has done in the last seconds.
#[derive(Debug, Clone, Copy, Default)]
pub struct Workload {
    /// Whether any shard of the cluster is moving, repacking, splitting or merging.
    pub has_moves: bool,
    /// Whether writes arrive at megabytes per second.
    pub has_bulk_writes: bool,
    /// Whether a backup reads from the node. Its snapshot keeps a compaction from freeing the data that it covers.
    pub has_exports: bool,
    /// Whether a shard also stores its writes for the archive. Those records take half of a memtable, but are soon trimmed.
    pub is_archiving: bool,
}

impl Workload {
    /// Batches at a higher rate are bulk writes.
    pub const BULK_BYTES_PER_SECOND: u64 = 4 << 20;

    fn permits_deferral(self, level0_files: u64) -> bool {
        // Bulk writes add files while the compaction runs, and must not reach the write stall.
        let limit = if self.has_bulk_writes {
            BACKOFF_LEVEL0_FILES - 1
        } else {
            MAX_DEFERRED_FILES
        };
        self.has_moves && level0_files < limit
    }
}

/// The state of a store and its disk.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    stored: u64,
    free: u64,
    level0_files: u64,
    pending_compaction: u64,
    is_compacting: bool,
    /// Whether damaged files keep compactions from running.
    is_blocked: bool,
    awaits_space: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tuning {
    pub(super) file_bytes: usize,
    /// The size of a memtable, unless `has_large_memtables` is set.
    write_buffer: usize,
    /// Whether to save space rather than processor time, with Zstandard instead of LZ4 and with smaller upper levels.
    pub(super) is_dense: bool,
    /// A compaction would compete with the moves, and rewrite data that is about to be dropped.
    pub(super) defers_compaction: bool,
    /// Whether compactions pause until damaged files are removed.
    is_blocked: bool,
    /// Whether compactions pause because the last one filled the disk.
    awaits_space: bool,
    /// The files that level 0 has collected meanwhile. They must not stall writes while they are compacted.
    blocked_files: u64,
    /// Whether level 0 has deferred files, which must not stall writes while they are compacted.
    has_backlog: bool,
    /// How many files level 0 collects before they are compacted. With more, writes cost less, and scans more.
    level0_trigger: u64,
    /// The number of level 0 files at which bulk writers wait for a compaction.
    level0_backoff: u64,
    /// Whether compactions slow down on a busy processor.
    paces_compaction: bool,
    /// Fewer and larger files prolong a deferral, and archive records that are trimmed before a flush never reach the disk.
    has_large_memtables: bool,
    /// Whether files are written for speed: from full memtables, and with faster compression.
    is_bulk: bool,
    has_moves: bool,
}

impl Tuning {
    /// The settings with which every store opens.
    pub(super) fn initial(memory: MemoryPlan) -> Self {
        Self {
            file_bytes: memory.table_file,
            write_buffer: memory.write_buffer,
            is_dense: true,
            defers_compaction: false,
            is_blocked: false,
            awaits_space: false,
            blocked_files: 0,
            has_backlog: false,
            level0_trigger: LEVEL0_TRIGGER,
            level0_backoff: BACKOFF_LEVEL0_FILES,
            paces_compaction: false,
            has_large_memtables: false,
            is_bulk: false,
            has_moves: false,
        }
    }

    fn next(self, usage: Usage, workload: Workload, memory: MemoryPlan) -> Self {
        let Usage {
            stored,
            free,
            level0_files,
            is_compacting,
            ..
        } = usage;
        let file_bytes = usize::try_from((stored / FILES).next_power_of_two()).unwrap_or(usize::MAX);
        let is_dense = stored
            >= match (self.is_dense, workload.has_moves) {
                // From a third of the disk, and until the store has shrunk to a fifth.
                (false, false) => free / 2,
                (true, _) => free / 4,
                // A repack can double the store for a while, and its estimate assumes the compression that it began with.
                (false, true) => free.saturating_mul(2),
            };
        let has_space = stored < free / 2 || free / DEFERRAL_BUFFERS >= memory.write_buffer as u64;
        // Once level 0 has filled up, all compactions that are due run before the next deferral.
        let is_draining = self.has_moves && !self.defers_compaction && is_compacting;
        let defers_compaction = workload.permits_deferral(level0_files) && has_space && !is_draining;
        let is_bulk = workload.has_bulk_writes && !is_dense;
        let level0_trigger = if is_bulk {
            BACKOFF_LEVEL0_FILES - 1
        } else if (workload.has_exports || workload.is_archiving) && has_space && !workload.has_moves {
            2 * LEVEL0_TRIGGER
        } else {
            LEVEL0_TRIGGER
        };
        Self {
            file_bytes: file_bytes.max(MIN_FILE_BYTES).min(memory.table_file),
            write_buffer: memory.write_buffer,
            is_dense,
            defers_compaction,
            is_blocked: usage.is_blocked,
            awaits_space: usage.awaits_space,
            blocked_files: match (
                usage.is_blocked || usage.awaits_space,
                level0_files < BACKOFF_LEVEL0_FILES,
            ) {
                (true, _) => level0_files,
                (false, false) => self.blocked_files,
                (false, true) => 0,
            },
            has_backlog: defers_compaction || (self.has_backlog && level0_files >= BACKOFF_LEVEL0_FILES),
            level0_trigger,
            level0_backoff: BACKOFF_LEVEL0_FILES,
            paces_compaction: false,
            has_large_memtables: (defers_compaction || (workload.is_archiving && has_space)) && !is_bulk,
            is_bulk,
            has_moves: workload.has_moves,
        }
    }

    /// Adapts the result of [`Self::next`] to an embedded store.
    fn for_embedded(self, usage: Usage, memory: MemoryPlan) -> Self {
        // The same data then takes fewer files in level 0, and every index lookup searches them all.
        let growth = if self.is_bulk {
            let wanted = (usage.stored / BULK_BUFFER_DIVISOR).min(memory.bulk_write_buffer() as u64);
            wanted.checked_div(memory.write_buffer as u64).unwrap_or(1).max(1)
        } else {
            1
        };
        let level0_trigger = self.level0_trigger.div_ceil(growth).max(LEVEL0_TRIGGER);
        // The pacing must end well before any writer backs off.
        let is_behind =
            usage.level0_files >= 2 * LEVEL0_TRIGGER || usage.pending_compaction > MAX_PACED_BYTES;
        Self {
            // It never drops files, and its program may have few file descriptors.
            file_bytes: memory.table_file,
            write_buffer: memory.write_buffer * usize::try_from(growth).unwrap_or(1),
            level0_trigger,
            // Repacks and index builds can count as bulk writes, and must not wait for each of their compactions.
            level0_backoff: BACKOFF_LEVEL0_FILES + level0_trigger - LEVEL0_TRIGGER,
            paces_compaction: !self.is_bulk && !self.is_dense && !is_behind,
            ..self
        }
    }

    pub(super) fn is_blocked(self) -> bool {
        self.is_blocked
    }

    pub(super) fn pauses_compaction(self) -> bool {
        self.defers_compaction || self.is_blocked || self.awaits_space
    }

    /// A plan's steps wait for some flushes, so those must not be postponed.
    pub(super) fn fills_memtables(self) -> bool {
        self.is_bulk && !self.has_moves
    }

    pub(super) fn set_compression(self, options: &mut Options) {
        if !self.is_dense {
            options.set_bottommost_compression_type(DBCompressionType::Lz4);
            // Only the level differs from the defaults.
            options.set_bottommost_compression_options(-14, -LZ4_ACCELERATION, 0, 0, true);
        }
    }
}

impl RocksStore {
    /// Chooses the size and compression of new table files. It must be called regularly, and for a state store on the thread that
    /// reclaims space.
    pub fn tune(&self, free_bytes: u64, workload: Workload) -> Result<(), StoreError> {
        let stats = self.stats();
        let usage = Usage {
            stored: stats.table_bytes + self.blob_bytes(),
            free: free_bytes,
            level0_files: self.level0_files(),
            pending_compaction: stats.pending_compaction_bytes,
            is_compacting: stats.running_compactions > 0,
            is_blocked: self.instance().health.damage.blocks_compaction(),
            awaits_space: self.instance().health.awaits_space(free_bytes),
        };
        let mut tuning = self.tuning.lock().next(usage, workload, self.memory);
        if self.kind.has_wal() {
            tuning = tuning.for_embedded(usage, self.memory);
        }
        self.set_tuning(tuning)
    }

    /// Keeps the files of an earlier pause from stalling a store that has just opened. Their compaction may still be impossible.
    pub(super) fn allow_level0_backlog(&self) {
        let (blocked_files, tuning) = (self.level0_files(), *self.tuning.lock());
        if blocked_files >= BACKOFF_LEVEL0_FILES {
            // On a full disk this reports an error, but takes effect.
            let _ = self.set_tuning(Tuning {
                blocked_files,
                ..tuning
            });
        }
    }

    /// Whether bulk writers should wait for a compaction.
    pub(super) fn is_level0_crowded(&self) -> bool {
        let tuning = *self.tuning.lock();
        !tuning.pauses_compaction() && self.level0_files() >= tuning.level0_backoff
    }

    /// A manual compaction would otherwise pass its data through all levels.
    pub(super) fn end_deferral(&self) -> Result<(), StoreError> {
        // An embedded store never defers, and another thread tunes it.
        if self.kind.has_wal() {
            return Ok(());
        }
        let tuning = Tuning {
            defers_compaction: false,
            has_large_memtables: false,
            ..*self.tuning.lock()
        };
        self.set_tuning(tuning)
    }

    fn set_tuning(&self, tuning: Tuning) -> Result<(), StoreError> {
        if tuning != *self.tuning.lock() {
            let (compression, multiplier, base_bytes) = if tuning.is_dense {
                (
                    "kZSTD",
                    DENSE_MULTIPLIER,
                    DENSE_BASE_FILES * self.memory.table_file,
                )
            } else {
                // Every compaction of level 0 rewrites the base level, so their sizes must match.
                ("kLZ4Compression", 5, 8 * self.memory.write_buffer)
            };
            let base_bytes = if tuning.defers_compaction {
                DEFERRED_BASE_BYTES
            } else {
                base_bytes
            };
            let [slowdown, stop] = if tuning.has_backlog { [40, 48] } else { [28, 36] }
                .map(|files: u64| (files + tuning.blocked_files).to_string());
            // The write buffer manager permits no more, and charges it to the cache.
            let quarters = if tuning.has_large_memtables { 7 } else { 4 };
            let is_busy = tuning.is_bulk || (tuning.has_moves && !tuning.is_dense);
            let level = if is_busy { -LZ4_ACCELERATION } else { DEFAULT_LEVEL };
            let options = [
                (
                    "write_buffer_size",
                    &*(tuning.write_buffer / 4 * quarters).to_string(),
                ),
                ("bottommost_compression", compression),
                ("compression_opts.level", &level.to_string()),
                ("max_bytes_for_level_multiplier", &multiplier.to_string()),
                ("max_bytes_for_level_base", &base_bytes.to_string()),
                ("target_file_size_base", &tuning.file_bytes.to_string()),
                (
                    "level0_file_num_compaction_trigger",
                    &tuning.level0_trigger.to_string(),
                ),
                ("level0_slowdown_writes_trigger", &slowdown),
                ("level0_stop_writes_trigger", &stop),
                (
                    "disable_auto_compactions",
                    &tuning.pauses_compaction().to_string(),
                ),
            ];
            // If the store is cleared from here on, its new database keeps the initial settings.
            let db = self.db();
            // RocksDB applies valid options even if it cannot save them.
            *self.tuning.lock() = tuning;
            *self.urgency.lock() = (!tuning.paces_compaction).then(Urgency::new);
            db.set_options(&options).map_err(store_error)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::store::{Batch, Durability, OrderedStore, TableId};

    #[test]
    fn tables_between_two_shards_stay_out_of_level_0_during_moves() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create_state(directory.path(), MemoryPlan::for_limit(0)).unwrap();
        let tables = store.tables().unwrap();
        let ingest = |keys: &[&str]| {
            let (mut writer, mut puts) = (tables.create(1).unwrap(), Batch::default());
            for key in keys {
                puts.put(key, "value");
            }
            writer.append(&puts).unwrap();
            writer.finish(1).unwrap();
            tables.ingest(&[TableId { owner: 1, name: 1 }]).unwrap();
            store.level0_files()
        };
        assert_eq!([ingest(&["a", "z"]), ingest(&["b"])], [0, 1]);
        store.tune(u64::MAX, MOVES).unwrap();
        assert_eq!([ingest(&["c"]), ingest(&["d"])], [1, 1]);
    }

    #[test]
    fn blob_files_count_toward_a_full_disk() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create_state(directory.path(), MemoryPlan::for_limit(0)).unwrap();
        let (mut value, mut puts) = (vec![0; 1 << 20], Batch::default());
        StdRng::seed_from_u64(1).fill_bytes(&mut value);
        puts.put("large", value);
        store.write(&puts, Durability::Buffered).unwrap();
        store.flush().unwrap();
        store.tune(1 << 20, MOVES).unwrap();
        let tuning = *store.tuning.lock();
        assert!(tuning.is_dense && !tuning.defers_compaction, "{tuning:?}");
    }

    #[test]
    fn only_moves_defer_compaction_and_bulk_writes_end_the_deferral_sooner() {
        let limit = |has_moves, has_bulk_writes| {
            (0..100).find(|files| {
                !Workload {
                    has_moves,
                    has_bulk_writes,
                    has_exports: true,
                    is_archiving: true,
                }
                .permits_deferral(*files)
            })
        };
        assert_eq!(
            [limit(false, false), limit(true, true), limit(true, false)],
            [0, 11, 24].map(Some)
        );
    }

    const MEMORY: MemoryPlan = MemoryPlan {
        cache: 512 << 20,
        write_buffer: 64 << 20,
        table_file: 64 << 20,
    };
    const MOVES: Workload = Workload {
        has_moves: true,
        has_bulk_writes: false,
        has_exports: false,
        is_archiving: false,
    };

    /// A disk of 100 GiB.
    fn disk(stored_gib: u64) -> Usage {
        Usage {
            stored: stored_gib << 30,
            free: (100 - stored_gib) << 30,
            ..Usage::default()
        }
    }

    fn at_rest(stored_gib: u64) -> Tuning {
        let empty = Tuning::initial(MEMORY).next(disk(0), Workload::default(), MEMORY);
        empty.next(disk(stored_gib), Workload::default(), MEMORY)
    }

    #[test]
    fn the_copy_of_a_repack_changes_neither_compression_nor_deferral() {
        for gib in 1..=45 {
            let mut tuning = at_rest(gib);
            let was_dense = tuning.is_dense;
            for stored in (gib..=2 * gib).chain([gib]) {
                tuning = tuning.next(disk(stored), MOVES, MEMORY);
                assert_eq!(tuning.is_dense, was_dense, "{stored} GiB after {gib}");
                assert!(tuning.defers_compaction, "{stored} GiB after {gib}");
            }
        }
    }

    #[test]
    fn a_disk_that_fills_during_moves_gets_dense_files_and_then_compacts() {
        let mut tuning = at_rest(0);
        let steps = [66, 67, 94, 95].map(|gib| {
            tuning = tuning.next(disk(gib), MOVES, MEMORY);
            (tuning.is_dense, tuning.defers_compaction)
        });
        assert_eq!(steps, [(false, true), (true, true), (true, true), (true, false)]);
    }

    #[test]
    fn a_small_disk_ends_the_deferral_when_it_is_a_third_full() {
        let defers = |stored_mib: u64| {
            let usage = Usage {
                stored: stored_mib << 20,
                free: (4096 - stored_mib) << 20,
                ..Usage::default()
            };
            at_rest(0).next(usage, MOVES, MEMORY).defers_compaction
        };
        assert_eq!([1300, 1400].map(defers), [true, false]);
    }

    #[test]
    fn backups_and_the_archive_batch_compaction_while_there_is_free_space() {
        let archive = Workload {
            is_archiving: true,
            ..Workload::default()
        };
        let backup = Workload {
            has_exports: true,
            ..Workload::default()
        };
        for (workload, gib, level0_trigger, has_large_memtables) in [
            (archive, 1, 8, true),
            (archive, 95, 4, false),
            (backup, 50, 8, false),
            (backup, 95, 4, false),
        ] {
            let during = at_rest(gib).next(disk(gib), workload, MEMORY);
            assert_eq!(
                during,
                Tuning {
                    level0_trigger,
                    has_large_memtables,
                    ..at_rest(gib)
                }
            );
            assert_eq!(during.next(disk(gib), Workload::default(), MEMORY), at_rest(gib));
        }
    }

    fn embedded(usage: Usage, has_bulk_writes: bool, memory: MemoryPlan) -> Tuning {
        let workload = Workload {
            has_bulk_writes,
            ..Workload::default()
        };
        at_rest(0)
            .next(usage, workload, memory)
            .for_embedded(usage, memory)
    }

    #[test]
    fn bulk_memtables_grow_with_the_store_while_memory_and_disk_permit() {
        for (stored_gib, limit_gib, has_bulk_writes, expected) in [
            (0, 16, true, (64, 11, 19)),
            (1, 16, true, (128, 6, 14)),
            (30, 16, true, (256, 4, 12)),
            (30, 4, true, (128, 6, 14)),
            (30, 1, true, (32, 11, 19)),
            (30, 16, false, (64, 4, 12)),
            (40, 16, true, (64, 4, 12)),
        ] {
            let tuning = embedded(
                disk(stored_gib),
                has_bulk_writes,
                MemoryPlan::for_limit(limit_gib << 30),
            );
            assert_eq!(
                (
                    tuning.write_buffer >> 20,
                    tuning.level0_trigger,
                    tuning.level0_backoff
                ),
                expected
            );
        }
    }

    #[test]
    fn bulk_writes_a_backlog_and_a_filling_disk_end_the_pacing() {
        for (stored_gib, level0_files, pending_compaction, has_bulk_writes, is_paced) in [
            (1, 7, MAX_PACED_BYTES, false, true),
            (1, 0, 0, true, false),
            (1, 8, 0, false, false),
            (1, 0, MAX_PACED_BYTES + 1, false, false),
            (40, 0, 0, false, false),
        ] {
            let usage = Usage {
                level0_files,
                pending_compaction,
                ..disk(stored_gib)
            };
            let tuning = embedded(usage, has_bulk_writes, MEMORY);
            assert_eq!(tuning.paces_compaction, is_paced, "{usage:?}");
        }
    }

    #[test]
    fn only_a_tuned_embedded_store_permits_pacing() {
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let stores = [
            RocksStore::create(directories[0].path(), MEMORY).unwrap(),
            RocksStore::create_state(directories[1].path(), MEMORY).unwrap(),
        ];
        let urgent = || stores.each_ref().map(|store| store.urgency.lock().is_some());
        assert_eq!(urgent(), [true, true]);
        for (free_bytes, expected) in [(u64::MAX, [false, true]), (0, [true, true])] {
            for store in &stores {
                store.tune(free_bytes, Workload::default()).unwrap();
            }
            assert_eq!(urgent(), expected);
        }
    }

    #[test]
    fn a_filling_disk_gets_larger_and_denser_files() {
        let mut tuning = Tuning::initial(MEMORY);
        let steps = [1, 6, 25, 34, 25, 19].map(|gib: u64| {
            tuning = tuning.next(disk(gib), Workload::default(), MEMORY);
            (tuning.file_bytes >> 20, tuning.is_dense)
        });
        assert_eq!(
            steps,
            [
                (16, false),
                (32, false),
                (64, false),
                (64, true),
                (64, true),
                (64, false)
            ]
        );
    }
}
