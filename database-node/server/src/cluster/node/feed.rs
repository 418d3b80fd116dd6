//! Serves the change feed within one history of a database.

use std::sync::Arc;

use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Error, GroupId, Position, Request};
use pliantdb_storage::internal::FeedHistory;

use super::ClusterNode;
use crate::execution::work::{Output, RequestOptions, Served, Work};

impl ClusterNode {
    /// Take it before a read. If a forced failover intervenes, the read's cursor then expires.
    pub(crate) fn feed_history(
        &self,
        database: &DatabaseHandle,
        first: GroupId,
    ) -> Result<FeedHistory, Error> {
        let history = self.catalog()?.feed_history(first);
        history.ok_or_else(|| Error::UnknownDatabase(database.name.clone()))
    }

    pub(super) async fn read_feed(
        self: &Arc<Self>,
        (database, first): (&DatabaseHandle, GroupId),
        request: Request,
        options: RequestOptions,
    ) -> Result<Served, Error> {
        if !self.feed_history(database, first)?.accepts(&request) {
            // The cursor may be from a failover that this node has yet to apply.
            self.catch_up_meta().await;
        }
        let history = self.feed_history(database, first)?;
        let work = Work::Request(history.import(request.clone())?);
        let (output, position) = self.route((database, first), work, options).await?;
        // A long poll can span a failover.
        self.feed_history(database, first)?.import(request)?;
        self.check_incarnation(first, position)?;
        Ok((
            Output::Response(history.export(output.into_response()?)),
            position,
        ))
    }

    /// A replaced leader serves reads until it learns of the failover, and its changes must not get a cursor of the new history.
    fn check_incarnation(&self, first: GroupId, position: Option<Position>) -> Result<(), Error> {
        let current = self
            .catalog()?
            .meta
            .group(first)
            .map(|record| record.incarnation.to_parts());
        // The positions of a sharded database are timestamps, without an incarnation.
        match position.map(|position| position.incarnation) {
            Some(served) if served[0] != u32::MAX && Some(served) != current => Err(Error::Unavailable(
                "a forced failover of the database has not reached every node yet; retry".to_owned(),
            )),
            _ => Ok(()),
        }
    }
}
