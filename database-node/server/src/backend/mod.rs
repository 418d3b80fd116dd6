//! One interface to the served databases: those of a `standalone` storage, those of a cluster, or `remote` ones, which a
//! stateless process reaches through the `storage_api`.

pub(crate) mod local;
mod messages;
pub(crate) mod queue;
mod remote;
mod snapshots;
mod standalone;
pub(crate) mod storage_api;

use std::pin::pin;
use std::sync::Arc;

use futures::future::BoxFuture;

use pliantdb_client::AsyncRemoteSnapshot;
use pliantdb_cluster::meta::Layout;
use pliantdb_core::access::AccountsChange;
use pliantdb_core::protocol::{BackupSummary, DatabaseHandle, SchemaOffer};
use pliantdb_core::{
    CollectionName, Connection, Consistency, DatabaseName, DocumentId, Error, Position, Request, RequestId,
    Response, TakeSnapshot, TopicPattern,
};
use pliantdb_query::{Call, Writes};
use pliantdb_storage::internal::backup::PreparedBackup;
use pliantdb_storage::internal::workers;
use pliantdb_storage::internal::{FeedHistory, Found, SharedAccounts};
use pliantdb_storage::{AsyncDatabaseSnapshot, StorageError};

pub(crate) use crate::STORAGE_API;
pub(crate) use messages::Messages;
pub(crate) use remote::Remote;
pub(crate) use standalone::Standalone;
use storage_api::{StorageRequest, StorageResponse};

use crate::backup_destination::{self, backup_error};
use crate::cluster::node::{ClusterNode, QueueHandler};
use crate::execution::boxing::boxed;
use crate::execution::executor::read_snapshot;

use crate::backend::queue::{Broker, QueueRequest, QueueResponse};
use crate::cluster::router::{self, ClusterSnapshot, RemoteSnapshot};
use crate::execution::patch::Patch;
use crate::execution::work::{DeclaredWork, Output, RequestOptions, Served, Work};
use crate::security::accounts_lease::{AccountsLease, GrantedLeases};

/// The served databases. Clones share state.
#[derive(Clone)]
pub(crate) enum Databases {
    Standalone(Arc<Standalone>),
    Clustered(Arc<ClusterNode>, Arc<Broker>),
    Remote(Arc<Remote>),
}

impl Databases {
    /// The database names, sorted.
    pub(crate) async fn names(&self) -> Result<Vec<DatabaseName>, Error> {
        match self {
            Self::Standalone(standalone) => standalone.names().await,
            Self::Clustered(cluster, _) => cluster.names(),
            Self::Remote(remote) => match remote.call(StorageRequest::Names).await? {
                StorageResponse::Names(names) => Ok(names),
                _ => Err(Error::unexpected_response()),
            },
        }
    }

    /// Fails if the schema has views whose code is not registered on this node.
    pub(crate) fn check(&self, schema: Option<&SchemaOffer>) -> Result<(), Error> {
        match self {
            Self::Standalone(standalone) => standalone.executor.schemas.check(schema),
            Self::Clustered(cluster, _) => cluster.check(schema),
            Self::Remote(remote) => remote.schemas.check(schema),
        }
    }

    /// Creates a database without a schema.
    ///
    /// # Errors
    /// [`pliantdb_core::Rejection::DatabaseExists`], and the errors of a write.
    pub(crate) async fn create(&self, name: &DatabaseName, layout: Layout) -> Result<(), Error> {
        match self {
            Self::Standalone(standalone) => standalone.create(name, layout).await,
            Self::Clustered(cluster, _) => cluster.create(name, layout).await,
            Self::Remote(remote) => remote
                .call(StorageRequest::Create(name.clone(), layout))
                .await
                .map(drop),
        }
    }

    /// Opens a database, and sets its schema if one is given.
    ///
    /// # Errors
    /// [`Error::UnknownDatabase`]; [`pliantdb_core::Rejection::OtherSchema`] when it has a schema of another name;
    /// [`Error::Invalid`] when the schema has views whose code is not registered.
    pub(crate) async fn open(
        &self,
        name: DatabaseName,
        schema: Option<SchemaOffer>,
    ) -> Result<DatabaseHandle, Error> {
        let mut database = DatabaseHandle::from(name);
        database.number = Some(match self {
            Self::Standalone(standalone) => standalone.find(&database)?.number(),
            Self::Clustered(cluster, _) => cluster.find(&database).await?.entry.id.get(),
            Self::Remote(remote) => match remote.call(StorageRequest::Find(database.name.clone())).await? {
                StorageResponse::Handle(DatabaseHandle {
                    number: Some(number), ..
                }) => number,
                _ => return Err(Error::unexpected_response()),
            },
        });
        if let Some(schema) = schema {
            self.execute(&database, Work::Define(schema), RequestOptions::default())
                .await?;
        }
        Ok(database)
    }

    /// Deletes a database and all its data.
    pub(crate) async fn delete(&self, name: DatabaseName) -> Result<(), Error> {
        match self {
            Self::Standalone(standalone) => standalone.delete(name).await,
            Self::Clustered(cluster, _) => cluster.delete(name).await,
            Self::Remote(remote) => remote.call(StorageRequest::Delete(name)).await.map(drop),
        }
    }

    pub(crate) async fn schema(&self, name: &DatabaseName) -> Result<Option<SchemaOffer>, Error> {
        match self
            .execute(&name.clone().into(), Work::Schema, RequestOptions::default())
            .await?
        {
            (Output::Schema(schema), _) => Ok(schema),
            _ => Err(Error::unexpected_response()),
        }
    }

    pub(crate) async fn execute(
        &self,
        database: &DatabaseHandle,
        work: Work,
        options: RequestOptions,
    ) -> Result<Served, Error> {
        workers::admit(&database.name).await;
        let permit = match work.write_bytes() {
            Some(bytes) => workers::admit_write(&database.name, bytes).await,
            None => None,
        };
        let executing = pin!(self.execute_admitted(database, work, options));
        match permit {
            Some(permit) => permit.run(executing).await,
            None => executing.await,
        }
    }

    async fn execute_admitted(
        &self,
        database: &DatabaseHandle,
        work: Work,
        options: RequestOptions,
    ) -> Result<Served, Error> {
        match self {
            Self::Standalone(standalone) => {
                let database = &standalone.find(database)?;
                match work {
                    Work::Declared(DeclaredWork::Call(call)) if call.is_write() => {
                        boxed(|| standalone.write_call(database, call)).await
                    }
                    _ => Ok((standalone.executor.run(database, work, options.id).await?, None)),
                }
            }
            Self::Clustered(cluster, _) => boxed(|| cluster.execute(database, work, options)).await,
            Self::Remote(remote) => boxed(|| remote.execute(database, work, options)).await,
        }
    }

    /// Executes a request.
    ///
    /// # Errors
    /// Any [`Error`]. [`Error::UnknownDatabase`] also if the database was recreated since the handle was opened.
    pub(crate) async fn request(
        &self,
        database: &DatabaseHandle,
        request: Request,
        options: RequestOptions,
    ) -> Result<(Response, Option<Position>), Error> {
        let (output, position) = self.execute(database, Work::Request(request), options).await?;
        Ok((output.into_response()?, position))
    }

    /// The apply version that every node supports.
    pub(crate) fn apply_version(&self) -> Result<u16, Error> {
        Ok(match self {
            Self::Standalone(_) => pliantdb_core::APPLY_VERSION,
            Self::Clustered(node, _) => node.router.catalog()?.meta.apply_version(),
            Self::Remote(remote) => remote.apply_version(),
        })
    }

    /// Calls the task queue's broker, wherever it is. Boxed, because the broker calls back into this type.
    pub(crate) fn queue(&self, request: QueueRequest) -> BoxFuture<'_, Result<QueueResponse, Error>> {
        Box::pin(async move {
            match self {
                Self::Standalone(standalone) => standalone.broker.serve(self, request).await,
                Self::Clustered(cluster, _) => cluster.queue(request).await,
                Self::Remote(remote) => match remote.call(StorageRequest::Queue(request)).await? {
                    StorageResponse::Queue(response) => Ok(response),
                    _ => Err(Error::unexpected_response()),
                },
            }
        })
    }

    /// Lets a cluster node serve the queue requests of other nodes.
    pub(crate) fn queue_handler(broker: Arc<Broker>) -> QueueHandler {
        Box::new(move |node, request| {
            let broker = Arc::clone(&broker);
            Box::pin(async move {
                broker
                    .serve(&Self::Clustered(node, Arc::clone(&broker)), request)
                    .await
            })
        })
    }

    /// The broker that this node runs when its turn comes. A stateless process has none.
    pub(crate) fn broker(&self) -> Option<&Arc<Broker>> {
        match self {
            Self::Standalone(standalone) => Some(&standalone.broker),
            Self::Clustered(_, broker) => Some(broker),
            Self::Remote(_) => None,
        }
    }

    /// The term in which this node is the broker, if it is.
    pub(crate) fn broker_term(&self) -> Option<u64> {
        match self {
            Self::Standalone(_) => Some(0),
            Self::Clustered(node, _) => {
                let (leader, term) = node.meta_leader()?;
                (leader == node.router.node && node.check_upgraded().is_ok()).then_some(term)
            }
            Self::Remote(_) => None,
        }
    }

    /// Computes the transaction of a call. That of a read has only checks, and needs apply version 12.
    pub(crate) async fn plan(&self, database: &DatabaseHandle, call: Call) -> Result<Writes, Error> {
        match self
            .execute(
                database,
                Work::Declared(DeclaredWork::Plan(call)),
                RequestOptions::default(),
            )
            .await?
        {
            (Output::Planned(writes), _) => Ok(writes),
            _ => Err(Error::unexpected_response()),
        }
    }

    pub(crate) async fn declared(
        &self,
        database: &DatabaseHandle,
        work: DeclaredWork,
        consistency: Consistency,
    ) -> Result<(Response, Option<Position>), Error> {
        let (output, position) = self
            .execute(database, Work::Declared(work), RequestOptions::read(consistency))
            .await?;
        Ok((output.into_response()?, position))
    }

    pub(crate) async fn shard_count(&self, database: &DatabaseHandle) -> Result<usize, Error> {
        match self {
            Self::Standalone(_) => Ok(1),
            Self::Clustered(node, _) => Ok(node.find(database).await?.groups().count()),
            Self::Remote(remote) => match remote.call(StorageRequest::ShardCount(database.clone())).await? {
                StorageResponse::Count(count) => Ok(count),
                _ => Err(Error::unexpected_response()),
            },
        }
    }

    /// Applies a patch, at most once if it has an id.
    ///
    /// # Errors
    /// As [`Databases::request`].
    pub(crate) async fn patch(
        &self,
        database: &DatabaseHandle,
        patch: Patch,
        id: Option<RequestId>,
    ) -> Result<(Response, Option<Position>), Error> {
        let options = RequestOptions {
            id,
            ..RequestOptions::default()
        };
        let (output, position) = self.execute(database, Work::Patch(patch), options).await?;
        Ok((output.into_response()?, position))
    }

    /// The collections that hold documents, in order.
    ///
    /// # Errors
    /// As [`Databases::request`].
    pub(crate) async fn collections(
        &self,
        database: &DatabaseHandle,
        consistency: Consistency,
    ) -> Result<(Vec<CollectionName>, Option<Position>), Error> {
        match self
            .execute(database, Work::Collections, RequestOptions::read(consistency))
            .await?
        {
            (Output::Collections(names), position) => Ok((names, position)),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Reads one document. A local one whose body exceeds `max_bytes` is not copied.
    pub(crate) async fn look_up(
        &self,
        database: &DatabaseHandle,
        (collection, id): (CollectionName, DocumentId),
        max_bytes: usize,
        consistency: Consistency,
    ) -> Result<(Found, Option<Position>), Error> {
        workers::admit(&database.name).await;
        match self {
            Self::Standalone(standalone) => {
                let database = standalone.find(database)?;
                Ok((database.get_within(&collection, &id, max_bytes).await?, None))
            }
            Self::Clustered(cluster, _) => {
                cluster
                    .look_up(database, (collection, id), max_bytes, consistency)
                    .await
            }
            Self::Remote(remote) => {
                let work = Work::Request(Request::Get {
                    collection,
                    ids: vec![id],
                });
                let (output, position) =
                    Box::pin(remote.execute(database, work, RequestOptions::read(consistency))).await?;
                Ok((output.into_found()?, position))
            }
        }
    }

    pub(crate) async fn subscribe(
        &self,
        database: &DatabaseHandle,
        patterns: Vec<TopicPattern>,
    ) -> Result<Messages, Error> {
        match self {
            Self::Standalone(standalone) => {
                let subscription = standalone.find(database)?.subscribe_to(Ok(patterns)).await?;
                Ok(Messages::local(subscription.into_inbox()))
            }
            Self::Clustered(cluster, _) => cluster.subscribe(database, patterns).await.map(Messages::local),
            Self::Remote(remote) => Box::pin(remote.subscribe(database, patterns)).await,
        }
    }

    pub(crate) async fn snapshot(
        &self,
        database: &DatabaseHandle,
        consistency: Consistency,
    ) -> Result<HeldSnapshot, Error> {
        match self {
            Self::Standalone(standalone) => standalone
                .find(database)?
                .snapshot()
                .await
                .map(HeldSnapshot::Local),
            Self::Clustered(cluster, _) => Box::pin(cluster.snapshot(database, consistency)).await,
            Self::Remote(remote) => Box::pin(remote.snapshot(database, consistency))
                .await
                .map(HeldSnapshot::OfStorageNode),
        }
    }

    /// Changes users, roles or API keys.
    pub(crate) async fn change_accounts(&self, change: AccountsChange) -> Result<(), Error> {
        match self {
            Self::Standalone(standalone) => standalone.change_accounts(change).await,
            Self::Clustered(cluster, _) => cluster.change_accounts(change).await,
            Self::Remote(remote) => remote
                .call(StorageRequest::ChangeAccounts(change))
                .await
                .map(drop),
        }
    }

    /// Backs up all databases. The caller must have checked that the destination is allowed.
    pub(crate) async fn back_up(&self, to: String) -> Result<BackupSummary, Error> {
        if let Self::Remote(remote) = self {
            return match remote.call(StorageRequest::BackUp(to)).await? {
                StorageResponse::Backup(summary) => Ok(summary),
                _ => Err(Error::unexpected_response()),
            };
        }
        let target = tokio::task::spawn_blocking(move || backup_destination::open(&to)).await;
        let target = target.map_err(|_| Error::Closed)?.map_err(backup_error)?;
        if let Self::Clustered(node, _) = self {
            node.check_upgraded()?;
            return node.back_up(target).await;
        }
        self.with_backup(move |prepared| Ok(prepared.upload(&target).map_err(backup_error)?.summary()))
            .await
    }

    /// Prepares a backup of a standalone storage, and passes it to `consume` on a blocking thread.
    pub(crate) async fn with_backup<T: Send + 'static>(
        &self,
        consume: impl FnOnce(&PreparedBackup<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        match self {
            Self::Standalone(standalone) => standalone.with_backup(consume).await,
            Self::Clustered(..) => Err(Error::invalid(
                "a cluster has no backup of format 1 to download; run `backup --pull` with pliant-node 0.1.2 or later",
            )),
            Self::Remote(_) => Err(Error::invalid(
                "a server or worker keeps no data; pull the backup from a storage node",
            )),
        }
    }

    /// The users, roles and API keys.
    pub(crate) fn accounts(&self) -> Arc<SharedAccounts> {
        match self {
            Self::Standalone(standalone) => standalone.storage().accounts(),
            Self::Clustered(cluster, _) => Arc::clone(&cluster.router.accounts),
            Self::Remote(remote) => Arc::clone(&remote.accounts),
        }
    }

    /// `None` if this process has the only copy of the accounts.
    pub(crate) fn accounts_lease(&self) -> Option<&AccountsLease> {
        match self {
            Self::Standalone(_) => None,
            Self::Clustered(node, _) => Some(&node.router.accounts_lease),
            Self::Remote(remote) => Some(&remote.accounts_lease),
        }
    }

    /// `None` on a stateless process.
    pub(crate) fn granted_leases(&self) -> Option<&GrantedLeases> {
        match self {
            Self::Standalone(standalone) => Some(&standalone.granted_leases),
            Self::Clustered(node, _) => Some(&node.granted_leases),
            Self::Remote(_) => None,
        }
    }

    /// `None` unless this process is a cluster member.
    pub(crate) fn cluster_node(&self) -> Option<&Arc<ClusterNode>> {
        match self {
            Self::Standalone(_) | Self::Remote(_) => None,
            Self::Clustered(node, _) => Some(node),
        }
    }

    /// The time that request ids are compared with, in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        match self {
            Self::Standalone(standalone) => standalone.storage().now_ms(),
            Self::Clustered(..) => router::now_ms(),
            Self::Remote(remote) => remote.now_ms(),
        }
    }

    /// Checks whether the node currently accepts writes. May block on disk I/O.
    pub(crate) fn writable(&self) -> Result<(), StorageError> {
        match self {
            Self::Standalone(standalone) => standalone.storage().writable(),
            Self::Clustered(cluster, _) => cluster.writable(),
            Self::Remote(_) => Ok(()),
        }
    }

    /// Stops accepting writes and flushes, so that the next start is fast.
    pub(crate) async fn close(&self) {
        match self {
            Self::Standalone(standalone) => {
                let storage = standalone.storage().clone();
                match tokio::task::spawn_blocking(move || storage.close()).await {
                    // Already logged when the storage failed.
                    Ok(Err(StorageError::Failed(_)) | Ok(())) => {}
                    Ok(Err(error)) => {
                        tracing::error!(%error, "Closed the storage without a flush; no data is lost");
                    }
                    Err(error) => tracing::error!(%error, "Failed to close the storage"),
                }
            }
            Self::Clustered(cluster, _) => cluster.close().await,
            Self::Remote(_) => {}
        }
    }
}

/// A database snapshot. It is released when the last clone is dropped.
#[derive(Clone)]
pub(crate) enum HeldSnapshot {
    Local(AsyncDatabaseSnapshot),
    /// Held by another node.
    Remote(Arc<RemoteSnapshot>),
    Sharded(Arc<ClusterSnapshot>),
    /// One of the above, with the history that its feed cursors belong to.
    Clustered(Box<Self>, FeedHistory),
    /// Held for a stateless server.
    OfStorageNode(AsyncRemoteSnapshot),
}

impl HeldSnapshot {
    pub(crate) async fn read(&self, request: Request) -> Result<Response, Error> {
        match self {
            Self::Local(snapshot) => read_snapshot(snapshot, request).await,
            Self::Remote(remote) => remote.read(request).await,
            Self::Sharded(snapshot) => Ok(Box::pin(snapshot.read(request)).await?),
            Self::Clustered(snapshot, history) => {
                Ok(history.export(Box::pin(snapshot.read(history.import(request)?)).await?))
            }
            Self::OfStorageNode(snapshot) => Box::pin(snapshot.execute(request)).await,
        }
    }
}
