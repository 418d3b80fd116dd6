//! The reads of one request, at one timestamp.
//!
//! A short request observes only the shards that it needs. If writes keep coming between its reads, or if it is too
//! expensive to repeat, it uses a snapshot.

use std::sync::Arc;

use futures::future::try_join_all;
use pliantdb_cluster::coordinator::ReadSet;
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::{Consistency, GroupId, Position};
use pliantdb_storage::internal::shard::{Bounds, ShardRead, ShardResponse};

use super::ClusterSnapshot;
use super::observer::Shards;
use super::ordering::position;
use super::work::unexpected;
use crate::cluster::router::Router;

pub(super) enum Session<'s> {
    Observing(Shards, ReadSet),
    Snapshot(&'s ClusterSnapshot),
}

impl Session<'_> {
    pub(super) fn observing(
        router: &Arc<Router>,
        first: GroupId,
        consistency: Consistency,
    ) -> Result<Self, Failure> {
        let shards = Shards::new(router, router.shard_map(first)?, consistency);
        Ok(Self::Observing(shards, ReadSet::default()))
    }

    pub(super) fn router(&self) -> &Arc<Router> {
        match self {
            Self::Observing(shards, _) => &shards.router,
            Self::Snapshot(snapshot) => &snapshot.router,
        }
    }

    pub(super) fn map(&self) -> &Arc<ShardMap> {
        match self {
            Self::Observing(shards, _) => &shards.map,
            Self::Snapshot(snapshot) => &snapshot.map,
        }
    }

    /// Only the change feed needs them, and it always uses a snapshot.
    pub(super) fn bounds(&self) -> Bounds {
        match self {
            Self::Observing(..) => Bounds::default(),
            Self::Snapshot(snapshot) => snapshot.bounds,
        }
    }

    pub(super) async fn read(
        &mut self,
        reads: Vec<(GroupId, ShardRead)>,
    ) -> Result<Vec<ShardResponse>, Failure> {
        match self {
            Self::Observing(shards, set) => set.read(shards, reads).await,
            Self::Snapshot(snapshot) => {
                try_join_all(
                    reads
                        .into_iter()
                        .map(|(group, read)| snapshot.read_part(group, read)),
                )
                .await
            }
        }
    }

    /// Returns the result of the reads with its position. After `None`, the request must start again.
    pub(super) async fn finish<T>(
        self,
        result: Result<T, Failure>,
    ) -> Result<Option<(T, Option<Position>)>, Failure> {
        let Self::Observing(shards, set) = self else {
            return Err(unexpected());
        };
        let validated = async { Ok((result?, set.validate(&shards).await?)) };
        match validated.await {
            Ok((value, at)) => Ok(at.map(|at| (value, Some(position(&shards.map, at))))),
            Err(Failure::Retryable(_)) if shards.router.shard_map(shards.map.first)? != shards.map => {
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }
}
