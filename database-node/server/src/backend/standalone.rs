//! The databases of a standalone node.

use std::sync::Arc;

use futures::future::BoxFuture;
use pliantdb_cluster::meta::Layout;
use pliantdb_core::access::AccountsChange;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Change, DatabaseName, Error, Operation, Position, Request, StorageConnection};
use pliantdb_query::{Call, CombinedWrites};
use pliantdb_storage::internal::backup::{PreparedBackup, prepare};
use pliantdb_storage::{AsyncDatabase, AsyncStorage, Storage};

use crate::backend::queue::Broker;
use crate::backup_destination::backup_error;
use crate::execution::executor::Executor;
use crate::execution::work::Served;
use crate::execution::write_calls::{CallTarget, WriteCalls};
use crate::security::accounts_lease::GrantedLeases;

pub(crate) struct Standalone {
    storage: AsyncStorage,
    pub(super) executor: Arc<Executor>,
    write_calls: Arc<WriteCalls>,
    pub(super) broker: Arc<Broker>,
    pub(super) granted_leases: GrantedLeases,
}

impl Standalone {
    pub(crate) fn new(storage: Storage, executor: Arc<Executor>) -> Self {
        Self {
            storage: AsyncStorage::from(storage),
            broker: Arc::new(Broker::new(executor.metrics.queue.clone())),
            executor,
            write_calls: Arc::default(),
            granted_leases: GrantedLeases::default(),
        }
    }

    pub(crate) fn storage(&self) -> &Storage {
        self.storage.blocking()
    }

    pub(super) async fn names(&self) -> Result<Vec<DatabaseName>, Error> {
        self.storage.databases().await
    }

    /// Resolves a handle. Fails with [`Error::UnknownDatabase`] also if the database was recreated since it was opened.
    pub(super) fn find(&self, handle: &DatabaseHandle) -> Result<AsyncDatabase, Error> {
        let database = self.storage.get(&handle.name)?;
        match handle.number {
            Some(number) if number != database.number() => Err(Error::UnknownDatabase(handle.name.clone())),
            _ => Ok(database),
        }
    }

    pub(super) async fn write_call(&self, database: &AsyncDatabase, call: Call) -> Result<Served, Error> {
        let target = LocalTarget {
            executor: Arc::clone(&self.executor),
            database: database.clone(),
        };
        self.write_calls.run(database, Arc::new(target), call).await
    }

    pub(super) async fn create(&self, name: &DatabaseName, layout: Layout) -> Result<(), Error> {
        if layout.shards() > 1 {
            return Err(Error::invalid(format!(
                "shards is {}, but a standalone server has one shard per database; omit shards, or use a cluster in quorum \
                 mode",
                layout.shards()
            )));
        }
        let name = name.clone();
        let create = move |storage: &Storage| Ok(storage.create(&name, layout.slots()).map(drop)?);
        self.storage.run(create).await
    }

    pub(super) async fn delete(&self, name: DatabaseName) -> Result<(), Error> {
        self.storage.delete_database(name.as_str()).await
    }

    pub(super) async fn change_accounts(&self, change: AccountsChange) -> Result<(), Error> {
        let operation = Operation::ChangeAccounts(change);
        let change = move |storage: &Storage| Ok(storage.execute(operation).map(drop)?);
        self.storage.run(change).await?;
        self.granted_leases
            .wait_for(self.storage().accounts().version())
            .await;
        Ok(())
    }

    pub(super) async fn with_backup<T: Send + 'static>(
        &self,
        consume: impl FnOnce(&PreparedBackup<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let run = move |storage: &Storage| consume(&prepare(storage).map_err(backup_error)?);
        self.storage.run(run).await
    }
}

struct LocalTarget {
    executor: Arc<Executor>,
    database: AsyncDatabase,
}

impl CallTarget for LocalTarget {
    fn plan(&self, calls: Vec<Call>) -> BoxFuture<'_, Result<CombinedWrites, Error>> {
        Box::pin(self.executor.plan_calls(&self.database, calls))
    }

    fn commit(&self, changes: Vec<Change>) -> BoxFuture<'_, Result<Option<Position>, Error>> {
        Box::pin(async move {
            let request = Request::Transact(changes);
            self.executor
                .execute(&self.database, request, None)
                .await
                .map(|_| None)
        })
    }
}
