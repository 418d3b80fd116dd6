//! The host of the real short reads across shards.

use std::sync::Arc;

use pliantdb_cluster::coordinator::{ObservedReplica, Observer, ReadSet, observe_settled};
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::{Access, Failure};
use pliantdb_core::{DocumentId, GroupId, Request, Response, Timestamp};
use pliantdb_storage::internal::shard::{
    Monitor, Observation, ShardRead, ShardResponse, Status, TransactionId, Validity,
};

use super::executor::{Context, join_all};
use super::ledger::Record;
use super::router::{moved, unexpected};
use super::workload::collection_of;
use crate::world::MS;

impl Context {
    /// Reads documents at one timestamp, a few in each step.
    pub(super) async fn read_in_steps(
        self,
        ids: Vec<DocumentId>,
    ) -> Result<(Timestamp, Vec<Option<Record>>), Failure> {
        let (shards, mut set, mut records) = (Shards(&self, self.map()?), ReadSet::default(), Vec::new());
        for step in ids.chunks(2) {
            let reads = step.iter().map(|id| {
                let group = shards
                    .1
                    .group_of(shards.1.entry.slots.subslot_of(id.as_str().as_bytes()));
                (
                    group,
                    ShardRead::Request(Request::Get {
                        collection: collection_of(id),
                        ids: vec![id.clone()],
                    }),
                )
            });
            for response in set.read(&shards, reads.collect()).await? {
                let ShardResponse::Response(Response::Documents(found)) = response else {
                    return Err(unexpected());
                };
                records.push(found.first().map(Record::from));
            }
            self.sleep(self.random(0..200 * MS)).await;
        }
        Ok((set.validate(&shards).await?.ok_or_else(moved)?, records))
    }
}

struct Shards<'c>(&'c Context, ShardMap);

impl Observer for Shards<'_> {
    async fn observe(
        &self,
        reads: &[(GroupId, ShardRead)],
        at: Timestamp,
    ) -> Result<Vec<(ShardResponse, Validity)>, Failure> {
        let calls = reads
            .iter()
            .map(|(group, read)| self.observe_one(*group, read.clone(), at));
        join_all(calls).await.into_iter().collect()
    }
}

impl Shards<'_> {
    async fn observe_one(
        &self,
        group: GroupId,
        read: ShardRead,
        at: Timestamp,
    ) -> Result<(ShardResponse, Validity), Failure> {
        let shard = self
            .1
            .ranges()
            .into_iter()
            .find(|(_, other)| *other == group)
            .ok_or_else(moved)?;
        let observe = |node: Context, group| {
            let (slots, read) = (shard.0.clone(), read.clone());
            async move {
                node.barrier(group).await?;
                let monitor = node.replica(group, |state| {
                    (state.shard().range() == slots).then(|| Arc::clone(state.monitor()))
                })?;
                observe_settled(
                    &Replica {
                        node,
                        group,
                        monitor: monitor.ok_or_else(moved)?,
                    },
                    &read,
                    at,
                )
                .await
            }
        };
        self.0
            .route(
                Access::Read,
                |map| map.ranges().contains(&shard).then_some(group),
                observe,
            )
            .await
    }
}

struct Replica {
    node: Context,
    group: GroupId,
    monitor: Arc<Monitor>,
}

impl ObservedReplica for Replica {
    async fn close(&self, at: Timestamp) -> Result<Status, Failure> {
        self.node.close_until(self.group, &self.monitor, at).await?;
        Ok(self.monitor.status())
    }

    async fn observe(&self, read: &ShardRead) -> Result<Observation, Failure> {
        if self.monitor.status().is_closed {
            return Err(moved());
        }
        Ok(self
            .node
            .replica(self.group, |state| state.observe(read.clone()))??)
    }

    async fn wait_until_resolved(&self, transactions: &[TransactionId]) -> Result<(), Failure> {
        let is_resolved = |status: &Status| !transactions.iter().any(|id| status.locks.contains(*id));
        self.node.wait_for_status(&self.monitor, is_resolved).await
    }
}
