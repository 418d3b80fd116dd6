//! The changes that are harmless in themselves, but would misread or delete the values that documents already have.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use pliantdb_core::{CollectionName, Document, Order};

use super::listing::{self, Budget};
use super::{Failure, Host, access};
use crate::error::SchemaError;
use crate::schema::Schema;
use crate::schema::definition::{Field, FieldType, Fields};
use crate::schema::model::Model;
use crate::schema::validation::{has_type, missing_default};
use crate::values::json::{Doc, Value};
use crate::values::path::FieldPath;

/// Those of one collection in one apply.
#[derive(Default)]
pub(super) struct Hazards<'a> {
    collection: &'a str,
    /// The version that a migration would have.
    next_version: u32,
    /// Whether this apply could open a migration of the collection, but does not.
    can_migrate: bool,
    /// The declarations before the apply, under their new names.
    known: Fields,
    fields: Option<&'a Fields>,
    edits: Vec<(FieldPath, Edit)>,
}

/// A change of a declaration that keeps the version, and so converts nothing.
enum Edit {
    /// The field is removed, and this one is added next to it. A condition on the new one would see no stored value.
    Replaced(String),
    /// The field is removed, and a rule read it. Whichever field the rule reads now lacks the stored values.
    Removed,
    /// A condition reads the field, and would compare values of the old type with this one.
    Retyped(FieldType),
}

fn members(field: &Field) -> &Field {
    field.items.as_deref().unwrap_or(field)
}

/// `parent` is the path of the object that has these fields.
fn edits(old: &Fields, new: &Fields, parent: &[String]) -> Vec<(Vec<String>, Edit)> {
    let (added, mut found) = (new.keys().find(|name| !old.contains_key(*name)), Vec::new());
    for (name, before) in old {
        let path = [parent, std::slice::from_ref(name)].concat();
        match new.get(name) {
            None => found.push((path, added.cloned().map_or(Edit::Removed, Edit::Replaced))),
            Some(after) if after.kind != before.kind => found.push((path, Edit::Retyped(after.kind))),
            Some(after) => found.extend(edits(&members(before).fields, &members(after).fields, &path)),
        }
    }
    found
}

fn mentions(rule: &str, name: &str) -> bool {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    rule.match_indices(name).any(|(start, _)| {
        let (before, after) = (rule.get(..start), rule.get(start + name.len()..));
        !before.unwrap_or_default().ends_with(is_word) && !after.unwrap_or_default().starts_with(is_word)
    })
}

/// Whether a row rule may read the field, also through a relation. It compares names, so that it covers the
/// variables of loops. A false match only asks for a migration.
fn is_read_by_rule(model: &Model, collection: &CollectionName, path: &FieldPath) -> bool {
    let collections = &model.definition.collections;
    let (top, is_tested) = (path.top(), model.tests_field(collection, path.top()));
    let of_collections = collections
        .iter()
        .filter_map(|(name, declared)| Some((declared.rule.as_deref()?, name == collection)));
    let of_endpoints = model
        .definition
        .endpoints
        .values()
        .flat_map(|endpoint| access::rules(endpoint).into_values())
        .filter_map(|(_, rule)| Some((rule?, is_tested)));
    of_collections.chain(of_endpoints).any(|(rule, applies)| {
        let names_field = path.segments.iter().all(|name| mentions(rule, name));
        (applies && names_field)
            || collections.iter().any(|(owner, declared)| {
                declared.relations.iter().any(|(name, relation)| {
                    let is_target = relation.collection == *collection;
                    let is_key = (owner == collection && relation.field.as_deref() == Some(top))
                        || (is_target && relation.foreign_field.as_deref() == Some(top));
                    mentions(rule, name) && (is_key || (is_target && names_field))
                })
            })
    })
}

impl<'a> Hazards<'a> {
    pub(super) fn of(old: Option<&Schema>, new: &'a Schema, collection: &'a CollectionName) -> Self {
        let (before, after) = (old.map(Schema::newest), new.newest());
        let declared = before.and_then(|model| model.definition.collections.get(collection));
        let mut hazards = Self {
            collection: collection.as_str(),
            next_version: after.version().saturating_add(1),
            can_migrate: declared.is_some() && new.record.next.is_none(),
            known: declared
                .map(|declared| declared.fields.clone())
                .unwrap_or_default(),
            fields: after
                .definition
                .collections
                .get(collection)
                .map(|declared| &declared.fields),
            edits: Vec::new(),
        };
        let Some(fields) = hazards.fields else {
            return hazards;
        };
        if let Some(before) = before.filter(|before| before.version() == after.version()) {
            for (segments, edit) in edits(&hazards.known, fields, &[]) {
                // A path that ends in an array stands for the whole array.
                let path = FieldPath::resolve(&hazards.known, segments.clone(), false)
                    .or_else(|_| FieldPath::resolve(&hazards.known, segments, true));
                let matters = |path: &FieldPath| match edit {
                    Edit::Replaced(_) => true,
                    Edit::Removed => is_read_by_rule(before, collection, path),
                    Edit::Retyped(_) => after.tests_field(collection, path.top()),
                };
                hazards
                    .edits
                    .extend(path.ok().filter(matters).map(|path| (path, edit)));
            }
        } else if let Some(migration) = new.open_migration(collection) {
            let known = |name: &String| {
                Some((
                    name.clone(),
                    hazards
                        .known
                        .get(migration.old_name(name).unwrap_or(name))?
                        .clone(),
                ))
            };
            hazards.known = fields.keys().filter_map(known).collect();
        }
        hazards
    }

    /// `doc` is in the newest version.
    pub(super) fn check(&self, doc: &Doc<'_>) -> Result<(), SchemaError> {
        for (path, edit) in &self.edits {
            let mut is_misread = false;
            path.visit(doc, &mut |json| {
                is_misread |= json != "null"
                    && !matches!(edit, Edit::Retyped(kind) if has_type(*kind, &Value::of(json)));
            });
            if is_misread {
                return Err(self.refusal(path, edit, &format!("the document {:?} has", doc.id)));
            }
        }
        self.check_defaults(doc, &format_args!("the document {:?} lacks", doc.id))
    }

    /// For a collection with more documents than were checked.
    pub(super) fn refuse_unchecked(&self) -> Result<(), SchemaError> {
        if let Some((path, edit)) = self.edits.first() {
            return Err(self.refusal(path, edit, "documents that were not checked may have"));
        }
        if self.can_migrate {
            return self.check_defaults(&Doc::default(), &"documents that were not checked may lack");
        }
        Ok(())
    }

    fn check_defaults(&self, doc: &Doc<'_>, subject: &dyn fmt::Display) -> Result<(), SchemaError> {
        let Some(path) = self
            .fields
            .and_then(|fields| missing_default(fields, Some(&self.known), &doc.fields))
        else {
            return Ok(());
        };
        let collection = self.collection;
        let step = format!("{{add: {path}}} in migration.steps.{collection}");
        let fix = match () {
            () if path.contains('.') => "write the value to the documents first, or convert the enclosing field with changeType in a migration".to_owned(),
            () if self.can_migrate => format!("declare the default in a higher version than the database has, with {step}"),
            () => format!("apply this version without the default, then declare it in a higher version with {step}"),
        };
        Err(SchemaError::new(
            format!(
                "collections.{collection}.fields.{}.default",
                path.replace('.', ".fields.")
            ),
            format!("{subject} the field, and stored documents get a default only from a migration; {fix}"),
        ))
    }

    fn refusal(&self, path: &FieldPath, edit: &Edit, subject: &str) -> SchemaError {
        let (collection, top) = (self.collection, path.top());
        let migrate = |step: String| {
            format!(
                "raise version to {}, and add {step} to migration.steps.{collection}",
                self.next_version
            )
        };
        let change_type = || {
            migrate(if path.segments.len() == 1 {
                format!("{{changeType: {top}}}")
            } else {
                format!("{{changeType: {top}, up: EXPRESSION, down: EXPRESSION}}")
            })
        };
        let message = match edit {
            Edit::Replaced(added) => format!(
                "it is replaced by {added}, but {subject} a value under the old name, which rules and conditions would no longer see; {}. If the fields are unrelated, remove one and add the other in separate applies",
                if path.segments.len() == 1 {
                    migrate(format!("{{rename: {top}, to: {added}}}"))
                } else {
                    change_type()
                }
            ),
            Edit::Removed => format!(
                "it is removed, but a rule reads it and {subject} a value, which rules would no longer see; {}",
                if path.segments.len() == 1 {
                    migrate(format!("{{rename: {top}, to: NEW}} or {{drop: {top}}}"))
                } else {
                    change_type()
                }
            ),
            Edit::Retyped(kind) => format!(
                "its type changes to {kind}, but {subject} a value of another type, which rules and conditions would misread; {}",
                change_type()
            ),
        };
        SchemaError::new(
            format!(
                "collections.{collection}.fields.{}",
                path.segments.join(".fields.")
            ),
            message,
        )
    }
}

/// The fields that the open migration is the first to declare, but that clients of the old version write too. A rollback keeps
/// their values. It deletes those of other added fields, which the old version's endpoints would otherwise expose.
pub(super) fn fields_in_use(
    host: &dyn Host,
    schema: &Schema,
) -> Result<BTreeMap<CollectionName, BTreeSet<String>>, Failure> {
    let mut in_use = BTreeMap::<_, BTreeSet<_>>::new();
    for (name, collection) in &schema.current().definition.collections {
        let migration = schema.open_migration(name).filter(|_| !collection.strict);
        let added: Vec<_> = migration
            .into_iter()
            .flat_map(|migration| migration.added())
            .collect();
        let mut page = |documents: &[Document]| {
            for doc in documents.iter().map(Doc::of) {
                for field in added.iter().filter(|field| doc.fields.get(field).is_some()) {
                    in_use
                        .entry(name.clone())
                        .or_default()
                        .insert((*field).to_owned());
                }
            }
            Ok(())
        };
        // Generated ids ascend with time, so both ends of a large collection are the best sample.
        for order in [Order::Descending, Order::Ascending] {
            if added.is_empty() || listing::visit(host, None, (name, order), Budget::Documents, &mut page)? {
                break;
            }
        }
    }
    Ok(in_use)
}
