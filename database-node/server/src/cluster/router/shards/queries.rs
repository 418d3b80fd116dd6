//! Runs the queries of a declared call on the shards that have their documents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pliantdb_cluster::routing::Failure;
use pliantdb_core::{Consistency, DocumentId, GroupId, Position, Response, ViewId};
use pliantdb_query::{Call, Location, Partial, Read, Replay, Schema};
use pliantdb_storage::internal::shard::{Partitioner, ShardRead, ShardResponse, owner_slot};

use super::declared::{CachedPartitioner, Declared};
use super::ordering::position;
use super::replay::Computation;
use super::session::Session;
use super::work::unexpected;
use crate::cluster::router::Router;
use crate::execution::work::{DeclaredWork, Output, Served};

/// How often a call is tried without a snapshot.
const OBSERVING_ATTEMPTS: usize = 2;
/// An expression can cost the size of the parameters for each row, so larger ones need a blocking thread.
const INLINE_PARAMETER_BYTES: usize = 4 << 10;

impl Router {
    /// Executes a call that reads, or plans one that writes.
    pub(super) async fn read_call(
        self: &Arc<Self>,
        first: GroupId,
        work: DeclaredWork,
        consistency: Consistency,
    ) -> Result<Served, Failure> {
        match work {
            DeclaredWork::Call(call) => {
                let copy = call.clone();
                let run = move |schema: &Schema, reads: &Replay| schema.run_read(&copy, reads);
                let (body, position) = self.compute(first, &call, consistency, run).await?;
                Ok((Output::Response(Response::Called(Ok(body?))), position))
            }
            DeclaredWork::Plan(call) => {
                let writes = Box::pin(self.plan_across_shards(first, vec![call], None)).await?;
                Ok((Output::Planned(writes.into_single()?), None))
            }
            DeclaredWork::Find(request) => Box::pin(self.find_in_shards(first, &request, consistency)).await,
            DeclaredWork::Fetch { .. } | DeclaredWork::Command { .. } => Err(unexpected()),
        }
    }

    /// Runs a computation on the database as of one timestamp. `call` says what kind of reads to expect.
    pub(super) async fn compute<T: Send + 'static>(
        self: &Arc<Self>,
        first: GroupId,
        call: &Call,
        consistency: Consistency,
        run: impl Fn(&Schema, &Replay) -> T + Send + Sync + 'static,
    ) -> Result<(T, Option<Position>), Failure> {
        let declared = self.declared(first, call.generation(), consistency).await?;
        let schema = Arc::clone(&declared.schema);
        let compute = move |reads: &Replay| run(schema.as_ref(), reads);
        let mut computation = Computation::new(Some(Arc::clone(&declared.schema)), compute);
        computation.is_cheap = call.parameters().len() <= INLINE_PARAMETER_BYTES;
        let is_short = !declared.schema.may_scan(call);
        for _ in 0..if is_short { OBSERVING_ATTEMPTS } else { 0 } {
            let mut session = Session::observing(self, first, consistency)?;
            let result = session.replay(&computation, Some(&declared)).await;
            if let Some(computed) = session.finish(result).await? {
                return Ok(computed);
            }
        }
        let _permit = self
            .executor
            .permits
            .snapshot(&self.database_of(first)?, call)
            .await;
        let snapshot =
            Box::pin(self.snapshot_for_queries(first, declared.schema.documents_of(call), consistency))
                .await?;
        let result = Session::Snapshot(&snapshot)
            .replay(&computation, Some(&declared))
            .await?;
        Ok((result, Some(position(&snapshot.map, snapshot.bounds.last_write))))
    }
}

impl Session<'_> {
    /// Sends a read to the shards that can have its documents.
    pub(super) async fn select(
        &mut self,
        declared: &Arc<Declared>,
        mut read: Read,
    ) -> Result<Vec<Partial>, Failure> {
        let map = Arc::clone(self.map());
        let partitioner = CachedPartitioner {
            entry: map.entry,
            declared: Some(Arc::clone(declared)),
        };
        let groups_of = |collection, ids: Vec<DocumentId>| {
            ids.iter()
                .map(|id| map.group_of(partitioner.slot_of(&collection, id)))
                .collect()
        };
        let groups: Option<BTreeSet<_>> = match declared.schema.locate(&read)? {
            // One shard must confirm the schema that the call was authorized by.
            location if location.is_empty() => Some([map.first].into()),
            Location::Documents(collection, ids) => Some(groups_of(collection, ids)),
            Location::ShardKeys(keys) => Some(
                keys.iter()
                    .map(|key| map.group_of(map.entry.slots.subslot_of(key)))
                    .collect(),
            ),
            Location::UniqueKeys(collection, view, keys) => match declared
                .unique_views
                .as_ref()
                .and_then(|views| views.get(&(collection.clone(), view)))
            {
                Some(view) => self.owners(&declared.schema, *view, keys).await?.map(|owners| {
                    read = read.clone().with_owners(owners.clone());
                    groups_of(collection, owners)
                }),
                None => None,
            },
            Location::Anywhere => None,
        };
        let groups = groups.unwrap_or_else(|| map.groups().collect());
        self.read_groups(Vec::from_iter(groups), &read).await
    }

    /// The documents that have these keys of a unique index; `None` if it is not built.
    async fn owners(
        &mut self,
        schema: &Schema,
        view: ViewId,
        keys: Vec<Vec<u8>>,
    ) -> Result<Option<Vec<DocumentId>>, Failure> {
        let (map, mut by_group) = (self.map(), BTreeMap::<_, Vec<_>>::new());
        for key in keys {
            by_group
                .entry(map.group_of(owner_slot(map.entry, view, &key)))
                .or_default()
                .push(key);
        }
        let generation = schema.generation();
        let reads = by_group.into_iter().map(|(group, keys)| {
            (
                group,
                ShardRead::Owners {
                    generation,
                    view,
                    keys,
                },
            )
        });
        let mut ids = Vec::new();
        for response in self.read(reads.collect()).await? {
            match response {
                ShardResponse::Owners(Some(more)) => ids.extend(more),
                ShardResponse::Owners(None) => return Ok(None),
                _ => return Err(unexpected()),
            }
        }
        Ok(Some(ids))
    }
}
