//! The limits on the number of shards, and the number of read replicas.

use pliantdb_cluster::meta::{MAX_SHARDS, MetaCommand, RebalanceCommand, ReshardCommand};
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::shards::{ReadReplicaCount, ShardLimits};

use super::changes::{AdminResult, invalid};
use super::{AdminError, Cluster};

impl Cluster {
    pub(super) async fn reshard(&self, command: ReshardCommand) -> AdminResult<u64> {
        self.change_and_apply(MetaCommand::Reshard(command)).await
    }

    pub(crate) fn shard_limits(&self, database: &DatabaseName) -> AdminResult<ShardLimits> {
        let meta = self.meta()?;
        Ok(ShardLimits {
            minimum: Some(meta.minimum_shards(database)),
            max_shards: meta.maximum_shards(database).map(Some),
            read_replicas: Some(meta.read_replica_count(database))
                .filter(|count| *count != ReadReplicaCount::Auto),
        })
    }

    pub(crate) async fn set_read_replicas(
        &self,
        database: &DatabaseName,
        count: ReadReplicaCount,
    ) -> AdminResult {
        let command = MetaCommand::Rebalance(RebalanceCommand::SetReadReplicas {
            database: database.clone(),
            count: count.into(),
        });
        // A meta leader of an older release could not decode it.
        let supported = self.meta()?.check_version(&command);
        supported.map_err(|refusal| AdminError::Refused(format!("cannot set readReplicas: {refusal}")))?;
        self.change_and_apply(command).await.map(drop)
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
        Ok(())
    }

    pub(crate) async fn set_minimum_shards(&self, database: &DatabaseName, shards: u16) -> AdminResult {
        self.check_minimum_shards(database, "minimum", shards)?;
        let database = database.clone();
        self.reshard(ReshardCommand::SetMinimum { database, shards })
            .await
            .map(drop)
    }
}
