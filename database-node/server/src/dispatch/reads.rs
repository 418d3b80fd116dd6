//! Runs reads within the memory budget.

use std::hash::Hash;
use std::mem::discriminant;

use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::protocol::{DatabaseHandle, ServerRequest};
use pliantdb_core::{
    Body, CollectionName, Consistency, DatabaseName, Document, DocumentId, Error, FeedStart, Position,
    Request, Response,
};
use pliantdb_storage::internal::Found;

use super::{Dispatcher, Outcome};
use crate::access::Caller;
use crate::limits::memory::{Read, Reservation, SMALL};

/// An estimate of what each item of a response takes apart from its strings.
const ITEM_BYTES: usize = 48;

impl Dispatcher {
    /// Begins a read. Reads of different consistency wait for different things, so they do not share a window.
    pub(super) fn begin_read(
        &self,
        caller: &Caller,
        database: &DatabaseName,
        target: Option<impl Hash>,
        consistency: Consistency,
    ) -> Read {
        let account = self.memory.responses(Some(database), caller.memory_key());
        account.read(target.map(|target| (target, discriminant(&consistency))))
    }

    /// Runs an authorized request that changes nothing. `attempt` executes it, again if its response had to wait for memory.
    pub(super) async fn read<F: Future<Output = Result<(Response, Option<Position>), Error>>>(
        &self,
        caller: &Caller,
        (database, request): (&DatabaseHandle, &Request),
        consistency: Consistency,
        attempt: impl Fn(Request) -> F,
    ) -> Result<Outcome, Error> {
        let mut read = self.begin_read(caller, &database.name, target(request), consistency);
        loop {
            if read.start().await? {
                caller.await_accounts().await?;
                caller.check(&ServerRequest::Request {
                    database: database.clone(),
                    request: request.clone(),
                })?;
            }
            let (response, position) = attempt(request.clone()).await?;
            if read.finish(length(&response)) || runs_once(request) {
                return Ok(Outcome::of((response, position), read.into_memory()));
            }
        }
    }

    /// Reads one document. It costs less than a general request, and reserves memory before it copies a large document.
    pub(crate) async fn look_up(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
        (collection, id): (&CollectionName, &DocumentId),
        consistency: Consistency,
    ) -> Result<(Option<Document>, Option<Position>, Option<Reservation>), Error> {
        let need = Need::Action(Action::Read, Resource::Collection(&database.name, collection));
        caller.check_need(&need)?;
        let mut read = self.begin_read(caller, &database.name, Some(collection), consistency);
        let mut max_bytes = SMALL;
        loop {
            if read.start().await? {
                caller.await_accounts().await?;
                caller.check_need(&need)?;
            }
            let key = (collection.clone(), id.clone());
            let (document, position) = match self
                .databases
                .look_up(database, key, max_bytes, consistency)
                .await?
            {
                (Found::Document(document), position) => (Some(document), position),
                (Found::Nothing, position) => (None, position),
                (Found::Larger(size), _) => {
                    // Either this or the next start reserves the memory.
                    let _ = read.finish(size);
                    // A document that grows steadily would otherwise never fit.
                    max_bytes = size + size / 8;
                    continue;
                }
            };
            if read.finish(documents_length(document.as_slice())) {
                return Ok((document, position, read.into_memory()));
            }
        }
    }
}

/// Whether a read must not run again, even if its response gets no memory. The feed would start later and skip changes.
pub(super) fn runs_once(request: &Request) -> bool {
    matches!(
        request,
        Request::Changes {
            from: FeedStart::Now,
            ..
        }
    )
}

/// What determines the size of a request's response. `None` if that is always small, or if the request waits for an event.
pub(super) fn target(request: &Request) -> Option<impl Hash> {
    let (container, part) = match request {
        Request::Get { collection, ids } => (collection.as_str(), if ids.len() > 1 { "many" } else { "" }),
        Request::List { collection, .. } => (collection.as_str(), ""),
        Request::Query { query, .. } | Request::Reduce(query) | Request::ReduceGrouped(query) => {
            (query.collection.as_str(), query.view.as_str())
        }
        Request::GetKey { namespace, .. } | Request::ListKeys { namespace, .. } => (namespace.as_str(), ""),
        _ => return None,
    };
    Some((discriminant(request), container, part))
}

/// About how many bytes a response has, in memory and encoded.
pub(super) fn length(response: &Response) -> usize {
    let body = |body: &Body| body.as_str().len();
    match response {
        Response::Documents(documents) => documents_length(documents),
        Response::Page(page) => documents_length(&page.documents),
        Response::Rows(rows) => {
            let entries = rows
                .iter()
                .map(|row| row.key.len() + row.id.len() + row.value.len());
            items(entries) + documents_length(&rows.documents)
        }
        Response::Groups(groups) => items(groups.iter().map(|group| group.key.len() + group.value.len())),
        Response::Value(value) => value.as_ref().map_or(0, body),
        Response::Keys(page) => items(
            page.keys
                .iter()
                .map(|(key, value)| key.as_str().len() + body(value)),
        ),
        Response::Changes(page) => {
            let changes = page
                .transactions
                .iter()
                .flat_map(|transaction| &transaction.changes);
            items(changes.map(|change| change.collection.as_str().len() + change.id.as_str().len()))
        }
        Response::Called(Ok(result) | Err(result)) => body(result),
        Response::Transacted(outcomes) => outcomes.len() * ITEM_BYTES,
        Response::Key(outcome) => outcome.previous.iter().chain(&outcome.current).map(body).sum(),
        Response::ViewStatus(_) | Response::Count(_) => 0,
    }
}

fn documents_length(documents: &[Document]) -> usize {
    items(
        documents
            .iter()
            .map(|document| document.id.as_str().len() + document.body.as_str().len()),
    )
}

fn items(lengths: impl Iterator<Item = usize>) -> usize {
    lengths.map(|length| ITEM_BYTES + length).sum()
}
