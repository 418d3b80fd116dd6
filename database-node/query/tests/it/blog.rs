//! The schema of `examples/blog`.

use std::collections::BTreeSet;

use pliantdb_core::{Body, Refusal};
use pliantdb_query::{Parameters, User, export};
use serde_json::{Value, json};

use crate::memory::{Memory, compile, endpoint, prepare, user};

const BLOG: &str = include_str!("../../../../examples/blog/schema.yaml");
/// The caller, the request, its body, the status and a part of the response. The example's test sends them over HTTP.
const OPERATIONS: &str = include_str!("../../../../examples/blog/test/operations.json");

/// The parts of `actual` that `expected` names.
fn project(actual: &Value, expected: &Value) -> Value {
    match (actual, expected) {
        (_, Value::Object(members)) => members
            .iter()
            .map(|(name, inner)| (name, project(&actual[name], inner)))
            .collect(),
        (Value::Array(items), _) => items
            .iter()
            .enumerate()
            .map(|(position, item)| project(item, &expected[position]))
            .collect(),
        _ => actual.clone(),
    }
}

fn caller(name: &str) -> User {
    if name.is_empty() {
        return User {
            anonymous: true,
            ..User::default()
        };
    }
    let claims = json!({"preferred_username": name, "email": format!("{name}@example.com")});
    User {
        claims: serde_json::from_value(claims).unwrap(),
        ..user(&format!("id-{name}"))
    }
}

#[test]
fn each_realworld_operation_is_one_call() {
    let schema = compile(BLOG).unwrap();
    let operations: Vec<(String, String, Value, u16, Value)> = serde_json::from_str(OPERATIONS).unwrap();
    for shards in [1, 3] {
        let (mut database, mut last_id, mut called) = (
            Memory::new(&schema, shards, true, &[]),
            String::new(),
            BTreeSet::new(),
        );
        for (now, (name, request, body, status, expected)) in (0..).zip(&operations) {
            let request = request.replace("LAST_ID", &last_id);
            let (method, url) = request.split_once(" /").unwrap();
            let (path, query) = url.split_once('?').unwrap_or((url, ""));
            let (method, path) = (
                serde_json::from_value(json!(method)).unwrap(),
                Vec::from_iter(path.split('/').map(str::to_owned)),
            );
            let mut send = || {
                let Some((endpoint, mut text)) = schema.route_method(None, method, &path).unwrap() else {
                    return (405, Value::Null);
                };
                text.extend(
                    query
                        .split('&')
                        .filter_map(|pair| pair.split_once('='))
                        .map(|(name, value)| (name.to_owned(), value.to_owned())),
                );
                let parameters = Parameters {
                    text,
                    json: Body::of(body).ok(),
                };
                let result = match endpoint.call(&schema, &parameters, &caller(name), now) {
                    Err(violations) => return (400, json!(violations)),
                    Ok(call) if !endpoint.permits(&call) => return (401, Value::Null),
                    Ok(call) if call.is_write() => database.write(&[call], &now.to_string()).remove(0),
                    Ok(call) => database.replay(|reader| Ok(schema.run_read(&call, reader)?.read().unwrap())),
                };
                called.extend(result.is_ok().then_some(endpoint.name()));
                match result {
                    Ok(response) => (200, response),
                    Err(error) => (
                        if error.refusal() == Some(Refusal::MissingDocument) {
                            404
                        } else {
                            422
                        },
                        json!(error.to_string()),
                    ),
                }
            };
            let (actual, response) = send();
            assert_eq!(
                (actual, &project(&response, expected)),
                (*status, expected),
                "{name} {request}: {response}"
            );
            last_id = response["id"].as_str().map_or(last_id, str::to_owned);
        }
        assert_eq!(called.len(), 17);
        assert_eq!(
            ["comments", "favorites"].map(|name| database.documents(name)),
            [json!({}), json!({})]
        );
    }
}

#[test]
fn generated_client_is_up_to_date() {
    let (schema, database) = (compile(BLOG).unwrap(), "blog".parse().unwrap());
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/blog/src/client.ts");
    let client = export::typescript(&database, schema.current());
    if std::env::var_os("PLIANT_UPDATE_CLIENT").is_some() {
        std::fs::write(path, &client).unwrap();
    }
    let is_current = std::fs::read_to_string(path).unwrap() == client;
    assert!(
        is_current,
        "{path} is outdated; run this test with PLIANT_UPDATE_CLIENT=1"
    );
}

#[test]
fn plans_and_openapi_show_methods_steps_and_streams() {
    let schema = compile(BLOG).unwrap();
    for (name, expected) in [
        ("update_user", "PUT /user"),
        ("update_user", "users, id user.id, merges params.user"),
        ("favorite", "the documents of write[1]"),
        ("get_article", "one item, or 404"),
        ("list_comments", "a write to articles, comments, follows, users"),
    ] {
        let plan = endpoint(&schema, name).explain(4).to_string();
        assert!(plan.contains(expected), "{expected}\n{plan}");
    }
    let paths = export::openapi_paths(&"blog".parse().unwrap(), schema.current().endpoints());
    let article = &paths["/api/blog/articles/{slug}"];
    for pointer in [
        "/get/responses/404",
        "/get/responses/200/content/text~1event-stream",
        "/put/requestBody",
        "/put/responses/200/content/application~1json/schema/properties/author",
    ] {
        assert!(article.pointer(pointer).is_some(), "{pointer}");
    }
    assert_eq!(article["delete"]["parameters"][2]["name"], "Idempotency-Key");
}

#[test]
fn related_reads_are_in_the_permissions_and_the_cache_key() {
    let schema = compile(BLOG).unwrap();
    let actions = endpoint(&schema, "list_articles").actions();
    assert_eq!(
        actions.iter().map(|(_, name)| name.as_str()).collect::<Vec<_>>(),
        ["articles", "favorites", "follows", "users"]
    );
    let key = |name, parameters, id| {
        endpoint(&schema, name).cache_key(&prepare(&schema, name, &parameters, &user(id)).unwrap())
    };
    assert_ne!(
        key("list_articles", json!({}), "u1"),
        key("list_articles", json!({}), "u2")
    );
    assert_ne!(
        key("list_articles", json!({}), "u1"),
        key("list_articles", json!({"offset": 1}), "u1")
    );
    assert_eq!(
        key("list_tags", json!({}), "u1"),
        key("list_tags", json!({}), "u2")
    );
}

#[test]
fn plans_and_types_show_relations_computed_fields_and_totals() {
    let (schema, database) = (compile(BLOG).unwrap(), "blog".parse().unwrap());
    let (plan, types) = (
        endpoint(&schema, "feed").explain(4).to_string(),
        export::typescript(&database, schema.current()),
    );
    for (text, expected) in [
        (&plan, "reads articles by the index [authorId, createdAt]"),
        (
            &plan,
            "related(follows, doc.follower == user.id): reads follows by the index",
        ),
        (&plan, "favoritesCount: size(doc.favorites)"),
        (&plan, "counts all matches"),
        (&types, "favoritesCount: number;"),
        (&types, "following: boolean;"),
        (&types, "offset?: number"),
        (&types, "Promise<Page<FeedItem> & { total: number }>"),
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
    let paths = export::openapi_paths(&database, schema.current().endpoints());
    let operation = &paths["/api/blog/articles/feed"]["get"];
    assert_eq!(operation["parameters"][0]["name"], "offset");
    assert_eq!(
        operation["responses"]["200"]["content"]["application/json"]["schema"]["required"],
        json!(["items", "next", "total"])
    );
}
