//! Listing the collections that a caller may see.

use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Body, CollectionName, Consistency, Error, Position, Response};

use super::{Dispatcher, Outcome};
use crate::access::Caller;

impl Dispatcher {
    /// The collections that hold documents and that the caller may read, write or delete in.
    ///
    /// # Errors
    /// As [`crate::backend::Databases::collections`], and [`Error::Denied`] without any permission in the database.
    pub(crate) async fn collections(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
        consistency: Consistency,
    ) -> Result<(Vec<CollectionName>, Option<Position>), Error> {
        caller.check_need(&Need::Any(&database.name))?;
        let (mut names, position) = self.databases.collections(database, consistency).await?;
        names.retain(|name| {
            let collection = Resource::Collection(&database.name, name);
            [Action::Read, Action::Write, Action::Delete]
                .into_iter()
                .any(|action| caller.may(&Need::Action(action, collection)))
        });
        Ok((names, position))
    }

    /// Serves [`pliantdb_core::protocol::COLLECTIONS_API`].
    pub(super) async fn call_collections(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
        consistency: Consistency,
    ) -> Result<Outcome, Error> {
        let (names, position) = self.collections(caller, database, consistency).await?;
        let names = Body::of(&names).map_err(Error::invalid)?;
        Ok(Outcome::of((Response::Called(Ok(names)), position), None))
    }
}
