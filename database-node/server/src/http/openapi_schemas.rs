//! JSON Schemas (2020-12) of the request and response bodies.

use pliantdb_cluster::meta::{MAX_SHARDED_SLOTS, MAX_SHARDS};
use serde_json::{Value, json};

/// Matches any character except control characters.
const VISIBLE: &str = "[^\\u0000-\\u001f\\u007f-\\u009f]";

/// Matches one segment of a topic.
const WORD: &str = "[^\\s\\u0000-\\u001f\\u007f-\\u009f.*]+";

/// All schemas, by name.
pub(super) fn all() -> Value {
    let mut all = names();
    for part in [databases(), documents(), views(), others(), accounts()] {
        if let (Value::Object(all), Value::Object(part)) = (&mut all, part) {
            all.extend(part);
        }
    }
    all
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// An object schema with `required` and `optional` properties, and no others.
fn object(required: Value, optional: Value) -> Value {
    let (Value::Object(required), Value::Object(optional)) = (required, optional) else {
        return Value::Null;
    };
    let names: Vec<_> = required.keys().cloned().collect();
    let mut properties = required;
    properties.extend(optional);
    json!({
        "type": "object",
        "properties": properties,
        "required": names,
        "additionalProperties": false,
    })
}

fn list(of: Value) -> Value {
    json!({ "type": "array", "items": of })
}

fn string() -> Value {
    json!({ "type": "string" })
}

fn number() -> Value {
    json!({ "type": "integer", "minimum": 0 })
}

fn names() -> Value {
    json!({
        "AnyJson": { "description": "Any JSON value, nested at most 128 levels deep." },
        "Name": { "type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$" },
        "DocumentId": {
            "type": "string",
            "pattern": format!("^(?!\\.{{1,2}}$){VISIBLE}{{1,1024}}$"),
            "description": "1 to 1,024 bytes of UTF-8.",
        },
        "KeyName": {
            "type": "string",
            "pattern": format!("^{VISIBLE}{{1,1024}}$"),
            "description": "1 to 1,024 bytes of UTF-8.",
        },
        "Topic": { "type": "string", "pattern": format!("^{WORD}(\\.{WORD})*$"), "maxLength": 255 },
        "TopicPattern": {
            "type": "string",
            "pattern": format!("^({WORD}|\\*)(\\.({WORD}|\\*))*(\\.\\*\\*)?$"),
            "maxLength": 255,
        },
        "Revision": { "type": "string", "pattern": "^[0-9a-f]{16}$" },
        "Problem": {
            "type": "object",
            "description": "An error response: what failed and how to fix it (RFC 9457).",
            "properties": {
                "type": { "type": "string", "format": "uri" },
                "title": string(),
                "status": { "type": "integer" },
                "detail": string(),
                "field": { "type": "string", "description": "The invalid part of the request." },
                "value": { "type": "string", "description": "The invalid value, shortened." },
            },
            "required": ["type", "title", "status", "detail"],
        },
        "Count": object(json!({ "count": number() }), json!({})),
        "Deleted": object(json!({ "deleted": number() }), json!({})),
        "Receivers": object(json!({ "receivers": number() }), json!({})),
    })
}

fn databases() -> Value {
    let policy = json!({ "type": "string", "enum": ["lazy", "eager", "unique"] });
    let version = number();
    let view = object(
        json!({
            "name": reference("Name"),
            "version": version,
            "policy": policy,
            "reduces": { "type": "boolean" },
            "status": reference("ViewStatus"),
        }),
        json!({}),
    );
    let collection = object(
        json!({ "name": reference("Name"), "views": list(view) }),
        json!({}),
    );
    let offered = object(
        json!({ "collection": reference("Name"), "name": reference("Name") }),
        json!({ "version": version, "policy": policy, "reduces": { "type": "boolean" } }),
    );
    let schema = reference("Name");
    let views = json!({
        "description": "The views that identify the schema version. Defaults to the version that was registered last on the server.",
        "type": "array",
        "items": offered,
    });
    let shards = json!({
        "description": "The initial and minimum number of shards. More than one needs a cluster in quorum mode.",
        "type": "integer", "minimum": 1, "maximum": MAX_SHARDS, "default": 1,
    });
    let slots = json!({
        "description": "The number of slots, fixed at creation, and at least the number of shards. Defaults to 16, or to 64 for more than 16 shards.",
        "type": "integer", "minimum": 1, "maximum": MAX_SHARDED_SLOTS,
    });
    json!({
        "Databases": object(json!({ "databases": list(reference("Name")) }), json!({})),
        "DatabaseHandle": object(
            json!({
                "name": reference("Name"),
                "number": { "type": "integer", "description": "Distinguishes the database from deleted ones of the same name." },
            }),
            json!({}),
        ),
        "Database": object(
            json!({
                "name": reference("Name"),
                "number": { "type": "integer", "description": "Distinguishes the database from deleted ones of the same name." },
                "shards": { "type": "integer", "minimum": 1 },
                "schema": { "anyOf": [reference("Name"), { "type": "null" }] },
                "collections": list(collection),
            }),
            json!({
                "partial": {
                    "type": "boolean",
                    "description": "Set during an upgrade if only the collections with views could be listed.",
                },
            }),
        ),
        "SchemaChoice": object(json!({}), json!({ "schema": schema, "views": views, "shards": shards, "slots": slots })),
        "SchemaChange": object(json!({ "schema": schema }), json!({ "views": views })),
    })
}

fn documents() -> Value {
    let id = || reference("DocumentId");
    let target = json!({ "collection": reference("Name"), "id": id() });
    let with_body = json!({ "collection": reference("Name"), "id": id(), "body": reference("AnyJson") });
    let revision = json!({ "revision": reference("Revision") });
    let change = |kind: &str, change: Value| object(json!({ kind: change }), json!({}));
    let inserted = json!({ "collection": reference("Name"), "body": reference("AnyJson") });
    let check = |condition: Value| {
        let (Value::Object(mut target), Value::Object(condition)) = (target.clone(), condition) else {
            return Value::Null;
        };
        target.extend(condition);
        object(Value::Object(target), json!({}))
    };
    let written = json!({ "type": "string", "enum": ["created", "updated"] });
    let other = json!({ "type": "string", "enum": ["deleted", "checked"] });
    json!({
        "DocumentIds": { "type": "array", "items": id(), "maxItems": 1000 },
        "Written": object(json!({ "id": id(), "revision": reference("Revision") }), json!({})),
        "Document": object(
            json!({ "id": id(), "revision": reference("Revision"), "body": reference("AnyJson") }),
            json!({}),
        ),
        "Documents": object(
            json!({ "documents": list(reference("Document")) }),
            json!({ "next": { "type": "string", "description": "Pass this as `after` to get the next page." } }),
        ),
        "Change": { "oneOf": [
            change("insert", object(inserted, json!({ "id": id() }))),
            change("update", object(with_body.clone(), revision.clone())),
            change("overwrite", object(with_body, json!({}))),
            change("delete", object(target.clone(), revision.clone())),
            change("check", json!({ "oneOf": [check(revision), check(json!({ "exists": { "type": "boolean" } }))] })),
        ] },
        "Transaction": { "type": "array", "items": reference("Change"), "maxItems": 100_000 },
        "Outcomes": object(
            json!({ "outcomes": list(json!({ "oneOf": [
                object(json!({ "outcome": written, "id": id(), "revision": reference("Revision") }), json!({})),
                object(json!({ "outcome": other }), json!({})),
            ] })) }),
            json!({}),
        ),
    })
}

fn views() -> Value {
    let key = reference("AnyJson");
    let row = object(
        json!({ "key": key, "id": reference("DocumentId"), "value": reference("AnyJson") }),
        json!({ "document": reference("Document") }),
    );
    let group = object(json!({ "key": key, "value": reference("AnyJson") }), json!({}));
    json!({
        "ViewAnswer": { "oneOf": [
            object(json!({ "rows": list(row) }), json!({ "next": string() })),
            object(json!({ "value": reference("AnyJson") }), json!({})),
            object(json!({ "groups": list(group) }), json!({})),
        ] },
        "ViewStatus": { "oneOf": [
            object(json!({ "state": { "const": "ready" } }), json!({})),
            object(
                json!({
                    "state": { "const": "building" },
                    "documents": number(),
                    "slotsDone": number(),
                    "slots": number(),
                    "servesPrevious": { "type": "boolean" },
                }),
                json!({}),
            ),
            object(json!({ "state": { "const": "failed" }, "reason": string() }), json!({})),
        ] },
    })
}

fn others() -> Value {
    let status = json!({ "type": "string", "enum": ["created", "updated", "deleted", "unchanged"] });
    let key = object(
        json!({ "key": reference("KeyName"), "value": reference("AnyJson") }),
        json!({}),
    );
    let kind = json!({ "type": "string", "enum": ["inserted", "updated", "deleted"] });
    let change = object(
        json!({ "collection": reference("Name"), "id": reference("DocumentId"), "kind": kind }),
        json!({}),
    );
    let transaction = object(
        json!({ "revision": reference("Revision"), "changes": list(change) }),
        json!({}),
    );
    json!({
        "Keys": object(json!({ "keys": list(key) }), json!({ "next": string() })),
        "KeyChanged": object(json!({ "status": status }), json!({ "previous": reference("AnyJson") })),
        "Increment": object(json!({}), json!({ "by": { "type": "number", "default": 1 } })),
        "Incremented": object(json!({ "value": { "type": "number" } }), json!({})),
        "Expire": object(
            json!({}),
            json!({ "ttl": {
                "type": "string",
                "description": "The time to live, such as `10s`. If omitted, the value never expires.",
                "pattern": "^[0-9]{1,6}(ms|s|m|h)$",
            } }),
        ),
        "Changes": object(json!({ "transactions": list(transaction), "next": string() }), json!({})),
    })
}

fn accounts() -> Value {
    let flag = || json!({ "type": "boolean" });
    let names = || json!({ "type": "array", "items": reference("Name"), "uniqueItems": true });
    let permissions = || {
        let permission = json!({
            "type": "string",
            "description": "Actions on a resource, such as `read,write on collection shop/orders`.",
        });
        list(permission)
    };
    let password = || json!({ "type": "string", "minLength": 8 });
    // Optional fields also accept null.
    let or_null = |schema: Value| json!({ "anyOf": [schema, { "type": "null" }] });
    let user = object(
        json!({ "name": reference("Name"), "roles": names(), "disabled": flag(), "hasPassword": flag() }),
        json!({}),
    );
    let role = object(
        json!({ "name": reference("Name"), "permissions": permissions() }),
        json!({}),
    );
    let owner = || json!({ "user": reference("Name"), "roles": names() });
    let listed_key = |more: Value| {
        let (Value::Object(mut owner), Value::Object(more)) = (owner(), more) else {
            return Value::Null;
        };
        owner.extend(more);
        object(json!({ "name": reference("Name") }), Value::Object(owner))
    };
    json!({
        "Login": object(json!({ "user": string(), "password": string() }), json!({})),
        "Session": object(json!({ "user": string(), "token": string() }), json!({})),
        "WhoAmI": object(
            json!({
                "name": string(),
                "user": { "anyOf": [reference("Name"), { "type": "null" }] },
                "permissions": permissions(),
            }),
            json!({}),
        ),
        "PasswordChange": object(json!({ "old": string(), "new": password() }), json!({})),
        "Users": object(json!({ "users": list(user) }), json!({})),
        "UserChange": object(
            json!({}),
            json!({
                "password": or_null(password()),
                "roles": or_null(names()),
                "disabled": or_null(flag()),
            }),
        ),
        "Roles": object(json!({ "roles": list(role) }), json!({})),
        "RoleChange": object(json!({ "permissions": permissions() }), json!({})),
        "ApiKeys": object(
            json!({ "keys": list(listed_key(json!({ "expires": { "type": "string", "format": "date-time" } }))) }),
            json!({}),
        ),
        "ApiKeyCreation": object(
            json!({ "name": reference("Name") }),
            json!({
                "user": or_null(reference("Name")),
                "roles": or_null(names()),
                "expiresIn": or_null(json!({ "type": "string", "pattern": "^[1-9][0-9]{0,5}(s|m|h)$" })),
            }),
        ),
        "ApiKeyCreated": object(json!({ "name": reference("Name"), "key": string() }), json!({})),
    })
}
