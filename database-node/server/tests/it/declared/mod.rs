//! Declared schemas over HTTP and the Rust client.

mod access;
pub(crate) mod cache;
mod clients;
pub(crate) mod cursors;
pub(crate) mod find;
pub(crate) mod guide;
pub(crate) mod isolation;
pub(crate) mod live;
mod plaintext;
pub(crate) mod serializability;
mod tenants;
pub(crate) mod writes;

use std::path::{Path, PathBuf};

use pliantdb_client::{Client, Connection, Options, StorageConnection};
use serde_json::{Value, json};

use crate::node::{HttpResponse, Node};
use crate::queue::eventually;

pub(crate) const SCHEMA: &str = include_str!("../../../../../examples/shop/schema.yaml");
pub(crate) const NEXT_SCHEMA: &str = include_str!("../../../../../examples/shop/schema-v2.yaml");

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

pub(crate) fn ok(response: HttpResponse) -> Value {
    assert!(response.status < 300, "{} {}", response.status, response.body);
    serde_json::from_str(&response.body).unwrap_or_default()
}

pub(crate) fn apply(node: &Node, database: &str, source: &str) -> HttpResponse {
    node.send(
        "POST",
        &format!("/v1/{database}/_schema/apply"),
        &[("Content-Type", "application/yaml")],
        source,
    )
}

pub(crate) fn wait_for(node: &Node, database: &str, state: &str) {
    let path = format!("/v1/{database}/_schema/status");
    eventually(|| ok(node.get(&path)), |status| status["state"] == state);
}

/// Writes the sample data.
pub(crate) fn fill(node: &Node, database: &str) {
    for collection in ["customers", "products", "orders", "lines"] {
        let mut file =
            csv::Reader::from_path(root().join(format!("examples/shop/{collection}.csv"))).unwrap();
        let names = file.headers().unwrap().clone();
        let change = |row: csv::StringRecord| {
            let value = |name, cell: &str| {
                if matches!(name, "price" | "stock" | "freight" | "quantity") {
                    cell.parse().unwrap()
                } else {
                    json!(cell)
                }
            };
            let body: Value = names
                .iter()
                .zip(&row)
                .skip(1)
                .map(|(name, cell)| (name, value(name, cell)))
                .collect();
            json!({"overwrite": {"collection": collection, "id": row[0], "body": body}})
        };
        let changes: Vec<_> = file.records().map(|row| change(row.unwrap())).collect();
        let outcomes = ok(node.send(
            "POST",
            &format!("/v1/{database}/_transaction"),
            &[],
            &json!(changes).to_string(),
        ));
        assert_eq!(outcomes["outcomes"].as_array().unwrap().len(), changes.len());
    }
}

#[test]
fn endpoints_are_served_at_every_address_and_report_errors() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    node.get("/get_user").problem(404, "unknown-route");
    ok(apply(&node, "default", SCHEMA));
    fill(&node, "default");
    let found = ok(node.get("/get_user?country=United%20States"));
    assert_eq!(
        (&found["items"][0]["id"], found["items"].as_array().unwrap().len()),
        (&json!("alder"), 3)
    );
    for path in ["/api/get_user", "/api/default/get_user"] {
        assert_eq!(ok(node.get(&format!("{path}?country=United+States"))), found);
        assert_eq!(
            ok(node.send("POST", path, &[], r#"{"country": "United States"}"#)),
            found
        );
    }
    assert_eq!(
        ok(node.get("/orders/1001")),
        ok(node.get("/api/default/get_order?id=1001"))
    );
    let client = Client::connect(&node.quic_url(), Options::default()).unwrap();
    let page = client
        .database::<()>("default")
        .unwrap()
        .endpoint::<Value>("get_user", &json!({"country": "United States"}))
        .unwrap();
    assert_eq!(json!(page), found);

    assert_eq!(
        node.get("/get_user").problem(400, "invalid-parameter")["field"],
        "country"
    );
    assert_eq!(
        node.get("/open_orders?since=soon")
            .problem(400, "invalid-parameter")["field"],
        "since"
    );
    assert_eq!(
        node.get("/get_user?country=a&country=b")
            .problem(400, "invalid-parameter")["field"],
        "country"
    );
    node.get("/get_user?country=a&schemaVersion=7")
        .problem(410, "unknown-schema-version");
    node.get("/add_customer?name=a&country=b")
        .problem(405, "method-not-allowed");
    node.send("DELETE", "/v1/default/customers/alder", &[], "")
        .problem(409, "still-referenced");
    let errors = node
        .put("/v1/default/products/9", r#"{"price": -1, "stock": 1}"#)
        .problem(422, "unfit-document")["errors"]
        .clone();
    assert_eq!(
        errors,
        json!([{"field": "price", "message": "must be at least 0, but is -1"}, {"field": "title", "message": "is required; give a string"}])
    );

    let refused = apply(&node, "default", &SCHEMA.replace("sort: [name]", "sort: [nmae]"))
        .problem(422, "invalid-schema");
    assert_eq!(refused["errors"][0]["field"], "endpoints.get_user.sort");
    assert_eq!(ok(node.get("/get_user?country=United%20States")), found);
    let document = ok(node.get("/openapi.json"));
    assert_eq!(
        document["paths"]["/api/default/orders/{id}"]["get"]["parameters"][0]["in"],
        "path"
    );
    assert_eq!(
        ok(node.get("/v1/default/_schema/schema.json"))["$defs"]["GetUserParams"]["required"],
        json!(["country"])
    );
    assert_eq!(
        ok(node.get("/v1/default/_schema/explain/get_user"))["queries"][0]["index"],
        json!(["country", "name"])
    );
}

#[test]
fn readme_example_works() {
    let readme = include_str!("../../../../../README.md");
    let (source, _) = readme
        .split_once("```yaml\n")
        .unwrap()
        .1
        .split_once("```")
        .unwrap();
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    ok(apply(&node, "default", source));
    ok(node.put(
        "/v1/default/users/ada",
        r#"{"name": "Ada", "country": "United States"}"#,
    ));
    assert!(readme.contains(&node.get("/get_user?country=United%20States").body));
}

#[test]
fn document_routes_refuse_a_version_that_they_would_ignore() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    ok(apply(&node, "default", SCHEMA));
    ok(apply(&node, "default", NEXT_SCHEMA));
    let path = "/v1/default/customers/x";
    for (method, headers, body, field) in [
        ("PATCH", &[][..], r#"{"$schemaVersion": 2}"#, "$schemaVersion"),
        ("PUT", &[("Schema-Version", "2")][..], "{}", "Schema-Version"),
    ] {
        let response = node.send(method, path, headers, body);
        assert_eq!(response.status, 400, "{}", response.body);
        assert!(response.body.contains(field), "{}", response.body);
    }
}
