//! Makes a call with a request id take effect once.
//!
//! The log's deduplication does not suffice: a retry would compute other changes and another response, and calls share
//! transactions. So the call inserts its response as a *receipt*, atomically with its changes. A retry returns the receipt, and a
//! concurrent duplicate conflicts on it. A refusal gets a receipt too, so that an attempt that arrives later has no effect.

use std::collections::BTreeMap;

use pliantdb_core::{Body, Change, ChangeAction, DocumentId, Error, Precondition, RequestId};
use serde::{Deserialize, Serialize};

use crate::execution::call::Call;
use crate::execution::protocol::{Read, ReadKind, Reader};
use crate::schema::Schema;
use crate::values::json::{self, Doc, Value};

/// The system collection of the responses to calls with a request id. Its ids sort by age, and the queue's broker deletes old ones.
pub const RECEIPTS: &str = "pliantdb.queue.receipts";

/// The id travels among the parameters, because [`Call`] cannot gain a field. No declared name starts with a hyphen.
const PARAMETER: &str = "-receipt";

/// The stored result of a request.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub enum Receipt {
    /// As a string, because a response can be nested more deeply than a document may be.
    Response(String),
    Refusal {
        refused: Error,
    },
}

impl Receipt {
    /// The change that stores it, unless the request has a receipt.
    ///
    /// # Errors
    /// If it exceeds the limits of a document.
    pub fn insertion(&self, id: DocumentId) -> Result<Change, Error> {
        Ok(Change {
            collection: RECEIPTS.parse()?,
            action: ChangeAction::Put {
                id,
                body: Body::of(self).map_err(Error::invalid)?,
                precondition: Precondition::Absent,
            },
        })
    }

    /// The result in a stored receipt.
    ///
    /// # Errors
    /// The request's refusal.
    pub fn result(stored: &Body) -> Result<Body, Error> {
        match stored.read().map_err(Error::invalid)? {
            Self::Response(response) => Ok(Body::from_checked(response)),
            Self::Refusal { refused } => Err(refused),
        }
    }
}

impl Call {
    /// Deduplicates a call that writes.
    #[must_use]
    pub fn with_request_id(mut self, id: RequestId) -> Self {
        let mut parameters = Doc::new("", self.parameters()).fields;
        parameters.set(PARAMETER, json::quote(id.document_id(0).as_str()));
        self.arguments.params = parameters.to_json();
        self
    }

    pub(super) fn receipt(&self) -> Option<DocumentId> {
        Value::of(Doc::new("", self.parameters()).fields.get(PARAMETER)?)
            .into_id()?
            .parse()
            .ok()
    }
}

pub(super) struct Receipts {
    results: BTreeMap<DocumentId, Result<Body, Error>>,
}

impl Receipts {
    /// One read serves all calls.
    pub(super) fn read<'c>(
        schema: &Schema,
        reader: &dyn Reader,
        calls: impl Iterator<Item = &'c Call>,
    ) -> Result<Self, Error> {
        let (ids, mut results) = (Vec::from_iter(calls.filter_map(Call::receipt)), BTreeMap::new());
        if !ids.is_empty() {
            let partials = reader.read(&Read {
                generation: schema.generation(),
                kind: ReadKind::Stored(RECEIPTS.parse()?, ids),
            })?;
            for row in partials.into_iter().flat_map(|partial| partial.rows).flatten() {
                results.insert(row.document.id, Receipt::result(&row.document.body));
            }
        }
        Ok(Self { results })
    }

    pub(super) fn result(&self, call: &Call) -> Option<Result<Body, Error>> {
        self.results.get(&call.receipt()?).cloned()
    }

    /// Returns the change that stores the receipt, if the call needs one.
    pub(super) fn record(&mut self, call: &Call, response: &Body) -> Result<Option<Change>, Error> {
        let Some(id) = call.receipt() else {
            return Ok(None);
        };
        self.results.insert(id.clone(), Ok(response.clone()));
        Receipt::Response(response.as_str().to_owned())
            .insertion(id)
            .map(Some)
    }
}
