//! The result of a schema change.

use std::fmt;

use pliantdb_core::{CollectionName, DocumentId};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::error::{SchemaError, Violation};

/// The invalid documents that a report names, per collection.
pub(super) const MAX_EXAMPLES: usize = 20;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Report {
    /// False for a dry run, and if there was nothing to change.
    pub applied: bool,
    pub version: u32,
    pub changes: Vec<String>,
    pub warnings: Vec<String>,
    /// The collections whose rules changed and that have invalid documents, or more documents than were checked.
    pub invalid: Vec<Check>,
    pub samples: Vec<Sample>,
}

/// The stored documents of a collection that do not fit the schema. They stay readable, and their next write must fit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub collection: CollectionName,
    pub count: u64,
    /// If false, there may be more.
    pub complete: bool,
    pub examples: Vec<InvalidDocument>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InvalidDocument {
    pub id: DocumentId,
    pub errors: Vec<Violation>,
    /// Whether confirming the migration would lose one of its values.
    pub loses_data: bool,
}

/// A document before and after a migration.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Sample {
    pub collection: CollectionName,
    pub id: DocumentId,
    pub before: Box<RawValue>,
    pub after: Box<RawValue>,
}

impl Check {
    pub(super) fn new(collection: &CollectionName) -> Self {
        Self {
            collection: collection.clone(),
            count: 0,
            complete: true,
            examples: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, document: InvalidDocument) {
        self.count += 1;
        if self.examples.len() < MAX_EXAMPLES || (document.loses_data && self.loss().is_none()) {
            self.examples.push(document);
        }
    }

    /// Adds what another check of the same collection has found. Both may have counted a document.
    pub(super) fn include(&mut self, other: Self) {
        if self.complete {
            return;
        }
        let count = self.count.max(other.count);
        for document in other.examples {
            if self.examples.iter().all(|known| known.id != document.id) {
                self.add(document);
            }
        }
        self.count = count.max(self.examples.len() as u64);
    }

    pub(super) fn loss(&self) -> Option<SchemaError> {
        let document = self.examples.iter().find(|document| document.loses_data)?;
        let Violation { field, message } = document.errors.first()?;
        let message = format!(
            "the migration would lose data: in the document {:?}, {field} {message}",
            document.id
        );
        Some(SchemaError::new(
            format!("migration.steps.{}", self.collection),
            message,
        ))
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.count == 0 && !self.complete {
            return write!(
                f,
                "{}: only the first stored documents were checked, and they fit the schema",
                self.collection
            );
        }
        let bound = if self.complete { "" } else { "at least " };
        write!(
            f,
            "{}: {bound}{} stored documents do not fit the schema",
            self.collection, self.count
        )?;
        for document in &self.examples {
            document
                .errors
                .iter()
                .try_for_each(|error| write!(f, "\n  {:?}: {error}", document.id))?;
        }
        Ok(())
    }
}
