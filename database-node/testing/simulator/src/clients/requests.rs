//! Translates workload operations into database requests.

use std::time::Duration;

use pliantdb_cluster::node::Freshness;
use pliantdb_core::{
    Body, DatabaseName, DocumentAction, DocumentChange, DocumentId, KeyAction, Number, Precondition, Request,
    Response, Revision, WriteAction,
};
use rand::RngExt;

use super::Database;
use crate::history::{Invocation, Object, Value};
use crate::world::World;

/// The number of documents that are written one at a time.
pub(super) const REGISTERS: u32 = 4;
/// The number of document pairs that are written together.
pub(super) const PAIRS: u32 = 2;
/// The object number of the counter.
pub(super) const COUNTER: u32 = 100;
/// The object number of the set that documents are inserted into.
pub(super) const SET: u32 = 101;

/// A request, without the request id that the router sends a write with.
#[derive(Clone)]
pub(super) enum PreparedRequest {
    Write(DatabaseName, WriteAction),
    Read(Request, Freshness),
}

pub(super) fn prepare_request(
    world: &mut World,
    database: &Database,
    object: Object,
    invocation: &Invocation,
    revision: Option<Revision>,
) -> PreparedRequest {
    let name = database.name.clone();
    let ids = documents_of(object);
    let write = |action| PreparedRequest::Write(name.clone(), action);
    match invocation {
        Invocation::Write(value) => {
            let changes = ids.into_iter().map(|id| put(id, Precondition::None, *value));
            write(WriteAction::Transact(changes.collect()))
        }
        Invocation::CompareAndSwap { to, .. } => {
            let precondition = revision.map_or(Precondition::Absent, Precondition::Revision);
            let changes = ids.into_iter().map(|id| put(id, precondition, *to));
            write(WriteAction::Transact(changes.collect()))
        }
        Invocation::Insert(value) => {
            let id = document(&format!("insert-{value}"));
            write(WriteAction::Transact(vec![put(id, Precondition::None, *value)]))
        }
        Invocation::Increment => write(WriteAction::ChangeKey {
            namespace: namespace(),
            key: key(),
            action: KeyAction::Increment {
                by: Number::Integer(1),
            },
        }),
        Invocation::Read | Invocation::ReadAtLeast { .. } | Invocation::ReadWithin(_) => {
            let request = Request::Get {
                collection: collection(),
                ids,
            };
            let freshness = match invocation {
                Invocation::ReadWithin(millis) => Freshness::Within(Duration::from_millis(*millis)),
                Invocation::ReadAtLeast { seen: Some(position) } => Freshness::AtLeast(*position),
                _ if world.rng.random_bool(0.2) => Freshness::Quorum,
                _ => Freshness::Linearizable,
            };
            PreparedRequest::Read(request, freshness)
        }
    }
}

pub(crate) fn put(id: DocumentId, precondition: Precondition, value: Value) -> DocumentChange {
    DocumentChange {
        collection: collection(),
        id,
        precondition,
        action: DocumentAction::Put {
            body: number(value),
            emitted: Vec::new(),
        },
    }
}

fn documents_of(object: Object) -> Vec<DocumentId> {
    match object.number {
        number if number < REGISTERS => vec![document(&format!("register-{number}"))],
        number => vec![
            document(&format!("pair-{number}-a")),
            document(&format!("pair-{number}-b")),
        ],
    }
}

#[allow(clippy::expect_used, reason = "the names are valid")]
pub(crate) fn document(id: &str) -> DocumentId {
    id.parse().expect("valid document ID")
}

#[allow(clippy::expect_used, reason = "the name is valid")]
pub(crate) fn collection() -> pliantdb_core::CollectionName {
    "things".parse().expect("valid collection name")
}

#[allow(clippy::expect_used, reason = "the name is valid")]
fn namespace() -> pliantdb_core::NamespaceName {
    "numbers".parse().expect("valid namespace")
}

#[allow(clippy::expect_used, reason = "the name is valid")]
fn key() -> pliantdb_core::KeyName {
    "count".parse().expect("valid key")
}

#[allow(clippy::expect_used, reason = "a number is valid JSON")]
fn number(value: Value) -> Body {
    Body::parse(value.to_string().into_bytes()).expect("valid JSON")
}

/// Reads the set and the counter from a host's replica of a database.
#[must_use]
pub fn contents(world: &World, host: usize, database: &Database) -> Option<Contents> {
    let process = world.hosts.get(host)?.process.as_ref()?;
    let read = |request: &Request| process.applier.query(database.group, request);
    let listing = pliantdb_core::Listing {
        limit: 100_000,
        ..pliantdb_core::Listing::default()
    };
    let Ok(Response::Page(page)) = read(&Request::List {
        collection: collection(),
        listing,
    })?
    else {
        return None;
    };
    let inserted = page
        .documents
        .iter()
        .filter(|document| document.id.as_str().starts_with("insert-"));
    let inserted = inserted
        .filter_map(|document| document.body.as_str().parse().ok())
        .collect();
    let Ok(Response::Value(count)) = read(&Request::GetKey {
        namespace: namespace(),
        key: key(),
    })?
    else {
        return None;
    };
    let count = count
        .and_then(|count| count.as_str().parse().ok())
        .unwrap_or_default();
    Some(Contents { inserted, count })
}

/// The contents of a database's set and counter.
#[derive(Debug, Clone)]
pub struct Contents {
    /// The values of the inserted documents.
    pub inserted: std::collections::BTreeSet<Value>,
    /// The counter's value.
    pub count: u64,
}
