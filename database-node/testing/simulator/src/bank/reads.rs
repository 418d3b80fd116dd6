//! Point reads, and snapshots across shards. This follows the server's `router::shards`.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::node::Freshness;
use pliantdb_cluster::routing::{Access, Failure};
use pliantdb_core::{CollectionName, DocumentId, GroupId, Request, Response, Subslot, Timestamp};
use pliantdb_storage::internal::shard::{
    Bounds, Merged, Monitor, ShardOperation, ShardOutcome, ShardRead, ShardResponse, ShardSnapshot, merge,
};
use pliantdb_storage::internal::store::MemoryStore;

use super::executor::{Context, ProcessId, join_all};
use super::ledger::Record;
use super::router::{ATTEMPT_TIMEOUT, moved, unexpected};

/// One shard's part of a snapshot, and the process that holds it.
#[derive(Clone)]
struct Part {
    process: ProcessId,
    group: GroupId,
    snapshot: Rc<ShardSnapshot<MemoryStore>>,
}

impl Context {
    /// A linearizable read of one document.
    pub(super) async fn get(
        self,
        collection: CollectionName,
        id: DocumentId,
    ) -> Result<Option<Record>, Failure> {
        let slot = self.map()?.entry.slots.subslot_of(id.as_str().as_bytes());
        let read = |local: Self, group| {
            let (collection, ids) = (collection.clone(), vec![id.clone()]);
            async move {
                local.barrier(group).await?;
                local.wait_for_locks(group, Some((&collection, &ids))).await?;
                let request = Request::Get { collection, ids };
                let response = local.replica(group, |state| {
                    state
                        .shard()
                        .range()
                        .contains(&slot)
                        .then(|| state.handle_read(&request))
                })?;
                match response.ok_or_else(moved)?? {
                    Response::Documents(documents) => Ok(documents.first().map(Record::from)),
                    _ => Err(unexpected()),
                }
            }
        };
        self.route(Access::Read, |map| Some(map.group_of(slot)), read)
            .await
    }

    async fn wait_for_locks(
        &self,
        group: GroupId,
        documents: Option<(&CollectionName, &[DocumentId])>,
    ) -> Result<(), Failure> {
        let monitor = self.replica(group, |state| Arc::clone(state.monitor()))?;
        let holders = monitor.status().locks.holders(documents);
        self.wait_for_status(&monitor, |status| {
            !holders.iter().any(|holder| status.locks.contains(*holder))
        })
        .await
    }

    /// Executes requests on one snapshot of all shards, and returns its timestamp too.
    pub(super) async fn read_snapshot(
        self,
        mut requests: Vec<Request>,
    ) -> Result<(Timestamp, Vec<Response>), Failure> {
        let map = self.map()?;
        let parts = join_all(
            map.ranges()
                .into_iter()
                .map(|(slots, group)| self.open(slots, group)),
        )
        .await;
        let parts = parts.into_iter().collect::<Result<Vec<_>, _>>()?;
        let bounds = parts
            .iter()
            .map(|part| part.snapshot.bounds())
            .fold(Bounds::default(), Bounds::max);
        let at = bounds.last_write;
        for request in &mut requests {
            bounds.align(map.entry.id, request);
        }
        let reads = parts.into_iter().map(|part| {
            self.call(part.process, ATTEMPT_TIMEOUT, |holder| {
                holder.read_part(part, at, requests.clone())
            })
        });
        let by_shard = join_all(reads)
            .await
            .into_iter()
            .map(|responses| responses.map(Vec::into_iter));
        let mut by_shard = by_shard.collect::<Result<Vec<_>, _>>()?;
        let merged = requests.iter().map(|request| {
            match merge(
                request,
                by_shard.iter_mut().filter_map(Iterator::next).collect(),
                map.entry.id,
                at,
            )? {
                Merged::Complete(response) => Ok(response),
                _ => Err(unexpected()),
            }
        });
        Ok((at, merged.collect::<Result<_, _>>()?))
    }

    async fn open(&self, slots: Range<Subslot>, group: GroupId) -> Result<Part, Failure> {
        let choose = |map: &ShardMap| map.ranges().contains(&(slots.clone(), group)).then_some(group);
        let open = |local: Self, group| {
            let slots = slots.clone();
            async move {
                local.barrier(group).await?;
                local.wait_for_locks(group, None).await?;
                let snapshot = local.replica(group, |state| {
                    (state.shard().range() == slots).then(|| state.open_shard_snapshot())
                })?;
                Ok(Part {
                    process: local.process_id(),
                    group,
                    snapshot: Rc::new(snapshot.ok_or_else(moved)??),
                })
            }
        };
        self.route(Access::Read, choose, open).await
    }

    pub(super) async fn close_until(
        &self,
        group: GroupId,
        monitor: &Monitor,
        at: Timestamp,
    ) -> Result<(), Failure> {
        if monitor.status().closed() < at {
            let (position, ShardOutcome::Done(promised)) =
                self.propose_to(group, ShardOperation::Advance { to: at }).await?
            else {
                return Err(unexpected());
            };
            self.clone().wait_for(group, Freshness::AtLeast(position)).await?;
            monitor.record_promise(promised);
        }
        Ok(())
    }

    async fn read_part(
        self,
        part: Part,
        at: Timestamp,
        requests: Vec<Request>,
    ) -> Result<Vec<ShardResponse>, Failure> {
        let Part { group, snapshot, .. } = part;
        self.close_until(group, snapshot.monitor(), at).await?;
        self.wait_for_status(snapshot.monitor(), |status| status.resolved() >= at)
            .await?;
        if !snapshot.seal(at) {
            return Err(moved());
        }
        let read = |request| Ok(snapshot.read(ShardRead::Request(request), usize::MAX)?);
        requests.into_iter().map(read).collect()
    }
}
