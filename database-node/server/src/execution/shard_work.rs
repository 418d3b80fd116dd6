//! What one shard does for a transaction or read across shards. Nodes forward these types, so add variants only at the end.

use std::collections::BTreeMap;

use pliantdb_cluster::NodeId;
use pliantdb_cluster::node::LogPosition;
use pliantdb_cluster::routing::Access;
use pliantdb_core::{CollectionName, DocumentId, Query, Request, Response, Timestamp, ViewId, ViewName};
use pliantdb_storage::internal::shard::{
    Bounds, DocumentKey, ShardOperation, ShardOutcome, ShardRead, ShardResponse, StoredKeys, TransactionId,
    Validity,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ShardWork {
    /// Proposes an entry that is safe to repeat.
    Propose(ShardOperation),
    /// Asks a transaction's home for its decision. The home aborts it, unless it has committed or is still being coordinated.
    Decide(TransactionId),
    StoredKeys(Vec<DocumentKey>),
    IsViewBuilt(ViewId),
    /// Gets the start time of the oldest prepared transaction.
    OldestIntent,
    /// Opens the shard's part of a snapshot, and holds it for the sender.
    Open(Purpose),
    /// Reads from the shard as it is now.
    Read(Request),
    /// Like `Propose`, but queues for locks.
    ProposeInTurn(ShardOperation),
    /// Reads the shard's part of a short read across shards, at `at` or later.
    Observe {
        read: ShardRead,
        at: Timestamp,
    },
    /// Gets the ids of the unique views, which decide the slots of their keys.
    UniqueViews,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ShardOutput {
    Applied(LogPosition, ShardOutcome),
    /// The transaction's coordinator is still running.
    Undecided,
    StoredKeys(Vec<StoredKeys>),
    IsViewBuilt(bool),
    /// In milliseconds since the Unix epoch.
    OldestIntent(Option<u64>),
    Opened {
        node: NodeId,
        number: u64,
        bounds: Bounds,
    },
    Read(Response),
    Observed(ShardResponse, Validity),
    UniqueViews(UniqueViews),
}

pub(crate) type UniqueViews = BTreeMap<(CollectionName, ViewName), ViewId>;

impl ShardWork {
    pub(crate) fn access(&self) -> Access {
        match self {
            // Repeating or losing one of these never changes whether the client's request is applied.
            Self::Propose(_)
            | Self::ProposeInTurn(_)
            | Self::Decide(_)
            | Self::IsViewBuilt(_)
            | Self::StoredKeys(_) => Access::LeaderRead,
            Self::OldestIntent | Self::Open(_) | Self::Read(_) | Self::Observe { .. } | Self::UniqueViews => {
                Access::Read
            }
        }
    }
}

/// What a snapshot will be read for, which decides what each shard must do first.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Documents, keys or changes of all shards.
    Scan,
    /// These documents. Only their shards are opened, so the home of an acknowledged transaction may be missing.
    Documents(CollectionName, Vec<DocumentId>),
    View(Query),
    Anything,
}
