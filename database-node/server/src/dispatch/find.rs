//! Authorizes `find`, and repeats it after a schema change.

use std::time::Duration;

use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Body, Consistency, Error, Rejection};
use pliantdb_query::admin::{FIND_API, FindRequest};

use super::{Dispatcher, Outcome, reads};
use crate::access::Caller;
use crate::execution::work::DeclaredWork;

const ATTEMPTS: usize = 20;
const BACKOFF: Duration = Duration::from_millis(50);

impl Dispatcher {
    /// Serves [`FIND_API`].
    pub(super) async fn call_find(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
        body: &Body,
        consistency: Consistency,
    ) -> Result<Outcome, Error> {
        let request: FindRequest = body
            .read()
            .map_err(|error| Error::Invalid(format!("the request is not a find request: {error}")))?;
        let documents = Resource::Collection(&database.name, &request.collection);
        let need = Need::Action(Action::Read, documents);
        caller.check_need(&need)?;
        let mut read = self.begin_read(caller, &database.name, Some(FIND_API), consistency);
        for _ in 0..ATTEMPTS {
            if read.start().await? {
                caller.await_accounts().await?;
                caller.check_need(&need)?;
            }
            let work = DeclaredWork::Find(Box::new(request.clone()));
            match self.databases.declared(database, work, consistency).await {
                Ok(served) => {
                    if read.finish(reads::length(&served.0)) {
                        return Ok(Outcome::of(served, read.into_memory()));
                    }
                }
                // Shards apply a schema change at slightly different times.
                Err(Error::Rejected(Rejection::SchemaMoved { .. })) => tokio::time::sleep(BACKOFF).await,
                Err(error) => return Err(error),
            }
        }
        Err(Error::Busy)
    }
}
