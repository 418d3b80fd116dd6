//! Serves the requests of [`pliantdb_storage::internal::recovery::protocol`]. The receiving node coordinates, and calls the replicas.
//!
//! - `description`: the databases and accounts; `export`: snapshots for backups; `archive`: recorded writes;
//!   `idle`: the databases that have none
//! - `restore`: loading a hidden database, and publishing it; `deletion`: waiting for the archive before a deletion
//! - `keys`: the backup key; `space`: the nodes' free space; `error`: which failures a client retries
//! - `local_backup`: the node as its own client
//!
//! Clients repeat requests, so a handler that meets a split or a failed node just reports that it is unavailable.

mod archive;
mod deletion;
mod description;
mod error;
mod export;
mod idle;
mod keys;
mod local_backup;
mod restore;
mod space;

use std::ops::Range;
use std::sync::Arc;

use futures::future::{BoxFuture, try_join_all};
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::node::LogPosition;
use pliantdb_cluster::routing::Failure;
use pliantdb_cluster::{META, NodeId};
use pliantdb_core::{Consistency, GroupId, Subslot, Timestamp, shorten};
use pliantdb_storage::AsyncDatabase;
use pliantdb_storage::internal::recovery::protocol;
use pliantdb_storage::internal::recovery::protocol::{CallError, Request};
use pliantdb_storage::internal::shard::{RecoveryOperation, ShardOperation, ShardOutcome};

use super::ClusterNode;
use crate::cluster::router::rpc::{self, Rpc};
use crate::cluster::router::{Catalog, moved, shard_of};
pub(super) use deletion::Deletions;
use error::{Handled, RequestError};
pub(super) use export::ExportPart;
pub(super) use idle::IdleOwner;

/// A request that a node serves for its peers and for itself.
trait NodeCall: Rpc + Send + 'static {
    fn serve(self, node: &ClusterNode) -> impl Future<Output = Result<Self::Response, Failure>> + Send;
}

fn without_payload<T>(response: T) -> (T, Vec<u8>) {
    (response, Vec::new())
}

impl ClusterNode {
    /// Executes the encoded request with this name for an authorized caller, and returns the encoded response and its payload.
    /// Joining them would copy each block on a thread that serves clients.
    pub(crate) async fn serve_recovery(&self, name: &str, body: Vec<u8>) -> Result<[Vec<u8>; 2], CallError> {
        let serving = Box::pin(self.dispatch_recovery(name, body));
        match self.stop.run_until_cancelled(serving).await {
            Some(result) => result.map_err(|RequestError(error)| error),
            None => Err(CallError::Unavailable("the node is shutting down".to_owned())),
        }
    }

    async fn dispatch_recovery(&self, name: &str, body: Vec<u8>) -> Handled<[Vec<u8>; 2]> {
        self.check_upgraded()?;
        macro_rules! dispatch {
            ($($type:ident($request:pat, $payload:pat) => $handler:expr,)*) => {$(
                if name == protocol::$type::NAME {
                    let ($request, $payload) = protocol::decode::<protocol::$type>(body)?;
                    let response: (<protocol::$type as Request>::Response, Vec<u8>) = $handler?;
                    return Ok([protocol::encode(&response.0, &[])?, response.1]);
                }
            )*};
        }
        dispatch! {
            Describe(request, _) => self.describe(request).await,
            OpenExport(request, _) => self.open_export(request).await,
            ReadExport(request, _) => self.read_export(request).await,
            HoldExport(request, _) => self.hold_export(request).await.map(without_payload),
            StartArchive(request, _) => self.start_archive(request).await.map(without_payload),
            ReadArchive(request, _) => self.read_archive(request).await,
            FindIdle(request, _) => self.find_idle(request).await.map(without_payload),
            TrimArchive(request, _) => self.trim_archive(request).await.map(without_payload),
            StopArchive(_, _) => self.stop_archive().await.map(without_payload),
            PollDeletions(request, _) => Handled::Ok(without_payload(self.deletions.poll(request))),
            BeginRestore(request, _) => self.begin_restore(request).await.map(without_payload),
            Load(request, block) => self.load(request, block).await.map(without_payload),
            FinishRestore(request, metadata) => self.finish_restore(request, &metadata).await.map(without_payload),
            RestoreAccounts(_, accounts) => self.restore_accounts(&accounts).await.map(without_payload),
        }
        let reason = format!(
            "this node has no recovery request {:?}; use a client of its version",
            shorten(name)
        );
        Err(CallError::Unsupported(reason).into())
    }

    /// A linearizable read of the meta state.
    pub(super) async fn current_catalog(&self) -> Result<Arc<Catalog>, Failure> {
        self.router
            .replica(&self.router.groups.get(META))
            .catch_up()
            .await?;
        Ok(self.catalog()?)
    }

    /// Serves a peer's request, if it is a [`NodeCall`].
    pub(super) fn handle_node_call(&self, bytes: &[u8]) -> Option<BoxFuture<'_, Vec<u8>>> {
        self.handle_as::<rpc::OpenExportPart>(bytes)
            .or_else(|| self.handle_as::<rpc::SealExportPart>(bytes))
            .or_else(|| self.handle_as::<rpc::ReadExportPart>(bytes))
            .or_else(|| self.handle_as::<rpc::HoldExportPart>(bytes))
            .or_else(|| self.handle_as::<rpc::ReadArchivePart>(bytes))
            .or_else(|| self.handle_as::<rpc::CheckIdleShards>(bytes))
            .or_else(|| self.handle_as::<rpc::GetIdleOwner>(bytes))
            .or_else(|| self.handle_as::<rpc::FenceWrites>(bytes))
            .or_else(|| self.handle_as::<rpc::ReadBacklog>(bytes))
            .or_else(|| self.handle_as::<rpc::LoadedBlocks>(bytes))
            .or_else(|| self.handle_as::<rpc::MeasureSpace>(bytes))
            .or_else(|| self.handle_as::<rpc::GenerateBackupKey>(bytes))
            .or_else(|| self.handle_as::<rpc::UnwrapBackupKey>(bytes))
    }

    fn handle_as<R: NodeCall>(&self, bytes: &[u8]) -> Option<BoxFuture<'_, Vec<u8>>> {
        let request = rpc::decode::<R>(bytes)?;
        Some(Box::pin(async move {
            match request {
                Ok(request) => rpc::encode_response::<R>(request.serve(self).await),
                Err(failure) => rpc::encode_failure(&failure),
            }
        }))
    }

    async fn call_node<R: NodeCall>(&self, node: NodeId, request: R) -> Result<R::Response, Failure> {
        if node == self.router.node {
            request.serve(self).await
        } else {
            self.router.peers.call(node, &request).await
        }
    }

    /// The local replica with every acknowledged write. With `slots`, it must have exactly those.
    async fn current_replica(
        &self,
        group: GroupId,
        slots: Option<Range<Subslot>>,
    ) -> Result<AsyncDatabase, Failure> {
        let group = self.router.groups.get(group);
        let replica = self.router.replica(&group);
        let database = replica.database()?;
        replica.barrier(Consistency::Linearizable).await?;
        let shard = shard_of(database.blocking())?;
        if slots.is_some_and(|slots| slots != shard.slots()) || shard.monitor().status().is_closed {
            return Err(moved());
        }
        Ok(database)
    }

    async fn propose_recovery(
        &self,
        group: GroupId,
        operation: RecoveryOperation,
    ) -> Handled<(LogPosition, Timestamp)> {
        let proposing = Box::pin(self.router.propose_to(group, ShardOperation::Recovery(operation)));
        match proposing.await? {
            (position, ShardOutcome::Done(at)) => Ok((position, at)),
            (_, ShardOutcome::Conflict) => Err(moved().into()),
            (_, ShardOutcome::Gone(reason)) => Err(CallError::Gone(reason).into()),
            (_, ShardOutcome::Refused(reason)) => Err(CallError::Refused(reason).into()),
            _ => Err(pliantdb_core::Error::unexpected_response().into()),
        }
    }

    /// Proposes the operation for each shard's slots, and returns the results in slot order.
    async fn propose_to_shards(
        &self,
        map: &ShardMap,
        operation: impl Fn(Range<Subslot>) -> RecoveryOperation,
    ) -> Handled<Vec<(LogPosition, Timestamp)>> {
        let shards = map.ranges().into_iter();
        try_join_all(shards.map(|(slots, group)| self.propose_recovery(group, operation(slots)))).await
    }
}
