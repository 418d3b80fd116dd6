//! Compiles the steps of a migration, and refuses a change of version that would lose data without saying so.

use std::collections::BTreeMap;

use pliantdb_core::CollectionName;

use super::{Converter, Migration, Step};
use crate::endpoint::refuse_keys;
use crate::error::{At, SchemaError, ensure};
use crate::expression::{Expression, Variables};
use crate::schema::definition::{Collection, Definition, Field, FieldType, Fields, MigrationStep};
use crate::schema::validation::validate;
use crate::values::json::Object;
use crate::values::path::{ID, Shape};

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

/// Whether the values of `old`, nested ones included, keep their meaning in `new`.
fn is_same_type(old: &Field, new: &Field) -> bool {
    let keeps =
        |(name, old): (&String, &Field)| new.fields.get(name).is_some_and(|new| is_same_type(old, new));
    old.kind == new.kind
        && old.fields.iter().all(keeps)
        && old
            .items
            .as_ref()
            .zip(new.items.as_ref())
            .is_none_or(|(old, new)| is_same_type(old, new))
}

/// Whether an object or an array loses a declared member, or changes its type. The built-in conversion keeps members as they are.
fn changes_members(old: &Field, new: &Field) -> bool {
    let differs = |old: &Field, new: &Field| {
        let widens = old.kind == FieldType::Integer && new.kind == FieldType::Number;
        (old.kind != new.kind && !widens) || changes_members(old, new)
    };
    let is_changed =
        |(name, old): (&String, &Field)| new.fields.get(name).is_none_or(|new| differs(old, new));
    let items = old.items.as_deref().zip(new.items.as_deref());
    old.kind == new.kind
        && (old.fields.iter().any(is_changed) || items.is_some_and(|(old, new)| differs(old, new)))
}

#[derive(Clone, Copy)]
struct Versions<'a> {
    collection: &'a str,
    old: &'a Collection,
    new: &'a Collection,
    is_checked: bool,
}

impl Versions<'_> {
    /// Compiles an expression over a document of `version`, whose result is stored in `target`.
    fn expression(
        self,
        source: &str,
        version: &Collection,
        target: Option<&Field>,
    ) -> Result<Expression, String> {
        let doc = Some(Shape {
            is_strict: self.is_checked && version.strict,
            ..Shape::declared(self.collection, version)
        });
        let variables = Variables { doc, params: None };
        if self.is_checked {
            Expression::parse(source, variables)?.check_assignable(target)?;
        }
        Expression::migrating(source, variables, target)
    }

    fn step(self, step: &MigrationStep, at: &str) -> Result<Step, SchemaError> {
        let kinds = [
            ("rename", &step.rename),
            ("drop", &step.drop),
            ("add", &step.add),
            ("compute", &step.compute),
            ("changeType", &step.change_type),
        ];
        let mut kinds = kinds
            .into_iter()
            .filter_map(|(kind, field)| Some((kind, field.clone()?)));
        let (Some((kind, field)), None) = (kinds.next(), kinds.next()) else {
            return Err(SchemaError::new(
                at,
                "set exactly one of rename, drop, add, compute and changeType to a field",
            ));
        };
        ensure(
            field != ID && !field.contains('.') && !field.starts_with('$'),
            at,
            "a step takes a top-level field other than id; to restructure an object, use changeType with up and down",
        )?;
        refuse_keys(
            at,
            kind,
            [
                ("to", step.to.is_some() && kind != "rename"),
                (
                    "default",
                    step.default.is_some() && !matches!(kind, "add" | "drop"),
                ),
                (
                    "up",
                    step.up.is_some() && !matches!(kind, "compute" | "changeType"),
                ),
                (
                    "down",
                    step.down.is_some() && !matches!(kind, "drop" | "changeType"),
                ),
                ("lossy", step.lossy && matches!(kind, "rename" | "add")),
            ],
        )?;
        ensure(
            !(self.is_checked
                && matches!(kind, "rename" | "drop")
                && self.old.relations.contains_key(&field)),
            at,
            format_args!(
                "{field} is a relation, which documents do not store; remove the step, and edit relations"
            ),
        )?;
        let target = step.to.as_ref().unwrap_or(&field);
        let (old, lossy) = (self.old.fields.get(&field), step.lossy);
        let new = || {
            self.new
                .fields
                .get(target)
                .ok_or_else(|| {
                    format!(
                        "the new version declares no field {target:?}; add it to collections.{}.fields",
                        self.collection
                    )
                })
                .at(at)
        };
        let up = step
            .up
            .as_deref()
            .map(|up| self.expression(up, self.old, self.new.fields.get(target)))
            .transpose()
            .at(format_args!("{at}.up"))?;
        let down = step
            .down
            .as_deref()
            .map(|down| self.expression(down, self.new, old))
            .transpose()
            .at(format_args!("{at}.down"))?;
        let default = |declared: Option<&Field>| {
            let json = step
                .default
                .as_ref()
                .or(declared.and_then(|field| field.default.as_ref()))
                .map(ToString::to_string);
            let Some((declared, value)) = declared.zip(json.as_deref()) else {
                return Ok(json);
            };
            let mut object = Object::default();
            object.set("default", value);
            let violation = validate(
                &Fields::from([("default".to_owned(), declared.clone())]),
                false,
                &object,
            )
            .pop();
            violation.map_or(Ok(json.clone()), |violation| {
                Err(SchemaError::new(
                    format!("{at}.{}", violation.field),
                    violation.message,
                ))
            })
        };
        Ok(match kind {
            "rename" => {
                ensure(*target != field, at, "set to to the field's new name")?;
                let new = new()?;
                ensure(
                    old.is_none_or(|old| is_same_type(old, new)),
                    at,
                    "a rename keeps the type; to change it too, compute the new field and drop the old one",
                )?;
                Step::Rename {
                    to: target.clone(),
                    from: field,
                }
            }
            "drop" => {
                let default = default(old)?;
                let is_usable = default.is_some() || down.is_some() || old.is_none_or(|old| !old.required);
                ensure(
                    is_usable,
                    at,
                    format_args!(
                        "the old version requires {field}, so old clients need a value in new documents; set default or down"
                    ),
                )?;
                Step::Drop {
                    field,
                    down,
                    default,
                    lossy,
                }
            }
            "add" => {
                let default = default(Some(new()?))?;
                ensure(
                    default.is_some() || !new()?.required,
                    at,
                    format_args!("{field} is required; set default"),
                )?;
                Step::Add { field, default }
            }
            "compute" => {
                new()?;
                Step::Compute { up: up.ok_or_else(|| SchemaError::new(at, "set up to an expression over the old document, such as doc.first + ' ' + doc.last"))?, field, lossy }
            }
            _ => {
                let old = old.ok_or_else(|| {
                    SchemaError::new(
                        at,
                        format!("the old version declares no field {field:?}, so its type is unknown"),
                    )
                })?;
                ensure(
                    !self.is_checked || up.is_some() || !changes_members(old, new()?),
                    at,
                    format_args!(
                        "members of {field} are removed or change their type, but without up their values stay as they are, and rules and conditions would misread them; write {{changeType: {field}, up: EXPRESSION, down: EXPRESSION}}"
                    ),
                )?;
                let (up, down) = (
                    up.map_or(Converter::Builtin(new()?.kind), Converter::Expression),
                    down.map_or(Converter::Builtin(old.kind), Converter::Expression),
                );
                Step::ChangeType {
                    field,
                    up,
                    down,
                    lossy,
                }
            }
        })
    }
}
