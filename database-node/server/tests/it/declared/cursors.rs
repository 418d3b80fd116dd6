//! Cursors over hidden fields, across processes.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;
use crate::queue::{Processes, send};

const SCHEMA: &str = "
version: 1
collections:
  people: {fields: {name: {type: string}, email: {type: string}}, indexes: [{fields: [email]}]}
endpoints:
  direct: {from: people, select: [name], sort: [email], limit: 1}
  cached: {from: people, select: [name], sort: [email], limit: 1, cache: 1h}
  queued: {from: people, select: [name], sort: [email], limit: 1, queued: true}
";

/// Reads each page from another process.
pub(crate) fn work_on_every_node(nodes: &[Node; 3], layout: &str) {
    let send = |number: usize, request: &str, body: &str| match (&nodes[number], request.split_once(' ')) {
        (node, Some((method, path))) if node.token.is_none() => node.send(method, path, &[], body),
        (node, _) => send(node, request, body),
    };
    ok(send(0, "PUT /v1/paged", layout));
    ok(send(
        0,
        "POST /v1/paged/_schema/apply",
        &SCHEMA.replace("[name]", "[email]"),
    ));
    for number in 0..3 {
        let body = json!({"name": number.to_string(), "email": format!("{number}@hidden")});
        ok(send(
            0,
            &format!("PUT /v1/paged/people/{}", 9 - number),
            &body.to_string(),
        ));
    }
    let plain = json!({"after": ok(send(1, "GET /api/paged/direct", ""))["next"]});
    ok(send(0, "POST /v1/paged/_schema/apply", SCHEMA));
    send(1, "POST /api/paged/direct", &plain.to_string()).problem(400, "invalid-parameter");
    for endpoint in ["direct", "cached", "queued"] {
        let mut after = Value::Null;
        for number in 0..3 {
            let read = |number| {
                ok(send(
                    number,
                    &format!("POST /api/paged/{endpoint}"),
                    &json!({"after": after}).to_string(),
                ))
            };
            let page = read(number);
            assert_eq!(page, read((number + 1) % 3));
            assert_eq!(page["items"][0]["name"], number.to_string());
            after = page["next"].clone();
            let bytes = URL_SAFE_NO_PAD
                .decode(after.as_str().unwrap_or_default().trim_start_matches("s."))
                .unwrap();
            assert!(!String::from_utf8_lossy(&bytes).contains("@hidden"));
        }
        assert_eq!(after, Value::Null);
    }
}

#[test]
fn cursors_hide_the_sort_field_on_servers_and_workers() {
    let processes = Processes::new();
    let storage = processes.start("data", &["--role", "storage"]);
    let [one, other, _worker] =
        ["server", "server", "worker"].map(|role| processes.stateless(role, &[&storage]));
    work_on_every_node(&[one, other, storage], "{}");
}
