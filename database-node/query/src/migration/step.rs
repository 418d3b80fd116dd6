//! Compiles one step of a migration, and checks it against the fields of both versions.

use super::{Converter, Step};
use crate::endpoint::refuse_keys;
use crate::error::{At, SchemaError, ensure};
use crate::expression::{Expression, Variables};
use crate::schema::definition::{Collection, Field, FieldType, Fields, MigrationStep};
use crate::schema::validation::validate;
use crate::values::json::Object;
use crate::values::path::{ID, Shape};

/// The two versions of the collection that a step migrates.
#[derive(Clone, Copy)]
pub(super) struct Versions<'a> {
    pub(super) collection: &'a str,
    pub(super) old: &'a Collection,
    pub(super) new: &'a Collection,
    pub(super) is_checked: bool,
}

impl Versions<'_> {
    /// `at` is the step's path in the schema, for errors.
    pub(super) fn step(self, definition: &MigrationStep, at: &str) -> Result<Step, SchemaError> {
        let (kind, field) = kind_and_field(definition, at)?;
        refuse_unused_keys(definition, kind, at)?;
        let compiler = StepCompiler {
            versions: self,
            definition,
            field,
            at,
        };
        compiler.refuse_relation(kind)?;
        let (up, down) = (compiler.up()?, compiler.down()?);
        match kind {
            Kind::Rename => compiler.rename(),
            Kind::Drop => compiler.drop_field(down),
            Kind::Add => compiler.add_field(),
            Kind::Compute => compiler.compute(up),
            Kind::ChangeType => compiler.change_type(up, down),
        }
    }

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
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Rename,
    Drop,
    Add,
    Compute,
    ChangeType,
}

impl Kind {
    /// Its key in a schema.
    fn key(self) -> &'static str {
        match self {
            Self::Rename => "rename",
            Self::Drop => "drop",
            Self::Add => "add",
            Self::Compute => "compute",
            Self::ChangeType => "changeType",
        }
    }
}

fn kind_and_field<'a>(step: &'a MigrationStep, at: &str) -> Result<(Kind, &'a str), SchemaError> {
    let kinds = [
        (Kind::Rename, &step.rename),
        (Kind::Drop, &step.drop),
        (Kind::Add, &step.add),
        (Kind::Compute, &step.compute),
        (Kind::ChangeType, &step.change_type),
    ];
    let mut kinds = kinds
        .into_iter()
        .filter_map(|(kind, field)| Some((kind, field.as_deref()?)));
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
    Ok((kind, field))
}

fn refuse_unused_keys(step: &MigrationStep, kind: Kind, at: &str) -> Result<(), SchemaError> {
    use Kind::{Add, ChangeType, Compute, Drop, Rename};
    let unused = [
        ("to", step.to.is_some() && kind != Rename),
        ("default", step.default.is_some() && !matches!(kind, Add | Drop)),
        ("up", step.up.is_some() && !matches!(kind, Compute | ChangeType)),
        ("down", step.down.is_some() && !matches!(kind, Drop | ChangeType)),
        ("lossy", step.lossy && matches!(kind, Rename | Add)),
    ];
    refuse_keys(at, kind.key(), unused)
}

struct StepCompiler<'a> {
    versions: Versions<'a>,
    definition: &'a MigrationStep,
    /// The field that the step names.
    field: &'a str,
    at: &'a str,
}

impl StepCompiler<'_> {
    /// The field's name in the new version.
    fn target(&self) -> &str {
        self.definition.to.as_deref().unwrap_or(self.field)
    }

    fn old_field(&self) -> Option<&Field> {
        self.versions.old.fields.get(self.field)
    }

    fn new_field(&self) -> Result<&Field, SchemaError> {
        let (target, collection) = (self.target(), self.versions.collection);
        let missing = || {
            format!("the new version declares no field {target:?}; add it to collections.{collection}.fields")
        };
        self.versions
            .new
            .fields
            .get(target)
            .ok_or_else(missing)
            .at(self.at)
    }

    fn refuse_relation(&self, kind: Kind) -> Result<(), SchemaError> {
        let Self {
            versions, field, at, ..
        } = *self;
        let is_relation = versions.old.relations.contains_key(field);
        ensure(
            !(versions.is_checked && matches!(kind, Kind::Rename | Kind::Drop) && is_relation),
            at,
            format_args!(
                "{field} is a relation, which documents do not store; remove the step, and edit relations"
            ),
        )
    }

    fn up(&self) -> Result<Option<Expression>, SchemaError> {
        let (source, target) = (
            self.definition.up.as_deref(),
            self.versions.new.fields.get(self.target()),
        );
        let up = source.map(|source| self.versions.expression(source, self.versions.old, target));
        up.transpose().at(format_args!("{}.up", self.at))
    }

    fn down(&self) -> Result<Option<Expression>, SchemaError> {
        let (source, target) = (self.definition.down.as_deref(), self.old_field());
        let down = source.map(|source| self.versions.expression(source, self.versions.new, target));
        down.transpose().at(format_args!("{}.down", self.at))
    }

    /// The step's default as JSON, or else the field's own. It must be valid for the field.
    fn default_value(&self, declared: Option<&Field>) -> Result<Option<String>, SchemaError> {
        let of_field = declared.and_then(|field| field.default.as_ref());
        let json = self
            .definition
            .default
            .as_ref()
            .or(of_field)
            .map(ToString::to_string);
        if let Some((declared, value)) = declared.zip(json.as_deref()) {
            validate_default(declared, value, self.at)?;
        }
        Ok(json)
    }

    fn rename(&self) -> Result<Step, SchemaError> {
        ensure(
            self.target() != self.field,
            self.at,
            "set to to the field's new name",
        )?;
        let new = self.new_field()?;
        ensure(
            self.old_field().is_none_or(|old| is_same_type(old, new)),
            self.at,
            "a rename keeps the type; to change it too, compute the new field and drop the old one",
        )?;
        Ok(Step::Rename {
            from: self.field.to_owned(),
            to: self.target().to_owned(),
        })
    }

    fn drop_field(&self, down: Option<Expression>) -> Result<Step, SchemaError> {
        let (field, old) = (self.field, self.old_field());
        let default = self.default_value(old)?;
        ensure(
            default.is_some() || down.is_some() || old.is_none_or(|old| !old.required),
            self.at,
            format_args!(
                "the old version requires {field}, so old clients need a value in new documents; set default or down"
            ),
        )?;
        Ok(Step::Drop {
            field: field.to_owned(),
            down,
            default,
            lossy: self.definition.lossy,
        })
    }

    fn add_field(&self) -> Result<Step, SchemaError> {
        let (field, new) = (self.field, self.new_field()?);
        let default = self.default_value(Some(new))?;
        ensure(
            default.is_some() || !new.required,
            self.at,
            format_args!("{field} is required; set default"),
        )?;
        Ok(Step::Add {
            field: field.to_owned(),
            default,
        })
    }

    fn compute(&self, up: Option<Expression>) -> Result<Step, SchemaError> {
        self.new_field()?;
        let missing = "set up to an expression over the old document, such as doc.first + ' ' + doc.last";
        Ok(Step::Compute {
            field: self.field.to_owned(),
            up: up.ok_or_else(|| SchemaError::new(self.at, missing))?,
            lossy: self.definition.lossy,
        })
    }

    fn change_type(&self, up: Option<Expression>, down: Option<Expression>) -> Result<Step, SchemaError> {
        let field = self.field;
        let missing = || format!("the old version declares no field {field:?}, so its type is unknown");
        let old = self.old_field().ok_or_else(missing).at(self.at)?;
        let new = self.new_field()?;
        ensure(
            !self.versions.is_checked || up.is_some() || !changes_members(old, new),
            self.at,
            format_args!(
                "members of {field} are removed or change their type, but without up their values stay as they are, and rules and conditions would misread them; write {{changeType: {field}, up: EXPRESSION, down: EXPRESSION}}"
            ),
        )?;
        Ok(Step::ChangeType {
            field: field.to_owned(),
            up: up.map_or(Converter::Builtin(new.kind), Converter::Expression),
            down: down.map_or(Converter::Builtin(old.kind), Converter::Expression),
            lossy: self.definition.lossy,
        })
    }
}

fn validate_default(declared: &Field, json: &str, at: &str) -> Result<(), SchemaError> {
    let fields = Fields::from([("default".to_owned(), declared.clone())]);
    let mut object = Object::default();
    object.set("default", json);
    match validate(&fields, false, &object).pop() {
        Some(violation) => Err(SchemaError::new(
            format!("{at}.{}", violation.field),
            violation.message,
        )),
        None => Ok(()),
    }
}

/// Whether the values of `old`, nested ones included, keep their meaning in `new`.
pub(super) fn is_same_type(old: &Field, new: &Field) -> bool {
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
pub(super) fn changes_members(old: &Field, new: &Field) -> bool {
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
