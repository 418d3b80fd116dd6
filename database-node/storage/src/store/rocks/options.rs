//! RocksDB options for each kind of store.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, DataBlockIndexType,
    LogLevel, Options, SliceTransform, WriteBufferManager,
};

use crate::resources::memory::MemoryPlan;
use crate::resources::open_files;
use crate::store::key_prefixes;

/// Maximum memtable size of a log store.
pub(super) const LOG_BUFFER: usize = 8 << 20;
/// Maximum number of range deletions in a log store's memtable.
const MAX_LOG_RANGE_DELETIONS: usize = 1000;
/// The size of the base level in table files, and the growth per level, of a store that saves space.
pub(super) const DENSE_BASE_FILES: usize = 4;
pub(super) const DENSE_MULTIPLIER: u8 = 10;
/// A table's whole filter takes megabytes, and each lookup reads it again if the cache cannot hold the filters of all tables.
/// Partitioned filters are read in small pieces, but cost a cached lookup about a tenth more.
const MIN_CACHE_FOR_WHOLE_FILTERS: usize = 2 << 30;
/// Recorded in each table file. RocksDB uses a file's prefix filter only if this name matches.
const ENTRY_PREFIXES: &str = "pliantdb.EntryPrefix.1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Database,
    State,
    Log,
}

impl Kind {
    /// Whether WAL files are recycled. An fsync then needs no file size update, which roughly halves its latency.
    pub(super) fn recycles_wal(self) -> bool {
        self == Self::Log
    }

    pub(super) fn has_wal(self) -> bool {
        self != Self::State
    }
}

/// Requires that the store does not exist yet.
pub(super) fn create(options: &mut Options) {
    options.create_if_missing(true);
    options.set_error_if_exists(true);
}

/// Requires that the store exists.
pub(super) fn open(options: &mut Options) {
    options.create_if_missing(false);
}

pub(super) fn options(cache: &Cache, memory: MemoryPlan, kind: Kind) -> Result<Options, rocksdb::Error> {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_block_size(16 * 1024);
    blocks.set_format_version(6);
    // A log is read by range and truncated soon, so filters and compression would only cost time.
    let is_log = kind == Kind::Log;
    if !is_log {
        // Every insert misses in each level, and a false positive reads a block into the cache.
        blocks.set_bloom_filter(14.0, false);
        if memory.cache < MIN_CACHE_FOR_WHOLE_FILTERS {
            blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
            blocks.set_partition_filters(true);
        }
        // A search within a block costs mostly cache misses.
        blocks.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
        blocks.set_block_restart_interval(4);
    }
    let compressed = |compression| {
        if is_log {
            DBCompressionType::None
        } else {
            compression
        }
    };
    blocks.set_optimize_filters_for_memory(true);
    // Indexes and filters count against the cache, so that it bounds memory.
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);

    // Start a memtable insert near the previous one in the same slot and space (the first seven key bytes), because
    // change log keys and generated ids increase over time. This option has no setter.
    let mut option_string = "memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.7".to_owned();
    if is_log {
        // Every memtable read checks all of its range deletions.
        option_string.push_str(&format!(
            ";memtable_max_range_deletions={MAX_LOG_RANGE_DELETIONS}"
        ));
    }
    if kind == Kind::State {
        // Without paranoid checks, it would never end if the disk fails.
        option_string.push_str(";avoid_flush_during_shutdown=true");
    }
    let mut options = Options::default().get_options_from_string(option_string)?;
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(compressed(DBCompressionType::Lz4));
    options.set_bottommost_compression_type(compressed(DBCompressionType::Zstd));
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_max_background_jobs(2);
    if is_log {
        super::log_tuning::set_stall_limits(&mut options);
    }
    options.set_max_open_files(i32::from(match kind {
        Kind::Database | Kind::State => open_files::for_data(open_files::limit()),
        Kind::Log => open_files::for_log(open_files::limit()),
    }));
    // A sync of the log waits behind one such piece, and must never wait for the deletion of a file.
    options.set_bytes_per_sync(256 << 10);
    options.set_avoid_unnecessary_blocking_io(kind != Kind::Database);

    // Large bodies go to blob files. Compaction then moves only references, and the blocks that cursors pin stay small.
    options.set_enable_blob_files(true);
    options.set_min_blob_size(64 * 1024);
    options.set_blob_file_size(memory.table_file as u64);
    options.set_blob_compression_type(compressed(DBCompressionType::Lz4));
    options.set_enable_blob_gc(true);
    // Compaction copies the live blobs of the oldest files, however little garbage they hold. Limit that to a few
    // files, because it needs disk space. Force it when half of those files is garbage.
    options.set_blob_gc_age_cutoff(0.05);
    options.set_blob_gc_force_threshold(0.5);
    options.set_target_file_size_base(memory.table_file as u64);
    options.set_max_bytes_for_level_base((DENSE_BASE_FILES * memory.table_file) as u64);
    options.set_max_bytes_for_level_multiplier(DENSE_MULTIPLIER.into());
    // Compact a table early if half of it is tombstones, because only compaction frees their space.
    options.add_compact_on_deletion_collector_factory(1024, 512, 0.5);

    // A memtable bloom filter speeds up misses, which every insert and every read from the tables causes. 1 % of the
    // memtable gives at least ten bits per key.
    if !is_log {
        options.set_memtable_prefix_bloom_ratio(0.01);
        options.set_memtable_whole_key_filtering(true);
        // The filters also tell which slots have entries with a view key. Any other iterator needs a total-order seek.
        options.set_prefix_extractor(SliceTransform::create(
            ENTRY_PREFIXES,
            |key| key_prefixes::entry_prefix(key).unwrap_or(key),
            Some(|key| {
                // A compaction filter would also see each key, but it makes RocksDB read every blob.
                super::compaction_pacing::count_key();
                key_prefixes::entry_prefix(key).is_some()
            }),
        ));
    }
    let write_buffer = match kind {
        Kind::Database | Kind::State => memory.write_buffer,
        // Log entries are truncated soon, and the memtable's contents must be replayed after a crash.
        Kind::Log => memory.write_buffer.min(LOG_BUFFER),
    };
    options.set_write_buffer_size(write_buffer);
    // One memtable fills while the other is flushed. Beyond that, writes stall to keep memory within the plan.
    options.set_max_write_buffer_number(2);
    let all_buffers = 2 * match kind {
        Kind::Database => memory.bulk_write_buffer(),
        Kind::State | Kind::Log => write_buffer,
    };
    options.set_write_buffer_manager(&WriteBufferManager::new_write_buffer_manager_with_cache(
        all_buffers,
        false,
        cache.clone(),
    ));

    // A torn record at the end of the WAL was never acknowledged. Corruption anywhere else is an error: the default
    // mode would silently drop the acknowledged writes after it.
    options.set_wal_recovery_mode(if kind.recycles_wal() {
        // RocksDB recycles only in this mode. Anything it would drop was already truncated, or is detected as missing.
        DBRecoveryMode::PointInTime
    } else {
        DBRecoveryMode::TolerateCorruptedTailRecords
    });
    if kind.recycles_wal() {
        // More than can exist at once. No WAL between retained ones is removed, so their batches are consecutive.
        options.set_recycle_log_file_num(16);
        // Linux caches a large write in large pages. Once the file is recycled, each small write would dirty a whole one.
        options.set_writable_file_max_buffer_size(64 << 10);
    }
    // Detects a missing or truncated WAL file, which the checksums inside it cannot.
    options.set_track_and_verify_wals_in_manifest(kind.has_wal());
    // With these checks, a compaction that meets damage stops all writes for good. They never affect checksums. A state store
    // watches its background jobs itself (`instance`).
    options.set_paranoid_checks(kind != Kind::State);

    options.set_stats_dump_period_sec(0);
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(1 << 20);
    options.set_keep_log_file_num(2);
    Ok(options)
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::*;
    use crate::store::rocks::snapshot::RocksSnapshot;
    use crate::store::{Batch, OrderedStore, RocksStore, Snapshot};

    #[test]
    fn whole_filters_stay_cached_after_the_memory_limit_is_lowered() {
        let (directory, mut puts) = (tempfile::tempdir().unwrap(), Batch::default());
        for number in 0..400_000_u64 {
            puts.put((2 * number).to_be_bytes(), b"0");
        }
        let store = RocksStore::create_state(directory.path(), MemoryPlan::for_limit(16 << 30)).unwrap();
        store.tables().unwrap().ingest_batch(1, &puts, true).unwrap();
        drop(store);

        let store = RocksStore::open_state(directory.path(), MemoryPlan::for_limit(0)).unwrap();
        let contains = |snapshot: RocksSnapshot<'_>, number: u64| snapshot.get(&number.to_be_bytes(), |_| ());
        assert_eq!(contains(store.snapshot(), 2).unwrap(), Some(()));
        assert_eq!(contains(store.snapshot_cached(), 2).unwrap(), Some(()));
        assert_eq!(contains(store.snapshot_cached(), 500_001).unwrap(), None);
    }

    #[test]
    fn lookups_read_little_when_a_filter_exceeds_the_cache() {
        let directory = tempfile::tempdir().unwrap();
        let memory = MemoryPlan {
            cache: 64 << 10,
            ..MemoryPlan::for_limit(0)
        };
        let store = RocksStore::create_state(directory.path(), memory).unwrap();
        let prefix = |number: u16| {
            [
                [0, 0, 0, 1, 0, 0, 4, 0, 0, 0, 1, 0x16].as_slice(),
                &number.to_be_bytes(),
            ]
            .concat()
        };
        let entries = |number| [b"a", b"b", b"c"].map(|id| [prefix(number), id.to_vec()].concat());
        let (numbers, mut puts) = (256..30_000, Batch::default());
        for entry in numbers.clone().flat_map(entries) {
            puts.put(entry, b"0");
        }
        store.tables().unwrap().ingest_batch(1, &puts, true).unwrap();

        let (snapshot, mut context) = (store.snapshot(), PerfContext::default());
        // A thread's first read disables the counters.
        snapshot.few_keys(&[]).unwrap();
        set_perf_stats(PerfStatsLevel::EnableCount);
        // Some prefixes begin a partition of the filter, and others span two.
        for number in numbers {
            context.reset();
            assert_eq!(
                snapshot.few_keys(&[prefix(number)]).unwrap().unwrap(),
                entries(number)
            );
            let bytes = context.metric(PerfMetric::BlockReadByte);
            assert!(bytes < 64 << 10, "the lookup of {number} read {bytes} bytes");
        }
    }
}
