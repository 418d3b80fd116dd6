//! Sorts a build's records and writes them to table files.

use std::sync::mpsc::sync_channel;
use std::thread;

use pliantdb_core::Error;

use crate::engine::views::store_result;
use crate::store::{Batch, Change, OrderedStore, StoreError, TableId, Tables};

/// Records are passed to the thread that writes them in batches of this size.
pub(super) const CHUNK_BYTES: usize = 128 << 10;
const QUEUED_CHUNKS: usize = 8;

/// Accepts puts in ascending key order.
pub(super) type Append<'a> = &'a dyn Fn(Batch) -> Result<(), Error>;

/// Replaces a full chunk with an empty one that will not have to grow.
pub(super) fn take_chunk(chunk: &mut Batch) -> Batch {
    let mut next = Batch::default();
    next.reserve(chunk.len() * 9 / 8, chunk.size() * 9 / 8);
    std::mem::replace(chunk, next)
}

/// Writes a table on a second thread while `produce` computes its records. Without records, there is no table.
pub(super) fn write<T>(
    store: &impl OrderedStore,
    tables: &dyn Tables,
    table: TableId,
    produce: impl FnOnce(Append<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut writer = store_result(tables.create_fast(table.owner))?;
    thread::scope(|scope| {
        let (sender, chunks) = sync_channel::<Batch>(QUEUED_CHUNKS);
        let consume = move || -> Result<(), StoreError> {
            let mut is_empty = true;
            for chunk in chunks.iter().filter(|chunk| !chunk.is_empty()) {
                writer.append(&store.encrypt(chunk)?)?;
                is_empty = false;
            }
            if is_empty {
                Ok(())
            } else {
                writer.finish(table.name)
            }
        };
        let thread = thread::Builder::new()
            .name("table-writer".to_owned())
            .spawn_scoped(scope, consume)
            .map_err(|error| Error::Storage(format!("cannot start a table writer: {error}")))?;
        let produced = produce(&|chunk| sender.send(chunk).map_err(|_| Error::Closed));
        drop(sender);
        store_result(
            thread
                .join()
                .map_err(|_| Error::Storage("the table writer panicked".to_owned()))?,
        )?;
        produced
    })
}

/// Appends puts in key order. All keys must share their first `prefix_length` bytes.
pub(super) fn append_sorted(puts: &Batch, prefix_length: usize, append: Append<'_>) -> Result<(), Error> {
    // The next eight bytes decide most comparisons without a cache miss.
    let head = |put: Change<'_>| {
        let bytes = put.key().iter().skip(prefix_length).chain(&[0; 8]).take(8);
        bytes.fold(0_u64, |head, byte| (head << 8) | u64::from(*byte))
    };
    let key = |index: usize| puts.change(index).map(Change::key);
    let mut order: Vec<(u64, usize)> = puts.changes().map(head).zip(0..).collect();
    order.sort_unstable_by_key(|(head, _)| *head);
    let mut chunk = Batch::default();
    for ties in order.chunk_by_mut(|one, other| one.0 == other.0) {
        ties.sort_unstable_by_key(|(_, index)| key(*index));
        for (_, index) in ties {
            if let Some(Change::Put(key, value)) = puts.change(*index) {
                chunk.put(key, value);
            }
            if chunk.size() >= CHUNK_BYTES {
                append(take_chunk(&mut chunk))?;
            }
        }
    }
    append(chunk)
}
