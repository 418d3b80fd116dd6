//! Writes a batch of documents, and isolates those that the database refuses.

use std::collections::HashMap;

use pliantdb_core::{
    Body, Change, ChangeAction, ChangeOutcome, CollectionName, DocumentId, Error, Precondition, Rejection,
    Request, Response,
};
use pliantdb_import::Document;
use pliantdb_query::Violations;
use pliantdb_query::definition::Field;

use super::args::OnConflict;
use super::comparison::is_same;
use crate::target::{TargetDatabase, execute};

/// What happened to a document.
pub(super) enum Outcome {
    Created,
    Replaced,
    /// An identical document exists.
    Unchanged,
    Skipped,
    Rejected(String),
}

pub(super) struct Writer {
    pub(super) database: TargetDatabase,
    pub(super) collection: CollectionName,
    pub(super) on_conflict: OnConflict,
    pub(super) declared: Field,
}

impl Writer {
    /// Returns one outcome per document, in order. A transaction that fails because of its data is split in halves until
    /// the offending documents are found.
    pub(super) fn write(&self, documents: &[&Document]) -> Result<Vec<Outcome>, Error> {
        let error = match self.transact(documents) {
            Err(error) if is_caused_by_data(&error) => error,
            written => return written,
        };
        let is_conflict = matches!(
            error,
            Error::Rejected(Rejection::PreconditionFailed {
                wanted: Precondition::Absent,
                ..
            })
        );
        if is_conflict {
            // Halving would take two transactions per record for a file that is imported again.
            let stored = self.stored(documents)?;
            if !stored.is_empty() {
                return self.write_missing(documents, &stored);
            }
        }
        match documents {
            [document] if is_conflict => Ok(vec![self.conflict(document, None)]),
            [_] => Ok(vec![Outcome::Rejected(reason(&error))]),
            _ => {
                let (first, second) = documents.split_at(documents.len() / 2);
                let mut outcomes = self.write(first)?;
                outcomes.extend(self.write(second)?);
                Ok(outcomes)
            }
        }
    }

    /// The existing documents with these ids. Empty if the caller may not read them, or they exceed one response.
    pub(super) fn stored(&self, documents: &[&Document]) -> Result<HashMap<DocumentId, Body>, Error> {
        let request = Request::Get {
            collection: self.collection.clone(),
            ids: documents.iter().map(|document| document.id.clone()).collect(),
        };
        match execute(&self.database, request) {
            Ok(Response::Documents(found)) => {
                Ok(found.into_iter().map(|found| (found.id, found.body)).collect())
            }
            Ok(_) => Err(Error::unexpected_response()),
            Err(Error::Denied(_) | Error::Invalid(_) | Error::DocumentsTooLarge { .. }) => Ok(HashMap::new()),
            Err(error) => Err(error),
        }
    }

    fn transact(&self, documents: &[&Document]) -> Result<Vec<Outcome>, Error> {
        if documents.is_empty() {
            return Ok(Vec::new());
        }
        let precondition = match self.on_conflict {
            OnConflict::Overwrite => Precondition::None,
            OnConflict::Skip | OnConflict::Reject => Precondition::Absent,
        };
        let changes = documents.iter().map(|document| Change {
            collection: self.collection.clone(),
            action: ChangeAction::Put {
                id: document.id.clone(),
                body: document.body.clone(),
                precondition,
            },
        });
        let Response::Transacted(written) = execute(&self.database, Request::Transact(changes.collect()))?
        else {
            return Err(Error::unexpected_response());
        };
        let outcome = |outcome: &ChangeOutcome| match outcome {
            ChangeOutcome::Written { created: true, .. } => Outcome::Created,
            _ => Outcome::Replaced,
        };
        Ok(written.iter().map(outcome).collect())
    }

    /// Writes the documents that are not among `stored`, and returns the outcomes of all.
    fn write_missing(
        &self,
        documents: &[&Document],
        stored: &HashMap<DocumentId, Body>,
    ) -> Result<Vec<Outcome>, Error> {
        let missing = documents
            .iter()
            .filter(|document| !stored.contains_key(&document.id));
        let mut written = self.write(&Vec::from_iter(missing.copied()))?.into_iter();
        let outcome = |document: &&Document| match stored.get(&document.id) {
            Some(body) => Ok(self.conflict(document, Some(body))),
            None => written.next().ok_or_else(Error::unexpected_response),
        };
        documents.iter().map(outcome).collect()
    }

    fn conflict(&self, document: &Document, stored: Option<&Body>) -> Outcome {
        if self.on_conflict == OnConflict::Skip {
            Outcome::Skipped
        } else if stored
            .is_some_and(|body| is_same(body.as_str(), document.body.as_str(), Some(&self.declared)))
        {
            Outcome::Unchanged
        } else {
            Outcome::Rejected(format!(
                "another document has the id {:?}, from this file or from before; pass --on-conflict overwrite to \
                 replace it, --on-conflict skip to keep it, or --id-column with columns that are unique together",
                document.id
            ))
        }
    }
}

/// The error on one line.
fn reason(error: &Error) -> String {
    if let Error::OtherType { reason, .. } = error
        && let Some(Violations(violations)) = Violations::parse(reason)
    {
        let violations: Vec<_> = violations.iter().map(ToString::to_string).collect();
        return format!("it does not fit the schema: {}", violations.join("; "));
    }
    error.to_string()
}

/// Whether other documents can still be written after this error.
fn is_caused_by_data(error: &Error) -> bool {
    matches!(
        error,
        Error::Rejected(
            Rejection::PreconditionFailed { .. }
                | Rejection::NotUnique { .. }
                | Rejection::UnknownDocument { .. }
        ) | Error::Invalid(_)
            | Error::Refused(..)
            | Error::OtherType { .. }
            | Error::OtherNaturalId { .. }
            | Error::View { .. }
    )
}
