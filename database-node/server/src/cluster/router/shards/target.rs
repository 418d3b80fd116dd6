//! Which shard a request belongs to.

use std::sync::Arc;

use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::{Failure, RetryReason};
use pliantdb_core::{Change, ChangeAction, Consistency, DocumentId, GroupId, Request, RequestId};
use pliantdb_query::{id_prefix, may_violate_shard_by};
use pliantdb_storage::internal::ShardReplica;
use pliantdb_storage::internal::shard::{Partitioner, first_slot};

use super::declared::CachedPartitioner;
use crate::cluster::router::Router;
use crate::execution::work::{DeclaredWork, Work};

/// The failure of a request that was routed by an outdated shard map.
pub(crate) fn moved() -> Failure {
    RetryReason::ShardMoved.into()
}

/// Whether `shardBy` can affect the shard or the ids of work.
pub(in crate::cluster::router) fn depends_on_shard_by(work: &Work) -> bool {
    let has_prefix = |id: &DocumentId| id_prefix(id.as_str()) != id.as_str();
    match work {
        Work::Request(Request::Get { ids, .. }) => ids.iter().any(has_prefix),
        Work::Patch(patch) => has_prefix(&patch.id),
        Work::Request(Request::Transact(changes)) => changes.iter().any(|change| match &change.action {
            ChangeAction::Insert { id, .. } => id.as_ref().is_none_or(has_prefix),
            ChangeAction::Put { id, .. }
            | ChangeAction::Delete { id, .. }
            | ChangeAction::Check { id, .. } => has_prefix(id),
        }),
        _ => false,
    }
}

impl Router {
    /// Updates an outdated copy of the schema that may have caused a failure. Returns the failure to continue with.
    pub(in crate::cluster::router) async fn correct_partitioner(
        self: &Arc<Self>,
        first: GroupId,
        used: &CachedPartitioner,
        consistency: Consistency,
        failure: Failure,
    ) -> Failure {
        let is_refused = matches!(failure, Failure::Retryable(RetryReason::ShardMoved))
            || matches!(&failure, Failure::Rejected(error) if may_violate_shard_by(error));
        match self.adopt_local_schema(first, used) {
            _ if !is_refused => failure,
            true => moved(),
            false => match self.refresh_partitioner(first, used, consistency).await {
                Ok(true) => moved(),
                Ok(false) => failure,
                Err(unavailable) => Failure::retryable(unavailable.to_string()),
            },
        }
    }
}

/// Whether work reads from all shards, or may read from several.
pub(in crate::cluster::router) fn reads_several(work: &Work) -> bool {
    match work {
        Work::Request(Request::Get { ids, .. }) => ids.len() > 1,
        Work::Declared(DeclaredWork::Call(call)) => !call.is_write(),
        Work::Request(
            Request::Transact(_)
            | Request::GetKey { .. }
            | Request::ChangeKey { .. }
            | Request::DeleteMatching(_)
            | Request::Publish(_)
            | Request::Call { .. },
        )
        | Work::Define(_)
        | Work::Schema
        | Work::Patch(_)
        | Work::Shard(..)
        | Work::Declared(DeclaredWork::Fetch { .. } | DeclaredWork::Command { .. }) => false,
        Work::Declared(DeclaredWork::Plan(_) | DeclaredWork::Find(_))
        | Work::Request(_)
        | Work::Snapshot
        | Work::Collections => true,
    }
}

/// The group of the work's first document or key, or else the first group.
pub(in crate::cluster::router) fn group_for(
    map: &ShardMap,
    partitioner: &CachedPartitioner,
    work: &Work,
    request_id: impl FnOnce() -> RequestId,
) -> GroupId {
    let slot = match work {
        _ if !map.is_sharded() => None,
        Work::Patch(patch) => Some(partitioner.slot_of(&patch.collection, &patch.id)),
        Work::Request(Request::Transact(changes))
            if let Some(Change {
                collection,
                action: ChangeAction::Insert { id: None, body },
            }) = changes.first() =>
        {
            Some(partitioner.slot_of(
                collection,
                &partitioner.complete_id(collection, request_id().document_id(0), body),
            ))
        }
        Work::Request(request) => first_slot(partitioner, request),
        _ => None,
    };
    slot.map_or(map.first, |slot| map.group_of(slot))
}

/// A document's id decides its shard, so the router generates ids. They are those that a leader derives from the request id,
/// in case an earlier attempt was made before the database was split.
pub(in crate::cluster::router) fn assign_ids(
    work: &mut Work,
    partitioner: &CachedPartitioner,
    request_id: impl Fn() -> RequestId,
) {
    let Work::Request(Request::Transact(changes)) = work else {
        return;
    };
    for (number, change) in (0..).zip(changes) {
        if let ChangeAction::Insert { id: id @ None, body } = &mut change.action {
            *id = Some(partitioner.complete_id(&change.collection, request_id().document_id(number), body));
        }
    }
}

/// Checks that a replica has all slots that a read needs.
pub(in crate::cluster::router) fn check_read(shard: ShardReplica<'_>, work: &Work) -> Result<(), Failure> {
    let has_slot = || match work {
        Work::Request(request) => shard
            .state()
            .is_ok_and(|state| first_slot(&state, request).is_none_or(|slot| shard.slots().contains(&slot))),
        _ => true,
    };
    if shard.is_whole() || (!reads_several(work) && has_slot()) {
        Ok(())
    } else {
        Err(moved())
    }
}
