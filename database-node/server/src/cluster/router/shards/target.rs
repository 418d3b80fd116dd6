//! Which shard a request belongs to.

use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::{ChangeAction, DocumentId, GroupId, Request, RequestId, Slot};
use pliantdb_storage::DatabaseEntry;
use pliantdb_storage::shard::{ShardReplica, first_slot};

use crate::execution::work::{DeclaredWork, Work};

/// The failure of a request that was routed by an outdated shard map.
pub(in crate::cluster::router) fn moved() -> Failure {
    Failure::Retryable("the database's shards are being split or merged".to_owned())
}

pub(in crate::cluster::router) fn slot_of(database: DatabaseEntry, id: &DocumentId) -> Slot {
    database.slots.slot_of(id.as_str().as_bytes())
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
        Work::Declared(DeclaredWork::Plan(_)) | Work::Request(_) | Work::Snapshot | Work::Collections => true,
    }
}

/// The group of the work's first document or key, or else the first group.
pub(in crate::cluster::router) fn group_for(
    map: &ShardMap,
    work: &Work,
    request_id: impl FnOnce() -> RequestId,
) -> GroupId {
    let slot = match work {
        _ if !map.is_sharded() => None,
        Work::Patch(patch) => Some(slot_of(map.entry, &patch.id)),
        Work::Request(request @ Request::Transact(changes)) if !changes.is_empty() => {
            first_slot(map.entry, request).or_else(|| Some(slot_of(map.entry, &request_id().document_id(0))))
        }
        Work::Request(request) => first_slot(map.entry, request),
        _ => None,
    };
    slot.map_or(map.first, |slot| map.group_of(slot))
}

/// A document's id decides its shard, so the router generates ids. They are those that a leader derives from the request id,
/// in case an earlier attempt was made before the database was split.
pub(in crate::cluster::router) fn assign_ids(work: &mut Work, request_id: impl Fn() -> RequestId) {
    let Work::Request(Request::Transact(changes)) = work else {
        return;
    };
    for (number, change) in (0..).zip(changes) {
        if let ChangeAction::Insert { id: id @ None, .. } = &mut change.action {
            *id = Some(request_id().document_id(number));
        }
    }
}

/// Checks that a replica has all slots that a read needs.
pub(in crate::cluster::router) fn check_read(shard: ShardReplica<'_>, work: &Work) -> Result<(), Failure> {
    let has_slot = || match work {
        Work::Request(request) => {
            first_slot(shard.entry(), request).is_none_or(|slot| shard.slots().contains(&slot.get()))
        }
        _ => true,
    };
    if shard.is_whole() || (!reads_several(work) && has_slot()) {
        Ok(())
    } else {
        Err(moved())
    }
}
