//! Builds the state of a standalone storage from a plan.

use super::reader::Reader;
use crate::backup::node_copy::put_storage_records;
use crate::embedded::storage::StateStore;
use crate::layout::records::{self, Applied};
use crate::layout::{keys, reserved};
use crate::recovery::parallel::{self, Meter};
use crate::recovery::{Base, DatabasePlan, Plan, Progress, RecoveryError, block};
use crate::store::{
    Batch, Change, Durability, LARGE_VALUE, OrderedStore, StoreError, TableId, TableWriter, Tables,
};

/// A smaller slot is not worth a table of its own.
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
    put_storage_records(&mut batch, last, &accounts, &applied)?;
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
    let slots: Vec<u16> = (0..entry.slots.get()).collect();
    // The store's buffers share the memory.
    let threads = parallel::threads(database.largest_block()).div_ceil(2);
    let tables = parallel::map_cancellable(threads, &slots, |&slot, is_cancelled| {
        write_slot(store, reader, &database.base, slot, meter, is_cancelled)
    })?;
    for of_slot in tables {
        Tables::ingest(store.inner(), &of_slot)?;
        of_slot
            .into_iter()
            .try_for_each(|table| Tables::remove(store.inner(), table))?;
    }
    let replayed = reader.replay(database, meter, |slot, _, plain| {
        store.write(&block::to_batch(plain, entry.id, slot)?, Durability::Buffered)?;
        Ok(())
    })?;
    let mut batch = Batch::default();
    for range in block::obsolete_ranges(entry, 0..entry.slots.get(), &replayed.metadata) {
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

/// Writes a slot's base blocks, and returns the tables that remain to be ingested.
fn write_slot(
    store: &StateStore,
    reader: &Reader<'_>,
    base: &Base,
    slot: u16,
    meter: &Meter<'_>,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Vec<TableId>, RecoveryError> {
    let (blocks, owner) = (base.blocks(slot), u64::from(slot));
    let is_small = blocks.iter().map(|stored| stored.plain).sum::<u64>() < MIN_TABLE_BYTES;
    let is_large = |change: Change<'_>| matches!(change, Change::Put(_, value) if value.len() >= LARGE_VALUE);
    let finish = |writer: Box<dyn TableWriter>| -> Result<TableId, StoreError> {
        let name = rand::random();
        writer.finish(name).map(|()| TableId { owner, name })
    };
    let (mut tables, mut open) = (Vec::new(), None);
    for stored in blocks.iter().take_while(|_| !is_cancelled()) {
        let puts = reader.records(base, slot, stored)?;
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
