//! The steps of [`Router::execute`] for one request.

use std::sync::{Arc, OnceLock};

use pliantdb_cluster::routing::{Access, Attempt, Failure};
use pliantdb_core::{Error, GroupId, RequestId};

use super::shards::{CachedPartitioner, target};
use super::{Admission, Catalog, Group, Router, new_request_id};
use crate::execution::work::{RequestOptions, Served, Work};

/// What all attempts at one request share.
pub(super) struct RoutedRequest<'r> {
    router: &'r Arc<Router>,
    /// The database's first group.
    first: GroupId,
    work: &'r Work,
    options: RequestOptions,
    pub(super) access: Access,
    pub(super) admission: Admission,
    generated_id: OnceLock<RequestId>,
}

impl<'r> RoutedRequest<'r> {
    pub(super) fn new(
        router: &'r Arc<Router>,
        first: GroupId,
        work: &'r Work,
        options: RequestOptions,
    ) -> Self {
        Self {
            router,
            first,
            work,
            options,
            access: work.access(options.id),
            admission: router.admission(),
            generated_id: OnceLock::new(),
        }
    }

    /// The client's request id, or else one that is generated on first use.
    pub(super) fn id(&self) -> RequestId {
        let generate = || new_request_id(&self.router.groups.get(self.first));
        self.options
            .id
            .unwrap_or_else(|| *self.generated_id.get_or_init(generate))
    }

    /// The group that the next attempt goes to. `None` if the database is gone.
    pub(super) fn choose_group(&self, catalog: &Catalog) -> Option<GroupId> {
        let map = catalog.map_of(self.first)?;
        let partitioner = self.router.partitioner(map);
        Some(target::group_for(map, &partitioner, self.work, || self.id()))
    }

    /// `None` if the database has one shard.
    pub(super) fn partitioner(&self, catalog: &Catalog) -> Option<CachedPartitioner> {
        let map = catalog.map_of(self.first).filter(|map| map.is_sharded())?;
        Some(self.router.partitioner(map))
    }

    /// Makes one attempt: on a replica of `group`, or from this node if the work reads several shards.
    pub(super) async fn attempt(
        &self,
        group: Arc<Group>,
        attempt: Attempt,
        partitioner: Option<CachedPartitioner>,
    ) -> Result<Served, Failure> {
        let (router, consistency) = (self.router, self.options.consistency);
        if self.access != Access::Read {
            router
                .check_accounts_before_write(&self.admission, attempt.target)
                .await?;
        }
        let mut work = self.work.clone();
        if let Some(partitioner) = &partitioner {
            if target::reads_several(&work) {
                return router.read_shards(self.first, work, consistency).await;
            }
            target::assign_ids(&mut work, partitioner, || self.id());
        }
        let options = RequestOptions {
            id: attempt.id,
            consistency,
        };
        match (
            router.shard(&group, attempt).execute(work, options).await,
            &partitioner,
        ) {
            (Err(failure), Some(used)) if target::depends_on_shard_by(self.work) => {
                Err(Box::pin(router.correct_partitioner(self.first, used, consistency, failure)).await)
            }
            (result, _) => result,
        }
    }

    /// The group whose lagging local replica has to serve a read, because the leader's response is too large to forward.
    pub(super) fn local_fallback(&self, failure: &Failure) -> Option<Arc<Group>> {
        if self.access != Access::Read || !matches!(failure, Failure::Rejected(Error::AnswerTooLarge { .. }))
        {
            return None;
        }
        let catalog = self.router.catalog().ok()?;
        let group = self.router.groups.get(self.choose_group(&catalog)?);
        group.serves(self.work).then_some(group)
    }
}
