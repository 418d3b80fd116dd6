//! The table of client routes, from which both the router and `/openapi.json` are built.

use std::sync::Arc;

use axum::Router;
use axum::routing::{MethodRouter, delete, get, patch, post, put};

use super::{
    accounts, apis, databases, documents, feed, key_values, listing, messages, openapi, transactions, views,
};
use crate::app::App;

/// One method on one path.
pub(super) struct Operation {
    /// In lower case.
    pub(super) method: &'static str,
    /// In the syntax that axum and OpenAPI share.
    pub(super) path: &'static str,
    /// The OpenAPI `operationId`, which generated clients use as a name.
    pub(super) id: &'static str,
    pub(super) tag: &'static str,
    pub(super) summary: &'static str,
    pub(super) handler: fn() -> MethodRouter<Arc<App>>,
    /// Query parameters and headers.
    pub(super) parameters: &'static [Parameter],
    /// The request body's schema, and whether the body is required.
    pub(super) body: Option<(&'static str, bool)>,
    pub(super) successes: &'static [Success],
    /// The error statuses, in addition to those that any operation can return.
    pub(super) problems: &'static [u16],
}

/// A query parameter or a header.
pub(super) struct Parameter {
    pub(super) name: &'static str,
    /// `query` or `header`.
    pub(super) location: &'static str,
    /// Its JSON schema.
    pub(super) schema: &'static str,
    pub(super) description: &'static str,
}

/// A successful response.
pub(super) struct Success {
    pub(super) status: u16,
    pub(super) description: &'static str,
    pub(super) content: Content,
}

/// The body of a response.
pub(super) enum Content {
    Nothing,
    /// JSON that matches the named component schema.
    Json(&'static str),
    /// The same, or server-sent events that carry it.
    JsonOrEvents(&'static str),
    /// Server-sent events.
    Events,
}

pub(super) fn operations() -> impl Iterator<Item = &'static Operation> {
    let authenticated = OPERATIONS.iter().chain(accounts::OPERATIONS);
    authenticated.chain([&accounts::LOGIN])
}

/// The routes that require authentication.
pub(super) fn router() -> Router<Arc<App>> {
    OPERATIONS
        .iter()
        .chain(accounts::OPERATIONS)
        .fold(Router::new(), add)
}

/// The login route, which does not.
pub(super) fn login() -> Router<Arc<App>> {
    add(Router::new(), &accounts::LOGIN)
}

fn add(router: Router<Arc<App>>, operation: &Operation) -> Router<Arc<App>> {
    router.route(operation.path, (operation.handler)())
}

const fn query(name: &'static str, schema: &'static str, description: &'static str) -> Parameter {
    let location = "query";
    Parameter {
        name,
        location,
        schema,
        description,
    }
}

const fn header(name: &'static str, schema: &'static str, description: &'static str) -> Parameter {
    let location = "header";
    Parameter {
        name,
        location,
        schema,
        description,
    }
}

pub(super) const fn ok(content: Content) -> Success {
    let (status, description) = (200, "Success.");
    Success {
        status,
        description,
        content,
    }
}

pub(super) const fn created(content: Content) -> Success {
    let (status, description) = (201, "Created.");
    Success {
        status,
        description,
        content,
    }
}

pub(super) const DELETED: Success = Success {
    status: 204,
    description: "Deleted.",
    content: Content::Nothing,
};

const STRING: &str = r#"{"type": "string"}"#;
const FLAG: &str = r#"{"type": "boolean", "default": false}"#;
const LIMIT: Parameter = query(
    "limit",
    r#"{"type": "integer", "minimum": 1, "maximum": 1000, "default": 100}"#,
    "The maximum number of results.",
);
const ORDER: Parameter = query(
    "order",
    r#"{"type": "string", "enum": ["asc", "desc"], "default": "asc"}"#,
    "The sort order.",
);
const MAX_BYTES: Parameter = query(
    "max_bytes",
    r#"{"type": "integer", "minimum": 1, "maximum": 4194304, "default": 4194304}"#,
    "The maximum size of a page in bytes. A page always includes its first result, even if that is larger.",
);
const PREFIX: Parameter = query(
    "prefix",
    STRING,
    "Returns only results that start with this prefix.",
);
const AFTER_ID: Parameter = query(
    "after",
    r##"{"$ref": "#/components/schemas/DocumentId"}"##,
    "Starts after this id. Pass the `next` of the previous page.",
);
const AFTER_KEY: Parameter = query(
    "after",
    r##"{"$ref": "#/components/schemas/KeyName"}"##,
    "Starts after this key. Pass the `next` of the previous page.",
);
const IDEMPOTENCY_KEY: Parameter = header(
    "Idempotency-Key",
    r#"{"type": "string", "pattern": "^[!-~]([ -~]{0,253}[!-~])?$"}"#,
    "A unique string for each write, such as a UUID. A retry with the same key within five minutes returns the first \
     result and does not write again.",
);
const REVISION_TAG: &str = r#"{"type": "string", "pattern": "^(\\*|\"[0-9a-f]{16}\")$"}"#;
const IF_MATCH: Parameter = header(
    "If-Match",
    REVISION_TAG,
    "Requires the document to have this revision, in double quotes. `*` requires it to exist.",
);
const IF_NONE_MATCH: Parameter = header(
    "If-None-Match",
    r#"{"type": "string", "enum": ["*"]}"#,
    "`*` requires that the document does not exist.",
);

/// OpenAPI describes a JSON-valued parameter as a string.
const KEY: Parameter = query(
    "key",
    STRING,
    "Selects the entries with this key, as JSON: `\"UK\"`, `36`, `[\"UK\",36]`.",
);
const KEYS: Parameter = query(
    "keys",
    STRING,
    "Selects the entries with any of these keys, as a JSON array.",
);
const KEY_PREFIX: Parameter = query(
    "prefix",
    STRING,
    "Selects the entries whose key starts with this prefix: a quoted string, or an array of the key's \
     leading parts.",
);
const START: Parameter = query("start", STRING, "The inclusive lower bound of the keys, as JSON.");
const START_EXCLUSIVE: Parameter = query("start_exclusive", FLAG, "Makes `start` exclusive.");
const END: Parameter = query("end", STRING, "The exclusive upper bound of the keys, as JSON.");
const END_INCLUSIVE: Parameter = query("end_inclusive", FLAG, "Makes `end` inclusive.");

const DURATION: &str = r#"{"type": "string", "pattern": "^[0-9]{1,2}(ms|s)$", "examples": ["10s"]}"#;

/// The operations on databases and their contents.
const OPERATIONS: &[Operation] = &[
    Operation {
        method: "get",
        path: "/v1",
        id: "listDatabases",
        tag: "databases",
        summary: "Lists the names of all databases.",
        handler: || get(databases::list),
        parameters: &[],
        body: None,
        successes: &[ok(Content::Json("Databases"))],
        problems: &[],
    },
    Operation {
        method: "get",
        path: "/v1/{db}",
        id: "describeDatabase",
        tag: "databases",
        summary: "Returns the database's schema, and the collections and views that the caller has a permission on.",
        handler: || get(databases::describe),
        parameters: &[],
        body: None,
        successes: &[ok(Content::Json("Database"))],
        problems: &[404],
    },
    Operation {
        method: "put",
        path: "/v1/{db}",
        id: "createDatabase",
        tag: "databases",
        summary: "Creates a database, optionally with a schema and several shards.",
        handler: || put(databases::create),
        parameters: &[],
        body: Some(("SchemaChoice", false)),
        successes: &[created(Content::Json("DatabaseHandle"))],
        problems: &[409, 422, 507],
    },
    Operation {
        method: "delete",
        path: "/v1/{db}",
        id: "deleteDatabase",
        tag: "databases",
        summary: "Deletes a database and all its data.",
        handler: || delete(databases::delete),
        parameters: &[],
        body: None,
        successes: &[DELETED],
        problems: &[404, 422],
    },
    Operation {
        method: "put",
        path: "/v1/{db}/_schema",
        id: "defineSchema",
        tag: "databases",
        summary: "Sets a database's schema, or changes its version.",
        handler: || put(databases::define),
        parameters: &[],
        body: Some(("SchemaChange", true)),
        successes: &[ok(Content::Json("DatabaseHandle"))],
        problems: &[404, 409, 422, 507],
    },
    Operation {
        method: "post",
        path: "/v1/{db}/_transaction",
        id: "transact",
        tag: "documents",
        summary: "Atomically changes documents in one or more collections. Each change sees the preceding ones.",
        handler: || post(transactions::transact),
        parameters: &[IDEMPOTENCY_KEY],
        body: Some(("Transaction", true)),
        successes: &[ok(Content::Json("Outcomes"))],
        problems: &[404, 409, 412, 422, 507],
    },
    Operation {
        method: "post",
        path: "/v1/{db}/_topics/{topic}",
        id: "publish",
        tag: "messages",
        summary: "Publishes a message to the topic's current subscribers.",
        handler: || post(messages::publish),
        parameters: &[],
        body: Some(("AnyJson", true)),
        successes: &[ok(Content::Json("Receivers"))],
        problems: &[404],
    },
    Operation {
        method: "get",
        path: "/v1/{db}/_subscribe",
        id: "subscribe",
        tag: "messages",
        summary: "Subscribes to topics with server-sent events: `message`, `lagged` if messages were dropped, and `end`.",
        handler: || get(messages::subscribe),
        parameters: &[query(
            "topic",
            r##"{"type": "array", "minItems": 1, "maxItems": 100, "items": {"$ref": "#/components/schemas/TopicPattern"}}"##,
            "A topic or a pattern. `*` matches one word, and a trailing `**` matches one or more. Can be repeated.",
        )],
        body: None,
        successes: &[ok(Content::Events)],
        problems: &[404],
    },
    Operation {
        method: "get",
        path: "/v1/{db}/_changes",
        id: "changes",
        tag: "changes",
        summary: "Lists changes in commit order. With `Accept: text/event-stream`, streams them as they happen.",
        handler: || get(feed::changes),
        parameters: &[
            query(
                "after",
                STRING,
                "Resumes after this cursor. Pass the `next` of the previous page.",
            ),
            query(
                "from",
                r#"{"type": "string", "enum": ["oldest", "now"], "default": "oldest"}"#,
                "Starts at the oldest retained change, or with the next new one.",
            ),
            LIMIT,
            query(
                "wait",
                DURATION,
                "How long to wait for a change if there is none, up to 60s.",
            ),
            header(
                "Last-Event-ID",
                STRING,
                "Resumes an event stream after this event.",
            ),
        ],
        body: None,
        successes: &[ok(Content::JsonOrEvents("Changes"))],
        problems: &[404, 410, 422],
    },
    Operation {
        method: "get",
        path: "/v1/{db}/_kv/{namespace}",
        id: "listKeys",
        tag: "key-value",
        summary: "Lists keys and their values, in key order.",
        handler: || get(key_values::list),
        parameters: &[PREFIX, AFTER_KEY, LIMIT, ORDER, MAX_BYTES],
        body: None,
        successes: &[ok(Content::Json("Keys"))],
        problems: &[404],
    },
    Operation {
        method: "get",
        path: "/v1/{db}/_kv/{namespace}/{key}",
        id: "getKey",
        tag: "key-value",
        summary: "Returns the value of a key.",
        handler: || get(key_values::read),
        parameters: &[],
        body: None,
        successes: &[ok(Content::Json("AnyJson"))],
        problems: &[404],
    },
    Operation {
        method: "put",
        path: "/v1/{db}/_kv/{namespace}/{key}",
        id: "setKey",
        tag: "key-value",
        summary: "Sets the value of a key, optionally under a condition.",
        handler: || put(key_values::set),
        parameters: &[
            query(
                "ttl",
                DURATION,
                "The time to live, such as `10s` or `1h 30m`. If omitted, the value never expires.",
            ),
            query("keep_ttl", FLAG, "Keeps the expiry of the previous value."),
            query("if_present", FLAG, "Requires the key to exist."),
            query("if_vacant", FLAG, "Requires that the key does not exist."),
            query(
                "if_equals",
                STRING,
                "Requires the current value to equal this JSON, byte for byte.",
            ),
            query(
                "return_previous",
                FLAG,
                "Includes the previous value in the response.",
            ),
            IDEMPOTENCY_KEY,
        ],
        body: Some(("AnyJson", true)),
        successes: &[
            ok(Content::Json("KeyChanged")),
            created(Content::Json("KeyChanged")),
        ],
        problems: &[404, 409, 422, 507],
    },
    Operation {
        method: "delete",
        path: "/v1/{db}/_kv/{namespace}/{key}",
        id: "deleteKey",
        tag: "key-value",
        summary: "Deletes a key, optionally under a condition.",
        handler: || delete(key_values::delete),
        parameters: &[
            query(
                "if_equals",
                STRING,
                "Requires the current value to equal this JSON, byte for byte.",
            ),
            query(
                "return_previous",
                FLAG,
                "Includes the previous value in the response.",
            ),
            IDEMPOTENCY_KEY,
        ],
        body: None,
        successes: &[ok(Content::Json("KeyChanged"))],
        problems: &[404, 409, 422, 507],
    },
    Operation {
        method: "post",
        path: "/v1/{db}/_kv/{namespace}/{key}/_increment",
        id: "incrementKey",
        tag: "key-value",
        summary: "Increments a number. A missing value counts as 0. The expiry is unchanged.",
        handler: || post(key_values::increment),
        parameters: &[IDEMPOTENCY_KEY],
        body: Some(("Increment", false)),
        successes: &[ok(Content::Json("Incremented"))],
        problems: &[404, 409, 422, 507],
    },
    Operation {
        method: "post",
        path: "/v1/{db}/_kv/{namespace}/{key}/_expire",
        id: "expireKey",
        tag: "key-value",
        summary: "Sets when a value expires.",
        handler: || post(key_values::expire),
        parameters: &[IDEMPOTENCY_KEY],
        body: Some(("Expire", false)),
        successes: &[ok(Content::Json("KeyChanged"))],
        problems: &[404, 409, 422, 507],
    },
    Operation {
        method: "get",
        path: "/v1/{db}/{collection}",
        id: "listDocuments",
        tag: "documents",
        summary: "Lists documents in id order.",
        handler: || get(listing::list),
        parameters: &[PREFIX, AFTER_ID, LIMIT, ORDER, MAX_BYTES],
        body: None,
        successes: &[ok(Content::Json("Documents"))],
        problems: &[404],
    },
    Operation {
        method: "post",
        path: "/v1/{db}/{collection}",
        id: "insertDocument",
        tag: "documents",
        summary: "Creates a document with a generated id.",
        handler: || post(documents::insert),
        parameters: &[IDEMPOTENCY_KEY],
        body: Some(("AnyJson", true)),
        successes: &[created(Content::Json("Written"))],
        problems: &[404, 409, 412, 422, 507],
    },
    Operation {
        method: "get",
        path: "/v1/{db}/{collection}/_count",
        id: "countDocuments",
        tag: "documents",
        summary: "Counts documents.",
        handler: || get(listing::count),
        parameters: &[PREFIX, AFTER_ID, ORDER],
        body: None,
        successes: &[ok(Content::Json("Count"))],
        problems: &[404],
    },
    Operation {
        method: "post",
        path: "/v1/{db}/{collection}/_get",
        id: "getDocuments",
        tag: "documents",
        summary: "Returns several documents from one snapshot. Missing documents are omitted.",
        handler: || post(documents::read_many),
        parameters: &[],
        body: Some(("DocumentIds", true)),
        successes: &[ok(Content::Json("Documents"))],
        problems: &[404, 422],
    },
    Operation {
        method: "get",
        path: "/v1/{db}/{collection}/{id}",
        id: "getDocument",
        tag: "documents",
        summary: "Returns a document, byte for byte as it was written.",
        handler: || get(documents::read),
        parameters: &[
            header("If-Match", STRING, "Requires the revision to be one of these."),
            header(
                "If-None-Match",
                STRING,
                "Returns 304 if the revision is one of these.",
            ),
        ],
        body: None,
        successes: &[
            ok(Content::Json("AnyJson")),
            Success {
                status: 304,
                description: "Not modified: the revision matches If-None-Match.",
                content: Content::Nothing,
            },
        ],
        problems: &[404, 412],
    },
    Operation {
        method: "put",
        path: "/v1/{db}/{collection}/{id}",
        id: "putDocument",
        tag: "documents",
        summary: "Creates or replaces a document.",
        handler: || put(documents::write),
        parameters: &[IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY_KEY],
        body: Some(("AnyJson", true)),
        successes: &[ok(Content::Json("Written")), created(Content::Json("Written"))],
        problems: &[404, 409, 412, 422, 507],
    },
    Operation {
        method: "patch",
        path: "/v1/{db}/{collection}/{id}",
        id: "patchDocument",
        tag: "documents",
        summary: "Atomically applies a JSON Merge Patch (RFC 7396) to an existing document.",
        handler: || patch(super::patch::patch),
        parameters: &[IF_MATCH, IDEMPOTENCY_KEY],
        body: Some(("AnyJson", true)),
        successes: &[ok(Content::Json("Written"))],
        problems: &[404, 409, 412, 422, 507],
    },
    Operation {
        method: "delete",
        path: "/v1/{db}/{collection}/{id}",
        id: "deleteDocument",
        tag: "documents",
        summary: "Deletes a document.",
        handler: || delete(documents::delete),
        parameters: &[IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY_KEY],
        body: None,
        successes: &[DELETED],
        problems: &[404, 409, 412, 422, 507],
    },
    Operation {
        method: "get",
        path: "/v1/{db}/{collection}/_views/{view}",
        id: "queryView",
        tag: "views",
        summary: "Queries a view's entries. `reduce=true` reduces them to one value, and `group=true` to one \
             value per key.",
        handler: || get(views::query),
        parameters: &[
            KEY,
            KEYS,
            KEY_PREFIX,
            START,
            START_EXCLUSIVE,
            END,
            END_INCLUSIVE,
            ORDER,
            LIMIT,
            query(
                "after",
                STRING,
                "Resumes after this cursor. Pass the `next` of the previous page.",
            ),
            query(
                "freshness",
                r#"{"type": "string", "enum": ["current", "stale"], "default": "current"}"#,
                "`current` reflects all earlier commits and waits if the view is being built. `stale` does \
                 not wait.",
            ),
            query("with_docs", FLAG, "Includes each entry's document."),
            query("reduce", FLAG, "Reduces all entries to one value."),
            query("group", FLAG, "Reduces the entries to one value per key."),
        ],
        body: None,
        successes: &[ok(Content::Json("ViewAnswer"))],
        problems: &[404, 422, 507],
    },
    Operation {
        method: "delete",
        path: "/v1/{db}/{collection}/_views/{view}",
        id: "deleteMatching",
        tag: "views",
        summary: "Deletes the documents of the selected view entries. Documents that change concurrently are kept.",
        handler: || delete(views::delete),
        parameters: &[
            KEY,
            KEYS,
            KEY_PREFIX,
            START,
            START_EXCLUSIVE,
            END,
            END_INCLUSIVE,
            ORDER,
            query(
                "limit",
                r#"{"type": "integer", "minimum": 1}"#,
                "The maximum number of entries to select.",
            ),
            query(
                "all",
                FLAG,
                "Selects all entries. Required if no keys are selected.",
            ),
        ],
        body: None,
        successes: &[ok(Content::Json("Deleted"))],
        problems: &[404, 409, 422, 507],
    },
    Operation {
        method: "get",
        path: "/v1/{db}/{collection}/_views/{view}/_status",
        id: "viewStatus",
        tag: "views",
        summary: "Returns the build status of a view.",
        handler: || get(views::status),
        parameters: &[],
        body: None,
        successes: &[ok(Content::Json("ViewStatus"))],
        problems: &[404, 422],
    },
    Operation {
        method: "get",
        path: "/api/{name}",
        id: "callDefaultApiByQuery",
        tag: "apis",
        summary: "Calls a custom API of the database `default`. The query parameters are the fields of the request.",
        handler: || get(apis::call_by_query),
        parameters: &[],
        body: None,
        successes: &[ok(Content::Json("AnyJson"))],
        problems: &[404, 422],
    },
    Operation {
        method: "post",
        path: "/api/{name}",
        id: "callDefaultApi",
        tag: "apis",
        summary: "Calls a custom API of the database `default`.",
        handler: || post(apis::call),
        parameters: &[],
        body: Some(("AnyJson", true)),
        successes: &[ok(Content::Json("AnyJson"))],
        problems: &[404, 422],
    },
    Operation {
        method: "get",
        path: "/api/{db}/{name}",
        id: "callApiByQuery",
        tag: "apis",
        summary: "Calls a custom API. The query parameters are the fields of the request.",
        handler: || get(apis::call_by_query),
        parameters: &[],
        body: None,
        successes: &[ok(Content::Json("AnyJson"))],
        problems: &[404, 422],
    },
    Operation {
        method: "post",
        path: "/api/{db}/{name}",
        id: "callApi",
        tag: "apis",
        summary: "Calls a custom API.",
        handler: || post(apis::call),
        parameters: &[],
        body: Some(("AnyJson", true)),
        successes: &[ok(Content::Json("AnyJson"))],
        problems: &[404, 422],
    },
    Operation {
        method: "get",
        path: "/openapi.json",
        id: "openApi",
        tag: "server",
        summary: "Returns this OpenAPI document.",
        handler: || get(openapi::document),
        parameters: &[],
        body: None,
        successes: &[ok(Content::Json("AnyJson"))],
        problems: &[],
    },
];
