//! Manual splits, and the limits on the number of shards.

use std::cmp::Reverse;
use std::time::Duration;

use pliantdb_cluster::Meta;
use pliantdb_cluster::meta::{MAX_SHARDS, MAX_SHARDS_VERSION, MetaCommand, ReshardCommand, split_point};
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::shards::ShardLimits;
use tokio::time::{Instant, timeout_at};

use super::changes::{AdminResult, invalid};
use super::{AdminError, Cluster};

/// Longer than the 30 s after which the meta leader cancels a split, and shorter than the CLI's request timeout.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a split waits for the shard's previous split, merge or move to finish.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

/// A split that the meta group has accepted.
pub(crate) struct StartedSplit {
    at: u16,
    index: u64,
    deadline: Instant,
}

impl Cluster {
    pub(super) fn require_sharding(&self) -> AdminResult {
        let checked = self.meta()?.require_sharding();
        checked.map_err(|refusal| AdminError::Refused(refusal.to_string()))
    }

    pub(super) async fn reshard(&self, command: ReshardCommand) -> AdminResult<u64> {
        self.require_sharding()?;
        self.change_and_apply(MetaCommand::Reshard(command)).await
    }

    pub(crate) fn shard_limits(&self, database: &DatabaseName) -> AdminResult<ShardLimits> {
        let meta = self.meta()?;
        Ok(ShardLimits {
            minimum: Some(meta.minimum_shards(database)),
            max_shards: meta.maximum_shards(database).map(Some),
        })
    }

    pub(crate) async fn set_shard_limits(
        &self,
        database: &DatabaseName,
        minimum: Option<u16>,
        maximum: Option<u16>,
    ) -> AdminResult {
        minimum.map_or(Ok(()), |minimum| {
            self.check_minimum_shards(database, "minimum", minimum)
        })?;
        if let Some(maximum) = maximum.filter(|maximum| !(1..=MAX_SHARDS).contains(maximum)) {
            let hint = format!("maxShards is {maximum}; choose 1 to {MAX_SHARDS}");
            return Err(invalid("maxShards", &maximum.to_string(), hint));
        }
        let supported = self
            .meta()?
            .require_version("maxShards needs", MAX_SHARDS_VERSION);
        supported.map_err(|refusal| AdminError::Refused(refusal.to_string()))?;
        let database = database.clone();
        self.reshard(ReshardCommand::SetLimits {
            database,
            minimum,
            maximum,
        })
        .await
        .map(drop)
    }

    /// Checks that a database can have this minimum. `field` is its name in the request.
    pub(super) fn check_minimum_shards(
        &self,
        database: &DatabaseName,
        field: &'static str,
        shards: u16,
    ) -> AdminResult {
        let most = self.meta()?.max_shards(database);
        let most = most.map_err(|refusal| AdminError::Refused(refusal.to_string()))?;
        if !(1..=most).contains(&shards) {
            let hint = format!("{field} is {shards}; choose 1 to {most} for database {database}");
            return Err(invalid(field, &shards.to_string(), hint));
        }
        if shards > 1 {
            self.require_sharding()
        } else {
            Ok(())
        }
    }

    pub(crate) async fn set_minimum_shards(&self, database: &DatabaseName, shards: u16) -> AdminResult {
        self.check_minimum_shards(database, "minimum", shards)?;
        // Before apply version 3, the minimum is always one.
        if shards == 1 && self.require_sharding().is_err() {
            return Ok(());
        }
        let database = database.clone();
        self.reshard(ReshardCommand::SetMinimum { database, shards })
            .await
            .map(drop)
    }

    /// Starts a split at a slot, by default in the middle of the first widest shard.
    pub(crate) async fn start_split(
        &self,
        database: &DatabaseName,
        at: Option<u16>,
    ) -> AdminResult<StartedSplit> {
        let (meta, now) = (self.meta()?, Instant::now());
        let widest = meta.shards_of(database).map(|(_, _, shard)| shard.slots());
        let widest = widest.max_by_key(|slots| (slots.len(), Reverse(slots.start)));
        let at = at.or(widest.as_ref().map(split_point)).unwrap_or_default();
        let is_ready = |meta: &Meta, _| {
            let mut shards = meta.shards_of(database);
            shards.all(|(group, _, shard)| !shard.slots().contains(&at) || meta.is_idle(group))
        };
        // If the shard stays busy, the meta group refuses the split and says so.
        self.wait_for_meta(now + IDLE_TIMEOUT, is_ready).await;
        let database = database.clone();
        let index = self.reshard(ReshardCommand::Split { database, at }).await?;
        Ok(StartedSplit {
            at,
            index,
            deadline: now + SPLIT_TIMEOUT,
        })
    }

    /// Waits until this node's shard map has the new shard.
    pub(crate) async fn wait_for_split(&self, database: &DatabaseName, split: StartedSplit) -> AdminResult {
        let StartedSplit { at, index, deadline } = split;
        let is_split = |meta: &Meta| {
            meta.shards_of(database)
                .any(|(_, _, shard)| shard.first_slot == at)
        };
        let is_running = |meta: &Meta| {
            let mut transfers = meta
                .shards_of(database)
                .filter_map(|(group, ..)| meta.transfer_of(group));
            transfers.any(|transfer| transfer.slots.start == at)
        };
        let has_ended = |meta: &Meta, applied| applied >= index && (is_split(meta) || !is_running(meta));
        if !self.wait_for_meta(deadline, has_ended).await {
            return Err(AdminError::UnknownOutcome(format!(
                "the split of database {database} at slot {at} has not finished yet; list the shards to see its outcome"
            )));
        }
        let meta = self.meta()?;
        if is_split(&meta) {
            return Ok(());
        }
        let cause = self.cancellation_cause(&meta, database, at).await;
        Err(AdminError::Refused(format!(
            "the split of database {database} at slot {at} was cancelled, because {cause}"
        )))
    }

    async fn cancellation_cause(&self, meta: &Meta, database: &DatabaseName, at: u16) -> String {
        let mut shards = meta.shards_of(database);
        let Some((_, record, _)) = shards.find(|(_, _, shard)| shard.slots().contains(&at)) else {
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
            "a replica did not catch up within 30 s; check the lag in the cluster status, and retry"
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
