//! A compiled collection: its fields, indexes and references.

use pliantdb_core::CollectionName;
use pliantdb_core::key::MAX_KEY_LENGTH;

use crate::error::{At, SchemaError, Violation, choices, ensure};
use crate::limits::{MAX_INDEXES, MAX_ITEMS};
use crate::schema::definition::{self, Definition, FieldType, OnDelete};
use crate::schema::index::{Epochs, Index};
use crate::schema::shard_key::ShardBy;
use crate::schema::validation;
use crate::values::json::{Doc, Object};
use crate::values::path::{FieldPath, ID, Shape, Warnings};

#[derive(Debug)]
pub(crate) struct Collection {
    pub(crate) name: CollectionName,
    pub(crate) definition: definition::Collection,
    pub(crate) indexes: Vec<Index>,
    pub(crate) references: Vec<Reference>,
    pub(crate) is_referenced: bool,
    pub(crate) shard_by: Option<ShardBy>,
}

/// A field that holds the id of a document, or an array of such ids.
#[derive(Debug)]
pub(crate) struct Reference {
    pub(crate) path: FieldPath,
    pub(crate) target: CollectionName,
    pub(crate) on_delete: OnDelete,
}

impl Collection {
    pub(crate) fn compile(
        name: &CollectionName,
        definition: &definition::Collection,
        model: &Definition,
        epochs: &Epochs,
    ) -> Result<Self, SchemaError> {
        let at = format!("collections.{name}");
        ensure(
            !crate::is_reserved(name.as_str()),
            &at,
            "names that start with pliantdb. are reserved; choose another",
        )?;
        ensure(
            !definition.fields.contains_key(ID),
            format_args!("{at}.fields.id"),
            "id is the document's id, which is always a string and needs no declaration; remove it",
        )?;
        validation::check_fields(&definition.fields, &format!("{at}.fields"), true)?;
        ensure(
            definition.indexes.len() <= MAX_INDEXES,
            format_args!("{at}.indexes"),
            format_args!("a collection can have at most {MAX_INDEXES} indexes"),
        )?;

        let shape = Shape::declared(name.as_str(), definition);
        let shard_by = ShardBy::compile(name, definition, model)?;
        let mut indexes = Vec::<Index>::new();
        for (position, index) in definition.indexes.iter().enumerate() {
            let at = format!("{at}.indexes[{position}]");
            let index = Index::compile(index, shape, epochs, shard_by.as_ref()).at(&at)?;
            ensure(
                indexes.iter().all(|other| other.paths != index.paths),
                &at,
                "an earlier index has the same fields; remove one",
            )?;
            indexes.push(index);
        }

        let mut references = Vec::new();
        for (field_name, field) in &definition.fields {
            let Some(target) = &field.references else { continue };
            let at = format!("{at}.fields.{field_name}");
            ensure(
                model.collections.contains_key(target),
                format_args!("{at}.references"),
                format_args!(
                    "the collection {target} is not declared; {}",
                    choices(model.collections.keys())
                ),
            )?;
            let (path, on_delete) = (
                shape.parse(field_name, true).at(&at)?,
                field.on_delete.unwrap_or_default(),
            );
            ensure(
                matches!(path.kind(), Some(FieldType::String | FieldType::Integer)),
                format_args!("{at}.items"),
                "an array of ids needs items: {type: string}, or integer",
            )?;
            ensure(
                on_delete != OnDelete::SetNull || !field.required || path.is_multiple(),
                format_args!("{at}.onDelete"),
                "SetNull cannot clear a required field; use Restrict or Cascade, or remove required",
            )?;
            // A delete must find the referencing documents.
            let finds_all = |index: &Index| {
                index.paths.first() == Some(&path) && !index.paths.iter().skip(1).any(FieldPath::is_multiple)
            };
            if !indexes.iter().any(finds_all) {
                let implied = definition::Index {
                    fields: vec![field_name.clone()],
                    ..definition::Index::default()
                };
                indexes.push(Index::compile(&implied, shape, epochs, shard_by.as_ref()).at(&at)?);
            }
            references.push(Reference {
                path,
                target: target.clone(),
                on_delete,
            });
        }
        Ok(Self {
            name: name.clone(),
            definition: definition.clone(),
            indexes,
            references,
            is_referenced: model
                .collections
                .values()
                .flat_map(|other| other.fields.values())
                .any(|field| field.references.as_ref() == Some(name)),
            shard_by,
        })
    }

    pub(crate) fn shape<'a>(&'a self, warnings: &'a Warnings) -> Shape<'a> {
        Shape {
            warnings: (!self.definition.strict).then_some(warnings),
            is_strict: self.definition.strict,
            indexes: &self.indexes,
            ..Shape::declared(self.name.as_str(), &self.definition)
        }
    }

    /// The fields of a stored document that do not match their declarations.
    pub(crate) fn violations(&self, body: &str) -> Vec<Violation> {
        let Some(fields) = Object::parse(body) else {
            return vec![not_an_object()];
        };
        let mut violations = validation::validate(&self.definition.fields, self.definition.strict, &fields);
        violations.extend(
            validation::missing_default(&self.definition.fields, None, &fields).map(|path| {
                Violation::new(
                    path,
                    "lacks its default; write the document again, or migrate with a step add",
                )
            }),
        );
        violations
    }

    /// Checks a document that is about to be written, after adding its defaults.
    pub(crate) fn admit(&self, doc: &Doc<'_>) -> Vec<Violation> {
        let mut violations =
            validation::validate(&self.definition.fields, self.definition.strict, &doc.fields);
        if violations.is_empty() {
            violations.extend(
                self.shard_by
                    .as_ref()
                    .and_then(|shard_by| shard_by.violation(doc)),
            );
        }
        for index in &self.indexes {
            let keys = index.keys(doc);
            let message = if keys.len() > MAX_ITEMS {
                format!(
                    "has {} distinct members, but the {index} takes at most {MAX_ITEMS}",
                    keys.len()
                )
            } else if keys.iter().any(|key| key.len() > MAX_KEY_LENGTH) {
                format!("is too long for the {index}, whose keys have at most {MAX_KEY_LENGTH} bytes")
            } else {
                continue;
            };
            let longest = index
                .paths
                .iter()
                .max_by_key(|path| path.keys(doc).iter().map(Vec::len).sum::<usize>());
            let field = longest
                .and_then(|path| match path.derived {
                    Some(_) => path.inputs().pop_first(),
                    None => Some(path.to_string()),
                })
                .unwrap_or_default();
            if violations.iter().all(|violation| violation.field != field) {
                violations.push(Violation::new(field, message));
            }
        }
        violations
    }
}

pub(crate) fn not_an_object() -> Violation {
    Violation::new("document", "must be a JSON object")
}
