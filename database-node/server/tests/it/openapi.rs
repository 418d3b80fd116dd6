//! The document at `/openapi.json`.

use std::collections::BTreeSet;

use crate::node::Node;

/// Every documented operation exists, and every other method on a documented path returns 405.
#[test]
fn document_matches_routes() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    let response = node.get("/openapi.json");
    assert_eq!(
        (response.status, response.header("content-type")),
        (200, "application/json")
    );
    let document = response.json();
    assert_eq!(document["openapi"], "3.1.0");
    for (path, item) in document["paths"].as_object().unwrap() {
        let documented: BTreeSet<_> = item.as_object().unwrap().keys().map(String::as_str).collect();
        // Names that do not exist, so the requests have no effect.
        let path = path
            .replace("{db}", "nowhere")
            .replace("{collection}", "c")
            .replace("{id}", "a")
            .replace("{view}", "v")
            .replace("{namespace}", "n")
            .replace("{key}", "k")
            .replace("{topic}", "t")
            .replace("{name}", "nothing");
        let refused = node.send("OPTIONS", &path, &[], "");
        refused.problem(405, "method-not-allowed");
        let allowed = refused.header("allow").to_lowercase();
        let mut allowed: BTreeSet<_> = allowed.split(',').collect();
        assert_eq!(allowed.remove("head"), allowed.contains("get"), "{path}");
        allowed.insert("parameters");
        assert_eq!(documented, allowed, "{path}");
        for method in ["GET", "PUT", "POST", "PATCH", "DELETE"] {
            let is_documented = documented.contains(method.to_lowercase().as_str());
            // Skip the one request that would succeed, by creating the database.
            if path == "/v1/nowhere" && method == "PUT" {
                continue;
            }
            let response = node.send(method, &path, &[], "");
            assert_eq!(
                response.status != 405,
                is_documented,
                "{method} {path}: {}",
                response.body
            );
            if is_documented {
                let responses = &item[method.to_lowercase().as_str()]["responses"];
                let status = response.status.to_string();
                assert!(responses.get(&status).is_some(), "{method} {path} {status}");
            }
        }
    }
}
