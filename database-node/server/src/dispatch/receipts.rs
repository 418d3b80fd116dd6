//! Makes the refusal of a write with a request id final.
//!
//! The log remembers only the writes that succeed. A retry can overtake the first attempt and be refused, and that attempt
//! could then still be applied. So a node stores a refusal as the request's [`Receipt`] before it reports it. For a write of
//! documents, it does so under the request id, which the log then never applies again.

use std::time::{Duration, Instant};

use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{
    Body, Change, ChangeAction, ChangeOutcome, CollectionName, Consistency, DocumentId, Error, Position,
    Precondition, Rejection, Request, RequestId, Response,
};
use pliantdb_query::definition::{Period, RateLimit};
use pliantdb_query::{RECEIPTS, Receipt};

use super::Dispatcher;
use crate::backend::queue::{MAX_WAIT, QueueRequest};
use crate::dispatch::response_cache::Fetched;
use crate::execution::boxing::boxed;
use crate::execution::patch::Patch;
use crate::execution::work::RequestOptions;

/// From this apply version on, every node recognizes a stored refusal.
const REFUSALS_VERSION: u16 = 12;

/// How often a node reports a database's receipts to the broker, which then sweeps it until none is left.
const SWEEP_REPORTS: RateLimit = RateLimit {
    requests: 1,
    per: Period(Duration::from_secs(60)),
};

type Served = (Response, Option<Position>);

/// Whether the error depends on the data, so that another attempt at the same write could succeed.
fn may_reverse(error: &Error) -> bool {
    match error {
        // A revision never returns.
        Error::Rejected(Rejection::PreconditionFailed { wanted, .. }) => {
            !matches!(wanted, Precondition::Revision(_))
        }
        Error::Rejected(Rejection::NotUnique { .. } | Rejection::UnknownDocument { .. })
        | Error::Invalid(_)
        | Error::Refused(..)
        | Error::OtherType { .. }
        | Error::Denied(_) => true,
        _ => false,
    }
}

fn unconfirmed(refusal: Error, failure: &Error) -> Error {
    match failure {
        // The disk stops the other attempts too, and the rest mean that they are invalid.
        Error::DiskFull(_)
        | Error::Invalid(_)
        | Error::Refused(..)
        | Error::UnknownDatabase(_)
        | Error::Rejected(_) => refusal,
        _ => Error::UnknownOutcome(format!(
            "this attempt was refused, but an earlier one may still be applied ({failure}); retry with the same key"
        )),
    }
}

/// What identifies the outcome of a transaction. The log stores it with the first document.
struct Transaction {
    request: RequestId,
    collection: CollectionName,
    /// The id, or the body for which the database generates one.
    first: Result<DocumentId, Body>,
    starts_with_check: bool,
    length: usize,
}

impl Transaction {
    /// `None` if it writes nothing.
    fn of(request: RequestId, changes: &[Change]) -> Option<Self> {
        let is_check = |change: &Change| matches!(change.action, ChangeAction::Check { .. });
        let first = changes.first().filter(|_| !changes.iter().all(is_check))?;
        Some(Self {
            request,
            collection: first.collection.clone(),
            first: match &first.action {
                ChangeAction::Insert { id: None, body } => Err(body.clone()),
                action => Ok(action.id()?.clone()),
            },
            starts_with_check: is_check(first),
            length: changes.len(),
        })
    }

    /// Whether the log has the outcome of [`Dispatcher::refuse`] for it: a check, and then the receipt.
    fn is_refused(&self, response: &Response) -> bool {
        let Response::Transacted(outcomes) = response else {
            return false;
        };
        match outcomes.as_slice() {
            [ChangeOutcome::Checked, ChangeOutcome::Written { id, .. }, ..] if self.starts_with_check => {
                *id == self.request.document_id(0)
            }
            [first, ..] => *first == ChangeOutcome::Checked && !self.starts_with_check,
            [] => false,
        }
    }
}

impl Dispatcher {
    /// Executes an authorized request.
    pub(super) async fn request(
        &self,
        database: &DatabaseHandle,
        request: Request,
        options: RequestOptions,
    ) -> Result<Served, Error> {
        let transaction = match (&request, options.id) {
            (Request::Transact(changes), Some(id)) => Transaction::of(id, changes),
            _ => None,
        };
        let result = self.databases.request(database, request, options).await;
        self.conclude(database, transaction, result).await
    }

    /// Executes an authorized patch.
    pub(super) async fn patch(
        &self,
        database: &DatabaseHandle,
        patch: Patch,
        id: Option<RequestId>,
    ) -> Result<Served, Error> {
        let transaction = id.map(|request| Transaction {
            request,
            collection: patch.collection.clone(),
            first: Ok(patch.id.clone()),
            starts_with_check: false,
            length: 1,
        });
        let result = self.databases.patch(database, patch, id).await;
        self.conclude(database, transaction, result).await
    }

    async fn conclude(
        &self,
        database: &DatabaseHandle,
        transaction: Option<Transaction>,
        result: Result<Served, Error>,
    ) -> Result<Served, Error> {
        let Some(transaction) = transaction else {
            return result;
        };
        let served = match result {
            Err(refusal) if self.must_store(&refusal) => {
                let stored = boxed(|| self.refuse(database, &transaction, &refusal)).await;
                stored.map_err(|failure| unconfirmed(refusal, &failure))?
            }
            result => result?,
        };
        if transaction.is_refused(&served.0) {
            boxed(|| self.stored_result(database, transaction.request)).await?;
            return Err(Error::unexpected_response());
        }
        Ok(served)
    }

    fn must_store(&self, error: &Error) -> bool {
        may_reverse(error)
            && self
                .databases
                .apply_version()
                .is_ok_and(|version| version >= REFUSALS_VERSION)
    }

    /// Stores a refusal under the request id. If another attempt has succeeded, this returns its outcome instead.
    async fn refuse(
        &self,
        database: &DatabaseHandle,
        transaction: &Transaction,
        refusal: &Error,
    ) -> Result<Served, Error> {
        let Transaction {
            request,
            collection,
            length,
            ..
        } = transaction;
        let id = match &transaction.first {
            Ok(id) => id.clone(),
            Err(body) => match self.declared_schema(database, Consistency::default()).await? {
                Some(schema) => schema.complete_id(collection, request.document_id(0), body),
                None => request.document_id(0),
            },
        };
        let check = Change {
            collection: collection.clone(),
            action: ChangeAction::Check {
                id,
                precondition: Precondition::None,
            },
        };
        let refused = refusal.clone();
        let receipt = Receipt::Refusal { refused }.insertion(request.document_id(0))?;
        let mut changes = vec![check.clone(), receipt];
        // A declared schema reports only as many outcomes as there are changes.
        changes.resize(changes.len().max(*length), check);
        let options = RequestOptions {
            id: Some(*request),
            ..RequestOptions::default()
        };
        let mut served = self
            .databases
            .request(database, Request::Transact(changes), options)
            .await?;
        if let Response::Transacted(outcomes) = &mut served.0 {
            outcomes.truncate(*length);
        }
        self.report_receipts(database).await?;
        Ok(served)
    }

    /// The response or the refusal in a request's receipt.
    async fn stored_result(&self, database: &DatabaseHandle, id: RequestId) -> Result<Fetched, Error> {
        let get = Request::Get {
            collection: RECEIPTS.parse()?,
            ids: vec![id.document_id(0)],
        };
        let (Response::Documents(found), position) = self
            .databases
            .request(database, get, RequestOptions::default())
            .await?
        else {
            return Err(Error::unexpected_response());
        };
        let receipt = found.first().ok_or_else(Error::unexpected_response)?;
        Receipt::result(&receipt.body).map(|body| Fetched { body, position })
    }

    /// Runs a call that stores its own receipt if it succeeds.
    pub(super) async fn call_with_receipt(
        &self,
        database: &DatabaseHandle,
        id: RequestId,
        call: impl Future<Output = Result<Fetched, Error>>,
    ) -> Result<Fetched, Error> {
        let result = match call.await {
            Err(refusal) if self.must_store(&refusal) => {
                let refused = refusal.clone();
                let insert =
                    Request::Transact(vec![Receipt::Refusal { refused }.insertion(id.document_id(0))?]);
                match boxed(|| {
                    self.databases
                        .request(database, insert, RequestOptions::default())
                })
                .await
                {
                    Ok(_) => Err(refusal),
                    Err(Error::Rejected(Rejection::PreconditionFailed { .. })) => {
                        boxed(|| self.stored_result(database, id)).await
                    }
                    Err(failure) => return Err(unconfirmed(refusal, &failure)),
                }
            }
            result => Ok(result?),
        };
        self.report_receipts(database).await?;
        result
    }

    async fn report_receipts(&self, database: &DatabaseHandle) -> Result<(), Error> {
        let report = (database.name.clone(), RECEIPTS.parse()?, String::new());
        if self
            .rate_limits
            .admit(report, &SWEEP_REPORTS, Instant::now())
            .is_ok()
        {
            // After a failure, a later report or a new broker finds the receipts.
            let sweep = self.databases.queue(QueueRequest::Sweep(database.name.clone()));
            let _ = tokio::time::timeout(MAX_WAIT, Box::pin(sweep)).await;
        }
        Ok(())
    }
}
