//! Untyped requests and responses, the same for embedded and remote databases.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    ApiName, Body, ChangeOutcome, CollectionName, Document, DocumentId, FeedCursor, KeyAction, KeyName,
    KeyOutcome, NamespaceName, Precondition, Revision, Timestamp, Topic, ViewName,
};

/// An operation on one database. Each variant names its [`Response`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Reads documents by ID. Returns [`Response::Documents`] with those that exist, in the order of `ids`.
    Get {
        /// The collection.
        collection: CollectionName,
        /// The document IDs.
        ids: Vec<DocumentId>,
    },
    /// Lists documents in ID order. Returns [`Response::Page`].
    List {
        /// The collection.
        collection: CollectionName,
        /// The documents to list.
        listing: Listing,
    },
    /// Counts documents. Returns [`Response::Count`].
    Count {
        /// The collection.
        collection: CollectionName,
        /// The documents to count. Its count and size limits are ignored.
        listing: Listing,
    },
    /// Changes documents atomically. Returns [`Response::Transacted`].
    Transact(Vec<Change>),
    /// Reads entries of a view. Returns [`Response::Rows`].
    Query {
        /// The entries to read.
        query: Query,
        /// Whether to read their documents too.
        with_documents: bool,
    },
    /// Reduces entries of a view to one value. Returns [`Response::Groups`] with one group that has an empty key.
    Reduce(Query),
    /// Reduces the entries of each key. Returns [`Response::Groups`] in key order.
    ReduceGrouped(Query),
    /// Deletes the documents that emitted the selected entries. Returns [`Response::Count`].
    DeleteMatching(Query),
    /// Reads a view's build status. Returns [`Response::ViewStatus`].
    ViewStatus {
        /// The collection.
        collection: CollectionName,
        /// The view.
        view: ViewName,
    },
    /// Reads a key. Returns [`Response::Value`].
    GetKey {
        /// The namespace.
        namespace: NamespaceName,
        /// The key.
        key: KeyName,
    },
    /// Lists keys in order. Returns [`Response::Keys`].
    ListKeys {
        /// The namespace.
        namespace: NamespaceName,
        /// The keys to list.
        listing: KeyListing,
    },
    /// Changes a key. Returns [`Response::Key`].
    ChangeKey {
        /// The namespace.
        namespace: NamespaceName,
        /// The key.
        key: KeyName,
        /// The change.
        action: KeyAction,
    },
    /// Publishes a message to its topic's current subscribers. Returns their number as [`Response::Count`].
    Publish(Message),
    /// Reads the change feed. Returns [`Response::Changes`].
    Changes {
        /// Where to start.
        from: FeedStart,
        /// The maximum number of transactions.
        limit: usize,
        /// How long to wait if there is no transaction yet.
        wait: Duration,
    },
    /// Calls a custom API. Returns [`Response::Called`].
    Call {
        /// The API.
        api: ApiName,
        /// The request, as JSON.
        body: Body,
    },
}

/// The response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// Documents.
    Documents(Vec<Document>),
    /// A page of documents.
    Page(Page),
    /// The outcome of each change of a transaction.
    Transacted(Vec<ChangeOutcome>),
    /// Entries of a view.
    Rows(Rows),
    /// Reduced values.
    Groups(Vec<Group>),
    /// A view's build status.
    ViewStatus(ViewStatus),
    /// A number of documents or subscribers.
    Count(u64),
    /// The value of a key, if it has one.
    Value(Option<Body>),
    /// A page of keys.
    Keys(KeyPage),
    /// The outcome of a change to a key.
    Key(KeyOutcome),
    /// A page of the change feed.
    Changes(ChangesPage),
    /// The response or error of a custom API, as JSON.
    Called(Result<Body, Body>),
}

/// One requested change of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The collection.
    pub collection: CollectionName,
    /// The change.
    pub action: ChangeAction,
}

/// A change to a document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeAction {
    /// Inserts a new document.
    Insert {
        /// The document's ID. If `None`, the database generates one that sorts after earlier generated IDs.
        id: Option<DocumentId>,
        /// The contents.
        body: Body,
    },
    /// Writes a document.
    Put {
        /// The document's ID.
        id: DocumentId,
        /// The contents.
        body: Body,
        /// The condition for the write.
        precondition: Precondition,
    },
    /// Deletes a document, which must exist.
    Delete {
        /// The document's ID.
        id: DocumentId,
        /// The condition for the delete.
        precondition: Precondition,
    },
    /// Checks a precondition without changing the document.
    Check {
        /// The document's ID.
        id: DocumentId,
        /// The condition to check.
        precondition: Precondition,
    },
}

impl ChangeAction {
    /// The document's ID, unless the database generates it.
    #[must_use]
    pub fn id(&self) -> Option<&DocumentId> {
        match self {
            Self::Insert { id, .. } => id.as_ref(),
            Self::Put { id, .. } | Self::Delete { id, .. } | Self::Check { id, .. } => Some(id),
        }
    }
}

/// A sort order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Order {
    /// Smallest first.
    #[default]
    Ascending,
    /// Largest first.
    Descending,
}

/// Selects documents of a collection, in the byte order of their IDs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// Selects only IDs with this prefix.
    pub prefix: String,
    /// Selects only IDs after this one in the listing's order; it need not exist. Pass the previous page's `next`.
    pub after: Option<DocumentId>,
    /// The sort order.
    pub order: Order,
    /// The maximum number of documents.
    pub limit: usize,
    /// The maximum total size of IDs and bodies. The first document may exceed it.
    pub max_bytes: usize,
    /// If the first document's body is larger than this, the page is empty and [`Page::too_large`] has its size. This
    /// lets a caller reserve memory before reading.
    pub max_first: usize,
}

impl Default for Listing {
    /// The first 100 documents, or 4 MiB.
    fn default() -> Self {
        Self {
            prefix: String::new(),
            after: None,
            order: Order::Ascending,
            limit: 100,
            max_bytes: 4 << 20,
            max_first: usize::MAX,
        }
    }
}

/// A page of a listing, from one point in time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The documents, in the listing's order.
    pub documents: Vec<Document>,
    /// If there are more documents, the last ID on this page. Pass it as the next listing's `after`.
    pub next: Option<DocumentId>,
    /// The size of the first document's ID and body, if [`Listing::max_first`] made the page empty.
    pub too_large: Option<usize>,
}

/// Selects keys of a namespace, in byte order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyListing {
    /// Selects only keys with this prefix.
    pub prefix: String,
    /// Selects only keys after this one in the listing's order; it need not exist. Pass the previous page's `next`.
    pub after: Option<KeyName>,
    /// The sort order.
    pub order: Order,
    /// The maximum number of keys.
    pub limit: usize,
    /// The maximum total size of keys and values. The first pair may exceed it.
    pub max_bytes: usize,
}

impl Default for KeyListing {
    /// The first 100 keys, or 4 MiB.
    fn default() -> Self {
        Self {
            prefix: String::new(),
            after: None,
            order: Order::Ascending,
            limit: 100,
            max_bytes: 4 << 20,
        }
    }
}

/// A page of keys, from one point in time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    /// The keys with their values, in the order of the listing.
    pub keys: Vec<(KeyName, Body)>,
    /// If there are more keys, the last one on this page. Pass it as the next listing's `after`.
    pub next: Option<KeyName>,
}

/// Selects entries of a view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The view's collection.
    pub collection: CollectionName,
    /// The view.
    pub view: ViewName,
    /// The keys to select.
    pub keys: KeySelection,
    /// The sort order.
    pub order: Order,
    /// The maximum number of entries.
    pub limit: Option<usize>,
    /// Selects only entries after this cursor. Pass the previous page's [`Rows::next`].
    pub after: Option<RowCursor>,
    /// How up to date the view must be.
    pub freshness: Freshness,
}

/// A selection of view keys, encoded by [`crate::Key`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum KeySelection {
    /// All keys.
    #[default]
    All,
    /// A half-open range, unbounded above if the end is `None`. Neither bound has to be a complete key.
    Range(Vec<u8>, Option<Vec<u8>>),
    /// A set of keys. They are returned in the view's order, and duplicates are ignored.
    These(Vec<Vec<u8>>),
}

/// How up to date a view must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Freshness {
    /// The query sees everything that was committed before it began. It waits for a view that is being built.
    #[default]
    Current,
    /// The query does not wait, and misses changes that are not indexed yet. While a new version is being built, the
    /// previous one serves the query as of its last update; see [`ViewStatus`].
    Stale,
}

/// An opaque position in a view, for pagination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowCursor(pub Vec<u8>);

/// Entries of a view, from one point in time.
///
/// ```
/// use pliantdb_core::Rows;
///
/// let mut rows = Rows::default();
/// rows.push(b"key", b"id", b"1");
/// assert_eq!(rows.len(), 1);
/// assert!(rows.iter().all(|row| row.key == b"key" && row.id == b"id" && row.value == b"1"));
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rows {
    /// The key, ID and value of every entry, concatenated to avoid many small allocations.
    bytes: Vec<u8>,
    ends: Vec<RowEnds>,
    /// The document of each entry, if requested.
    pub documents: Vec<Document>,
    /// Where the next page begins, if there are more.
    pub next: Option<RowCursor>,
}

/// The end offsets of an entry's parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct RowEnds {
    key: usize,
    id: usize,
    value: usize,
}

/// An entry of a view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RawRow<'r> {
    /// The key, encoded.
    pub key: &'r [u8],
    /// The id of the document that emitted it.
    pub id: &'r [u8],
    /// The value, as JSON.
    pub value: &'r [u8],
}

impl Rows {
    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Adds an entry: its encoded key, the id of its document, and its value as JSON.
    pub fn push(&mut self, key: &[u8], id: &[u8], value: &[u8]) {
        if self.ends.is_empty() {
            // Preallocate, to avoid growing several times for a typical page.
            self.bytes.reserve(4096);
            self.ends.reserve(64);
        }
        self.bytes.extend_from_slice(key);
        let key = self.bytes.len();
        self.bytes.extend_from_slice(id);
        let id = self.bytes.len();
        self.bytes.extend_from_slice(value);
        let value = self.bytes.len();
        self.ends.push(RowEnds { key, id, value });
    }

    /// The entries, in the query's order. Malformed offsets from a peer yield empty parts, which are neither a valid
    /// key nor a valid ID.
    pub fn iter(&self) -> impl Iterator<Item = RawRow<'_>> {
        let part = |start, end| self.bytes.get(start..end).unwrap_or_default();
        let mut start = 0;
        self.ends.iter().map(move |ends| RawRow {
            key: part(std::mem::replace(&mut start, ends.value), ends.key),
            id: part(ends.key, ends.id),
            value: part(ends.id, ends.value),
        })
    }
}

/// A reduced value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The encoded key, or empty if the value is the reduction over all keys.
    pub key: Vec<u8>,
    /// The value, as JSON.
    pub value: Vec<u8>,
}

/// A view's build status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ViewStatus {
    /// The view is fully built.
    Ready,
    /// The view is being built.
    Building {
        /// The number of documents processed so far.
        documents: u64,
        /// The processed share of the documents, scaled to `slots`.
        slots_done: u16,
        /// The database's total number of slots.
        slots: u16,
        /// Whether the previous version serves [`Freshness::Stale`] queries meanwhile.
        serves_previous: bool,
    },
    /// The build failed for this reason.
    Failed(String),
}

/// A message published to a topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The topic.
    pub topic: Topic,
    /// The payload, as JSON.
    pub payload: Body,
}

/// Where to start reading the change feed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum FeedStart {
    /// At the oldest retained change.
    #[default]
    Oldest,
    /// At the next commit.
    Now,
    /// After a cursor from an earlier page.
    After(FeedCursor),
}

/// A page of the change feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesPage {
    /// Complete transactions, in commit order.
    pub transactions: Vec<CommittedTransaction>,
    /// The cursor for the next page.
    pub next: FeedCursor,
}

/// A committed transaction in the change feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedTransaction {
    /// The commit timestamp, which is also the revision of the documents that it wrote.
    pub timestamp: Timestamp,
    /// The changed documents, in order.
    pub changes: Vec<ChangedDocument>,
}

impl CommittedTransaction {
    /// The revision of the documents that it wrote.
    #[must_use]
    pub fn revision(&self) -> Revision {
        Revision::at(self.timestamp)
    }
}

/// A document that was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedDocument {
    /// The collection.
    pub collection: CollectionName,
    /// The document's ID.
    pub id: DocumentId,
    /// The kind of change.
    pub kind: ChangeKind,
}

/// How a document was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    /// The document was created.
    Inserted,
    /// An existing document was written.
    Updated,
    /// The document was deleted.
    Deleted,
}
