//! Shard reads, and the conversion of write requests into operations.

use std::sync::Arc;

use pliantdb_core::{Error, KeyName, NamespaceName, Operation, Request, RequestId, Response, Schematic};

use super::GroupState;
use crate::engine::point_in_time::{CapturedState, PointInTime};
use crate::engine::writes;
use crate::error::StorageError;
use crate::layout::catalog::DatabaseState;
use crate::layout::keys;
use crate::layout::partitioner::Partitioner;
use crate::machine::Scope;
use crate::reads::declared::limit::Limit;
use crate::reads::{reading, values};
use crate::sharding::cross_shard::{
    ArchiveRead, BlockPage, Observation, ShardRead, ShardSnapshot, loaded_blocks, observe,
};
use crate::store::OrderedStore;

impl<S: OrderedStore> GroupState<S> {
    /// Reads documents or keys of this shard from the store's current state. Listings exclude other shards' slots.
    /// Values expire by log time, the timestamp of the last applied command.
    ///
    /// # Errors
    /// [`pliantdb_core::Rejection::WrongShard`] for a document or key of another shard, [`Error::Busy`] for a
    /// locked document, [`Error::Invalid`] for an unsupported request, and any store error.
    pub fn handle_read(&self, request: &Request) -> Result<Response, Error> {
        let (store, extent) = (self.store.as_ref(), self.extent);
        let (state, now) = (&self.stored, self.position().timestamp.millis());
        let store_error = |error| Error::from(StorageError::Store(error));
        match request {
            Request::Get { collection, ids } => {
                for id in ids {
                    extent.check_slot(state.slot_of(collection, id))?;
                }
                if !self
                    .monitor
                    .status()
                    .locks
                    .holders(Some((collection, ids)))
                    .is_empty()
                {
                    return Err(Error::Busy);
                }
                if let [id] = ids.as_slice() {
                    let found = reading::get(store, state, collection, id)?;
                    return Ok(Response::Documents(found.into_iter().collect()));
                }
                // Use one snapshot, or the result could include part of a transaction.
                let snapshot = store.snapshot();
                let get = |id| reading::get_at(&snapshot, state, collection, id).transpose();
                let found = ids.iter().filter_map(get).collect::<Result<_, _>>();
                Ok(Response::Documents(found.map_err(store_error)?))
            }
            Request::List { collection, listing } => {
                let page = reading::list(&store.snapshot(), &state.segments, collection, listing)?;
                Ok(Response::Page(page))
            }
            Request::Count { collection, listing } => {
                let count = reading::count(&store.snapshot(), &state.segments, collection, listing);
                Ok(Response::Count(count.map_err(store_error)?))
            }
            Request::GetKey { namespace, key } => {
                extent.check(&keys::value(state, namespace, key))?;
                let value = values::get(store, state, namespace, key, now);
                Ok(Response::Value(value.map_err(store_error)?))
            }
            Request::ListKeys { namespace, listing } => {
                let page = values::list(&store.snapshot(), &state.segments, namespace, listing, now);
                Ok(Response::Keys(page.map_err(store_error)?))
            }
            Request::Query { .. }
            | Request::Reduce(_)
            | Request::ReduceGrouped(_)
            | Request::ViewStatus { .. } => Err(Error::invalid("views cannot be queried in a shard yet")),
            Request::Changes { .. } => Err(Error::invalid("changes cannot be read from a shard yet")),
            Request::Transact(_)
            | Request::ChangeKey { .. }
            | Request::DeleteMatching(_)
            | Request::Publish(_)
            | Request::Call { .. } => Err(Error::invalid("the request is not a read")),
        }
    }
    /// Opens the shard's part of a snapshot across shards. It has no view code.
    ///
    /// # Errors
    /// Any store error.
    pub fn open_shard_snapshot(&self) -> Result<ShardSnapshot<S>, Error> {
        let shard = self.shard();
        ShardSnapshot::open(
            &self.store,
            &self.monitor,
            &shard.database,
            shard.entry.id,
            || self.capture(),
        )
    }

    /// Reads the shard as it is now, for a read across shards.
    ///
    /// # Errors
    /// Any store error.
    pub fn observe(&self, read: ShardRead) -> Result<Observation, Error> {
        let take = || {
            let (snapshot, shard) = (self.store.snapshot(), self.shard());
            let point = PointInTime::new(&snapshot, &shard.database, shard.entry.id, self.capture())?;
            Ok((snapshot, point))
        };
        observe(&self.monitor, take, read, (usize::MAX, &Limit::blocking()))
    }

    pub fn loaded_blocks(&self) -> Result<Vec<u64>, Error> {
        loaded_blocks(self.store.as_ref(), &self.monitor, self.extent)
    }

    pub fn read_archive(&self, read: &ArchiveRead) -> Result<Result<BlockPage, String>, Error> {
        read.execute(self.store.as_ref(), &self.monitor, self.extent)
    }

    #[must_use]
    pub fn state(&self) -> DatabaseState {
        self.stored.state.clone()
    }

    fn capture(&self) -> CapturedState {
        let synced = self.position().timestamp;
        CapturedState {
            known: Arc::default(),
            declared: Arc::default(),
            synced,
            now_ms: synced.millis(),
            scope: Scope::Shard {
                group: self.group,
                extent: self.extent,
            },
        }
    }

    /// Converts a write request into an operation to propose, including its documents' view entries. `schematic` is the
    /// database's current schema. With an `id` the operation is applied at most once. Without one, generated document
    /// ids are random.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the request is not a write or is too large. [`Error::OtherType`] or [`Error::View`] if a
    /// document does not match the schema.
    pub fn operation(
        &self,
        schematic: &Schematic,
        request: Request,
        id: Option<RequestId>,
    ) -> Result<Operation, Error> {
        writes::operation(
            &self.shard().database,
            &self.state(),
            (schematic, None),
            request,
            id,
        )
    }

    /// Returns the keys that have expired by log time, at most `limit` per segment, for the leader to remove with a
    /// command.
    ///
    /// # Errors
    /// [`StorageError::Store`].
    pub fn expired_keys(&self, limit: usize) -> Result<Vec<(NamespaceName, KeyName)>, StorageError> {
        let millis = self.position().timestamp.millis();
        Ok(values::expired(
            &self.store.snapshot(),
            &self.stored.segments,
            millis,
            limit,
        )?)
    }
}
