use std::collections::{BTreeSet, VecDeque};
use std::thread;

use rand::prelude::*;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use tempfile::TempDir;

use super::*;
use crate::resources::memory::MemoryPlan;
use crate::store::rocks::cursor::MAX_SKIPS;
use crate::store::{Cursor, Durability, OrderedStore, RocksStore, Snapshot, Tables};

const ORDERS: [Order; 2] = [Order::Ascending, Order::Descending];

fn key(number: u32) -> Vec<u8> {
    [b"k".as_slice(), &number.to_be_bytes()].concat()
}

fn range(numbers: std::ops::Range<u32>) -> KeyRange {
    KeyRange {
        start: key(numbers.start),
        end: Some(key(numbers.end)),
    }
}

fn batch(puts: impl IntoIterator<Item = u32>, deletes: impl IntoIterator<Item = u32>) -> Batch {
    let mut batch = Batch::default();
    puts.into_iter().for_each(|number| batch.put(key(number), b"0"));
    deletes.into_iter().for_each(|number| batch.delete(key(number)));
    batch
}

/// Its compactions are paused, as in a damaged store.
fn open() -> (TempDir, RocksStore) {
    let directory = tempfile::tempdir().unwrap();
    let store = RocksStore::create_state(directory.path(), MemoryPlan::for_limit(1 << 30)).unwrap();
    let options = [("disable_auto_compactions", "true")];
    store.db().set_options(&options).unwrap();
    (directory, store)
}

fn write(store: &RocksStore, batch: &Batch) {
    store.write(batch, Durability::Buffered).unwrap();
}

fn scan(snapshot: &impl Snapshot, range: KeyRange, order: Order, limit: usize) -> Vec<Vec<u8>> {
    let (mut cursor, mut keys) = (snapshot.scan(range, order).unwrap(), Vec::new());
    while let Some((key, _)) = cursor.entry() {
        keys.push(key.to_vec());
        if keys.len() == limit {
            break;
        }
        cursor.advance().unwrap();
    }
    keys
}

#[test]
fn head_of_a_queue_costs_a_bounded_number_of_skips() {
    for (order, is_flushed) in ORDERS
        .into_iter()
        .flat_map(|order| [(order, false), (order, true)])
    {
        let (_directory, store) = open();
        let job = |number| match order {
            Order::Ascending => number,
            Order::Descending => 100_000 - number,
        };
        write(&store, &batch((0..10_200).map(job), []));
        store.flush().unwrap();
        // The first job stays in the queue.
        write(&store, &batch([], (1..10_000).map(job)));
        if is_flushed {
            store.flush().unwrap();
        }
        let mut context = PerfContext::default();
        for head in 10_000..11_000 {
            // Each read overlaps a write.
            let snapshot = store.snapshot();
            write(&store, &batch([job(head + 200)], [job(head)]));
            context.reset();
            let found = scan(&snapshot, KeyRange::prefixed(b"k"), order, 2);
            assert_eq!(found, [key(job(0)), key(job(head))]);
            let skipped = context.metric(PerfMetric::InternalDeleteSkippedCount);
            match head - 10_000 {
                // A thread's first read disables the counters.
                0 => set_perf_stats(PerfStatsLevel::EnableCount),
                1 => assert!(skipped >= 9_999, "the gap is not confirmed yet: {skipped}"),
                _ => assert!(skipped < 2 * MAX_SKIPS, "{order:?} at {head}: {skipped}"),
            }
        }
        assert!(store.gaps.lock().gaps.len() < 32);
    }
}

#[test]
fn scans_see_their_snapshots_across_every_kind_of_change() {
    const KEYS: u32 = 1500;
    let ((_directory, store), mut rng) = (open(), StdRng::seed_from_u64(1));
    let (mut model, mut snapshots, mut with_gaps) = (BTreeSet::new(), VecDeque::new(), 0);
    write(&store, &batch([], 0..KEYS));
    for step in 0..300 {
        let number = rng.random_range(0..KEYS);
        match rng.random_range(0..30) {
            0 => store.flush().unwrap(),
            1 => {
                store.ingest_batch(1, &batch([number], []), true).unwrap();
                model.insert(key(number));
            }
            2..14 => {
                write(&store, &batch([number, number + 1], []));
                model.extend([key(number), key(number + 1)]);
            }
            _ => {
                let mut deleted = Batch::default();
                for key in model.extract_if(.., |_| rng.random_bool(0.3)) {
                    deleted.delete(key);
                }
                write(&store, &deleted);
            }
        }
        snapshots.truncate(3);
        snapshots.push_front((store.snapshot(), model.clone()));
        for _ in 0..6 {
            let (snapshot, model) = &snapshots[rng.random_range(0..snapshots.len())];
            let (start, end) = (
                rng.random_range(0..KEYS / 2),
                rng.random_range(KEYS / 2..2 * KEYS),
            );
            let (mut range, order) = (range(start..end), ORDERS[rng.random_range(0..2)]);
            range.end.take_if(|_| end % 4 == 0);
            let bounds = (
                Included(&range.start),
                range.end.as_ref().map_or(Unbounded, Excluded),
            );
            let mut expected: Vec<_> = model.range::<Vec<u8>, _>(bounds).cloned().collect();
            if order == Order::Descending {
                expected.reverse();
            }
            with_gaps += usize::from(snapshot.first_unknown(&range, order) != range);
            assert_eq!(scan(snapshot, range, order, usize::MAX), expected, "step {step}");
        }
    }
    assert!(with_gaps > 500, "{with_gaps}");
}

#[test]
fn scans_agree_with_bulk_scans_during_concurrent_writes() {
    let (_directory, store) = open();
    write(&store, &batch([0], 1..400));
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for step in 0..3000 {
                write(&store, &batch([(step + 1) * 151 % 400], [step * 151 % 400]));
                thread::yield_now();
            }
        });
        while !writer.is_finished() {
            let snapshot = store.snapshot();
            let bulk = snapshot.scan_bulk(range(0..400)).unwrap();
            for order in ORDERS {
                assert_eq!(
                    scan(&snapshot, range(0..400), order, 2),
                    [bulk.entry().unwrap().0]
                );
            }
        }
    });
}

#[test]
fn scan_crosses_more_gaps_than_it_reports() {
    let (_directory, store) = open();
    let is_live = |number: &u32| number.is_multiple_of(200);
    let (live, deleted): (Vec<_>, Vec<_>) = (0..10_000).partition(is_live);
    write(&store, &batch(live.clone(), deleted));
    for gaps in [32, 50] {
        let found = scan(&store.snapshot(), range(0..10_000), Order::Ascending, usize::MAX);
        assert!(found.into_iter().eq(live.iter().copied().map(key)));
        assert_eq!(store.gaps.lock().gaps.len(), gaps);
    }
}

const fn version(batch: u64) -> Version {
    Version {
        batch,
        bulk_changes: 0,
    }
}

#[test]
fn snapshot_that_lacks_a_put_does_not_hide_it() {
    let mut gaps = Gaps::default();
    gaps.announce(&batch([5], []), 1);
    for _ in 0..2 {
        gaps.report(range(0..10), version(0));
    }
    assert_eq!(
        gaps.first_unknown(&range(0..10), Order::Ascending, version(1)),
        range(0..10)
    );
}

#[test]
fn memory_stays_bounded_and_gaps_in_use_stay() {
    let mut gaps = Gaps::default();
    gaps.report(range(0..100_000), version(0));
    gaps.announce(&batch(10..100_000, []), 1);
    assert_eq!(gaps.gaps.len(), usize::from(MAX_SPLITS));
    for number in 1..20_000 {
        gaps.report(range(20 * number..20 * number + 10), version(1));
        assert!(
            gaps.first_unknown(&range(0..10), Order::Ascending, version(1))
                .is_empty()
        );
        gaps.report(range(0..10), version(1));
        assert!(gaps.bytes <= CAPACITY_BYTES);
    }
}
