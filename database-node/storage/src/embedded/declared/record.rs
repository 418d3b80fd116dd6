//! Stores a declared schema.
//!
//! Its record is written to the key-value store, with a copy in every segment, so that any shard has one. From apply
//! version 11 each shard gets one write, and makes its own copies. Before, each slot gets one.
//! One `DefineSchema` then replaces the declared views. Among them is the *pointer*, a view without entries whose name
//! identifies the record, and whose version is the commit timestamp: the schema's generation.

use std::ops::Range;
use std::thread;

use pliantdb_core::{
    Body, DatabaseName, Error, Expiry, KeyAction, KeyCondition, KeyListing, KeyName, NamespaceName,
    Operation, Request, Response, Subslot, ViewDefinition, ViewPolicy,
};
use pliantdb_query::{RESERVED_PREFIX, Schema};
use xxhash_rust::xxh3::xxh3_64;

use crate::embedded::database::Database;
use crate::layout::catalog::DatabaseEntry;
use crate::layout::keys;
use crate::machine::schema_records::NAME;

/// The size of all copies of a record.
const MAX_STORED_BYTES: usize = 64 << 20;
/// From this apply version on, a record can say when `shardBy` changed.
const RESHARDED_VERSION: u16 = 12;
/// Concurrent writes share a sync.
const WRITERS: usize = 8;

/// The key of a write to some subslots: the pointer's name, and the first number that makes it hash to one of them.
fn key_in(
    database: DatabaseEntry,
    namespace: &NamespaceName,
    pointer: &ViewDefinition,
    slots: &Range<Subslot>,
) -> Result<KeyName, Error> {
    let mut candidates =
        (0u32..).map_while(|number| format!("{}.{number}", pointer.name).parse::<KeyName>().ok());
    candidates
        .find(|key| slots.contains(&keys::slot_of_key(database, namespace, key)))
        .ok_or_else(Error::unexpected_response)
}

/// Replaces the schema of the generation `base`.
pub(crate) fn install(database: &Database, base: u64, schema: &Schema) -> Result<(), Error> {
    let (entry, namespace): (_, NamespaceName) = (database.engine.entry(database.name())?, NAME.parse()?);
    let record = if database.engine.apply_version() >= RESHARDED_VERSION {
        Body::of(&schema.record_after(database.declared_schema()?.as_deref(), database.now_ms()))
    } else {
        Body::of(schema.record())
    };
    let record = record.map_err(Error::invalid)?;
    let slots = usize::from(entry.slots.get());
    if record.as_str().len() * slots > MAX_STORED_BYTES {
        let (size, limit) = (record.as_str().len(), MAX_STORED_BYTES / slots);
        return Err(Error::Invalid(format!(
            "the stored schema has {size} bytes, but the limit for a database with {slots} slots is {limit}; shorten it"
        )));
    }
    let name = format!(
        "{RESERVED_PREFIX}{base:016x}.{:016x}",
        xxh3_64(record.as_str().as_bytes())
    )
    .parse()?;
    let pointer = ViewDefinition {
        collection: NAME.parse()?,
        name,
        version: base,
        policy: ViewPolicy::Eager,
        reduces: false,
    };
    // Paging then needs no write, which a full disk or a lost majority would refuse.
    database.cursor_key()?;
    let shard_starts = database.engine.shard_starts().filter(|starts| !starts.is_empty());
    let subslot = |start: &Subslot| *start..entry.slots.subslot(start.index(entry.slots) + 1);
    let targets: Vec<_> = match &shard_starts {
        Some(starts) => starts.iter().map(subslot).collect(),
        None => (0..entry.slots.get())
            .map(|slot| slot.into()..(slot + 1).into())
            .collect(),
    };
    let write = |target: &Range<Subslot>| {
        let action = KeyAction::Set {
            value: record.clone(),
            expiry: Expiry::Never,
            condition: KeyCondition::Always,
        };
        database
            .execute(Request::ChangeKey {
                key: key_in(entry, &namespace, &pointer, target)?,
                namespace: namespace.clone(),
                action,
            })
            .map(drop)
    };
    thread::scope(|scope| {
        let writers: Vec<_> = targets
            .chunks(targets.len().div_ceil(WRITERS))
            .map(|targets| scope.spawn(|| targets.iter().try_for_each(write)))
            .collect();
        writers
            .into_iter()
            .try_for_each(|writer| writer.join().unwrap_or(Err(Error::Closed)))
    })?;
    database
        .engine
        .propose(definition(database.name(), schema, pointer.clone())?)?;
    database.wake_housekeeper();
    // From apply version 11, the definition has removed them.
    if shard_starts.is_none()
        && let Err(error) = remove_outdated(database, &namespace, &pointer)
    {
        tracing::debug!(%error, "Failed to remove outdated schema records; the next change retries");
    }
    Ok(())
}

fn definition(database: &DatabaseName, schema: &Schema, pointer: ViewDefinition) -> Result<Operation, Error> {
    Ok(Operation::DefineSchema {
        database: database.clone(),
        schema: NAME.parse()?,
        views: [pointer].into_iter().chain(schema.views()).collect(),
    })
}

/// Removes the records that can no longer be installed. Those with a later base belong to a concurrent change.
fn remove_outdated(
    database: &Database,
    namespace: &NamespaceName,
    pointer: &ViewDefinition,
) -> Result<(), Error> {
    let end = format!("{RESERVED_PREFIX}{:016x}/", pointer.version);
    let mut listing = KeyListing::default();
    loop {
        let Response::Keys(page) = database.execute(Request::ListKeys {
            namespace: namespace.clone(),
            listing: listing.clone(),
        })?
        else {
            return Err(Error::unexpected_response());
        };
        for (key, _) in page.keys {
            if key.as_str() < end.as_str() && !key.as_str().starts_with(pointer.name.as_str()) {
                database.execute(Request::ChangeKey {
                    namespace: namespace.clone(),
                    key,
                    action: KeyAction::Delete {
                        condition: KeyCondition::Always,
                    },
                })?;
            }
        }
        let Some(next) = page.next else { return Ok(()) };
        listing.after = Some(next);
    }
}
