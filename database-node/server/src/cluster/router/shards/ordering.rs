//! Positions of a database with several shards, and the waits that keep its reads and acknowledgements in order.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::node::LogPosition;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::{CollectionName, DocumentId, Error, GroupId, Position, Timestamp};
use pliantdb_storage::AsyncDatabase;
use pliantdb_storage::internal::shard::{Monitor, Status};
use tokio::time::{sleep, timeout};

use crate::cluster::router::{Replica, now_ms};

/// How long a read waits for transactions to be resolved before it is routed again.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// A position that covers every commit up to a timestamp, on every shard. Clients keep the greatest position that they have
/// seen, so the group is constant and the incarnation is greater than that of any log position.
pub(super) fn position(map: &ShardMap, at: Timestamp) -> Position {
    Position {
        group: GroupId::new(map.entry.id.get().into()),
        incarnation: [u32::MAX, 0, 0, map.forced.unwrap_or(0)],
        term: 0,
        index: at.bits(),
    }
}

pub(super) async fn wait_for_status(
    monitor: &Monitor,
    is_reached: impl Fn(&Status) -> bool,
) -> Result<(), Failure> {
    match timeout(LOCK_TIMEOUT, monitor.wait(is_reached)).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(Failure::retryable("the local replica was replaced".to_owned())),
        Err(_) => Err(Failure::retryable(
            "a transaction across shards is not resolved yet; one of its shards may have no leader"
                .to_owned(),
        )),
    }
}

impl Replica<'_> {
    pub(crate) fn shard_map(self) -> Result<Arc<ShardMap>, Failure> {
        self.router
            .catalog()?
            .map_of(self.group.id)
            .cloned()
            .ok_or(Failure::NotLeader(None))
    }

    /// Whether the database has, or has had, several shards. Its positions then never go back to log indexes.
    pub(in crate::cluster::router) fn has_timestamp_positions(self) -> bool {
        let is_partial = self
            .group
            .database()
            .is_some_and(|database| database.blocking().shard().is_some_and(|shard| !shard.is_whole()));
        is_partial || self.shard_map().is_ok_and(|map| map.was_ever_sharded())
    }

    /// A position that covers every response of this replica.
    pub(in crate::cluster::router) fn shard_position(self) -> Option<Position> {
        Some(position(self.shard_map().ok()?.as_ref(), self.group.last_write()))
    }

    /// After a merge, a replica with all slots may still have intents. No new ones can commit, and its reads do not check locks.
    pub(in crate::cluster::router) async fn wait_for_inherited_intents(self) -> Result<(), Failure> {
        let database = self.group.database();
        let Some(shard) = database
            .as_ref()
            .and_then(|database| database.blocking().shard())
            .filter(|shard| shard.is_whole())
        else {
            return Ok(());
        };
        let is_resolved = |status: &Status| status.locks.transactions().next().is_none();
        if is_resolved(&shard.monitor().status()) {
            return Ok(());
        }
        Box::pin(wait_for_status(shard.monitor(), is_resolved)).await
    }

    /// Whether the replica has every entry up to a position's timestamp. If not, the read must be linearizable.
    pub(in crate::cluster::router) fn has_reached(self, wanted: Position) -> Result<bool, Failure> {
        let (catalog, current) = (
            self.router.catalog()?,
            position(self.shard_map()?.as_ref(), Timestamp::ZERO),
        );
        if wanted.incarnation[0] == u32::MAX && wanted.incarnation < current.incarnation {
            return Err(Error::Unavailable(
                "the requested position may have been lost in a forced failover".to_owned(),
            )
            .into());
        }
        let is_current = catalog.meta.group(self.group.id).is_some_and(|record| {
            self.router.handle.has_position(
                self.group.id,
                LogPosition {
                    incarnation: record.incarnation,
                    term: 0,
                    index: 0,
                },
            )
        });
        let database = self.group.database();
        let applied = database
            .as_ref()
            .and_then(|database| database.blocking().shard())
            .map(|shard| shard.monitor().status().closed().bits());
        Ok(is_current && wanted.incarnation == current.incarnation && applied >= Some(wanted.index))
    }

    /// Waits for the transactions that now lock the schema or these documents, because they may have been acknowledged.
    pub(in crate::cluster::router) async fn wait_for_locks(
        database: &AsyncDatabase,
        documents: Option<(&CollectionName, &[DocumentId])>,
    ) -> Result<(), Failure> {
        let Some(monitor) = database.blocking().shard().map(|shard| shard.monitor()) else {
            return Ok(());
        };
        let holders = monitor.status().locks.holders(documents);
        if holders.is_empty() {
            return Ok(());
        }
        Box::pin(wait_for_status(monitor, |status| {
            !holders.iter().any(|holder| status.locks.contains(*holder))
        }))
        .await
    }

    /// Delays an acknowledgement until the millisecond of its commit has passed. The client's next write then gets a later
    /// timestamp from any shard whose clock agrees.
    pub(in crate::cluster::router) async fn wait_for_clock(monitor: &Monitor) {
        let committed = monitor.last_write().millis();
        while now_ms() == committed {
            sleep(Duration::from_micros(500)).await;
        }
    }
}
