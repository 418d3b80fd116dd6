//! Builds the state of a standalone storage from a plan.

use super::loads;
use super::reader::Reader;
use crate::layout::catalog::DatabaseId;
use crate::layout::records::{self, Applied};
use crate::layout::segment::{Descriptor, Segment};
use crate::layout::{block, keys, reserved};
use crate::recovery::parallel::{self, Meter};
use crate::recovery::{Base, DatabasePlan, Plan, Progress, RecoveryError, StoredBlock};
use crate::store::encrypted::StateStore;
use crate::store::{
    Batch, Change, Durability, LARGE_VALUE, OrderedStore, StoreError, TableId, TableWriter, Tables,
};

/// A thread takes this much of a segment at a time.
const RUN_BYTES: u64 = 64 << 20;
/// A smaller run is not worth a table of its own.
const MIN_TABLE_BYTES: u64 = 1 << 20;

/// Fills an empty store. A seed gets the databases' names and policies instead of their data.
pub(super) fn fill(
    store: &StateStore,
    reader: &Reader<'_>,
    plan: &Plan,
    is_seed: bool,
    progress: Progress<'_>,
) -> Result<(), RecoveryError> {
    let (accounts, meter) = (reader.accounts(plan)?, Meter::new(progress, plan.bytes()));
    meter.add(plan.accounts.object.size);
    let (mut batch, mut applied, mut last) = (Batch::default(), Applied::default(), plan.last_database);
    for database in &plan.databases {
        let source = &database.base.database;
        if is_seed {
            reserved::put(&mut batch, &source.name, &source.policy)?;
        } else {
            load_database(store, reader, database, &meter)?;
        }
        applied.timestamp = applied.timestamp.max(database.until);
        last = last.max(source.entry.id.get());
    }
    if let Some(last) = DatabaseId::new(last) {
        batch.put(keys::LAST_DATABASE, records::encode_last_database(last)?);
    }
    for account in accounts.all() {
        if let Some(record) = crate::layout::accounts::encode(&accounts, &account)? {
            batch.put(keys::account(&account), record);
        }
    }
    batch.put(keys::APPLIED, records::encode_applied(&applied)?);
    store.write(&batch, Durability::Synced)?;
    Ok(())
}

fn load_database(
    store: &StateStore,
    reader: &Reader<'_>,
    database: &DatabasePlan,
    meter: &Meter<'_>,
) -> Result<(), RecoveryError> {
    let source = &database.base.database;
    let entry = source.entry;
    let runs = database.base.segments().flat_map(|(segment, blocks)| {
        loads::runs(blocks, [RUN_BYTES; 2], |block| [block.content.size, block.plain])
            .into_iter()
            .map(move |run| (segment, run))
    });
    let runs: Vec<_> = (0_u64..).zip(runs).collect();
    // The store's buffers share the memory.
    let threads = parallel::threads(database.largest_block()).div_ceil(2);
    let tables = parallel::map_cancellable(threads, &runs, |&(owner, run), is_cancelled| {
        write_run(store, reader, &database.base, owner, run, meter, is_cancelled)
    })?;
    for of_run in tables {
        Tables::ingest(store.inner(), &of_run)?;
        of_run
            .into_iter()
            .try_for_each(|table| Tables::remove(store.inner(), table))?;
    }
    let replayed = reader.replay(database, meter, |segment, _, plain| {
        store.write(&block::to_batch(plain, entry.id, segment)?, Durability::Buffered)?;
        Ok(())
    })?;
    let mut batch = Batch::default();
    let segments = database.base.layout().segments(entry.slots);
    for &segment in segments.iter().filter(|segment| segment.is_packed()) {
        batch.put(
            keys::descriptor(entry.id, segment),
            Descriptor::active(segment).encode()?,
        );
    }
    for range in block::obsolete_ranges(entry.id, &segments, &replayed.metadata) {
        batch.delete_range(range);
    }
    batch.put(keys::database(&source.name), records::encode_database(&entry)?);
    batch.put(
        keys::metadata(entry.id),
        records::encode_metadata(&replayed.metadata)?,
    );
    if let Some(filter) = &source.policy.filter {
        batch.put(
            keys::filter(entry.id),
            records::encode("placement filter", filter)?,
        );
    }
    store.write(&batch, Durability::Buffered)?;
    Ok(())
}

/// Writes consecutive base blocks, and returns the tables that remain to be ingested.
fn write_run(
    store: &StateStore,
    reader: &Reader<'_>,
    base: &Base,
    owner: u64,
    (segment, blocks): (Segment, &[StoredBlock]),
    meter: &Meter<'_>,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Vec<TableId>, RecoveryError> {
    let is_small = blocks.iter().map(|stored| stored.plain).sum::<u64>() < MIN_TABLE_BYTES;
    let is_large = |change: Change<'_>| matches!(change, Change::Put(_, value) if value.len() >= LARGE_VALUE);
    let finish = |writer: Box<dyn TableWriter>| -> Result<TableId, StoreError> {
        let name = rand::random();
        writer.finish(name).map(|()| TableId { owner, name })
    };
    let (mut tables, mut open) = (Vec::new(), None);
    for stored in blocks.iter().take_while(|_| !is_cancelled()) {
        let puts = reader.records(base, segment, stored)?;
        // Large values belong in blob files, which ingestion does not create.
        if is_small || puts.is_empty() || puts.changes().any(is_large) {
            store.write(&puts, Durability::Buffered)?;
        } else {
            let mut writer = open
                .take()
                .map_or_else(|| Tables::create(store.inner(), owner), Ok)?;
            writer.append(&store.encrypt(puts)?)?;
            if writer.is_full() {
                tables.push(finish(writer)?);
            } else {
                open = Some(writer);
            }
        }
        meter.add(stored.content.size);
    }
    tables.extend(open.map(finish).transpose()?);
    Ok(tables)
}
