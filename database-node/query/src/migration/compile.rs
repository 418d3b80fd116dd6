//! Compiles the steps of a migration, and refuses a change of version that would lose data without saying so.

use std::collections::BTreeMap;

use pliantdb_core::CollectionName;

use super::step::{Versions, changes_members, is_same_type};
use super::{Migration, Step};
use crate::error::{At, SchemaError, ensure};
use crate::schema::definition::Definition;

pub(crate) type Migrations = BTreeMap<CollectionName, Migration>;

/// Accepts every migration that any release has stored, because its documents cannot be read without it.
pub(crate) fn compile(old: &Definition, new: &Definition) -> Result<Migrations, SchemaError> {
    compile_steps(old, new, false)
}

/// Also refuses the steps that cannot be evaluated. For a migration that is about to be opened.
pub(crate) fn check(old: &Definition, new: &Definition) -> Result<(), SchemaError> {
    compile_steps(old, new, true).map(drop)
}

fn compile_steps(old: &Definition, new: &Definition, is_checked: bool) -> Result<Migrations, SchemaError> {
    let Some(migration) = &new.migration else {
        return Ok(Migrations::new());
    };
    ensure(
        migration.documents_per_second != Some(0),
        "migration.documentsPerSecond",
        "it must be at least 1",
    )?;
    let mut migrations = Migrations::new();
    for (name, definitions) in migration.steps.iter().filter(|(_, steps)| !steps.is_empty()) {
        let at = format!("migration.steps.{name}");
        let both = old.collections.get(name).zip(new.collections.get(name));
        let (old, new) = both
            .ok_or_else(|| {
                format!(
                    "the collection {name} must be declared in versions {} and {}",
                    old.version, new.version
                )
            })
            .at(&at)?;
        let versions = Versions {
            collection: name.as_str(),
            old,
            new,
            is_checked,
        };
        let mut steps = Vec::<Step>::new();
        for (position, definition) in definitions.iter().enumerate() {
            let at = format!("{at}[{position}]");
            let step = versions.step(definition, &at)?;
            let is_repeated = |other: &Step| {
                (step.source().is_some() && step.source() == other.source())
                    || (step.target().is_some() && step.target() == other.target())
            };
            ensure(
                !steps.iter().any(is_repeated),
                &at,
                "an earlier step has the same field; to rename and convert a field, compute the new one and drop the old one",
            )?;
            steps.push(step);
        }
        let sources: Vec<_> = steps.iter().filter_map(Step::source).map(str::to_owned).collect();
        for step in &mut steps {
            if let Step::Add {
                field,
                default: Some(default),
            } = step
                && old.fields.contains_key(field)
                && !sources.contains(field)
            {
                *step = Step::Fill {
                    field: field.clone(),
                    default: default.clone(),
                };
            }
        }
        for (position, step) in steps.iter().enumerate() {
            let at = format!("{at}[{position}]");
            if let Some(target) = step.target().filter(|target| old.fields.contains_key(*target)) {
                ensure(
                    matches!(step, Step::Fill { .. })
                        || steps.iter().any(|step| step.source() == Some(target)),
                    &at,
                    format_args!(
                        "it would overwrite the field {target}; drop or rename that field, or use changeType"
                    ),
                )?;
            }
            if let Some(source) = step.source().filter(|source| new.fields.contains_key(*source)) {
                ensure(
                    steps.iter().any(|step| step.target() == Some(source)),
                    &at,
                    format_args!(
                        "the new version still declares {source}; remove it from collections.{name}.fields"
                    ),
                )?;
            }
        }
        migrations.insert(name.clone(), Migration(steps));
    }
    for (name, collection) in &new.collections {
        let Some(old) = old.collections.get(name) else {
            continue;
        };
        // An old client's write must keep the optional fields that only the new version has, so each needs a step.
        for (field, _) in collection
            .fields
            .iter()
            .filter(|(name, field)| !field.required && !old.fields.contains_key(*name))
        {
            let Migration(steps) = migrations.entry(name.clone()).or_insert(Migration(Vec::new()));
            if steps.iter().all(|step| step.target() != Some(field)) {
                steps.push(Step::Add {
                    field: field.clone(),
                    default: None,
                });
            }
        }
    }
    Ok(migrations)
}

/// Checks that every difference in the fields of two versions has a step.
pub(crate) fn check_compatible(
    old: &Definition,
    new: &Definition,
    migrations: &Migrations,
) -> Vec<SchemaError> {
    let mut errors = Vec::new();
    for (collection, (old, new)) in old
        .collections
        .iter()
        .filter_map(|(name, old)| Some((name, (old, new.collections.get(name)?))))
    {
        let steps = || {
            migrations
                .get(collection)
                .into_iter()
                .flat_map(|migration| &migration.0)
        };
        let mut report = |name: &str, problem: String, fix: String| {
            errors.push(SchemaError::new(
                format!("collections.{collection}.fields.{name}"),
                format!("{problem}; add {fix} to migration.steps.{collection}"),
            ));
        };
        for (name, field) in old
            .fields
            .iter()
            .filter(|(name, _)| !steps().any(|step| step.source() == Some(name)))
        {
            match new.fields.get(name) {
                None => report(
                    name,
                    "the new version no longer has this field, so its values would be lost".to_owned(),
                    format!("{{drop: {name}}} or {{rename: {name}, to: NEW}}"),
                ),
                Some(other) if changes_members(field, other) => report(
                    name,
                    "its members change".to_owned(),
                    format!("{{changeType: {name}, up: EXPRESSION, down: EXPRESSION}}"),
                ),
                Some(other) if !is_same_type(field, other) => report(
                    name,
                    "its type changes".to_owned(),
                    format!("{{changeType: {name}}}"),
                ),
                Some(_) => {}
            }
        }
        for name in new
            .fields
            .iter()
            .filter(|(name, field)| field.required && !old.fields.contains_key(*name))
            .map(|(name, _)| name)
        {
            if !steps().any(|step| step.target() == Some(name)) {
                report(
                    name,
                    "it is new and required, but stored documents lack it".to_owned(),
                    format!("{{add: {name}, default: VALUE}}"),
                );
            }
        }
    }
    errors
}
