//! The YAML format of a declared schema. `docs/reference/schema.md` describes every key.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::units::parse_positive_duration;
use pliantdb_core::{ApiName, CollectionName, RoleName};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::values::regex::Regex;

pub use crate::endpoint::route::Method;

pub type Fields = BTreeMap<String, Field>;

/// One version of a database's model.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Definition {
    pub version: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub collections: BTreeMap<CollectionName, Collection>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub endpoints: BTreeMap<ApiName, Endpoint>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub cors: Option<Cors>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub queue: Queue,
    /// How documents get from the previous version to this one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub migration: Option<Migration>,
}

impl Definition {
    /// Whether it has queued endpoints, or settings for the task queue.
    #[must_use]
    pub fn uses_queue(&self) -> bool {
        !is_default(&self.queue) || self.endpoints.values().any(Endpoint::is_queued)
    }

    #[must_use]
    pub fn to_yaml(&self) -> String {
        serde_saphyr::to_string(self).unwrap_or_default()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Collection {
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: Option<String>,
    /// The field whose value starts each id, and decides the document's shard.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shard_by: Option<String>,
    /// Refuses undeclared fields.
    #[serde(default, skip_serializing_if = "is_default")]
    pub strict: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub fields: Fields,
    #[serde(default, skip_serializing_if = "is_default")]
    pub indexes: Vec<Index>,
    /// The fields whose values an encrypted store may keep in index keys and ids, which it does not encrypt.
    #[serde(default, skip_serializing_if = "is_default")]
    pub plaintext: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub relations: BTreeMap<String, Relation>,
    /// A row rule for every endpoint that reads or writes the collection.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rule: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FieldType {
    #[default]
    String,
    Integer,
    Number,
    Boolean,
    Timestamp,
    Array,
    Object,
}

impl fmt::Display for FieldType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A field of a document, or a parameter of an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Field {
    #[serde(rename = "type")]
    pub kind: FieldType,
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: Option<String>,
    /// Refuses a missing or null value.
    #[serde(default, skip_serializing_if = "is_default")]
    pub required: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub default: Option<Value>,
    #[serde(rename = "enum", default, skip_serializing_if = "is_default")]
    pub values: Vec<Value>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub minimum: Option<serde_json::Number>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub maximum: Option<serde_json::Number>,
    /// In characters of a string, or members of an array.
    #[serde(default, skip_serializing_if = "is_default")]
    pub min_length: Option<usize>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_length: Option<usize>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub pattern: Option<Pattern>,
    /// The members of an array.
    #[serde(default, skip_serializing_if = "is_default")]
    pub items: Option<Box<Field>>,
    /// The fields of an object.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fields: Fields,
    #[serde(default, skip_serializing_if = "is_default")]
    pub references: Option<CollectionName>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub on_delete: Option<OnDelete>,
}

impl Field {
    #[must_use]
    pub fn of(kind: FieldType) -> Self {
        Self {
            kind,
            ..Self::default()
        }
    }

    pub(crate) fn into_required(self) -> Self {
        Self {
            required: true,
            ..self
        }
    }
}

/// What happens to a document when the one that it references is deleted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnDelete {
    #[default]
    Restrict,
    Cascade,
    SetNull,
}

/// A regular expression.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern(pub(crate) Arc<Regex>);

impl TryFrom<String> for Pattern {
    type Error = String;

    fn try_from(source: String) -> Result<Self, String> {
        Regex::new(&source).map(Arc::new).map(Self)
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> Self {
        pattern.0.as_str().to_owned()
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

/// A duration such as `30s`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Period(pub Duration);

impl TryFrom<String> for Period {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match parse_positive_duration(&text) {
            Ok(duration) if duration.subsec_nanos() == 0 => Ok(Self(duration)),
            _ => Err(format!(
                "{text:?} is not a duration of whole seconds, such as 30s or 5m"
            )),
        }
    }
}

impl From<Period> for String {
    fn from(period: Period) -> Self {
        format!("{}s", period.0.as_secs())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Index {
    #[serde(default, skip_serializing_if = "is_default")]
    pub fields: Vec<String>,
    /// An expression over `doc`, which follows the fields. A list indexes its members.
    #[serde(default, skip_serializing_if = "is_default")]
    pub expression: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub unique: bool,
}

/// Joins the documents whose `foreign_field` equals this one's `field`. Both default to the id.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Relation {
    pub collection: CollectionName,
    #[serde(default, skip_serializing_if = "is_default")]
    pub field: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub foreign_field: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub through: Option<Through>,
}

/// The collection that links the two sides of a many-to-many relation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Through {
    pub collection: CollectionName,
    /// Holds the id of this side.
    pub field: String,
    /// Holds the id of the other side.
    pub foreign_field: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[allow(clippy::struct_excessive_bools, reason = "independent keys of the format")]
pub struct Endpoint {
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<String>,
    /// The only method of `path`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub method: Option<Method>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub parameters: Fields,
    #[serde(default, skip_serializing_if = "is_default")]
    pub from: Option<CollectionName>,
    #[serde(rename = "where", default, skip_serializing_if = "is_default")]
    pub filter: Option<String>,
    #[serde(deserialize_with = "includes", default, skip_serializing_if = "is_default")]
    pub include: Vec<Include>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub select: Vec<String>,
    /// Further members of each item, and their expressions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compute: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub sort: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub limit: Option<usize>,
    /// Adds the number of all items to a page, and allows the parameter `offset`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub total: bool,
    /// Each is a field, or a JSON object with one name and its expression.
    #[serde(with = "super::group_keys", default, skip_serializing_if = "is_default")]
    pub group_by: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub aggregate: BTreeMap<String, String>,
    /// A condition over `group`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub having: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub write: Vec<WriteStep>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub returning: Option<Returning>,
    /// Responds with one item instead of a page, and fails if there is none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub single: bool,
    /// Lets callers subscribe to the result.
    #[serde(default, skip_serializing_if = "is_default")]
    pub live: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub fallback: Option<Fallback>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub access: Access,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rate_limit: Option<RateLimit>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub cache: Option<Period>,
    /// Runs each call as a task on a worker. A function always does.
    #[serde(default, skip_serializing_if = "is_default")]
    pub queued: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub function: Option<ApiName>,
    /// How long the function may run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: Option<Period>,
}

impl Endpoint {
    #[must_use]
    pub fn is_queued(&self) -> bool {
        self.queued || self.function.is_some()
    }
}

/// The settings of a database's task queue.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Queue {
    /// The limit on unfinished tasks.
    pub max_length: u32,
    pub max_attempts: u32,
    pub keep_results: Period,
    pub keep_dead_letters: Period,
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            max_length: 10_000,
            max_attempts: 5,
            keep_results: Period(Duration::from_hours(1)),
            keep_dead_letters: Period(Duration::from_hours(7 * 24)),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Include {
    pub relation: String,
    #[serde(rename = "where", default, skip_serializing_if = "is_default")]
    pub filter: Option<String>,
    #[serde(deserialize_with = "includes", default, skip_serializing_if = "is_default")]
    pub include: Vec<Include>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub select: Vec<String>,
    /// Further members of each item, and their expressions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compute: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub sort: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub limit: Option<usize>,
    /// Replaces the endpoint's row rule for these documents.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rule: Option<String>,
}

/// Also accepts a relation's name, and `orders.lines` for a nested include.
fn includes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Include>, D::Error> {
    let mut includes = Vec::<Include>::new();
    for value in Vec::<Value>::deserialize(deserializer)? {
        let Value::String(path) = value else {
            includes.push(Include::deserialize(value).map_err(D::Error::custom)?);
            continue;
        };
        let mut level = &mut includes;
        // Deeper ones are refused with the other limits.
        for relation in path.splitn(16, '.') {
            if !level.iter().any(|include| include.relation == relation) {
                level.push(Include {
                    relation: relation.to_owned(),
                    ..Include::default()
                });
            }
            let Some(include) = level.iter_mut().find(|include| include.relation == relation) else {
                break;
            };
            level = &mut include.include;
        }
    }
    Ok(includes)
}

/// Makes a write respond with the documents of one step.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Returning {
    /// The `as` of the step. The default is the last step.
    #[serde(skip_serializing_if = "is_default")]
    pub step: Option<String>,
    #[serde(deserialize_with = "includes", skip_serializing_if = "is_default")]
    pub include: Vec<Include>,
    #[serde(skip_serializing_if = "is_default")]
    pub select: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub compute: BTreeMap<String, String>,
    /// Replaces the endpoint's row rule for these documents.
    #[serde(skip_serializing_if = "is_default")]
    pub rule: Option<String>,
}

/// Exactly one of `insert`, `upsert`, `update`, `delete` and `get` names the collection.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WriteStep {
    #[serde(default, skip_serializing_if = "is_default")]
    pub insert: Option<CollectionName>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub update: Option<CollectionName>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub delete: Option<CollectionName>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub upsert: Option<CollectionName>,
    /// Finds one document for the later steps, and does not change it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub get: Option<CollectionName>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub id: Option<String>,
    /// Names the step. Later steps get the id of an insert, an upsert or a get as `ids.NAME`.
    #[serde(rename = "as", default, skip_serializing_if = "is_default")]
    pub alias: Option<String>,
    #[serde(rename = "where", default, skip_serializing_if = "is_default")]
    pub filter: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub set: BTreeMap<String, Value>,
    /// A parameter that is applied as a JSON Merge Patch before `set`, as in `params.changes`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub merge: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub sort: Vec<String>,
    /// Changes only this many first matches.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limit: Option<usize>,
    /// Fails the call if no document matches.
    #[serde(default, skip_serializing_if = "is_default")]
    pub required: bool,
    /// Replaces the endpoint's row rule for this step.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rule: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Fallback {
    pub scan: ScanBudget,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ScanBudget {
    pub max_documents: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Access {
    #[serde(default, skip_serializing_if = "is_default")]
    pub roles: Vec<RoleName>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub anonymous: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rule: Option<String>,
}

/// The calls that one caller may make to one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RateLimit {
    pub requests: u32,
    pub per: Period,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Cors {
    pub origins: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Migration {
    #[serde(default, skip_serializing_if = "is_default")]
    pub steps: BTreeMap<CollectionName, Vec<MigrationStep>>,
    /// Per shard.
    #[serde(default, skip_serializing_if = "is_default")]
    pub documents_per_second: Option<u32>,
    /// Converts stored documents only while a maintenance window permits it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub maintenance_window: bool,
    /// Confirms the migration, which cannot be undone.
    #[serde(default, skip_serializing_if = "is_default")]
    pub confirmed: bool,
}

/// Exactly one of `rename`, `drop`, `add`, `change_type` and `compute` names the field.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MigrationStep {
    #[serde(default, skip_serializing_if = "is_default")]
    pub rename: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub drop: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub add: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub change_type: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub compute: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub to: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub default: Option<Value>,
    /// The new value, as an expression over the old document.
    #[serde(default, skip_serializing_if = "is_default")]
    pub up: Option<String>,
    /// The old value, as an expression over the new document.
    #[serde(default, skip_serializing_if = "is_default")]
    pub down: Option<String>,
    /// Accepts that the new version cannot restore the old value.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lossy: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
