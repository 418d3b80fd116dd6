//! Paths to the fields of a document.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::error::choices;
use crate::execution::call::Arguments;
use crate::planning::lookup::{Chain, Scope};
use crate::schema::definition::{self, Field, FieldType, Fields, Relation};
use crate::schema::index::Index;
use crate::values::derived::Derived;
use crate::values::json::{self, Doc, Object, Value};
use crate::values::key::{self, Key};

/// The name under which the document's id appears among its fields.
pub(crate) const ID: &str = "id";

#[derive(Debug, Clone)]
pub(crate) struct FieldPath {
    pub(crate) segments: Vec<String>,
    /// If the path stands for the members of an array: the number of segments that lead to the array.
    pub(crate) array_at: Option<usize>,
    /// The declaration of the values, if they have one.
    pub(crate) field: Option<Field>,
    pub(crate) is_id: bool,
    /// How a value that is not stored is obtained. The only segment is then its expression.
    pub(crate) derived: Option<Arc<Derived>>,
}

impl PartialEq for FieldPath {
    fn eq(&self, other: &Self) -> bool {
        self.segments == other.segments
            && self.array_at == other.array_at
            && self.derived.is_some() == other.derived.is_some()
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.segments.join("."))
    }
}

impl FieldPath {
    pub(crate) fn id() -> Self {
        Self {
            segments: vec![ID.to_owned()],
            array_at: None,
            field: Some(Field::of(FieldType::String).into_required()),
            is_id: true,
            derived: None,
        }
    }

    /// With `members`, the path enters the first declared array. Otherwise it must not pass through one.
    pub(crate) fn resolve(fields: &Fields, segments: Vec<String>, members: bool) -> Result<Self, String> {
        let (mut fields, mut found, mut array_at) = (Some(fields), None::<&Field>, None);
        let name = segments.join(".");
        for (position, segment) in segments.iter().enumerate() {
            if segment.is_empty() {
                return Err(format!(
                    "{name:?} is not a field path; write one such as address.city"
                ));
            }
            match found.map(|field| field.kind) {
                None | Some(FieldType::Object) => {}
                Some(FieldType::Array) => {
                    return Err(format!(
                        "{name} passes through an array; in a condition, use exists(), as in doc.lines.exists(line, line.sku == params.sku)"
                    ));
                }
                Some(kind) => {
                    return Err(format!(
                        "{name} does not exist, because a field of type {kind} has no fields"
                    ));
                }
            }
            found = fields.and_then(|fields| fields.get(segment));
            if let Some(array) =
                found.filter(|field| members && array_at.is_none() && field.kind == FieldType::Array)
            {
                (array_at, found) = (Some(position + 1), array.items.as_deref());
            }
            fields = found.map(|field| &field.fields);
        }
        Ok(Self {
            field: found.cloned(),
            segments,
            array_at,
            is_id: false,
            derived: None,
        })
    }

    pub(crate) fn top(&self) -> &str {
        self.segments.first().map_or("", String::as_str)
    }

    pub(crate) fn kind(&self) -> Option<FieldType> {
        self.field.as_ref().map(|field| field.kind)
    }

    pub(crate) fn is_timestamp(&self) -> bool {
        self.kind() == Some(FieldType::Timestamp)
    }

    pub(crate) fn is_multiple(&self) -> bool {
        self.array_at.is_some()
    }

    pub(crate) fn is_composite(&self) -> bool {
        matches!(self.kind(), Some(FieldType::Array | FieldType::Object))
    }

    /// Passes the value as JSON to `visit`, or that of each array member. A missing value is null.
    pub(crate) fn visit(&self, doc: &Doc<'_>, visit: &mut dyn FnMut(&str)) {
        if self.is_id {
            return visit(&json::quote(doc.id));
        }
        let missing = match self.derived.as_deref() {
            None => "null",
            Some(Derived::Lookup(lookup)) => lookup.reduction.empty(),
            Some(Derived::Expression(_)) => return self.bind(&Arguments::default()).visit(doc, visit),
        };
        self.descend(doc.fields.get(self.top()).unwrap_or(missing), 1, false, visit);
    }

    pub(super) fn descend(&self, json: &str, depth: usize, is_member: bool, visit: &mut dyn FnMut(&str)) {
        if self.array_at == Some(depth) && !is_member {
            for member in json::members(json) {
                self.descend(member, depth, true, visit);
            }
            return;
        }
        match self.segments.get(depth) {
            None => visit(json),
            Some(name) => {
                let object = Object::parse(json).unwrap_or_default();
                self.descend(object.get(name).unwrap_or("null"), depth + 1, false, visit);
            }
        }
    }

    /// The value of a path that does not enter an array, as JSON.
    pub(crate) fn json(&self, doc: &Doc<'_>) -> String {
        let mut found = String::new();
        self.visit(doc, &mut |json| json.clone_into(&mut found));
        found
    }

    /// The key of a path that does not enter an array.
    pub(crate) fn key(&self, doc: &Doc<'_>) -> Key {
        let mut key = Vec::with_capacity(24);
        self.append_key(doc, &mut key);
        key
    }

    pub(crate) fn append_key(&self, doc: &Doc<'_>, to: &mut Key) {
        self.visit(doc, &mut |json| {
            key::encode(&Value::of(json), self.is_timestamp(), to);
        });
    }

    /// The distinct keys, in order.
    pub(crate) fn keys(&self, doc: &Doc<'_>) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        self.visit(doc, &mut |json| {
            keys.insert(key::of(&Value::of(json), self.is_timestamp()));
        });
        keys
    }
}

/// Collects notes on a definition that do not prevent an apply.
#[derive(Debug, Default)]
pub(crate) struct Warnings(RefCell<BTreeSet<String>>);

impl Warnings {
    pub(crate) fn add(&self, warning: String) {
        self.0.borrow_mut().insert(warning);
    }

    pub(crate) fn into_vec(self) -> Vec<String> {
        self.0.into_inner().into_iter().collect()
    }
}

/// The fields that the paths of a query can name.
#[derive(Clone, Copy)]
pub(crate) struct Shape<'a> {
    pub(crate) collection: &'a str,
    pub(crate) fields: &'a Fields,
    pub(crate) relations: &'a BTreeMap<String, Relation>,
    /// `None` refuses undeclared top-level fields.
    pub(crate) warnings: Option<&'a Warnings>,
    /// Also refuses the undeclared fields of an object that declares any.
    pub(crate) is_strict: bool,
    /// `None` refuses relations.
    pub(crate) scope: Option<Scope<'a>>,
    pub(crate) indexes: &'a [Index],
}

impl<'a> Shape<'a> {
    /// Admits the paths that start with a declared field.
    pub(crate) fn declared(collection: &'a str, definition: &'a definition::Collection) -> Self {
        Self {
            collection,
            fields: &definition.fields,
            relations: &definition.relations,
            warnings: None,
            is_strict: false,
            scope: None,
            indexes: &[],
        }
    }

    /// Stands for any collection, so its fields can have any type.
    pub(crate) fn untyped(warnings: &'a Warnings) -> Self {
        static FIELDS: Fields = Fields::new();
        static RELATIONS: BTreeMap<String, Relation> = BTreeMap::new();
        Self {
            collection: "",
            fields: &FIELDS,
            relations: &RELATIONS,
            warnings: Some(warnings),
            is_strict: false,
            scope: None,
            indexes: &[],
        }
    }

    pub(crate) fn is_untyped(self) -> bool {
        self.collection.is_empty()
    }

    /// A relation is not stored in the document, so it would read as null.
    pub(crate) fn refuse_relation(self, name: &str) -> Result<(), String> {
        let Some(relation) = self.relations.get(name) else {
            return Ok(());
        };
        let fix = match (&self.scope, &relation.field) {
            (Some(_), _) => format!("write {name}.FIELD, or doc.{name}.FIELD in an expression"),
            (None, Some(field)) => format!("only stored fields can stand here, so use the field {field}"),
            (None, None) => "only stored fields can stand here, so use one of those".to_owned(),
        };
        Err(format!("{name} is a relation of {}; {fix}", self.collection))
    }

    /// Refuses an undeclared path that starts with a declared name, such as `doc.title` in a sort, or `tags[0]`.
    fn refuse_lookalike(self, path: &FieldPath) -> Result<(), String> {
        self.refuse_relation(path.top())?;
        let text = path.to_string();
        let mut names = text.split(['.', '[', ']', '\'', '"']);
        let name = names
            .find(|name| !matches!(*name, "" | "doc"))
            .unwrap_or_default();
        self.refuse_relation(name)?;
        if name == ID || self.fields.contains_key(name) {
            return Err(format!(
                "{text:?} is not a field of {}; write {name}",
                self.collection
            ));
        }
        Ok(())
    }

    fn check_nested(self, path: &FieldPath) -> Result<(), String> {
        let mut fields = self.fields;
        for name in &path.segments {
            if let Some(field) = fields.get(name) {
                fields = &field.items.as_deref().unwrap_or(field).fields;
                continue;
            }
            let undeclared = format!("the collection {} declares no field \"{path}\"", self.collection);
            match self.warnings {
                _ if fields.is_empty() => {}
                _ if self.is_strict => return Err(format!("{undeclared}; {}", choices(fields.keys()))),
                Some(warnings) => warnings.add(format!("{undeclared}, so its type is not checked")),
                None => {}
            }
            break;
        }
        Ok(())
    }

    /// Resolves a dotted path.
    pub(crate) fn parse(self, path: &str, members: bool) -> Result<FieldPath, String> {
        self.resolve(path.split('.').map(str::to_owned).collect(), members)
    }

    pub(crate) fn resolve(self, segments: Vec<String>, members: bool) -> Result<FieldPath, String> {
        if segments == [ID] {
            return Ok(FieldPath::id());
        }
        if let Some(chain) = Chain::of(self, &segments)? {
            return chain.field(&segments, members);
        }
        let path = FieldPath::resolve(self.fields, segments, members)?;
        let (name, collection) = (path.top(), self.collection);
        if self.fields.contains_key(name) {
            return self.check_nested(&path).map(|()| path);
        }
        self.refuse_lookalike(&path)?;
        let undeclared = format!("the collection {collection} declares no field {name:?}");
        let is_similar = |other: &&String| {
            strsim::damerau_levenshtein(&other.to_lowercase(), &name.to_lowercase())
                <= usize::from(name.len() > 3)
        };
        match (self.fields.keys().find(is_similar), self.warnings) {
            (Some(similar), _) => Err(format!(
                "{undeclared}; write {similar}, or add it to collections.{collection}.fields"
            )),
            (None, None) => Err(format!("{undeclared}; add it to collections.{collection}.fields")),
            (None, Some(warnings)) => {
                warnings.add(format!("{undeclared}, so its type is not checked"));
                Ok(path)
            }
        }
    }
}
