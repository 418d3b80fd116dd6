//! Runs the calls of endpoints, and keeps hidden fields out of their cursors.

use std::time::Duration;

use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Body, Consistency, Error, Request, Response};
use pliantdb_query::{Call, CursorKey, CursorSeal, Endpoint};

use super::{Dispatcher, NotCalled};
use crate::dispatch::response_cache::Fetched;
use crate::execution::boxing::boxed;
use crate::execution::work::{DeclaredWork, RequestOptions, Work};

/// The key never changes, so any replica that has it will do.
const KEY_STALENESS: Duration = Duration::from_hours(24);

impl Dispatcher {
    /// Every call of a client must pass through here before [`Dispatcher::execute_call`].
    pub(super) async fn open_cursor(
        &self,
        database: &DatabaseHandle,
        endpoint: &Endpoint,
        mut call: Call,
    ) -> Result<Call, NotCalled> {
        if call.has_cursor()
            && let Some(seal) = endpoint.cursor_seal(&call)
        {
            let key = boxed(|| self.cursor_key(database)).await?;
            seal.open(&key, &mut call).map_err(NotCalled::Parameters)?;
        }
        Ok(call)
    }

    pub(super) async fn execute_call(
        &self,
        database: &DatabaseHandle,
        endpoint: &Endpoint,
        call: Call,
        consistency: Consistency,
    ) -> Result<Fetched, Error> {
        let seal = endpoint.cursor_seal(&call);
        let response = self
            .databases
            .declared(database, DeclaredWork::Call(call), consistency)
            .await?;
        let (Response::Called(Ok(body)), position) = response else {
            return Err(Error::unexpected_response());
        };
        let body = self.seal_cursor(database, seal, body).await?;
        Ok(Fetched { body, position })
    }

    pub(super) async fn seal_cursor(
        &self,
        database: &DatabaseHandle,
        seal: Option<CursorSeal>,
        page: Body,
    ) -> Result<Body, Error> {
        match seal.filter(|_| CursorSeal::has_next(&page)) {
            Some(seal) => seal.seal(&boxed(|| self.cursor_key(database)).await?, &page),
            None => Ok(page),
        }
    }

    /// A schema that an earlier release stored has no key yet.
    async fn cursor_key(&self, database: &DatabaseHandle) -> Result<CursorKey, Error> {
        let send = |request: Request, options| async move {
            let (output, _) = self
                .databases
                .execute(database, Work::Request(request), options)
                .await?;
            output.into_response().map(CursorKey::from_response)
        };
        match send(
            CursorKey::read()?,
            RequestOptions::read(Consistency::Within(KEY_STALENESS)),
        )
        .await?
        {
            Some(key) => Ok(key),
            None => send(CursorKey::create(rand::random())?, RequestOptions::default())
                .await?
                .ok_or_else(Error::unexpected_response),
        }
    }
}
