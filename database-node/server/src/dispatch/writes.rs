//! Writes that only HTTP offers: patches, and writes with an idempotency key.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::protocol::{DatabaseHandle, ServerRequest};
use pliantdb_core::{DEDUPLICATION_WINDOW, Error, Rejection, Request, RequestId};
use pliantdb_query::{Call, Endpoint, Parameters};

use super::{Dispatcher, EndpointRequest, Outcome};
use crate::access::Caller;
use crate::dispatch::idempotency::{self, Claim, IdempotencyKey, Sender};
use crate::dispatch::response_cache::{Fetched, Invalidation};
use crate::execution::detach::DetachOnDrop;
use crate::execution::patch::Patch;
use crate::execution::work::RequestOptions;
use crate::limits::memory::Reservation;

/// A write to one database.
pub(crate) enum Write {
    /// A transaction or a change of a key.
    Request(Request),
    Patch(Patch),
}

impl Write {
    fn claim(&self, sender: Sender, key: &IdempotencyKey) -> Result<Claim, Error> {
        match self {
            Self::Request(request) => Claim::new(sender, key, &("request", request)),
            // The size limit is the node's setting, and not part of what the client sent.
            Self::Patch(Patch {
                collection,
                id,
                body,
                precondition,
                max_size: _,
            }) => Claim::new(sender, key, &("patch", collection, id, body, precondition)),
        }
    }
}

impl Dispatcher {
    /// Executes a write, at most once per key. Like [`Dispatcher::dispatch_with_memory`], it continues if the future is dropped,
    /// and releases `memory` only when it has finished.
    pub(crate) fn write(
        self: &Arc<Self>,
        caller: &Caller,
        database: DatabaseHandle,
        write: Write,
        key: Option<IdempotencyKey>,
        memory: Option<Reservation>,
    ) -> impl Future<Output = Result<Outcome, Error>> + Send + 'static {
        let (dispatcher, caller) = (Arc::clone(self), caller.clone());
        DetachOnDrop::new(async move {
            let _memory = memory;
            // Before the key is bound, which is a write too.
            let write = authorize(&caller, &database, write)?;
            let admitted = dispatcher.admission.admit(&database.name)?;
            let (write, id) = dispatcher.request_id(&caller, &database, write, key).await?;
            let options = RequestOptions {
                id,
                ..RequestOptions::default()
            };
            let served = match write {
                Write::Request(request) => {
                    let _invalidation = dispatcher.invalidate_after(&database, &request);
                    dispatcher.request(&database, request, options).await?
                }
                Write::Patch(patch) => {
                    let _invalidation = dispatcher
                        .responses
                        .invalidate_after(&database.name, || Some(vec![patch.collection.clone()]));
                    dispatcher.patch(&database, patch, id).await?
                }
            };
            admitted.succeed();
            Ok(Outcome::of(served, None))
        })
    }

    /// Executes an authorized call that writes, or returns the result of the first call with this key.
    pub(super) async fn call_once(
        &self,
        caller: &Caller,
        request: &EndpointRequest,
        key: &IdempotencyKey,
        endpoint: &Endpoint,
        call: Call,
    ) -> Result<Fetched, Error> {
        let (database, Parameters { text, json }) = (&request.database, &request.parameters);
        let claim = Claim::new(
            Sender::new(caller, Some(endpoint))?,
            key,
            &("call", endpoint.name(), &request.path, text, json),
        )?;
        let id = claim.bind(&self.databases, database, None).await?;
        let now = self.databases.now_ms();
        if Duration::from_millis(now.abs_diff(id.millis())) > DEDUPLICATION_WINDOW {
            return Err(Rejection::RequestExpired { id, now }.into());
        }
        let call = self.execute_call(database, endpoint, call.with_request_id(id), request.consistency);
        self.call_with_receipt(database, id, call).await
    }

    /// Invalidates the cached responses that a request is known to affect, when the guard is dropped.
    pub(super) fn invalidate_after<'a>(
        &'a self,
        database: &'a DatabaseHandle,
        request: &Request,
    ) -> Option<Invalidation<'a>> {
        let collections = || match request {
            Request::Transact(changes) => {
                Some(changes.iter().map(|change| change.collection.clone()).collect())
            }
            Request::DeleteMatching(query) => Some(vec![query.collection.clone()]),
            _ => None,
        };
        matches!(request, Request::Transact(_) | Request::DeleteMatching(_))
            .then(|| self.responses.invalidate_after(&database.name, collections))
    }

    async fn request_id(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
        write: Write,
        key: Option<IdempotencyKey>,
    ) -> Result<(Write, Option<RequestId>), Error> {
        let Some(key) = key else {
            return Ok((write, None));
        };
        // Older nodes accept neither patches nor other keys.
        let unbound_id = match (&key, &write) {
            (IdempotencyKey::RequestId(id), Write::Request(_)) => Some(*id),
            _ => None,
        };
        let sender = Sender::new(caller, None)?;
        // Hashing a large body would block a thread that serves connections.
        let hashing = tokio::task::spawn_blocking(move || (write.claim(sender, &key), write));
        let (claim, write) = hashing.await.map_err(|_| Error::Closed)?;
        let id = claim?.bind(&self.databases, database, unbound_id).await?;
        Ok((write, Some(id)))
    }
}

fn authorize(caller: &Caller, database: &DatabaseHandle, write: Write) -> Result<Write, Error> {
    match write {
        Write::Request(request) => {
            idempotency::check_namespace(&request)?;
            let database = database.clone();
            let command = ServerRequest::Request { database, request };
            caller.check(&command)?;
            match command {
                ServerRequest::Request { request, .. } => Ok(Write::Request(request)),
                _ => Err(Error::unexpected_response()),
            }
        }
        // The result and its errors depend on the stored content, so a patch needs both permissions.
        Write::Patch(patch) => {
            let collection = Resource::Collection(&database.name, &patch.collection);
            caller.check_need(&Need::Action(Action::Write, collection))?;
            caller.check_need(&Need::Action(Action::Read, collection))?;
            Ok(Write::Patch(patch))
        }
    }
}
