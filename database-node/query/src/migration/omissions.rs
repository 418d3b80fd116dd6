//! Refuses a migration that lacks a step or a key. A stored migration may lack them, and must still compile.

use super::compile;
use crate::error::{SchemaError, ensure};
use crate::expression::syntax::with_large_stack;
use crate::schema::definition::{Definition, MigrationStep};

/// A default that `known` lacks needs a step. Old clients keep writing documents without the field, even if all stored ones have it.
pub(crate) fn check_defaults(known: &Definition, new: &Definition) -> Result<(), SchemaError> {
    for (collection, declared) in &new.collections {
        let Some(known) = known.collections.get(collection) else {
            continue;
        };
        let steps = new
            .migration
            .as_ref()
            .and_then(|migration| migration.steps.get(collection));
        for (name, _) in declared
            .fields
            .iter()
            .filter(|(_, field)| field.default.is_some())
        {
            let writes = |step: &MigrationStep| {
                [&step.add, &step.compute, &step.change_type, &step.to]
                    .into_iter()
                    .flatten()
                    .any(|target| target == name)
            };
            ensure(
                known
                    .fields
                    .get(name)
                    .is_some_and(|field| field.default.is_some())
                    || steps.into_iter().flatten().any(writes),
                format_args!("collections.{collection}.fields.{name}.default"),
                format_args!(
                    "documents of the old version can lack the field, and would not get this default; add {{add: {name}}} to migration.steps.{collection}"
                ),
            )?;
        }
    }
    Ok(())
}

/// A field that is converted and then dropped needs `down`, so that the conversion can be checked.
pub(crate) fn check_drops(old: &Definition, new: &Definition) -> Result<(), SchemaError> {
    for (collection, migration) in with_large_stack(|| compile(old, new))? {
        for (field, down) in migration.converted_drops() {
            ensure(
                down.is_some(),
                format_args!("migration.steps.{collection}"),
                format_args!(
                    "{field} is converted and then dropped, which may lose a part of it; write {{drop: {field}, down: EXPRESSION}}, which must restore every value, or accept the loss with {{drop: {field}, lossy: true}}"
                ),
            )?;
        }
    }
    Ok(())
}
