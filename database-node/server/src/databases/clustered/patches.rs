//! Routing patches to the leader.

use std::sync::Arc;

use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Consistency, Error, LatestPosition, Position, RequestId, Response};

use super::Clustered;
use super::rpc::{Work, WorkOutput};
use crate::databases::{RequestOptions, outdated_node};
use crate::patch::Patch;

impl Clustered {
    /// Applies a patch on the database's leader.
    ///
    /// # Errors
    /// Any [`Error`].
    pub(crate) async fn patch(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        patch: Patch,
        id: Option<RequestId>,
    ) -> Result<(Response, Option<Position>), Error> {
        let group = self.group(database).await?;
        let options = RequestOptions {
            id,
            ..RequestOptions::default()
        };
        match self
            .route(database, &group, Work::Patch(patch.clone()), options)
            .await
        {
            Ok((WorkOutput::Response(response), position)) => Ok((response, position)),
            Ok(_) => Err(Error::unexpected_response()),
            Err(error) if error == outdated_node() => self.patch_remotely(database, patch, options).await,
            Err(error) => Err(error),
        }
    }

    /// Runs the compare-and-swap loop on this node, for a leader that predates patches. This is equally atomic, but
    /// patches from different nodes conflict with each other.
    async fn patch_remotely(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        patch: Patch,
        options: RequestOptions,
    ) -> Result<(Response, Option<Position>), Error> {
        let document = &(patch.collection.clone(), patch.id.clone());
        let latest = &LatestPosition::default();
        let read = |max_bytes| async move {
            let found = self.look_up(database, document.clone(), max_bytes, Consistency::default());
            Ok(found.await?.0)
        };
        let write = |request| async move {
            let (response, position) = self.request(database, request, options).await?;
            latest.note(position);
            Ok(response)
        };
        let response = self
            .executor
            .patcher
            .apply(&database.name, patch, read, write)
            .await?;
        Ok((response, latest.get()))
    }
}
