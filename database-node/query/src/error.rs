//! Errors in schemas, documents and calls.

use std::fmt;

use pliantdb_core::{CollectionName, DocumentId, Error, Refusal};
use serde::{Deserialize, Serialize};

/// An error in a definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{field}: {message}")]
pub struct SchemaError {
    /// The path of the offending key, such as `endpoints.get_user.where`.
    pub field: String,
    pub message: String,
}

impl SchemaError {
    pub(crate) fn new(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            message: message.into(),
        }
    }
}

/// Attaches the path of a key to an error message.
pub(crate) trait At<T> {
    fn at(self, field: impl fmt::Display) -> Result<T, SchemaError>;
}

impl<T> At<T> for Result<T, String> {
    fn at(self, field: impl fmt::Display) -> Result<T, SchemaError> {
        self.map_err(|message| SchemaError::new(field.to_string(), message))
    }
}

pub(crate) fn ensure(
    holds: bool,
    field: impl fmt::Display,
    message: impl fmt::Display,
) -> Result<(), SchemaError> {
    if holds {
        Ok(())
    } else {
        Err(SchemaError::new(field.to_string(), message.to_string()))
    }
}

/// Why a schema change was refused. The previous schema keeps serving.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaErrors {
    pub errors: Vec<SchemaError>,
}

impl From<SchemaError> for SchemaErrors {
    fn from(error: SchemaError) -> Self {
        Self { errors: vec![error] }
    }
}

impl fmt::Display for SchemaErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<_> = self.errors.iter().map(ToString::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

impl std::error::Error for SchemaErrors {}

/// A field of a document, or a parameter of a call, that does not match its declaration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{field}: {message}")]
pub struct Violation {
    pub field: String,
    pub message: String,
}

impl Violation {
    pub(crate) fn new(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            message: message.into(),
        }
    }
}

/// One violation per field. [`Error`] carries them as a string, because client protocol 3 has no variant for them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violations(pub Vec<Violation>);

/// Starts every violation in the string form. Names and values are escaped, so they contain no line break.
const BULLET: &str = "\n  ";

impl Violations {
    /// Recovers the violations from the reason of an [`Error::OtherType`].
    #[must_use]
    pub fn parse(reason: &str) -> Option<Self> {
        let lines = reason.strip_prefix(BULLET)?.split(BULLET);
        let violations = lines.map(|line| {
            line.split_once(": ")
                .map(|(field, message)| Violation::new(field, message))
        });
        violations.collect::<Option<_>>().map(Self)
    }

    /// Removes the values that the messages quote. An endpoint can compute those from documents that its caller cannot read.
    #[must_use]
    pub fn without_values(mut self) -> Self {
        for Violation { message, .. } in &mut self.0 {
            let expectation = message.split(", but ").next().unwrap_or_default();
            *message = match message.as_str() {
                text if text.starts_with("must ") => expectation,
                text if text.starts_with("is required;") || text.starts_with("is not declared;") => text,
                text if text.starts_with("references ") => {
                    "references a document that does not exist; create that one first"
                }
                _ => "does not fit the schema",
            }
            .to_owned();
        }
        self
    }

    pub(crate) fn into_error(self, collection: &CollectionName, id: &DocumentId) -> Error {
        Error::OtherType {
            collection: collection.clone(),
            id: id.clone(),
            reason: self.to_string(),
        }
    }
}

impl From<Violation> for Violations {
    fn from(violation: Violation) -> Self {
        Self(vec![violation])
    }
}

impl fmt::Display for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|violation| write!(f, "{BULLET}{violation}"))
    }
}

pub(crate) fn missing_document(at: &str) -> Error {
    Refusal::MissingDocument.error(format_args!("{at} matches none that the caller may access"))
}

/// Lists the valid names for an error message.
pub(crate) fn choices<T: fmt::Display>(names: impl IntoIterator<Item = T>) -> String {
    let names: Vec<_> = names.into_iter().take(20).map(|name| name.to_string()).collect();
    if names.is_empty() {
        "there are none".to_owned()
    } else {
        format!("choose from {}", names.join(", "))
    }
}
