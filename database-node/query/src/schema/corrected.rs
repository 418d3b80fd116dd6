//! The parts of a record that nodes before apply version 12 would refuse or misread.

use serde_json::Value;

use crate::error::SchemaErrors;
use crate::expression::pattern;
use crate::expression::syntax::{self, with_large_stack};
use crate::migration::Migration;
use crate::schema::index::Index;
use crate::schema::model::Model;
use crate::schema::{Record, Schema};
use crate::values::regex::Regex;

/// The apply version from which every node can load a record with a [corrected part](Schema::corrected_part), and enforce a
/// unique index whose build has failed.
pub const CORRECTED_SCHEMA_VERSION: u16 = 12;

/// The path, within the part `key` of a definition, of the first regular expression that [needs an alphabet](Regex::needs_alphabet).
fn large_pattern(key: &str, part: &Value) -> Option<String> {
    let is_large = |regex: Result<Regex, String>| regex.is_ok_and(|regex| regex.needs_alphabet());
    let calls_large = |source: &str| {
        syntax::parse(source).is_ok_and(|tree| {
            let calls = syntax::calls(&tree).into_iter();
            calls
                .filter(|call| call.func_name == "matches")
                .filter_map(|call| syntax::string(call.args.last()?))
                .any(|source| is_large(pattern::compile(source)))
        })
    };
    match part {
        Value::String(source) if key == "pattern" && is_large(Regex::new(source)) => Some(key.to_owned()),
        Value::String(source) => (source.contains("matches") && calls_large(source)).then(|| key.to_owned()),
        Value::Array(members) => members.iter().find_map(|member| large_pattern(key, member)),
        Value::Object(members) => {
            let path = members
                .iter()
                .find_map(|(name, member)| large_pattern(name, member))?;
            Some(if key.is_empty() {
                path
            } else {
                format!("{key}.{path}")
            })
        }
        _ => None,
    }
}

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
            .or_else(|| self.record.is_limited.then(|| "migration".to_owned()))
            .or_else(|| {
                let find = |model: &Model| large_pattern("", &serde_json::to_value(&model.definition).ok()?);
                with_large_stack(|| self.models().find_map(find))
            })
    }

    /// Loads the record of an apply. Its expressions get their corrections once every node has those, which rebuilds the
    /// affected indexes. A migration that has begun keeps computing the same values.
    pub(crate) fn load_applied(
        mut record: Record,
        old: Option<&Self>,
        apply_version: u16,
    ) -> Result<Self, SchemaErrors> {
        let was_corrected = std::mem::replace(&mut record.is_corrected, true);
        record.is_limited = match (&record.next, old.and_then(|old| old.record.next.as_ref())) {
            (Some(_), None) => apply_version >= CORRECTED_SCHEMA_VERSION,
            (None, _) if record.conversion.is_none() => false,
            _ => record.is_limited,
        };
        let mut schema = Self::load(&record, u64::MAX)?;
        let mut migrations = schema.migrations.values_mut();
        record.is_limited &= migrations.any(|migration| migration.expressions_mut().next().is_some());
        schema.record.is_limited = record.is_limited;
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
