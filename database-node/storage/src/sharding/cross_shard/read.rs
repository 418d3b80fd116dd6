//! One shard's part of a read across shards.

use pliantdb_core::{
    ChangedDocument, CollectionName, DocumentId, Error, Group, Query, Request, Response, Rows, Subslot,
    Timestamp, ViewId,
};
use pliantdb_query::Schema;
use serde::{Deserialize, Serialize};

use super::export::{BlockPage, read_block};
use crate::engine::point_in_time::PointInTime;
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseMetadata, ViewState};
use crate::layout::partitioner::Partitioner;
use crate::layout::{keys, records};
use crate::reads::declared::limit::Limit;
use crate::reads::{feed, reading};
use crate::store::Snapshot;

/// Nodes exchange these, so add variants only at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ShardRead {
    /// The shard's share of a request's result.
    Request(Request),
    Collections,
    /// Reduces the values that several shards returned for each key.
    Reduce {
        query: Query,
        groups: Vec<(Vec<u8>, Vec<Vec<u8>>)>,
    },
    /// Keeps the position of a removed variant.
    Retired,
    Declared(pliantdb_query::Read),
    /// The documents that have these keys of a unique index.
    Owners {
        /// That of the sender's declared schema.
        generation: u64,
        view: ViewId,
        keys: Vec<Vec<u8>>,
    },
    /// A base block, for a backup.
    Block {
        /// The segment's first subslot.
        slot: Subslot,
        /// Empty, or the previous block's `next`.
        after: Vec<u8>,
    },
    Metadata,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ShardResponse {
    Response(Response),
    /// Rows, and the cursor of each.
    Rows(Rows, Vec<Vec<u8>>),
    /// Commit timestamps and changes, each with its number in the transaction.
    Changes(Vec<(Timestamp, Vec<(u32, ChangedDocument)>)>),
    Collections(Vec<CollectionName>),
    /// Keeps the position of a removed variant.
    Retired,
    /// The requested documents exceed the size limit.
    TooLarge,
    Declared(pliantdb_query::Partial),
    /// `None` if the index is not built.
    Owners(Option<Vec<DocumentId>>),
    Block(BlockPage),
    Metadata(DatabaseMetadata),
}

impl PointInTime {
    /// `max_bytes` limits the documents that are read by id, and `limit` the work of a declared query.
    pub(super) fn read_shard(
        &self,
        snapshot: &impl Snapshot,
        read: ShardRead,
        max_bytes: usize,
        limit: &Limit,
    ) -> Result<ShardResponse, Error> {
        Ok(match read {
            ShardRead::Request(Request::Get { collection, mut ids }) => {
                // The node's other shards share the store.
                ids.retain(|id| {
                    self.extent
                        .check_slot(self.state.slot_of(&collection, id))
                        .is_ok()
                });
                let found = self.get_all(snapshot, &collection, &ids, max_bytes)?;
                found.map_or(ShardResponse::TooLarge, |found| {
                    ShardResponse::Response(Response::Documents(found))
                })
            }
            ShardRead::Request(Request::Changes { from, limit, .. }) => ShardResponse::Changes(
                feed::read_numbered(snapshot, &self.state.segments, &self.state.metadata, &from, limit)?,
            ),
            ShardRead::Request(request @ Request::Query { .. }) => {
                let mut cursors = Vec::new();
                let mut response = self
                    .views
                    .handle_read(snapshot, &request, |cursor| cursors.push(cursor.to_vec()))?;
                response
                    .iter_mut()
                    .for_each(|response| self.present(&request, response));
                match response {
                    Some(Response::Rows(rows)) => ShardResponse::Rows(rows, cursors),
                    _ => return Err(Error::unexpected_response()),
                }
            }
            ShardRead::Request(request) => ShardResponse::Response(self.handle_read(snapshot, &request)?),
            ShardRead::Declared(read) => ShardResponse::Declared(self.read_declared(snapshot, &read, limit)?),
            ShardRead::Collections => {
                let names =
                    reading::collections(snapshot, &self.state.segments).map_err(StorageError::from)?;
                ShardResponse::Collections(names.into_iter().collect())
            }
            ShardRead::Reduce { query, groups } => {
                let groups = groups.into_iter().map(|(key, values)| {
                    Ok(Group {
                        key,
                        value: self.views.reduce(&query, values)?,
                    })
                });
                ShardResponse::Response(Response::Groups(groups.collect::<Result<_, Error>>()?))
            }
            ShardRead::Owners {
                generation,
                view,
                keys,
            } => {
                if self.declared.as_ref().map(|schema| schema.generation()) != Some(generation) {
                    return Err(Schema::moved());
                }
                ShardResponse::Owners(self.owners(snapshot, view, &keys)?)
            }
            ShardRead::Block { slot, after } => {
                ShardResponse::Block(read_block(snapshot, &self.state.segments, slot, &after)?)
            }
            ShardRead::Retired | ShardRead::Metadata => return Err(Error::unexpected_response()),
        })
    }

    fn owners(
        &self,
        snapshot: &impl Snapshot,
        view: ViewId,
        unique_keys: &[Vec<u8>],
    ) -> Result<Option<Vec<DocumentId>>, StorageError> {
        if !self
            .state
            .metadata
            .views
            .iter()
            .any(|record| record.id == view && record.state == ViewState::Ready)
        {
            return Ok(None);
        }
        let mut ids = Vec::new();
        for key in unique_keys {
            let key = keys::owner(&self.state, view, key);
            self.extent.check(&key)?;
            ids.extend(snapshot.get(&key, records::decode_owner)?.transpose()?);
        }
        Ok(Some(ids))
    }
}
