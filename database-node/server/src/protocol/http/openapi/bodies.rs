//! The bodies that have no Serde type in this crate, mostly because handlers pass JSON text through unchanged or parse
//! it field by field. The other bodies derive `JsonSchema` next to their handlers.

use std::collections::BTreeSet;

use pliantdb_cluster::meta::{MAX_SHARDED_SLOTS, MAX_SHARDS};
use pliantdb_query::limits::{DEFAULT_BUDGET, DEFAULT_LIMIT, MAX_ITEMS};

use super::schema::{AnyJson, DocumentId, KeyName, Name, Nullable, Permission, Revision, one_of, schemas};
use crate::protocol::http::routes::accounts::ListedKey;

// Databases.
schemas! {
    pub struct Databases { databases: Vec<Name> }
    pub struct DatabaseHandle { name: Name, number: DatabaseNumber }
    pub struct Database {
        name: Name,
        number: DatabaseNumber,
        #[schemars(range(min = 1))]
        shards: usize,
        schema: Nullable<Name>,
        collections: Vec<Collection>,
        /// Set during an upgrade if only the collections with views could be listed.
        partial: Option<bool>,
    }
    pub struct SchemaChoice {
        schema: Option<Name>,
        views: Option<SchemaViews>,
        /// The initial and minimum number of shards. More than one needs a cluster in quorum mode.
        #[schemars(range(min = 1, max = MAX_SHARDS), extend("default" = 1))]
        shards: Option<u64>,
        /// The number of slots, fixed at creation. It does not limit the shards. Defaults to 16, or to 64 for more than 16 shards.
        #[schemars(range(min = 1, max = MAX_SHARDED_SLOTS))]
        slots: Option<u64>,
    }
    pub struct SchemaChange { schema: Name, views: Option<SchemaViews> }
    /// Distinguishes the database from deleted ones of the same name.
    #[schemars(inline)]
    struct DatabaseNumber(i64);
    #[schemars(inline)]
    struct Collection { name: Name, views: Vec<View> }
    #[schemars(inline)]
    struct View { name: Name, version: u64, policy: Policy, reduces: bool, status: ViewStatus }
    /// The views that identify the schema version. Defaults to the version that was registered last on the server.
    #[schemars(inline)]
    struct SchemaViews(Vec<SchemaView>);
    #[schemars(inline)]
    struct SchemaView { collection: Name, name: Name, version: Option<u64>, policy: Option<Policy>, reduces: Option<bool> }
    #[schemars(inline, rename_all = "lowercase")]
    enum Policy { Lazy, Eager, Unique }
}

// Documents and transactions.
schemas! {
    pub struct Count { count: u64 }
    pub struct DocumentIds(#[schemars(length(max = 1000))] Vec<DocumentId>);
    struct Document { id: DocumentId, revision: Revision, body: AnyJson }
    pub struct Documents {
        documents: Vec<Document>,
        /// Pass this as `after` to get the next page.
        next: Option<String>,
    }
    #[schemars(rename_all = "camelCase")]
    pub struct Find {
        /// A CEL condition over `doc` and `now`, such as `doc.total > 100`.
        #[schemars(rename = "where")]
        filter: Option<String>,
        /// The fields to sort by. `-name` descends.
        sort: Option<Vec<String>>,
        #[schemars(range(min = 1, max = MAX_ITEMS), extend("default" = DEFAULT_LIMIT))]
        limit: Option<u64>,
        /// The `next` of the previous page.
        after: Option<String>,
        /// The scan budget. The request fails if it examines more documents.
        #[schemars(range(min = 1), extend("default" = DEFAULT_BUDGET))]
        max_documents: Option<u64>,
    }
    pub struct Found {
        documents: Vec<Document>,
        /// Pass this as `after` to get the next page.
        next: Option<String>,
        plan: AnyJson,
        /// The plan as text.
        explanation: String,
    }
    pub struct Transaction(#[schemars(length(max = 100_000))] Vec<Change>);
    #[schemars(rename_all = "lowercase")]
    enum Change {
        Insert { collection: Name, id: Option<DocumentId>, body: AnyJson },
        Update { collection: Name, id: DocumentId, body: AnyJson, revision: Option<Revision> },
        Overwrite { collection: Name, id: DocumentId, body: AnyJson },
        Delete { collection: Name, id: DocumentId, revision: Option<Revision> },
        Check(Check),
    }
    #[schemars(inline, untagged, transform = one_of)]
    enum Check {
        Revision { collection: Name, id: DocumentId, revision: Revision },
        Exists { collection: Name, id: DocumentId, exists: bool },
    }
    pub struct Outcomes { outcomes: Vec<Outcome> }
    #[schemars(inline, untagged, transform = one_of)]
    enum Outcome {
        Written {
            #[schemars(extend("enum" = ["created", "updated"]))]
            outcome: String,
            id: DocumentId,
            revision: Revision,
        },
        Other {
            #[schemars(extend("enum" = ["deleted", "checked"]))]
            outcome: String,
        },
    }
}

// Views.
schemas! {
    pub struct Deleted { deleted: u64 }
    #[schemars(untagged, transform = one_of)]
    pub enum ViewAnswer {
        Rows { rows: Vec<Row>, next: Option<String> },
        Reduced { value: AnyJson },
        Groups { groups: Vec<Group> },
    }
    #[schemars(inline)]
    pub struct Row { key: AnyJson, id: DocumentId, value: AnyJson, document: Option<Document> }
    #[schemars(inline)]
    pub struct Group { key: AnyJson, value: AnyJson }
    #[schemars(tag = "state", rename_all = "lowercase", rename_all_fields = "camelCase")]
    pub enum ViewStatus {
        Ready {},
        Building { documents: u64, slots_done: u64, slots: u64, serves_previous: bool },
        Failed { reason: String },
    }
}

// The key-value store.
schemas! {
    pub struct Keys { keys: Vec<KeyValue>, next: Option<String> }
    #[schemars(inline)]
    struct KeyValue { key: KeyName, value: AnyJson }
    pub struct KeyChanged { status: KeyStatus, previous: Option<AnyJson> }
    #[schemars(inline, rename_all = "lowercase")]
    enum KeyStatus { Created, Updated, Deleted, Unchanged }
    pub struct Increment {
        #[schemars(extend("default" = 1))]
        by: Option<f64>,
    }
    pub struct Incremented { value: f64 }
    pub struct Expire {
        /// The time to live, such as `10s`. If omitted, the value never expires.
        #[schemars(pattern("^[0-9]{1,6}(ms|s|m|h)$"))]
        ttl: Option<String>,
    }
}

// Messages and the change feed.
schemas! {
    pub struct Receivers { receivers: u64 }
    pub struct Changes { transactions: Vec<Committed>, next: String }
    #[schemars(inline)]
    struct Committed { revision: Revision, changes: Vec<Changed> }
    #[schemars(inline)]
    struct Changed { collection: Name, id: DocumentId, kind: ChangeKind }
    #[schemars(inline, rename_all = "lowercase")]
    enum ChangeKind { Inserted, Updated, Deleted }
}

// Accounts.
schemas! {
    pub struct Session { user: String, token: String }
    pub struct WhoAmI { name: String, user: Nullable<Name>, permissions: Vec<Permission> }
    pub struct Users { users: Vec<User> }
    #[schemars(inline, rename_all = "camelCase")]
    struct User { name: Name, roles: BTreeSet<Name>, disabled: bool, has_password: bool }
    pub struct Roles { roles: Vec<Role> }
    #[schemars(inline)]
    struct Role { name: Name, permissions: Vec<Permission> }
    pub struct ApiKeys { keys: Vec<ListedKey> }
    pub struct ApiKeyCreated { name: Name, key: String }
}

// A problem may have further members, so this object is open.
#[allow(dead_code)]
#[derive(schemars::JsonSchema)]
pub struct ProblemMembers {
    /// The invalid part of the request.
    field: Option<String>,
    /// The invalid value, shortened.
    value: Option<String>,
}
