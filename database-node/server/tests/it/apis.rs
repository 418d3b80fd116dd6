//! Custom APIs.

use serde_json::json;

use crate::test_server::TestServer;

#[test]
fn accepts_json_body_or_query_parameters() {
    let server = TestServer::start();
    for path in ["/api/shop/add", "/api/add", "/api/default/add"] {
        let response = server.send("POST", path, "{\"a\": 1, \"b\": 2}");
        assert_eq!((response.status, response.body.as_str()), (200, "3"), "{path}");
        assert_eq!(response.header("content-type"), "application/json");
        assert_eq!(
            server.get(&format!("{path}?a=1&b=-3&twice=true&note=x")).body,
            "-4",
            "{path}"
        );
    }
    assert_eq!(
        server.get("/api/add?a=1&b=1&note=%2236%22").body,
        "2",
        "a quoted parameter is a string"
    );
}

#[test]
fn reports_api_errors_and_survives_panics() {
    let server = TestServer::start();
    let problem = server.get("/api/add?a=100&b=1").problem(422, "api-refused");
    assert_eq!(problem["error"], json!({"TooLarge": {"most": 100}}));
    for (query, expected) in [
        ("a=1", "missing field `b`"),
        ("a=1&b=2&note=36", "expected a string"),
        ("a=x&b=1", "expected i64"),
    ] {
        server
            .get(&format!("/api/add?{query}"))
            .explains(422, "unfit-request", expected);
    }
    server.get("/api/add?a=1&a=2").invalid("query", "a");
    server.send("POST", "/api/add", "{").problem(400, "invalid-json");
    let problem = server.get("/api/nope").problem(404, "unknown-api");
    assert_eq!(problem["api"], "nope");
    server.get("/api/_nope").invalid("name", "_nope");
    server.get("/api/nowhere/add").problem(404, "unknown-database");
    assert_eq!(
        server
            .send("POST", "/api/add", "{\"a\": 1, \"b\": 2, \"note\": \"panic\"}")
            .status,
        500
    );
    assert_eq!(
        server.get("/api/add?a=1&b=1").body,
        "2",
        "the server survives a handler panic"
    );
}
