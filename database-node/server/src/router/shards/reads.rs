//! Reads that merge the results of several shards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{select_all, try_join_all};
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::{Failure, MAX_BACKOFF, RETRY_TIMEOUT};
use pliantdb_core::backoff::Backoff;
use pliantdb_core::{
    Consistency, Document, FeedCursor, FeedStart, GroupId, Position, Request, Response, Timestamp,
};
use pliantdb_storage::shard::{Merged, ShardRead, ShardResponse, first_slot, merge, share};
use tokio::time::{Instant, sleep};

use super::ordering::position;
use super::work::unexpected;
use super::{ClusterSnapshot, Purpose};
use crate::executor::{MAX_PAGE_BYTES, bounded, too_large};
use crate::router::Router;
use crate::work::{Output, RequestOptions, Served, Work};

const INITIAL_BACKOFF: Duration = Duration::from_millis(5);

/// The groups that have a share of a request's result.
fn groups_for(map: &ShardMap, request: &Request) -> Vec<GroupId> {
    match (request, first_slot(map.entry, request)) {
        (Request::Get { ids, .. }, _) => {
            let groups = ids
                .iter()
                .map(|id| map.group_of(map.entry.slots.slot_of(id.as_str().as_bytes())));
            groups.collect::<BTreeSet<_>>().into_iter().collect()
        }
        (_, Some(slot)) => vec![map.group_of(slot)],
        (_, None) => map.groups().collect(),
    }
}

impl ClusterSnapshot {
    pub(crate) async fn read(&self, request: Request) -> Result<Response, Failure> {
        let (mut request, database) = (bounded(request), self.map.entry.id);
        self.bounds.align(database, &mut request);
        let groups = groups_for(&self.map, &request);
        let mut shares = groups.len();
        loop {
            let read = ShardRead::Request(share(&request, shares));
            let responses =
                try_join_all(groups.iter().map(|group| self.read_part(*group, read.clone()))).await?;
            let response = match merge(&request, responses, database, self.bounds.last_write)? {
                Merged::Short(_) if shares > 1 => {
                    shares = 1;
                    continue;
                }
                Merged::Complete(response) | Merged::Short(response) => response,
                Merged::Unreduced(read) => match self.read_part(self.map.first, read).await? {
                    ShardResponse::Response(response) => response,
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
    /// Opens a snapshot and passes it to `read`. Starts again if a part cannot be sealed or its node fails.
    async fn with_snapshot<T, F: Future<Output = Result<T, Failure>>>(
        self: &Arc<Self>,
        map: &Arc<ShardMap>,
        (groups, purpose): (Vec<GroupId>, Purpose),
        consistency: Consistency,
        read: impl Fn(ClusterSnapshot) -> F,
    ) -> Result<(T, Option<Position>), Failure> {
        let (mut deadline, mut backoff) = (None, Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF));
        loop {
            let snapshot = ClusterSnapshot::open(self, map, groups.clone(), &purpose, consistency).await?;
            // Opening may have waited for a view build.
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + RETRY_TIMEOUT);
            let at = snapshot.bounds.last_write;
            match read(snapshot).await {
                Err(Failure::Retryable(_) | Failure::NotLeader(_)) if Instant::now() < deadline => {
                    sleep(backoff.next_delay()).await;
                }
                result => return Ok((result?, Some(position(map, at)))),
            }
        }
    }

    /// Takes a snapshot of the whole database, whose parts are held for `lifetime`.
    pub(crate) async fn snapshot_shards(
        self: &Arc<Self>,
        map: &Arc<ShardMap>,
        purpose: Purpose,
        consistency: Consistency,
        lifetime: Duration,
    ) -> Result<ClusterSnapshot, Failure> {
        let hold =
            |snapshot: ClusterSnapshot| async move { snapshot.hold(lifetime).await.map(|()| snapshot) };
        Ok(self
            .with_snapshot(map, (map.groups().collect(), purpose), consistency, hold)
            .await?
            .0)
    }

    pub(super) async fn collections(
        self: &Arc<Self>,
        map: &Arc<ShardMap>,
        consistency: Consistency,
    ) -> Result<Served, Failure> {
        let read = |snapshot: ClusterSnapshot| async move {
            let mut names = BTreeSet::new();
            for response in try_join_all(
                map.groups()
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
        self.with_snapshot(map, (map.groups().collect(), Purpose::Scan), consistency, read)
            .await
    }

    pub(super) async fn read_shards(
        self: &Arc<Self>,
        map: &Arc<ShardMap>,
        mut request: Request,
        consistency: Consistency,
    ) -> Result<(Response, Option<Position>), Failure> {
        let (purpose, wait) = match &request {
            Request::ViewStatus { .. } => {
                return Ok((self.view_status(map, &request, consistency).await?, None));
            }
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
        let (started, parts) = (Instant::now(), (groups_for(map, &request), purpose));
        loop {
            let read = |snapshot: ClusterSnapshot| {
                let request = request.clone();
                async move { snapshot.read(request).await }
            };
            let served = self.with_snapshot(map, parts.clone(), consistency, read).await?;
            let (Response::Changes(page), Request::Changes { from, .. }) = (&served.0, &mut request) else {
                return Ok(served);
            };
            let remaining = wait.saturating_sub(started.elapsed());
            if !page.transactions.is_empty() || remaining.is_zero() || self.executor.is_stopping() {
                return Ok(served);
            }
            *from = FeedStart::After(page.next);
            self.wait_for_change(map, page.next, remaining, consistency).await;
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
        let poll = Work::Request(Request::Changes {
            from: FeedStart::After(cursor),
            limit: 1,
            wait,
        });
        let groups: Vec<_> = map.groups().map(|group| self.groups.get(group)).collect();
        let polls = groups
            .iter()
            .map(|group| Box::pin(self.execute(group, poll.clone(), RequestOptions::read(consistency))));
        // The next read reports a lasting failure.
        if select_all(polls).await.0.is_err() {
            sleep(MAX_BACKOFF.min(wait)).await;
        }
    }

    /// The progress of a build is not part of a snapshot.
    async fn view_status(
        self: &Arc<Self>,
        map: &ShardMap,
        request: &Request,
        consistency: Consistency,
    ) -> Result<Response, Failure> {
        let statuses = map.groups().map(|group| async move {
            let (output, _) = self
                .execute(
                    &self.groups.get(group),
                    Work::Request(request.clone()),
                    RequestOptions::read(consistency),
                )
                .await?;
            Ok::<_, Failure>(ShardResponse::Response(output.into_response()?))
        });
        match merge(
            request,
            try_join_all(statuses).await?,
            map.entry.id,
            Timestamp::ZERO,
        )? {
            Merged::Complete(response) => Ok(response),
            _ => Err(unexpected()),
        }
    }
}
