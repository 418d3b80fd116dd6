//! The transitions between the records of a schema.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{CollectionName, Error};

use super::{Failure, State, Status, ViewState};
use crate::error::{SchemaError, SchemaErrors, ensure};
use crate::expression::syntax::with_large_stack;
use crate::migration;
use crate::schema::definition::{Definition, MigrationStep};
use crate::schema::{Conversion, Record, Schema, Version};

/// The record as the next generation must store it.
fn successor(schema: &Schema, status: &Status) -> Record {
    let conversion = schema
        .record
        .conversion
        .clone()
        .filter(|_| status.is_converting());
    Record {
        conversion: conversion.map(|conversion| Conversion {
            since: conversion.since.or(Some(schema.generation())),
            ..conversion
        }),
        ..schema.record.clone()
    }
}

fn steps(definition: &Definition) -> Option<&BTreeMap<CollectionName, Vec<MigrationStep>>> {
    definition.migration.as_ref().map(|migration| &migration.steps)
}

/// The steps without what only decides whether a drop counts as a loss. An open migration can still change that.
fn fixed_steps(definition: &Definition) -> Option<BTreeMap<CollectionName, Vec<MigrationStep>>> {
    let mut steps = steps(definition)?.clone();
    for step in steps.values_mut().flatten().filter(|step| step.drop.is_some()) {
        (step.down, step.lossy) = (None, false);
    }
    Some(steps)
}

pub(super) fn apply(
    old: Option<&Schema>,
    status: &Status,
    definition: Definition,
) -> Result<Record, Failure> {
    let version = definition.version;
    let Some(old) = old else {
        return Ok(Record {
            current: Version {
                is_extended: definition.extended_part().is_some(),
                definition,
                epochs: BTreeMap::new(),
                oldest: version,
            },
            next: None,
            conversion: None,
            resharded: BTreeMap::new(),
            is_corrected: false,
            is_limited: false,
        });
    };
    let mut record = successor(old, status);
    let current = record.current.definition.version;
    if let Some(next) = &record.next {
        let open = next.definition.version;
        ensure(
            version != current,
            "version",
            format_args!(
                "it is {version}, but the migration from {current} to {open} is open, and going back deletes the values that only version {open} has; keep version {open}, or roll the migration back explicitly"
            ),
        )?;
        ensure(
            version == open,
            "version",
            format_args!(
                "it is {version}, but the migration from {current} to {open} is open; confirm it or roll it back first"
            ),
        )?;

        let kinds = |definition: &Definition| {
            let targets = old
                .migrations
                .iter()
                .flat_map(|(name, migration)| migration.targets().map(move |target| (name, target)));
            targets
                .map(|(name, target)| {
                    let field = definition.collections.get(name)?.fields.get(target)?;
                    Some((field.kind, field.default.clone()))
                })
                .collect::<Vec<_>>()
        };
        let is_same = fixed_steps(&definition) == fixed_steps(&next.definition)
            && kinds(&definition) == kinds(&next.definition);
        ensure(
            is_same,
            "migration.steps",
            "the steps of an open migration, and the types and defaults of its new fields, cannot change; roll it back first",
        )?;
        migration::check_defaults(&next.definition, &definition)?;
        let is_checked = steps(&definition) == steps(&next.definition);
        if !is_checked {
            with_large_stack(|| migration::check(&record.current.definition, &definition))?;
        }
        let is_confirmed = definition
            .migration
            .as_ref()
            .is_some_and(|migration| migration.confirmed);
        record.next = Some(next_version(&record.current, definition)?);
        // After a failure or a change of the steps, this apply only starts the builds again.
        return if is_confirmed && is_checked && status.state != State::Failed {
            confirm(record, status)
        } else {
            Ok(record)
        };
    }
    ensure(
        version >= current,
        "version",
        format_args!(
            "it is {version}, but the database has version {current}; to go back, migrate to a version above {current}"
        ),
    )?;
    if version == current {
        let is_dropped =
            |name| old.migrations.contains_key(name) && !definition.collections.contains_key(name);
        ensure(
            record.conversion.is_none() || !record.current.definition.collections.keys().any(is_dropped),
            "collections",
            "a collection cannot be removed while its documents are being converted; wait for the state Ready",
        )?;
        let is_new = steps(&definition)
            .is_some_and(|new| !new.is_empty() && Some(new) != steps(&record.current.definition));
        ensure(
            !is_new,
            "version",
            format_args!(
                "it is still {version}, so the migration would not run; raise it to {}",
                version.saturating_add(1)
            ),
        )?;
        record.current.is_extended = definition.extended_part().is_some();
        record.current.definition = definition;
        return Ok(record);
    }
    ensure(
        record.conversion.is_none(),
        "version",
        "the documents of the last migration are still being converted; wait for the state Ready",
    )?;
    with_large_stack(|| migration::check(&record.current.definition, &definition))?;
    let next = next_version(&record.current, definition)?;
    if next.definition.migration.is_some() {
        migration::check_defaults(&record.current.definition, &next.definition)?;
        migration::check_drops(&record.current.definition, &next.definition)?;
        record.next = Some(next);
    } else {
        record.current = Version {
            oldest: record.current.oldest,
            ..next
        };
    }
    Ok(record)
}

fn next_version(current: &Version, definition: Definition) -> Result<Version, SchemaErrors> {
    let migrations = with_large_stack(|| migration::compile(&current.definition, &definition))?;
    let errors = migration::check_compatible(&current.definition, &definition, &migrations);
    if !errors.is_empty() {
        return Err(SchemaErrors { errors });
    }
    let mut epochs = current.epochs.clone();
    for (collection, migration) in &migrations {
        epochs.entry(collection.clone()).or_default().extend(
            migration
                .targets()
                .map(|target| (target.to_owned(), definition.version)),
        );
    }
    Ok(Version {
        oldest: definition.version,
        is_extended: definition.extended_part().is_some(),
        epochs,
        definition,
    })
}

fn not_open() -> SchemaError {
    SchemaError::new(
        "migration",
        "no migration is open; a confirmed one can only be undone by a migration to a higher version",
    )
}

fn conversion(old: &Version, new: &Version, is_confirmed: bool) -> Option<Conversion> {
    let migration = new.definition.migration.as_ref()?;
    let fields_only = |version: &Version| Definition {
        endpoints: BTreeMap::new(),
        ..version.definition.clone()
    };
    Some(Conversion {
        from: fields_only(old),
        to: fields_only(new),
        is_confirmed,
        since: None,
        until: migration.maintenance_window.then_some(0),
        kept: BTreeMap::new(),
    })
}

pub(super) fn confirm(mut record: Record, status: &Status) -> Result<Record, Failure> {
    let next = record.next.take().ok_or_else(not_open)?;
    if let Some(failed) = status
        .indexes
        .iter()
        .find(|index| index.state == ViewState::Failed)
    {
        let message = format!(
            "the {} of {} failed; fix the documents and apply again, or roll back",
            failed.name, failed.collection
        );
        return Err(SchemaError::new("migration", message).into());
    }
    if status.state == State::Building {
        return Err(Error::Unavailable("the migration cannot be confirmed while documents are being checked and indexed; retry when its state is Migrating".to_owned()).into());
    }
    // An earlier release opened migrations without this check.
    migration::check_drops(&record.current.definition, &next.definition)?;
    let errors: Vec<_> = status.invalid.iter().filter_map(super::Check::loss).collect();
    if !errors.is_empty() {
        return Err(SchemaErrors { errors }.into());
    }
    Ok(Record {
        conversion: conversion(&record.current, &next, true),
        current: next,
        ..record
    })
}

/// `kept` are the added fields whose values survive.
pub(super) fn roll_back(
    schema: &Schema,
    kept: BTreeMap<CollectionName, BTreeSet<String>>,
) -> Result<Record, Failure> {
    let mut record = schema.record.clone();
    let next = record.next.take().ok_or_else(not_open)?;
    record.conversion =
        conversion(&record.current, &next, false).map(|conversion| Conversion { kept, ..conversion });
    Ok(record)
}

pub(super) fn permit(schema: &Schema, status: &Status, until: Option<u64>) -> Result<Record, Failure> {
    let mut record = successor(schema, status);
    let idle = || {
        SchemaError::new(
            "migration",
            "no documents are being converted; that starts when a migration is confirmed or rolled back",
        )
    };
    record.conversion.as_mut().ok_or_else(idle)?.until = until;
    Ok(record)
}
