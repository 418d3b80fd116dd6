//! The response cache.

use std::time::Duration;

use pliantdb_client::{Client, Connection, Options, StorageConnection};
use serde_json::{Value, json};

use super::{apply, ok};
use crate::accounts::{api_key_with, start};
use crate::node::{HttpResponse, Node};
use crate::queue::eventually;

const HIT: &str = "PliantDB; hit";
const MISS: &str = "PliantDB; fwd=miss";
const STALE: &str = "PliantDB; fwd=stale";

/// An hour is longer than any test, so only an invalidation can change a response.
const BLOG: &str = "
version: 1
collections:
  authors: {fields: {name: {type: string}}}
  posts:
    fields:
      author: {type: string, references: authors, onDelete: Cascade}
      owner: {type: string}
    indexes: [{fields: [author]}, {fields: [owner]}]
    relations: {by: {collection: authors, field: author}}
endpoints:
  posts: {from: posts, include: [by], cache: 1h}
  ids: {from: posts, select: [id], cache: 1h}
  by_author: {parameters: {author: {type: string}}, from: posts, where: doc.author == params.author, cache: 1h}
  brief: {from: posts, cache: 1s}
  uncached: {from: posts}
  rename:
    parameters: {name: {type: string}}
    write: [{update: authors, where: doc.id == 'ada', set: {name: params.name}}]
";

fn prepare(node: &Node, layout: &str) {
    ok(node.put("/v1/blog", layout));
    ok(apply(node, "blog", BLOG));
    ok(node.put("/v1/blog/authors/ada", r#"{"name": "Ada"}"#));
    ok(node.put("/v1/blog/posts/1", r#"{"author": "ada"}"#));
}

fn call(node: &Node, endpoint: &str, headers: &[(&str, &str)]) -> HttpResponse {
    node.send("GET", &format!("/api/blog/{endpoint}"), headers, "")
}

fn status(node: &Node, endpoint: &str) -> String {
    call(node, endpoint, &[]).header("cache-status").to_owned()
}

fn call_until(node: &Node, endpoint: &str, holds: impl Fn(&HttpResponse) -> bool) -> HttpResponse {
    eventually(|| call(node, endpoint, &[]), holds)
}

fn cached(node: &Node, endpoint: &str) -> HttpResponse {
    call_until(node, endpoint, |response| {
        response.status == 200 && response.header("cache-status") == HIT
    })
}

fn author(response: &HttpResponse) -> Value {
    response.json()["items"][0]["by"]["name"].clone()
}

#[test]
fn responses_are_reused_revalidated_and_expire() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    prepare(&node, "{}");
    let first = call(&node, "posts", &[]);
    assert_eq!((first.header("cache-status"), first.header("age")), (MISS, "0"));
    let second = cached(&node, "posts");
    assert_eq!(
        (&second.body, second.header("etag")),
        (&first.body, first.header("etag"))
    );
    assert_eq!(second.header("cache-control"), "private, max-age=3600");
    assert_ne!(second.header("age"), "0");

    let unmodified = call(&node, "posts", &[("If-None-Match", first.header("etag"))]);
    assert_eq!(
        (
            unmodified.status,
            unmodified.body.as_str(),
            unmodified.header("etag")
        ),
        (304, "", first.header("etag"))
    );
    assert_eq!(
        call(&node, "posts", &[("If-None-Match", "\"other\"")]).body,
        first.body
    );
    for header in [
        ("Cache-Control", "No-Cache"),
        ("Consistency", "linearizable"),
        ("Consistency", "local"),
    ] {
        let direct = call(&node, "posts", &[header]);
        assert_eq!(
            (direct.header("cache-status"), direct.header("etag")),
            ("PliantDB; fwd=request", first.header("etag"))
        );
    }
    assert_eq!(call(&node, "uncached", &[("If-None-Match", "*")]).status, 200);

    cached(&node, "by_author?author=ada");
    for endpoint in ["by_author?author=bob", "by_author?author=ada&limit=1"] {
        assert_eq!(status(&node, endpoint), MISS);
    }
    // The body of a POST and the query string have one entry.
    let posted = node.send("POST", "/api/blog/by_author", &[], r#"{"author": "ada"}"#);
    assert_eq!(posted.header("cache-status"), HIT);
    ok(node.put("/v1/blog/unrelated/1", "{}"));
    assert_eq!(status(&node, "posts"), HIT);

    assert_eq!(status(&node, "brief"), MISS);
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(status(&node, "brief"), STALE);
    node.wait_for_metric(r#"pliantdb_response_cache_requests_total{result="bypass"} 3"#);
}

#[test]
fn changes_through_the_same_node_invalidate_before_they_are_acknowledged() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    prepare(&node, "{}");
    let client = Client::connect(&node.quic_url(), Options::default()).unwrap();
    let database = client.database::<()>("blog").unwrap();
    let merge = [("Content-Type", "application/merge-patch+json")];
    for round in 0..40 {
        cached(&node, "posts");
        let name = round.to_string();
        let body = json!({"name": name});
        match round % 4 {
            0 => drop(ok(node.put("/v1/blog/authors/ada", &body.to_string()))),
            1 => drop(ok(node.send(
                "PATCH",
                "/v1/blog/authors/ada",
                &merge,
                &body.to_string(),
            ))),
            2 => drop(ok(node.send("POST", "/api/blog/rename", &[], &body.to_string()))),
            _ => drop(database.endpoint::<Value>("rename", &body).unwrap()),
        }
        assert_eq!(author(&call(&node, "posts", &[])), name);
    }

    cached(&node, "posts");
    ok(apply(&node, "blog", &BLOG.replace("include: [by], ", "")));
    assert_eq!(author(&call(&node, "posts", &[])), Value::Null);

    // Only the change feed reports a cascade.
    assert_eq!(cached(&node, "ids").json()["items"], json!([{"id": "1"}]));
    ok(node.send("DELETE", "/v1/blog/authors/ada", &[], ""));
    call_until(&node, "ids", |response| response.json()["items"] == json!([]));

    cached(&node, "ids");
    ok(node.send("DELETE", "/v1/blog", &[], ""));
    assert_eq!(call(&node, "ids", &[]).status, 404);
    prepare(&node, "{}");
    assert_eq!(call(&node, "ids", &[]).json()["items"], json!([{"id": "1"}]));
}

#[test]
fn callers_share_a_response_only_if_no_rule_distinguishes_them() {
    const NOTES: &str = "
version: 1
collections:
  folders:
    relations: {notes: {collection: notes, foreignField: folder}}
  notes:
    fields: {owner: {type: string}, folder: {type: string}}
    indexes: [{fields: [owner]}, {fields: [folder]}]
    rule: doc.owner == user.id
endpoints:
  mine: {from: notes, access: {roles: [ann, bob]}, cache: 1h}
  nested: {from: folders, include: [notes], access: {roles: [ann, bob]}, cache: 1h}
  shared: {from: folders, access: {roles: [ann, bob]}, cache: 1h}
  guarded: {from: folders, access: {rule: user.id == 'key:ann'}, cache: 1h}
";
    let data = tempfile::tempdir().unwrap();
    let (node, root) = start(data.path());
    let [ann, bob, eve] =
        ["ann", "bob", "eve"].map(|name| api_key_with(&node, &root, name, &["subscribe on topic default/x"]));
    let send =
        |key: &str, method, path: &str, body: &str| node.send(method, path, &[("Authorization", key)], body);
    ok(send(&root, "POST", "/v1/default/_schema/apply", NOTES));
    ok(send(&root, "PUT", "/v1/default/folders/f", "{}"));
    for name in ["ann", "bob"] {
        let note = json!({"owner": format!("key:{name}"), "folder": "f"});
        ok(send(
            &root,
            "PUT",
            &format!("/v1/default/notes/{name}"),
            &note.to_string(),
        ));
    }
    for path in ["/mine", "/nested"] {
        for (key, own, other) in [(&ann, "key:ann", "key:bob"), (&bob, "key:bob", "key:ann")].repeat(2) {
            let body = send(key, "GET", path, "").body;
            assert!(body.contains(own) && !body.contains(other), "{body}");
        }
        assert_eq!(send(&bob, "GET", path, "").header("cache-status"), HIT);
    }
    ok(send(&ann, "GET", "/shared", ""));
    assert_eq!(send(&bob, "GET", "/shared", "").header("cache-status"), HIT);
    send(&eve, "GET", "/shared", "").problem(403, "denied");
    node.get("/shared").problem(401, "unauthorized");
    ok(send(&ann, "GET", "/guarded", ""));
    send(&bob, "GET", "/guarded", "").problem(403, "denied");
}

/// Writes and schema changes through one node of a cluster reach the cache of another.
pub(crate) fn other_nodes_invalidate(writer: &Node, reader: &Node, layout: &str) {
    prepare(writer, layout);
    let etag = cached(reader, "posts").header("etag").to_owned();
    assert_eq!(cached(writer, "posts").header("etag"), etag);
    let client = Client::connect(&reader.quic_url(), Options::default()).unwrap();
    let database = client.database::<()>("blog").unwrap();
    for name in ["Lovelace", "Byron"] {
        ok(writer.put("/v1/blog/authors/ada", &json!({"name": name}).to_string()));
        let page = database.endpoint::<Value>("posts", &()).unwrap();
        assert_eq!(
            page.items[0]["by"]["name"], name,
            "the Rust client's reads stay linearizable"
        );
        call_until(reader, "posts", |response| author(response) == name);
        cached(reader, "posts");
    }
    ok(apply(
        writer,
        "blog",
        &BLOG.replace("  posts: {from: posts, include: [by], cache: 1h}\n", ""),
    ));
    call_until(reader, "posts", |response| response.status == 404);
    cached(reader, "ids");
    ok(writer.send("DELETE", "/v1/blog", &[], ""));
    call_until(reader, "ids", |response| response.status == 404);
}
