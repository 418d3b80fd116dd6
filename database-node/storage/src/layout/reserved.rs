//! The database names that a seed reserves for a restore. They last until the directory bootstraps a cluster.

use pliantdb_core::{DatabaseName, Order};
use serde::{Deserialize, Serialize};

use super::keys;
use super::records::{self, corrupt};
use crate::store::{Batch, Cursor, KeyRange, Snapshot, StoreError};

const KIND: &str = "reserved name";

pub(crate) fn put(batch: &mut Batch, name: &DatabaseName, policy: &Policy) -> Result<(), StoreError> {
    let key = [keys::RESERVED.as_slice(), name.as_str().as_bytes()].concat();
    let record = (&policy.filter, policy.settings.to_string());
    batch.put(key, records::encode(KIND, &record)?);
    Ok(())
}

pub(crate) fn read(snapshot: &impl Snapshot) -> Result<Vec<(DatabaseName, Policy)>, StoreError> {
    let mut reserved = Vec::new();
    let mut cursor = snapshot.scan(KeyRange::prefixed(&keys::RESERVED), Order::Ascending)?;
    while let Some((key, value)) = cursor.entry() {
        reserved.push(decode(
            key.get(keys::RESERVED.len()..).unwrap_or_default(),
            value,
        )?);
        cursor.advance()?;
    }
    Ok(reserved)
}

pub(crate) fn decode(name: &[u8], value: &[u8]) -> Result<(DatabaseName, Policy), StoreError> {
    let name = String::from_utf8_lossy(name).parse::<DatabaseName>();
    let name = name.map_err(|error| corrupt(KIND, error))?;
    let (filter, settings): (Option<String>, &str) = records::decode(KIND, value)?;
    let settings = serde_json::from_str(settings).map_err(|error| corrupt(KIND, error))?;
    Ok((name, Policy { filter, settings }))
}

/// A database's placement rule and shard settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub filter: Option<String>,
    /// The rest, which only nodes interpret.
    pub settings: serde_json::Value,
}
