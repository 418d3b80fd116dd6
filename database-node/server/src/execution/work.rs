//! What a database can be asked to do, on any kind of node. Nodes forward these types, so add variants only at the end.

use std::ops::Range;
use std::time::Duration;

use pliantdb_cluster::NodeId;
use pliantdb_cluster::routing::Access;
use pliantdb_core::protocol::SchemaOffer;
use pliantdb_core::{
    Body, Change, ChangeAction, CollectionName, Consistency, Document, Error, Position, Request, RequestId,
    Response, Subslot,
};
use pliantdb_query::admin::FindRequest;
use pliantdb_query::{Call, Writes};
use pliantdb_storage::internal::Found;
use serde::{Deserialize, Serialize};

use super::shard_work::{ShardOutput, ShardWork};
use crate::execution::patch::Patch;

/// About the size of a change's keys and its record in the change log.
const CHANGE_OVERHEAD: usize = 128;

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct RequestOptions {
    /// Deduplicates a retried write.
    pub(crate) id: Option<RequestId>,
    pub(crate) consistency: Consistency,
}

impl RequestOptions {
    pub(crate) fn read(consistency: Consistency) -> Self {
        Self {
            id: None,
            consistency,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "nearly all are requests")]
pub(crate) enum Work {
    Request(Request),
    /// Sets the database's schema.
    Define(SchemaOffer),
    /// Gets the database's schema.
    Schema,
    /// Takes a snapshot and holds it for another node.
    Snapshot,
    /// Lists the collections that hold documents.
    Collections,
    Patch(Patch),

    /// Work for one shard, and the slots that the sender expects it to have.
    Shard(Option<Range<Subslot>>, ShardWork),
    Declared(DeclaredWork),
}

/// Work on a declared schema that the receiving node has authorized.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum DeclaredWork {
    /// Gets the schema as JSON, unless it still has the generation `known`, which is 0 for none.
    Fetch {
        known: u64,
    },
    Call(Call),
    /// A [`pliantdb_query::admin::Command`].
    Command {
        command: Body,
        is_repeatable: bool,
    },
    /// Computes the transaction of a call that writes.
    Plan(Call),
    Find(Box<FindRequest>),
}

impl Work {
    pub(crate) fn access(&self, id: Option<RequestId>) -> Access {
        match self {
            Self::Request(request) if request.is_write() => Access::Write(id),
            Self::Request(request) if !request.can_be_repeated() => Access::NonIdempotent,
            Self::Patch(_) => Access::Write(id),
            Self::Define(_) => Access::Idempotent,
            Self::Shard(_, work) => work.access(),
            Self::Declared(DeclaredWork::Call(call)) if call.is_write() => Access::NonIdempotent,
            Self::Declared(
                DeclaredWork::Fetch { .. }
                | DeclaredWork::Call(_)
                | DeclaredWork::Plan(_)
                | DeclaredWork::Find(_),
            ) => Access::Read,
            // The leader also knows the progress of builds.
            Self::Declared(DeclaredWork::Command {
                is_repeatable: true, ..
            }) => Access::Idempotent,
            Self::Declared(DeclaredWork::Command { .. }) => Access::NonIdempotent,
            Self::Request(_) | Self::Schema | Self::Snapshot | Self::Collections => Access::Read,
        }
    }

    /// The size of the contents, if this is a client's write.
    pub(crate) fn write_bytes(&self) -> Option<usize> {
        let size = |change: &Change| match &change.action {
            ChangeAction::Insert { body, .. } | ChangeAction::Put { body, .. } => body.as_str().len(),
            ChangeAction::Delete { .. } | ChangeAction::Check { .. } => 0,
        };
        match self {
            Self::Request(Request::Transact(changes)) => {
                Some(changes.iter().map(|change| size(change) + CHANGE_OVERHEAD).sum())
            }
            Self::Request(Request::ChangeKey { action, .. }) => Some(action.size()),
            Self::Patch(patch) => Some(patch.body.as_str().len()),
            Self::Declared(DeclaredWork::Call(call)) if call.is_write() => Some(call.parameter_bytes()),
            _ => None,
        }
    }

    /// How long a long poll of the change feed waits; `None` for other work.
    pub(crate) fn long_poll(&mut self) -> Option<&mut Duration> {
        match self {
            Self::Request(Request::Changes { wait, .. })
            | Self::Shard(_, ShardWork::Read(Request::Changes { wait, .. }))
                if !wait.is_zero() =>
            {
                Some(wait)
            }
            _ => None,
        }
    }
}

/// The result of [`Work`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "nearly all are responses")]
pub(crate) enum Output {
    Response(Response),
    Defined,
    Schema(Option<SchemaOffer>),
    /// The node that holds the snapshot, and its number there.
    Snapshot(NodeId, u64),
    Collections(Vec<CollectionName>),
    Shard(ShardOutput),
    Planned(Writes),
}

/// An output, and the log position that it reflects if the database is replicated.
pub(crate) type Served = (Output, Option<Position>);

impl Output {
    pub(crate) fn into_response(self) -> Result<Response, Error> {
        match self {
            Self::Response(response) => Ok(response),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// The result of a request for one document.
    pub(crate) fn into_found(self) -> Result<Found, Error> {
        Ok(self
            .into_documents()?
            .pop()
            .map_or(Found::Nothing, Found::Document))
    }

    pub(crate) fn into_documents(self) -> Result<Vec<Document>, Error> {
        match self {
            Self::Response(Response::Documents(documents)) => Ok(documents),
            _ => Err(Error::unexpected_response()),
        }
    }
}
