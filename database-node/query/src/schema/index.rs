//! Declared indexes. Each is an eager or unique view whose key is a tuple of field values.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use pliantdb_core::ViewName;
use pliantdb_core::key::encode_str;
use pliantdb_core::name::MAX_NAME_LENGTH;
use xxhash_rust::xxh3::xxh3_64;

use crate::expression::{Expression, Variables, syntax};
use crate::limits::MAX_KEY_FIELDS;
use crate::meter::{self, BYTES_PER_STEP, Enforcement};
use crate::schema::definition;
use crate::schema::shard_key::{COLOCATED_VIEW, ShardBy};
use crate::schema::views::RESERVED_PREFIX;
use crate::values::derived::Derived;
use crate::values::json::Doc;
use crate::values::key::{self, Key};
use crate::values::path::{FieldPath, Shape};

pub(crate) const TUPLE_START: u8 = 0x40;
pub(crate) const TUPLE_END: u8 = 0x00;

/// For each field that a migration has written: the version of that migration.
pub(crate) type Epochs = BTreeMap<String, u32>;

#[derive(Debug)]
pub(crate) struct Index {
    pub(crate) view: ViewName,
    pub(crate) paths: Vec<FieldPath>,
    pub(crate) unique: bool,
    /// As it was written.
    expression: Option<String>,
    /// The paths as queries evaluate them, if the stored keys lack their corrections.
    corrected_paths: Option<Vec<FieldPath>>,
}

fn expression_path(source: &str, shape: Shape<'_>) -> Result<FieldPath, String> {
    let path = FieldPath::compute(
        &syntax::parse(source)?,
        Variables {
            doc: Some(shape),
            params: None,
        },
    )?;
    if path.inputs().is_empty() {
        return Err(format!(
            "{source} is the same for all documents; read a field, as in doc.email.lowerAscii()"
        ));
    }
    path.expression()
        .map_or(Ok(()), |expression| expression.check_deterministic())?;
    Ok(path.into_members())
}

/// The parts of a declaration that decide how an expression reads a value.
fn signature(field: Option<&definition::Field>) -> String {
    let describe = |field: &definition::Field| {
        let members: String = field
            .fields
            .iter()
            .map(|(name, member)| name.clone() + &signature(Some(member)))
            .collect();
        format!("({}{} {members})", field.kind, signature(field.items.as_deref()))
    };
    field.map_or_else(|| "()".to_owned(), describe)
}

fn has_corrections(path: &FieldPath) -> bool {
    path.expression().is_some_and(Expression::has_corrections)
}

impl Index {
    pub(crate) fn compile(
        definition: &definition::Index,
        shape: Shape<'_>,
        epochs: &Epochs,
        shard_by: Option<&ShardBy>,
    ) -> Result<Self, String> {
        let names: Vec<_> = definition
            .fields
            .iter()
            .chain(&definition.expression)
            .map(String::as_str)
            .collect();
        if !(1..=MAX_KEY_FIELDS).contains(&names.len()) {
            return Err(format!(
                "an index has 1 to {MAX_KEY_FIELDS} fields, of which the last can be an expression, but this one has {}",
                names.len()
            ));
        }
        let mut paths = Vec::<FieldPath>::new();
        for name in &names {
            let is_field = paths.len() < definition.fields.len();
            if let Some(name) = name.strip_prefix('-').filter(|_| is_field) {
                return Err(format!(
                    "an index can be read in both directions; write {name} without the minus"
                ));
            }
            let path = if is_field {
                shape.parse(name, true)?
            } else {
                expression_path(name, shape)?
            };
            let problem = match () {
                () if path.is_id => "ends every index already; remove it",
                () if path.is_composite() => "holds objects or arrays; index a field inside them",
                () if paths.contains(&path) => "appears twice; remove one",
                () if path.is_multiple() && paths.iter().any(FieldPath::is_multiple) => {
                    "is the index's second array; give it its own index"
                }
                () => {
                    paths.push(path);
                    continue;
                }
            };
            return Err(format!("{name} {problem}"));
        }
        // Both versions of a migration can index one field with different values.
        let epoch = paths
            .iter()
            .flat_map(FieldPath::inputs)
            .filter_map(|name| epochs.get(&name))
            .max();
        let kind = match shard_by.and_then(|shard_by| paths.iter().position(|path| *path == shard_by.path)) {
            _ if !definition.unique => format!("{RESERVED_PREFIX}index"),
            Some(position) => format!("{COLOCATED_VIEW}{position}"),
            None => format!("{RESERVED_PREFIX}unique"),
        };
        let suffix = epoch.map(|epoch| format!("--v{epoch}")).unwrap_or_default();
        let readable = format!("{kind}.{}{suffix}", definition.fields.join("-"));
        let is_unambiguous = definition.expression.is_none()
            && readable.len() <= MAX_NAME_LENGTH
            && !definition.fields.iter().any(|name| name.contains('-'));
        // A new version can declare a member of an input without a step, and so without an epoch.
        let inputs = paths
            .iter()
            .filter_map(FieldPath::expression)
            .flat_map(Expression::fields);
        let identity = inputs.fold(names.join("\0"), |name, input| {
            name + &signature(input.field.as_ref())
        });
        let hashed = format!("{kind}-{:016x}{suffix}", xxh3_64(identity.as_bytes()));
        let view = readable
            .parse::<ViewName>()
            .ok()
            .filter(|_| is_unambiguous)
            .map_or_else(|| hashed.parse(), Ok);
        Ok(Self {
            view: view.map_err(|error| error.to_string())?,
            paths,
            unique: definition.unique,
            expression: definition.expression.clone(),
            corrected_paths: None,
        })
    }

    pub(crate) fn has_corrections(&self) -> bool {
        self.paths.iter().any(has_corrections)
    }

    /// See [`Expression::remove_corrections`].
    pub(crate) fn remove_corrections(&mut self) {
        if self.has_corrections() {
            self.corrected_paths = Some(self.paths.clone());
        }
        for path in &mut self.paths {
            if let Some(mut expression) = path.expression().cloned() {
                expression.remove_corrections();
                path.derived = Some(Arc::new(Derived::Expression(expression)));
            }
        }
    }

    /// Whether its keys can differ from the values that queries compute. Queries then treat it as not built.
    pub(crate) fn is_outdated(&self) -> bool {
        self.corrected_paths.is_some()
    }

    pub(crate) fn query_paths(&self) -> &[FieldPath] {
        self.corrected_paths.as_deref().unwrap_or(&self.paths)
    }

    /// Whether other documents can have this key too. One with a null ends in the document's id.
    pub(crate) fn can_conflict(&self, key: &[u8]) -> bool {
        std::iter::successors(key.get(1..), |rest| key::skip(rest))
            .take(self.paths.len())
            .all(|rest| !rest.starts_with(key::NULL))
    }

    /// Changes whenever the keys of a document would.
    pub(crate) fn version(&self) -> u64 {
        let parts = self.paths.iter().map(|path| {
            let name = match path.expression().zip(self.expression.as_ref()) {
                Some((expression, source)) => expression.fields().fold(source.clone(), |name, input| {
                    name + &signature(input.field.as_ref())
                }),
                None => path.to_string(),
            };
            let name = name + if has_corrections(path) { ":corrected" } else { "" };
            format!("{name}:{}:{}\n", path.array_at.unwrap_or(0), path.is_timestamp())
        });
        xxh3_64(parts.collect::<String>().as_bytes())
    }

    /// The distinct keys of a document.
    pub(crate) fn keys(&self, doc: &Doc<'_>) -> Vec<Key> {
        let mut parts: Vec<Key> = self
            .paths
            .iter()
            .map(|path| {
                if path.is_multiple() {
                    Key::new()
                } else {
                    path.key(doc)
                }
            })
            .collect();
        let Some((position, array)) = self.paths.iter().enumerate().find(|(_, path)| path.is_multiple())
        else {
            return vec![self.key(&parts, doc.id)];
        };
        // Each member's key repeats the other fields.
        let members = array.keys(doc);
        let bytes = members.len() * parts.iter().map(Vec::len).sum::<usize>();
        let charge = || meter::spend(bytes / BYTES_PER_STEP, bytes);
        if meter::evaluate(Enforcement::FailRequest, || format!("the {self}"), charge).is_err() {
            return Vec::new();
        }
        let with_member = |member: Key| {
            parts.splice(position..=position, [member]);
            self.key(&parts, doc.id)
        };
        members.into_iter().map(with_member).collect()
    }

    pub(crate) fn key(&self, parts: &[Key], id: &str) -> Key {
        let mut key = Vec::with_capacity(2 + parts.iter().map(Vec::len).sum::<usize>());
        self.append_key_with(parts, id, &mut key, |part, to| to.extend_from_slice(part));
        key
    }

    /// Appends a document's only key. The index must not contain an array.
    pub(crate) fn append_key(&self, doc: &Doc<'_>, key: &mut Key) {
        self.append_key_with(&self.paths, doc.id, key, |path, to| path.append_key(doc, to));
    }

    /// `parts` has one item for each field, and `encode` appends its key.
    fn append_key_with<P>(&self, parts: &[P], id: &str, to: &mut Key, encode: impl Fn(&P, &mut Key)) {
        let mut needs_id = false;
        to.push(TUPLE_START);
        for part in parts {
            let start = to.len();
            encode(part, to);
            // As in SQL, documents without a value do not conflict.
            needs_id |= self.unique && to.get(start..) == Some(key::NULL);
        }
        if needs_id {
            encode_str(id, to);
        }
        to.push(TUPLE_END);
    }

    pub(crate) fn fields(&self) -> Vec<String> {
        self.paths.iter().map(ToString::to_string).collect()
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}index [{}]",
            if self.unique { "unique " } else { "" },
            self.fields().join(", ")
        )
    }
}
