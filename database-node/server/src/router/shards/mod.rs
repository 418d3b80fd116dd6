//! Requests to a database with several shards. [`pliantdb_storage::shard`] has the protocols; this module makes their calls.
//!
//! - `work`: what one shard does for another node
//! - `coordinator`, `recovery`: two-phase commit, and finishing transactions whose coordinator failed
//! - `snapshot`, `reads`: reads from several shards at one timestamp
//! - `ordering`: positions, and the waits that keep reads and acknowledgements in order
//! - `handler`: the database that custom API handlers get

mod coordinator;
mod handler;
mod ordering;
mod reads;
mod recovery;
mod snapshot;
mod work;

use std::sync::Arc;

use futures::future::BoxFuture;
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::{ChangeAction, Request, RequestId};
use pliantdb_storage::generate_document_id;
use pliantdb_storage::shard::first_slot;

use super::Router;
use crate::work::{Output, RequestOptions, Served, Work};

pub(super) use coordinator::Coordinating;
pub(crate) use snapshot::{ClusterSnapshot, OpenSnapshot, Purpose};
pub(crate) use work::{ShardOutput, ShardWork};

impl Router {
    /// Executes work on the shard that it belongs to, or on all that it reads from.
    pub(crate) fn execute_sharded<'r>(
        self: &'r Arc<Self>,
        map: &'r Arc<ShardMap>,
        mut work: Work,
        options: RequestOptions,
    ) -> BoxFuture<'r, Result<Served, Failure>> {
        Box::pin(async move {
            let slot = match &mut work {
                Work::Collections => return self.collections(map, options.consistency).await,
                Work::Patch(patch) => Some(map.entry.slots.slot_of(patch.id.as_str().as_bytes())),
                Work::Request(request) if reads_several(request) => {
                    let (response, position) =
                        Box::pin(self.read_shards(map, request.clone(), options.consistency)).await?;
                    return Ok((Output::Response(response), position));
                }
                Work::Request(request) => {
                    assign_ids(request, options.id);
                    first_slot(map.entry, request)
                }
                _ => None,
            };
            let group = self.groups.get(slot.map_or(map.first, |slot| map.group_of(slot)));
            self.execute(&group, work, options).await
        })
    }
}

fn reads_several(request: &Request) -> bool {
    match request {
        Request::Get { ids, .. } => ids.len() > 1,
        Request::List { .. }
        | Request::Count { .. }
        | Request::ListKeys { .. }
        | Request::Changes { .. }
        | Request::Query { .. }
        | Request::Reduce(_)
        | Request::ReduceGrouped(_)
        | Request::ViewStatus { .. } => true,
        Request::Transact(_)
        | Request::GetKey { .. }
        | Request::ChangeKey { .. }
        | Request::DeleteMatching(_)
        | Request::Publish(_)
        | Request::Call { .. } => false,
    }
}

/// A document's id decides its shard, so generated ids are fixed before the first attempt.
fn assign_ids(request: &mut Request, request_id: Option<RequestId>) {
    let Request::Transact(changes) = request else {
        return;
    };
    for (number, change) in (0..).zip(changes) {
        if let ChangeAction::Insert { id: id @ None, .. } = &mut change.action {
            *id = Some(
                request_id.map_or_else(generate_document_id, |request_id| request_id.document_id(number)),
            );
        }
    }
}
