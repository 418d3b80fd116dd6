//! Reporting a database's shard map to clients.

use pliantdb_core::access::Need;
use pliantdb_core::protocol::{DatabaseHandle, Reply};
use pliantdb_core::{Body, Error, Response};

use super::{Dispatcher, Outcome};
use crate::access::Caller;

impl Dispatcher {
    /// Serves [`pliantdb_core::protocol::SHARDS_API`] to a caller with any permission in the database.
    pub(super) async fn call_shards(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
    ) -> Result<Outcome, Error> {
        caller.check_need(&Need::Any(&database.name))?;
        let shards = match self.databases.cluster_node() {
            Some(node) => node.shard_leaders(database).await?,
            None => None,
        };
        let shards = Body::of(&shards).map_err(Error::invalid)?;
        Ok(Reply::Response(Response::Called(Ok(shards))).into())
    }
}
