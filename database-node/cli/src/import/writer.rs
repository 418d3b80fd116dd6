//! Writes a batch of documents, and isolates those that the database refuses.

use pliantdb_core::{
    Change, ChangeAction, ChangeOutcome, CollectionName, Error, Precondition, Rejection, Request, Response,
};
use pliantdb_import::Document;
use pliantdb_query::Violations;

use super::args::OnConflict;
use super::batches::Origin;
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
}

impl Writer {
    /// Appends one outcome per document, in order. A transaction that fails because of its data is split in halves until
    /// the offending documents are found.
    pub(super) fn write(
        &self,
        documents: &[(Origin, Document)],
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), Error> {
        if documents.is_empty() {
            return Ok(());
        }
        let precondition = match self.on_conflict {
            OnConflict::Overwrite => Precondition::None,
            OnConflict::Skip | OnConflict::Reject => Precondition::Absent,
        };
        let changes = documents.iter().map(|(_, document)| Change {
            collection: self.collection.clone(),
            action: ChangeAction::Put {
                id: document.id.clone(),
                body: document.body.clone(),
                precondition,
            },
        });
        match (
            execute(&self.database, Request::Transact(changes.collect())),
            documents,
        ) {
            (Ok(Response::Transacted(written)), _) => {
                outcomes.extend(written.iter().map(|outcome| match outcome {
                    ChangeOutcome::Written { created: true, .. } => Outcome::Created,
                    _ => Outcome::Replaced,
                }));
            }
            (Ok(_), _) => return Err(Error::unexpected_response()),
            (Err(error), _) if !is_caused_by_data(&error) => return Err(error),
            (Err(error), [(_, document)]) => outcomes.push(self.refused(document, &error)?),
            (Err(_), _) => {
                let (first, second) = documents.split_at(documents.len() / 2);
                self.write(first, outcomes)?;
                self.write(second, outcomes)?;
            }
        }
        Ok(())
    }

    fn refused(&self, document: &Document, error: &Error) -> Result<Outcome, Error> {
        let is_conflict = matches!(
            error,
            Error::Rejected(Rejection::PreconditionFailed {
                wanted: Precondition::Absent,
                ..
            })
        );
        Ok(if is_conflict && self.on_conflict == OnConflict::Skip {
            Outcome::Skipped
        } else if is_conflict && self.is_stored(document)? {
            // A resumed import repeats the batch that was written just before the interruption.
            Outcome::Unchanged
        } else {
            Outcome::Rejected(reason(error))
        })
    }

    fn is_stored(&self, document: &Document) -> Result<bool, Error> {
        let request = Request::Get {
            collection: self.collection.clone(),
            ids: vec![document.id.clone()],
        };
        match execute(&self.database, request)? {
            Response::Documents(found) => Ok(found.first().is_some_and(|found| found.body == document.body)),
            _ => Err(Error::unexpected_response()),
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
            | Error::OtherType { .. }
            | Error::OtherNaturalId { .. }
            | Error::View { .. }
    )
}
