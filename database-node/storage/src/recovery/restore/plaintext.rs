//! Finds the field values that a restore would put into keys, which an encrypted store keeps in plain text.

use std::collections::BTreeMap;

use pliantdb_core::Body;
use pliantdb_core::sync::Mutex;

use super::reader::{Reader, Source};
use crate::engine::declared;
use crate::layout::{block, records};
use crate::machine::schema_records;
use crate::recovery::backup::BackupTarget;
use crate::recovery::parallel::Meter;
use crate::recovery::{DatabasePlan, Plan, RecoveryError};
use crate::store::{Batch, Change};

/// The fields, as `database/collection.field`, that the schemas of an unencrypted plan have in keys without listing them in
/// `plaintext`. An encrypted plan has none, because its source has stored the same keys.
pub fn unlisted_key_fields(target: &BackupTarget, plan: &Plan) -> Result<Vec<String>, RecoveryError> {
    let mut unlisted = Vec::new();
    if plan.master_key().is_some() {
        return Ok(unlisted);
    }
    plan.validate()?;
    let reader = Reader::new(Source::Target(target), plan, None)?;
    for database in &plan.databases {
        let Some(stored) = schema_record(&reader, database)? else {
            continue;
        };
        let name = database.name();
        let schema = declared::compile(&stored, 0).map_err(|error| {
            RecoveryError::Invalid(format!(
                "cannot check the indexes of the database {name:?}: {error}"
            ))
        })?;
        let fields = schema.unlisted_key_fields();
        unlisted.extend(fields.iter().map(|field| format!("{name}/{field}")));
    }
    Ok(unlisted)
}

/// The record of the schema that is declared at the restored time, if there is one.
fn schema_record(reader: &Reader<'_>, database: &DatabasePlan) -> Result<Option<Body>, RecoveryError> {
    let (base, found) = (&database.base, Mutex::new(BTreeMap::<String, Vec<u8>>::new()));
    let collect = |batch: &Batch| {
        for change in batch.changes() {
            if let Change::Put(key, value) = change
                && let Some(pointer) = schema_records::pointer_of(key)
            {
                found.lock().insert(pointer.to_owned(), value.to_vec());
            }
        }
    };
    let replayed = reader.replay(database, &Meter::new(&|_, _| {}, 0), |segment, _, plain| {
        collect(&block::to_batch(plain, base.database.entry.id, segment)?);
        Ok(())
    })?;
    let Some(pointer) = schema_records::pointer(&replayed.metadata) else {
        return Ok(None);
    };
    // Every segment has a copy among its key-value pairs, which follow its documents and index entries.
    let mut blocks = base
        .segments()
        .flat_map(|(segment, blocks)| blocks.iter().rev().map(move |stored| (segment, stored)));
    loop {
        let value = found.lock().remove(pointer.name.as_str());
        if let Some(value) = value {
            return Ok(Some(records::decode_value(&value)?.body));
        }
        let (segment, stored) = blocks.next().ok_or_else(|| {
            RecoveryError::Invalid(format!(
                "the backup of the database {:?} lacks its schema; choose another backup or time",
                database.name()
            ))
        })?;
        collect(&reader.records(base, segment, stored)?);
    }
}
