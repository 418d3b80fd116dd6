//! Seeded data, and a digest of what a node serves.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::ops::Range;

use serde_json::{Value, json};

use super::{get, request};
use crate::cluster::nodes::{ProcessCluster, start_cluster};

pub(super) const DOCUMENT_BYTES: usize = 16 << 10;
/// Enough for several documents in every slot.
pub(super) const DOCUMENTS: usize = 128;
/// A transfer of [`DOCUMENTS`] that stops after this many bytes is incomplete.
pub(super) const MIDWAY: usize = DOCUMENTS * DOCUMENT_BYTES / 3;

/// Hashes of the documents with their revisions, and of the key-value entries.
pub(super) type Contents = BTreeMap<String, u64>;

/// A cluster whose database `shop` has [`DOCUMENTS`].
pub(super) fn shop(nodes: usize, shards: usize) -> (ProcessCluster, Contents) {
    let cluster = start_cluster(nodes);
    cluster.create("shop", shards);
    let written = fill(cluster.http(), "shop", 0..DOCUMENTS);
    (cluster, written)
}

/// LZ4 cannot compress this.
pub(super) fn body(number: usize) -> String {
    load::text(number as u64, DOCUMENT_BYTES)
}

/// Writes documents and a few key-value entries, and returns the database's contents.
pub(super) fn fill(node: SocketAddr, database: &str, numbers: Range<usize>) -> Contents {
    let numbers = Vec::from_iter(numbers);
    for batch in numbers.chunks(32) {
        let overwrite = |number: &usize| json!({"overwrite": {"collection": "things", "id": format!("{number:06}"), "body": body(*number)}});
        request(
            node,
            &format!("POST /v1/{database}/_transaction"),
            &[],
            &Value::from_iter(batch.iter().map(overwrite)),
        );
        request(
            node,
            &format!("PUT /v1/{database}/_kv/values/key-{}", batch[0]),
            &[],
            &json!(batch),
        );
    }
    let written = contents(node, database);
    assert!(written.len() > numbers.len(), "{written:?}");
    written
}

pub(super) fn contents(node: SocketAddr, database: &str) -> Contents {
    let mut contents = Contents::new();
    for path in ["things", "_kv/values"] {
        list(node, &format!("/v1/{database}/{path}"), |id, item| {
            contents.insert(
                id.to_owned(),
                BuildHasherDefault::<DefaultHasher>::new().hash_one(item),
            );
        });
    }
    contents
}

/// Visits every document of a collection, or every entry of a namespace.
pub(super) fn list(node: SocketAddr, path: &str, mut visit: impl FnMut(&str, &Value)) {
    let (items, id) = if path.contains("/_kv/") {
        ("keys", "key")
    } else {
        ("documents", "id")
    };
    let mut after = String::new();
    loop {
        let page = get(node, &format!("{path}?limit=1000{after}"));
        for item in page[items].as_array().unwrap() {
            visit(item[id].as_str().unwrap(), item);
        }
        let Some(next) = page["next"].as_str() else { return };
        after = format!("&after={next}");
    }
}
