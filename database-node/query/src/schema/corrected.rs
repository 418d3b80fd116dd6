//! The parts of a record that nodes before apply version 12 would refuse or misread.

use crate::error::SchemaErrors;
use crate::migration::Migration;
use crate::schema::index::Index;
use crate::schema::{Record, Schema};

/// The apply version from which every node can load a record with a [corrected part](Schema::corrected_part), and enforce a
/// unique index whose build has failed.
pub const CORRECTED_SCHEMA_VERSION: u16 = 12;

impl Schema {
    /// The path of the first part that needs [`CORRECTED_SCHEMA_VERSION`], if any.
    #[must_use]
    pub fn corrected_part(&self) -> Option<String> {
        let kept = self
            .record
            .conversion
            .iter()
            .flat_map(|conversion| conversion.kept.keys());
        let steps = self
            .migrations
            .iter()
            .filter(|(_, migration)| migration.needs_corrected_version());
        kept.chain(steps.map(|(name, _)| name))
            .map(|name| format!("migration.steps.{name}"))
            .next()
            .or_else(|| self.record.is_corrected.then(|| "collections".to_owned()))
    }

    /// Loads the record of an apply. Its expressions get their corrections once every node has those, which rebuilds the
    /// affected indexes. A migration that has begun keeps computing the same values.
    pub(crate) fn load_applied(
        mut record: Record,
        old: Option<&Self>,
        apply_version: u16,
    ) -> Result<Self, SchemaErrors> {
        let was_corrected = std::mem::replace(&mut record.is_corrected, true);
        let mut schema = Self::load(&record, u64::MAX)?;
        let affects_migration = schema.migrations.values().any(Migration::has_corrections);
        let affects_index = schema
            .models()
            .flat_map(|model| model.collections.values())
            .flat_map(|collection| &collection.indexes)
            .any(Index::has_corrections);
        if !affects_migration && !affects_index {
            schema.record.is_corrected = false;
            return Ok(schema);
        }
        let has_begun = record.conversion.is_some() || old.is_some_and(|old| old.record.next.is_some());
        if was_corrected || (apply_version >= CORRECTED_SCHEMA_VERSION && !(has_begun && affects_migration)) {
            return Ok(schema);
        }
        record.is_corrected = false;
        Self::load(&record, u64::MAX)
    }
}
