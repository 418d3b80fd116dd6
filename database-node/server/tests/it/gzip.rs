//! Compressed request bodies.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::node::Node;

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// The bytes of a request. `line` is its method and path.
pub(crate) fn request(line: &str, encoding: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Encoding: {encoding}\r\n\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

fn expect(response: &str, status: u16, text: &str) {
    assert!(
        response.starts_with(&format!("HTTP/1.1 {status} ")) && response.contains(text),
        "{response}"
    );
}

#[test]
fn bodies_are_decompressed_up_to_the_limit() {
    const LIMIT: usize = 128 << 10;
    let data = tempfile::tempdir().unwrap();
    let node = Node::start_with(data.path(), &["--max-body-size", "128Ki"]);
    let put = |encoding, body: &[u8]| node.raw(&request("PUT /v1/default/c/a", encoding, body));
    let string = |length: usize| format!("\"{}\"", "x".repeat(length - 2));

    expect(&put("gzip", &gzip(string(LIMIT).as_bytes())), 201, "revision");
    assert_eq!(node.get("/v1/default/c/a").body, string(LIMIT));
    expect(
        &put("GZIP", &[gzip(b"{\"a\":"), gzip(b" 1}")].concat()),
        200,
        "revision",
    );
    let patch = request("PATCH /v1/default/c/a", "x-gzip", &gzip(b"{\"b\":2}"));
    expect(&node.raw(&patch), 200, "revision");
    let transaction = gzip(br#"[{"insert": {"collection": "c", "body": 1}}]"#);
    expect(
        &node.raw(&request("POST /v1/default/_transaction", "gzip", &transaction)),
        200,
        "created",
    );
    expect(&node.raw(&request("PUT /v1/new", "gzip", b"")), 201, "new");

    expect(
        &put("gzip", &gzip(string(LIMIT + 1).as_bytes())),
        413,
        "after decompression",
    );
    expect(
        &put("gzip", &gzip(&[b' '; LIMIT]).repeat(500)),
        413,
        "after decompression",
    );
    let valid = gzip(b"12345");
    let mut wrong_checksum = valid.clone();
    wrong_checksum[valid.len() - 8] ^= 1;
    let trailing = [&valid[..], b"trailing bytes"].concat();
    for broken in [b"12345", &valid[..valid.len() - 1], &wrong_checksum, &trailing] {
        expect(&put("gzip", broken), 400, "not valid gzip");
    }
    expect(&put("gzip", &gzip(b"{")), 400, "invalid-json");
    for unsupported in ["br", "gzip, gzip"] {
        expect(&put(unsupported, &valid), 415, "accept-encoding: gzip");
    }
    assert_eq!(node.get("/v1/default/c/a").body, r#"{"a":1,"b":2}"#);
}
