//! Manual splits. One that must first repack its shard can outlast any request.

use std::cmp::Reverse;
use std::time::Duration;

use pliantdb_cluster::Meta;
use pliantdb_cluster::meta::{MetaRejection, ReshardCommand, Transfer, width};
use pliantdb_core::admin::boundaries::{Boundary, SplitProgress, SplitStatus};
use pliantdb_core::{DatabaseName, SlotCount, Subslot};
use tokio::time::{Instant, timeout_at};

use super::changes::{AdminResult, invalid};
use super::{AdminError, Cluster};

/// How long a split waits for the shard's previous split, merge or move to finish.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

/// A split that the meta group has accepted.
pub(crate) struct StartedSplit {
    at: Subslot,
    /// This node knows of the split once it has applied this entry of the meta log.
    index: u64,
}

fn slot_count(meta: &Meta, database: &DatabaseName) -> AdminResult<SlotCount> {
    let unknown = || AdminError::Refused(MetaRejection::UnknownDatabase(database.clone()).to_string());
    Ok(meta.layout(database).ok_or_else(unknown)?.slots())
}

fn parse_boundary(meta: &Meta, database: &DatabaseName, at: Boundary) -> AdminResult<Subslot> {
    let slots = slot_count(meta, database)?;
    at.subslot(slots).ok_or_else(|| {
        let (step, end) = (slots.subslot(1), slots.get());
        let hint =
            format!("at is {at}; choose a multiple of {step} between 0 and {end} for database {database}");
        match at.whole() {
            // Every release reports an unsuitable slot number with this status.
            Some(_) => AdminError::Refused(hint),
            None => invalid("at", &at.to_string(), hint),
        }
    })
}

/// The middle of the first widest shard. If it has none, the meta group refuses the split and names the limit.
fn default_boundary(meta: &Meta, database: &DatabaseName) -> AdminResult<Subslot> {
    let count = slot_count(meta, database)?;
    let ranges = meta.shards_of(database).map(|(_, _, shard)| shard.range());
    let widest = ranges.max_by_key(|slots| (width(slots, count), Reverse(slots.start)));
    Ok(widest
        .and_then(|slots| meta.split_point(&slots, count))
        .unwrap_or_default())
}

/// The transfer that will make `at` a boundary.
fn running_split<'m>(meta: &'m Meta, database: &DatabaseName, at: Subslot) -> Option<&'m Transfer> {
    let mut shards = meta.shards_of(database);
    let (group, ..) = shards.find(|(_, _, shard)| shard.range().start < at && at < shard.range().end)?;
    meta.transfer_of(group)
        .filter(|transfer| transfer.donor == group && transfer.slots.start == at)
}

impl Cluster {
    /// Starts a split, unless an earlier request has started the same one.
    pub(crate) async fn start_split(
        &self,
        database: &DatabaseName,
        at: Option<Boundary>,
    ) -> AdminResult<StartedSplit> {
        let meta = self.meta()?;
        let at = match at {
            Some(at) => parse_boundary(&meta, database, at)?,
            None => default_boundary(&meta, database)?,
        };
        // A plan's split does not raise the minimum, so a merge could undo it.
        let is_kept = usize::from(meta.minimum_shards(database)) > meta.shards_of(database).count();
        if is_kept && running_split(&meta, database, at).is_some() {
            return Ok(StartedSplit { at, index: 0 });
        }
        let is_ready = |meta: &Meta, _| {
            let mut shards = meta.shards_of(database);
            shards.all(|(group, _, shard)| !shard.range().contains(&at) || meta.is_idle(group))
        };
        // If the shard stays busy, the meta group refuses the split and says so.
        self.wait_for_meta(Instant::now() + IDLE_TIMEOUT, is_ready).await;
        let database = database.clone();
        let index = self.reshard(ReshardCommand::Split { database, at }).await?;
        Ok(StartedSplit { at, index })
    }

    /// Refers to a split that an earlier request started, possibly through another node.
    pub(crate) async fn earlier_split(
        &self,
        database: &DatabaseName,
        at: Boundary,
    ) -> AdminResult<StartedSplit> {
        let at = parse_boundary(&*self.meta()?, database, at)?;
        let progress = self.member.rebalance_progress().await;
        let progress = progress.map_err(|error| AdminError::Unavailable(error.to_string()))?;
        Ok(StartedSplit {
            at,
            index: progress.applied,
        })
    }

    /// Waits until this node's shard map has the new shard, or else reports the progress at the deadline.
    pub(crate) async fn wait_for_split(
        &self,
        database: &DatabaseName,
        StartedSplit { at, index }: StartedSplit,
        deadline: Instant,
    ) -> AdminResult<SplitStatus> {
        let has_ended =
            |meta: &Meta, applied| applied >= index && running_split(meta, database, at).is_none();
        let has_ended = self.wait_for_meta(deadline, has_ended).await;
        let (list, boundary) = (self.shards(Some(database)).await?, Boundary::from(at));
        match list.shards.iter().find(|shard| shard.range().contains(&boundary)) {
            Some(shard) if shard.range().start == boundary => Ok(SplitStatus::Finished(list)),
            Some(shard) if !has_ended => Ok(SplitStatus::Running(SplitProgress {
                at: boundary,
                bytes: shard.bytes.unwrap_or(0),
                bytes_repacked: shard.bytes_repacked.unwrap_or(0),
            })),
            _ => {
                let meta = self.meta()?;
                let cause = self.cancellation_cause(&meta, database, at).await;
                Err(AdminError::Refused(format!(
                    "the split of database {database} at slot {at} was cancelled, because {cause}"
                )))
            }
        }
    }

    async fn cancellation_cause(&self, meta: &Meta, database: &DatabaseName, at: Subslot) -> String {
        let mut shards = meta.shards_of(database);
        let Some((_, record, _)) = shards.find(|(_, _, shard)| shard.range().contains(&at)) else {
            return "the database was deleted".to_owned();
        };
        let nodes = self
            .member
            .status()
            .await
            .map(|status| status.nodes)
            .unwrap_or_default();
        let unreachable = nodes.iter().filter(|node| {
            record.replicas.contains_key(&node.node)
                && node.silent.is_some_and(|silent| silent >= UNREACHABLE_AFTER)
        });
        let unreachable: Vec<&str> = unreachable.map(|node| node.name.as_str()).collect();
        if unreachable.is_empty() {
            "a replica did not catch up within 30 s, or the shard's repack was stopped by low disk space, a drain or a mode \
             switch; check the cluster status, and retry"
                .to_owned()
        } else {
            format!(
                "these nodes hold a replica and are unreachable: {}. Retry when they are back",
                unreachable.join(", ")
            )
        }
    }

    /// Whether `holds` became true for this node's metadata and applied index before the deadline.
    async fn wait_for_meta(&self, deadline: Instant, holds: impl Fn(&Meta, u64) -> bool) -> bool {
        let mut view = self.member.handle().meta_view();
        let changed = view.wait_for(|known| {
            known
                .meta
                .as_deref()
                .is_some_and(|meta| holds(meta, known.applied))
        });
        matches!(timeout_at(deadline, changed).await, Ok(Ok(_)))
    }
}
