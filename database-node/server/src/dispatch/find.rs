//! Authorizes `find`, and repeats it after a schema change.

use std::time::Duration;

use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::protocol::{DatabaseHandle, Reply};
use pliantdb_core::{Body, Consistency, Error, Rejection};
use pliantdb_query::admin::FindRequest;

use super::{Dispatcher, Outcome};
use crate::access::Caller;
use crate::execution::work::DeclaredWork;

const ATTEMPTS: usize = 20;
const BACKOFF: Duration = Duration::from_millis(50);

impl Dispatcher {
    /// Serves [`pliantdb_query::admin::FIND_API`].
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
        caller.check_need(&Need::Action(Action::Read, documents))?;
        for _ in 0..ATTEMPTS {
            let work = DeclaredWork::Find(Box::new(request.clone()));
            match self.databases.declared(database, work, consistency).await {
                Ok((response, position)) => {
                    let reply = Reply::Response(response);
                    return Ok(Outcome { reply, position });
                }
                // Shards apply a schema change at slightly different times.
                Err(Error::Rejected(Rejection::SchemaMoved { .. })) => tokio::time::sleep(BACKOFF).await,
                Err(error) => return Err(error),
            }
        }
        Err(Error::Busy)
    }
}
