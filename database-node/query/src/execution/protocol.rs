//! What a coordinator requests from a shard, and what a shard needs from its storage.

use std::collections::BTreeSet;
use std::ops::Range;

use pliantdb_core::{CollectionName, Document, DocumentId, Error, Order, Revision, Subslot, ViewName};
use serde::{Deserialize, Serialize};

use crate::execution::aggregate::Groups;
use crate::execution::call::Arguments;
use crate::execution::find::Find;
use crate::execution::replay::Replay;
use crate::limits::{MAX_INTERMEDIATE_BYTES, MAX_RESULT_BYTES};
use crate::planning::access::Side;
use crate::planning::semi_join::Resolved;
use crate::planning::sort::Cursor;
use crate::values::derived::FieldNames;
use crate::values::key::Key;

/// A stored document.
#[derive(Debug, Clone, Copy)]
pub struct RawDocument<'a> {
    pub id: &'a str,
    pub revision: Revision,
    pub body: &'a str,
}

impl<'a> From<&'a Document> for RawDocument<'a> {
    fn from(document: &'a Document) -> Self {
        Self {
            id: document.id.as_str(),
            revision: document.revision,
            body: document.body.as_str(),
        }
    }
}

/// Selects documents of a collection. Without an order, any will do.
#[derive(Debug, Clone, Copy)]
pub enum Scan<'a> {
    /// The document with this id, if this shard has it.
    Id(&'a DocumentId),
    /// All documents, ordered by id. `after` applies only with an order.
    All {
        order: Option<Order>,
        after: Option<&'a str>,
    },
    /// The documents of the entries from `start` up to, not including, `end`. An entry is a key followed by an id.
    Entries {
        view: &'a ViewName,
        start: &'a [u8],
        end: &'a [u8],
        /// The key of all these entries, if they can have only one.
        key: Option<&'a [u8]>,
        order: Option<Order>,
    },
    /// The document that has a key of a unique view.
    Owner { view: &'a ViewName, key: &'a [u8] },
}

/// A snapshot of one shard.
pub trait Store {
    /// Whether a view is completely built.
    fn is_ready(&self, collection: &CollectionName, view: &ViewName) -> bool;

    /// The subslots of this shard in which a scan can find documents. `None` if it has none of the `shard_keys`.
    fn slots(&self, shard_keys: Option<&[String]>) -> Option<Range<Subslot>>;

    /// Passes documents to `visit` while it returns `true`.
    ///
    /// # Errors
    /// Those of the store and of `visit`.
    fn scan(
        &self,
        collection: &CollectionName,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(RawDocument<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error>;

    /// Like [`Store::scan`], but it may skip the slots that have none of the `shard_keys`.
    ///
    /// # Errors
    /// As [`Store::scan`].
    fn scan_slots(
        &self,
        collection: &CollectionName,
        _shard_keys: Option<&[String]>,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(RawDocument<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.scan(collection, scan, visit)
    }
}

/// A snapshot of a whole database.
pub trait Reader {
    /// Calls [`crate::Schema::read`] on every shard that [may have](crate::Schema::locate) its documents.
    ///
    /// # Errors
    /// The error of any shard.
    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error>;

    /// The reader itself, if it is a [`Replay`], which keeps the progress of a cascading delete between runs.
    fn as_replay(&self) -> Option<&Replay> {
        None
    }
}

/// A request to one shard. Nodes exchange it, so add variants only at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Read {
    /// The [`crate::Schema::generation`] that the sender has.
    pub(crate) generation: u64,
    pub(crate) kind: ReadKind,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ReadKind {
    /// Reads documents as they are stored.
    Stored(CollectionName, Vec<DocumentId>),
    Select(Selection),
    /// Like `Select`, with the owners of its unique key already looked up.
    SelectOwned(Selection, Vec<DocumentId>),
    /// A part of a query that the coordinator finishes.
    Step(Selection, Strategy, Output),
    Find(Selection, CollectionName, Find),
    /// Scans for this many documents that have one of the keys of an index that is not built. A row's order is the key. Sent only
    /// from apply version 12 on.
    Holders(CollectionName, ViewName, BTreeSet<Key>, usize),
    /// Executes a read, and also responds with what it has examined. Sent only from apply version 12 on.
    Trace(Box<ReadKind>),
}

impl ReadKind {
    /// What a session has requested of a declared query.
    pub(crate) fn selection(&self) -> Option<(&Selection, Option<&Strategy>)> {
        match self {
            Self::Select(selection) => Some((selection, None)),
            Self::Step(selection, strategy, _) => Some((selection, Some(strategy))),
            Self::Stored(..)
            | Self::SelectOwned(..)
            | Self::Find(..)
            | Self::Holders(..)
            | Self::Trace(_) => None,
        }
    }
}

/// How a shard finds the documents of a step.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Strategy {
    pub(crate) resolved: Resolved,
    pub(crate) side: Side,
    /// A shard that examines more documents stops, and reports only their number.
    pub(crate) cap: u64,
}

impl Strategy {
    pub(crate) fn capped(cap: u64) -> Self {
        Self {
            cap,
            ..Self::default()
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Output {
    /// Documents, or the groups of an aggregate.
    Whole,
    /// Documents with only these fields, or subgroups by them.
    Fields(FieldNames),
    Count,
}

impl Output {
    pub(crate) fn fields(&self) -> Option<&FieldNames> {
        match self {
            Self::Fields(fields) => Some(fields),
            Self::Whole | Self::Count => None,
        }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Selection {
    pub(crate) version: u32,
    pub(crate) query: String,
    pub(crate) arguments: Arguments,
    pub(crate) after: Option<Cursor>,
    /// The rows per key.
    pub(crate) limit: usize,
    /// For a join, the keys in ascending order.
    pub(crate) keys: Vec<Key>,
}

/// One shard's share of a result.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Partial {
    /// The rows of each key, or a single list.
    pub(crate) rows: Vec<Vec<Row>>,
    pub(crate) groups: Groups,
    /// The documents that count towards the budget that all shards share.
    pub(crate) examined: u64,
    /// Whether the query needed an index that is not built.
    pub(crate) lacks_index: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) order: Vec<u8>,
    pub(crate) document: Document,
    /// Set if the coordinator sorted it.
    #[serde(skip)]
    pub(crate) position: Option<Box<Cursor>>,
}

impl Row {
    pub(crate) fn new(order: Vec<u8>, document: Document) -> Self {
        Self {
            order,
            document,
            position: None,
        }
    }
}

pub(crate) fn too_large() -> Error {
    Error::Invalid(format!(
        "the result exceeds the limit of {MAX_RESULT_BYTES} bytes; request fewer documents with limit, or include fewer"
    ))
}

pub(crate) fn check_intermediate(bytes: usize) -> Result<(), Error> {
    if bytes > MAX_INTERMEDIATE_BYTES {
        return Err(Error::Invalid(format!(
            "the query needs more than {MAX_INTERMEDIATE_BYTES} bytes for its keys, related values or groups; narrow it with a condition on an indexed field"
        )));
    }
    Ok(())
}
