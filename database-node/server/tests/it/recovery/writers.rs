//! Clients that each change their own part of the database `shop`, and keep a model of it.

use std::net::SocketAddr;

use load::next_random;
use serde_json::{Map, Value, json};

use super::data::list;
use super::{get, request, wait_for};
use crate::node::Node;

const ACCOUNTS: u64 = 16;
const KEYS: u64 = 8;

pub(super) type State = Map<String, Value>;

#[derive(Debug, Clone, Copy)]
pub(super) enum Writer {
    /// Transactions in this collection, most of which span shards.
    Transfers(&'static str),
    KeyValues,
    /// Each version replaces the index of the collection `accounts`.
    Schemas,
}

impl Writer {
    /// Makes one atomic change exactly once, and applies it to `state`. Returns the commit's Unix milliseconds, if the response has them.
    pub(super) fn write(self, node: SocketAddr, step: u64, state: &mut State) -> Option<i64> {
        let key = uuid::Uuid::now_v7().to_string();
        let send = |line: &str, body: &Value| request(node, line, &[("Idempotency-Key", &key)], body);
        match self {
            Self::Transfers(collection) => {
                let response = send("POST /v1/shop/_transaction", &transfer(collection, step, state));
                let revision = response["outcomes"][0]["revision"].as_str().unwrap();
                return Some(i64::from_str_radix(revision, 16).unwrap() >> 16);
            }
            Self::KeyValues => {
                let name = format!("key-{}", random(step) % KEYS);
                let path = format!("/v1/shop/_kv/values/{name}");
                match (state.remove(&name).and_then(|value| value.as_u64()), step % 3) {
                    (Some(_), 0) => drop(send(&format!("DELETE {path}"), &Value::Null)),
                    (Some(value), 1) => {
                        send(&format!("POST {path}/_increment"), &json!({"by": step}));
                        state.insert(name, json!(value + step));
                    }
                    _ => {
                        send(&format!("PUT {path}?ttl=24h"), &json!(step));
                        state.insert(name, json!(step));
                    }
                }
            }
            Self::Schemas => {
                request(node, "POST /v1/shop/_schema/apply", &[], &schema(step + 1));
                state.insert("version".to_owned(), json!(step + 1));
            }
        }
        None
    }

    pub(super) fn read(self, node: &Node, database: &str) -> State {
        let (path, field) = match self {
            Self::Transfers(collection) => (collection, "body"),
            Self::KeyValues => ("_kv/values", "value"),
            Self::Schemas => {
                let mut schema = get(node.address, &format!("/v1/{database}/_schema/definition"));
                return State::from_iter([("version".to_owned(), schema["version"].take())]);
            }
        };
        let mut state = State::new();
        list(node.address, &format!("/v1/{database}/{path}"), |id, item| {
            state.insert(id.to_owned(), item[field].clone());
        });
        state
    }
}

fn random(mut seed: u64) -> u64 {
    next_random(&mut seed)
}

/// Moves an amount between two accounts, and replaces the previous transfer's receipt.
fn transfer(collection: &str, step: u64, state: &mut State) -> Value {
    let from = random(step) % ACCOUNTS;
    let to = (from + 1 + random(!step) % (ACCOUNTS - 1)) % ACCOUNTS;
    let amount = i64::try_from(1 + step % 97).unwrap();
    let mut operations = Vec::new();
    for (id, change) in [
        (format!("account-{from}"), -amount),
        (format!("account-{to}"), amount),
        (format!("receipt-{}", step + 1), 0),
    ] {
        let balance = state
            .get(&id)
            .map_or(0, |account| account["balance"].as_i64().unwrap());
        let body = json!({"balance": balance + change, "step": step});
        operations.push(json!({"overwrite": {"collection": collection, "id": id, "body": body}}));
        state.insert(id, body);
    }
    let previous = format!("receipt-{step}");
    if state.remove(&previous).is_some() {
        operations.push(json!({"delete": {"collection": collection, "id": previous}}));
    }
    Value::Array(operations)
}

fn schema(version: u64) -> Value {
    let indexed = &["balance", "step"][..=usize::try_from(version % 2).unwrap()];
    json!({
        "version": version,
        "collections": {"accounts": {
            "fields": {"balance": {"type": "integer"}, "step": {"type": "integer"}},
            "indexes": [{"fields": indexed}],
        }},
        "endpoints": {
            "creditors": {"from": "accounts", "where": "doc.balance > 0"},
            "probe": {"function": "probe", "timeout": "10m", "parameters": {"action": {"type": "string"}}},
        },
    })
}

pub(super) fn wait_for_indexes(node: SocketAddr, database: &str) {
    wait_for(
        || get(node, &format!("/v1/{database}/_schema/status")),
        |status| status["state"] == "Ready",
    );
}

/// The index and the counter agree with the documents, also if the restored time fell into an index build.
pub(super) fn assert_derived_data(node: &Node, database: &str) {
    wait_for_indexes(node.address, database);
    let accounts = Writer::Transfers("accounts").read(node, database);
    assert_eq!(
        get(node.address, &format!("/v1/{database}/accounts/_count"))["count"],
        accounts.len()
    );
    let balance = |account: &Value| account["balance"].as_i64().unwrap();
    let mut expected = Vec::from_iter(accounts.values().map(balance).filter(|balance| *balance > 0));
    let creditors = get(node.address, &format!("/api/{database}/creditors"));
    let mut found = Vec::from_iter(creditors["items"].as_array().unwrap().iter().map(balance));
    expected.sort_unstable();
    found.sort_unstable();
    assert_eq!(found, expected);
}
