//! Starts, reads, trims and stops the recording of writes, and keeps it from filling a disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::meta::width;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::admin::display;
use pliantdb_core::{Error, GroupId, Rejection, Timestamp};
use pliantdb_storage::internal::recovery::protocol::{
    ArchivePage, CallError, ReadArchive, StartArchive, TrimArchive,
};
use pliantdb_storage::internal::shard::{ArchiveRead, RecoveryOperation};
use tokio::time::{sleep, timeout};

use super::description::{Source, node_name};
use super::export::seal_page;
use super::{ClusterNode, Handled, NodeCall};
use crate::cluster::router::rpc::{self, FreeSpace};
use crate::cluster::router::{Catalog, moved, now_ms, shard_of};

/// One database's records may take this fraction of a node's usable space.
const SPACE_DIVISOR: u64 = 4;
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A shard without a leader must not delay the next check of the others.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(2);
/// A read moves the shard's clock to its end, which would expire keys early if that were far ahead.
pub(super) const MAX_CLOCK_LEAD_MS: u64 = 1000;
/// How far a shard's clock may be ahead of a node's. The writes of this period count as archived before they are.
pub(super) const MAX_SHARD_LEAD_MS: u64 = 5000;
/// How many databases stop recording at once.
const STOP_BATCH: usize = 32;

/// The most bytes that a database may record without crowding a node that has a replica.
fn backlog_limit(source: &Source, spaces: &BTreeMap<NodeId, FreeSpace>) -> Result<u64, CallError> {
    let (meta, mut limit) = (&source.catalog.meta, u64::MAX);
    for (node, space) in spaces {
        let is_held = |group: GroupId| {
            meta.group(group)
                .is_some_and(|record| meta.is_assigned(record, *node))
        };
        let shards = source
            .map
            .ranges()
            .into_iter()
            .filter(|(_, group)| is_held(*group));
        let subslots: u64 = shards
            .map(|(slots, _)| u64::from(width(&slots, source.map.entry.slots)))
            .sum();
        let Some(per_subslot) = (space.usable / SPACE_DIVISOR).checked_div(subslots) else {
            continue;
        };
        // With less, the recording would soon stop again, and each start costs a new base.
        let needed = 2 * space.archive_margin;
        if space.usable < needed {
            return Err(CallError::Unavailable(format!(
                "node {} has {} of free disk space above its reserve, but archiving needs {}; enlarge its volume",
                node_name(meta, *node),
                display::bytes(space.usable),
                display::bytes(needed)
            )));
        }
        limit = limit.min(per_subslot.saturating_mul(source.map.entry.slots.subslot_count().into()));
    }
    Ok(limit)
}

/// A shard's clock never goes back. While it is ahead, reads up to the present would miss its writes, and report no lag.
fn check_shard_clock(shard: Timestamp, now_ms: u64) -> Result<(), Error> {
    let lead = shard.millis().saturating_sub(now_ms);
    if lead > MAX_SHARD_LEAD_MS {
        return Err(Error::Unavailable(format!(
            "a shard's clock is {} s ahead; synchronize the clocks of the nodes, and take backups until that time has passed",
            lead / 1000
        )));
    }
    Ok(())
}

impl ClusterNode {
    pub(super) async fn start_archive(&self, request: StartArchive) -> Handled<Timestamp> {
        let StartArchive {
            database,
            owner,
            timeline,
            max_bytes,
        } = request;
        let source = self.source(database).await?;
        self.check_idle_owner(owner).await?;
        let spaces = self.cluster_space().await?;
        let max_bytes = max_bytes.min(backlog_limit(&source, &spaces)?);
        let start = |slots| RecoveryOperation::StartArchive {
            slots,
            owner,
            timeline,
            max_bytes,
        };
        let started = self.propose_to_shards(&source.map, start).await?;
        let at = started.into_iter().map(|(_, at)| at).max().unwrap_or_default();
        check_shard_clock(at, now_ms())?;
        Ok(at)
    }

    pub(super) async fn read_archive(&self, request: ReadArchive) -> Handled<(ArchivePage, Vec<u8>)> {
        let ReadArchive {
            database,
            timeline,
            lineage,
            slots,
            after,
            until,
            cursor,
            key,
        } = request;
        let check_lineage = |source: &Source| {
            let lost = || CallError::Gone("a forced failover may have lost writes".to_owned());
            (source.lineage == lineage).then_some(()).ok_or_else(lost)
        };
        let source = self.source(database).await?;
        check_lineage(&source)?;
        let all = source.map.entry.slots.subslots();
        if slots.is_empty() || slots.end > all.end {
            return Err(
                CallError::Refused(format!("slots is {slots:?}; choose a range within {all:?}")).into(),
            );
        }
        if key.is_none() {
            // The replica's node may be unencrypted although this one is not.
            self.open_key(None).await?;
        }
        let read = ArchiveRead {
            timeline,
            slots,
            after,
            until,
            cursor,
        };
        let (first, slot) = (source.map.first, read.slot());
        let choose = |catalog: &Catalog| Some(catalog.map_of(first)?.group_of(slot));
        let attempt = |group, node| {
            self.call_node(
                node,
                rpc::ReadArchivePart {
                    group,
                    read: read.clone(),
                    key: key.clone(),
                },
            )
        };
        let page = self.router.read_anywhere(choose, attempt).await?;
        // A shard that was forced meanwhile has the timeline, but not all of its writes.
        let source = self.source(database).await?;
        check_lineage(&source)?;
        let page = page.map_err(CallError::Gone)?;
        Ok((ArchivePage { next: page.next }, page.sealed))
    }

    pub(super) async fn trim_archive(&self, request: TrimArchive) -> Handled<()> {
        let TrimArchive {
            database,
            timeline,
            until,
        } = request;
        let source = self.source(database).await?;
        let trim = |slots| RecoveryOperation::TrimArchive {
            slots,
            timeline,
            until,
        };
        self.propose_to_shards(&source.map, trim).await.map(drop)
    }

    /// An unavailable database does not keep the others recording.
    pub(super) async fn stop_archive(&self) -> Handled<()> {
        let maps: Vec<_> = self
            .current_catalog()
            .await?
            .databases
            .values()
            .cloned()
            .collect();
        let mut results = Vec::new();
        for batch in maps.chunks(STOP_BATCH) {
            let mut stopping = Vec::new();
            for map in batch {
                stopping.push(self.propose_to_shards(map, |slots| RecoveryOperation::StopArchive { slots }));
            }
            results.extend(join_all(stopping).await);
        }
        self.release_idle_owner().await?;
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    /// Ends the recording of this node's shards before its disk is too full for writes. Followers do so too, because they
    /// store the same records. Runs until the node is closed or dropped.
    pub(in crate::cluster::node) fn guard_archive_space(self: &Arc<Self>) {
        let node = Arc::downgrade(self);
        let guarding = async move {
            loop {
                sleep(SPACE_CHECK_INTERVAL).await;
                let Some(node) = node.upgrade() else { return };
                if node
                    .own_space()
                    .is_ok_and(|space| space.usable < space.archive_margin)
                {
                    let groups = node.archiving_groups().into_iter();
                    // The next check repeats what is unfinished.
                    let _ = timeout(
                        ABANDON_TIMEOUT,
                        join_all(groups.map(|group| node.abandon_archive(group))),
                    )
                    .await;
                }
            }
        };
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(guarding));
    }

    pub(in crate::cluster::node) fn archiving_groups(&self) -> Vec<GroupId> {
        let groups = self
            .router
            .groups
            .local()
            .into_iter()
            .filter_map(|(group, database)| {
                let is_archiving = database.blocking().shard()?.monitor().status().is_archiving;
                (is_archiving && self.holds(group.id)).then_some(group.id)
            });
        groups.collect()
    }

    async fn abandon_archive(&self, group: GroupId) {
        match self
            .propose_recovery(group, RecoveryOperation::AbandonArchive)
            .await
        {
            Ok(_) => {
                tracing::warn!(%group, "Low disk space; stopped archiving, and deleted the backlog");
                // Until the replica has applied the entry, every check would propose another.
                let _ = self
                    .router
                    .replica(&self.router.groups.get(group))
                    .catch_up()
                    .await;
            }
            Err(error) => tracing::debug!(%group, %error, "Failed to stop archiving; retrying"),
        }
    }
}

impl NodeCall for rpc::ReadArchivePart {
    async fn serve(self, node: &ClusterNode) -> Result<Self::Response, Failure> {
        let Self { group, read, key } = self;
        let key = node.open_key(key.as_ref()).await?;
        let database = node.current_replica(group, None).await?;
        let monitor = Arc::clone(shard_of(database.blocking())?.monitor());
        check_shard_clock(monitor.status().applied, now_ms())?;
        let lead = read
            .until
            .millis()
            .saturating_sub(now_ms().max(monitor.status().closed().millis()));
        if lead > MAX_CLOCK_LEAD_MS {
            return Err(Failure::retryable(format!(
                "until is {lead} ms ahead of a replica's clock; synchronize the clocks of the nodes"
            )));
        }
        node.router.resolve_until(group, &monitor, read.until).await?;
        let _permit = node.archive_reads.acquire().await.map_err(|_| Error::Closed)?;
        // It is not paced: the work follows the write rate, and falling behind would cost a new base.
        let reading = database.run(move |database| match shard_of(database)?.read_archive(&read)? {
            Ok(page) => seal_page(key.as_ref(), page).map(Ok),
            Err(gone) => Ok(Err(gone)),
        });
        match reading.await {
            Err(Error::Closed | Error::Rejected(Rejection::WrongShard { .. })) => Err(moved()),
            page => Ok(page?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_clock_may_lag_but_not_lead() {
        let check = |shard| check_shard_clock(Timestamp::at_millis(shard), 100_000);
        assert!(check(0).is_ok() && check(101_000).is_ok());
        assert!(check(160_000).unwrap_err().to_string().contains("60 s ahead"));
    }
}
