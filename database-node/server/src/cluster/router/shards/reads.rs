//! Reads that merge the results of several shards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, select_all, try_join_all};
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::{Failure, MAX_BACKOFF, RETRY_TIMEOUT};
use pliantdb_core::backoff::Backoff;
use pliantdb_core::{
    CollectionName, Consistency, Document, DocumentId, Error, FeedCursor, FeedStart, GroupId, Position,
    Request, Response, Timestamp,
};
use pliantdb_query::id_prefix;
use pliantdb_storage::internal::DatabaseState;
use pliantdb_storage::internal::shard::{
    Merged, Partitioner, ShardRead, ShardResponse, first_slot, merge, share,
};
use tokio::time::{Instant, sleep};

use super::ordering::position;
use super::session::Session;
use super::target::moved;
use super::work::unexpected;
use super::{ClusterSnapshot, Purpose, ShardOutput, ShardWork};
use crate::cluster::router::Router;
use crate::execution::executor::{MAX_PAGE_BYTES, bounded, too_large};
use crate::execution::work::{Output, Served, Work};

const INITIAL_BACKOFF: Duration = Duration::from_millis(5);

/// The most shards from which a short page is at once read again in full. With more, their shares grow in steps, because a full
/// page from each would take too much memory.
const MAX_FULL_PAGES: usize = 16;

/// How long other nodes hold the parts of a declared call's snapshot if this node fails to release them.
const QUERY_LIFETIME: Duration = Duration::from_secs(60);

/// The groups that may have a share of a request's result, whether or not its collection has `shardBy`.
fn groups_for(map: &ShardMap, request: &Request) -> Vec<GroupId> {
    match (request, first_slot(&DatabaseState::from(map.entry), request)) {
        (Request::Get { ids, .. }, _) => {
            let shard_keys = ids.iter().flat_map(|id| [id.as_str(), id_prefix(id.as_str())]);
            let groups = shard_keys.map(|key| map.group_of(map.entry.slots.subslot_of(key.as_bytes())));
            groups.collect::<BTreeSet<_>>().into_iter().collect()
        }
        (_, Some(slot)) => vec![map.group_of(slot)],
        (_, None) => map.groups().collect(),
    }
}

impl ClusterSnapshot {
    pub(crate) async fn read(&self, request: Request) -> Result<Response, Failure> {
        Session::Snapshot(self).request(request).await
    }
}

impl Session<'_> {
    async fn request(&mut self, request: Request) -> Result<Response, Failure> {
        let (map, router) = (Arc::clone(self.map()), Arc::clone(self.router()));
        let groups = groups_for(&map, &request);
        let Request::Get { collection, ids } = &request else {
            return self.merge(request, &groups).await;
        };
        // A document that is found needs no proof that the copy of the schema is current.
        let partitioner = router.partitioner(&map);
        let likely: BTreeSet<_> = ids
            .iter()
            .map(|id| map.group_of(partitioner.slot_of(collection, id)))
            .collect();
        let likely = Vec::from_iter(likely);
        let count = |response: &Response| match response {
            Response::Documents(found) => found.len(),
            _ => 0,
        };
        let first = self.merge(request.clone(), &likely).await?;
        if likely == groups || count(&first) == ids.len() {
            return Ok(first);
        }
        let second = self.merge(request, &groups).await?;
        if count(&second) > count(&first) {
            // The response is complete without it.
            tokio::spawn(async move {
                router
                    .refresh_partitioner(map.first, &partitioner, Consistency::default())
                    .await
            });
        }
        Ok(second)
    }

    async fn merge(&mut self, request: Request, groups: &[GroupId]) -> Result<Response, Failure> {
        let (mut request, database) = (bounded(request), self.map().entry.id);
        self.bounds().align(database, &mut request);
        let mut shares = groups.len();
        loop {
            let read = ShardRead::Request(share(&request, shares));
            let responses = self
                .read(groups.iter().map(|group| (*group, read.clone())).collect())
                .await?;
            let response = match merge(&request, responses, database, self.bounds().last_write)? {
                Merged::Short(_) if shares > 1 => {
                    shares = if shares > MAX_FULL_PAGES { shares / 4 } else { 1 };
                    continue;
                }
                Merged::Complete(response) | Merged::Short(response) => response,
                Merged::Unreduced(read) => match self.read(vec![(self.map().first, read)]).await?.pop() {
                    Some(ShardResponse::Response(response)) => response,
                    _ => return Err(unexpected()),
                },
            };
            let size = |found: &[Document]| {
                found
                    .iter()
                    .map(|document| document.body.as_str().len())
                    .sum::<usize>()
            };
            return match response {
                Response::Documents(found) if found.len() > 1 && size(&found) > MAX_PAGE_BYTES => {
                    Err(too_large().into())
                }
                response => Ok(response),
            };
        }
    }
}

impl Router {
    /// The name of a group's database.
    pub(in crate::cluster::router) fn database_of(
        &self,
        group: GroupId,
    ) -> Result<pliantdb_core::DatabaseName, Failure> {
        Ok(self.catalog()?.shard(group).ok_or_else(moved)?.database.clone())
    }

    pub(super) fn shard_map(&self, first: GroupId) -> Result<Arc<ShardMap>, Failure> {
        self.catalog()?.map_of(first).cloned().ok_or_else(moved)
    }

    /// Opens a snapshot of the shards that `request` needs, or of all, and passes it to `read`. Starts again if the shard map
    /// changes, if a part cannot be sealed, or if its node fails.
    async fn with_snapshot<T, F: Future<Output = Result<T, Failure>>>(
        self: &Arc<Self>,
        first: GroupId,
        (request, purpose): (Option<&Request>, &Purpose),
        consistency: Consistency,
        read: impl Fn(ClusterSnapshot) -> F,
    ) -> Result<(T, Option<Position>), Failure> {
        let (mut deadline, mut backoff) = (None, Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF));
        loop {
            let map = self.shard_map(first)?;
            let groups = request.map_or_else(|| map.groups().collect(), |request| groups_for(&map, request));
            let snapshot = match ClusterSnapshot::open(self, &map, &groups, purpose, consistency).await {
                Err(Failure::Retryable(_)) if self.shard_map(first)? != map => continue,
                opened => opened?,
            };
            // Opening may have waited for a view build.
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + RETRY_TIMEOUT);
            let at = snapshot.bounds.last_write;
            match read(snapshot).await {
                Err(Failure::Retryable(_) | Failure::NotLeader(_)) if Instant::now() < deadline => {
                    sleep(backoff.next_delay()).await;
                }
                result => return Ok((result?, Some(position(&map, at)))),
            }
        }
    }

    /// Takes a snapshot of the whole database, whose parts are held for `lifetime`.
    pub(crate) async fn snapshot_shards(
        self: &Arc<Self>,
        first: GroupId,
        purpose: Purpose,
        consistency: Consistency,
        lifetime: Duration,
    ) -> Result<ClusterSnapshot, Failure> {
        let hold =
            |snapshot: ClusterSnapshot| async move { snapshot.hold(lifetime).await.map(|()| snapshot) };
        Ok(self
            .with_snapshot(first, (None, &purpose), consistency, hold)
            .await?
            .0)
    }

    /// Takes a snapshot for the reads of one declared call or write: of all shards, or of those that have `documents`.
    pub(super) async fn snapshot_for_queries(
        self: &Arc<Self>,
        first: GroupId,
        documents: Option<(CollectionName, Vec<DocumentId>)>,
        consistency: Consistency,
    ) -> Result<ClusterSnapshot, Failure> {
        let request = documents
            .clone()
            .map(|(collection, ids)| Request::Get { collection, ids });
        let purpose = documents.map_or(Purpose::Scan, |(collection, ids)| {
            Purpose::Documents(collection, ids)
        });
        let hold =
            |snapshot: ClusterSnapshot| async move { snapshot.hold(QUERY_LIFETIME).await.map(|()| snapshot) };
        Ok(self
            .with_snapshot(first, (request.as_ref(), &purpose), consistency, hold)
            .await?
            .0)
    }

    /// Executes a read of several shards. `first` is the database's first group.
    pub(in crate::cluster::router) fn read_shards(
        self: &Arc<Self>,
        first: GroupId,
        work: Work,
        consistency: Consistency,
    ) -> BoxFuture<'_, Result<Served, Failure>> {
        Box::pin(async move {
            let (response, position) = match work {
                Work::Request(request @ Request::ViewStatus { .. }) => {
                    (self.view_status(first, &request, consistency).await?, None)
                }
                Work::Request(request) => self.read_merged(first, request, consistency).await?,
                Work::Declared(work) => return self.read_call(first, work, consistency).await,
                Work::Collections => return self.collections(first, consistency).await,
                // The database was split after the caller chose a snapshot of one shard.
                _ => return Err(Error::Busy.into()),
            };
            Ok((Output::Response(response), position))
        })
    }

    async fn collections(
        self: &Arc<Self>,
        first: GroupId,
        consistency: Consistency,
    ) -> Result<Served, Failure> {
        let read = |snapshot: ClusterSnapshot| async move {
            let mut names = BTreeSet::new();
            for response in try_join_all(
                snapshot
                    .groups()
                    .map(|group| snapshot.read_part(group, ShardRead::Collections)),
            )
            .await?
            {
                let ShardResponse::Collections(more) = response else {
                    return Err(unexpected());
                };
                names.extend(more);
            }
            Ok(Output::Collections(names.into_iter().collect()))
        };
        self.with_snapshot(first, (None, &Purpose::Scan), consistency, read)
            .await
    }

    async fn read_merged(
        self: &Arc<Self>,
        first: GroupId,
        mut request: Request,
        consistency: Consistency,
    ) -> Result<(Response, Option<Position>), Failure> {
        if matches!(request, Request::Get { .. } | Request::List { .. }) {
            let mut session = Session::observing(self, first, consistency)?;
            let response = session.request(request.clone()).await;
            if let Some(served) = session.finish(response).await? {
                return Ok(served);
            }
        }
        let (purpose, wait) = match &request {
            Request::Get { collection, ids } => (
                Purpose::Documents(collection.clone(), ids.clone()),
                Duration::ZERO,
            ),
            Request::Query { query, .. } | Request::Reduce(query) | Request::ReduceGrouped(query) => {
                (Purpose::View(query.clone()), Duration::ZERO)
            }
            Request::Changes { wait, .. } => (Purpose::Scan, *wait),
            _ => (Purpose::Scan, Duration::ZERO),
        };
        let started = Instant::now();
        loop {
            let read = |snapshot: ClusterSnapshot| {
                let request = request.clone();
                async move { snapshot.read(request).await }
            };
            let served = self
                .with_snapshot(first, (Some(&request), &purpose), consistency, read)
                .await?;
            let (Response::Changes(page), Request::Changes { from, .. }) = (&served.0, &mut request) else {
                return Ok(served);
            };
            let remaining = wait.saturating_sub(started.elapsed());
            if !page.transactions.is_empty() || remaining.is_zero() || self.executor.is_stopping() {
                return Ok(served);
            }
            *from = FeedStart::After(page.next);
            self.wait_for_change(self.shard_map(first)?.as_ref(), page.next, remaining, consistency)
                .await;
        }
    }

    /// Returns when a shard may have a change after `cursor`, or within `wait`.
    async fn wait_for_change(
        self: &Arc<Self>,
        map: &ShardMap,
        cursor: FeedCursor,
        wait: Duration,
        consistency: Consistency,
    ) {
        let poll = ShardWork::Read(Request::Changes {
            from: FeedStart::After(cursor),
            limit: 1,
            wait,
        });
        let polls = map
            .ranges()
            .into_iter()
            .map(|(slots, group)| Box::pin(self.call_shard((Some(slots), group), poll.clone(), consistency)));
        // The next read reports a lasting failure.
        if select_all(polls).await.0.is_err() {
            sleep(MAX_BACKOFF.min(wait)).await;
        }
    }

    /// The progress of a build is not part of a snapshot.
    async fn view_status(
        self: &Arc<Self>,
        first: GroupId,
        request: &Request,
        consistency: Consistency,
    ) -> Result<Response, Failure> {
        let map = self.shard_map(first)?;
        let statuses = self
            .call_all(&map, ShardWork::Read(request.clone()), consistency)
            .await?
            .into_iter()
            .map(|output| match output {
                ShardOutput::Read(response) => Ok(ShardResponse::Response(response)),
                _ => Err(unexpected()),
            });
        match merge(
            request,
            statuses.collect::<Result<_, _>>()?,
            map.entry.id,
            Timestamp::ZERO,
        )? {
            Merged::Complete(response) => Ok(response),
            _ => Err(unexpected()),
        }
    }
}
