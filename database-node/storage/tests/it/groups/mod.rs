//! The shards of consensus groups.

mod database;
mod ingestion;
mod interrupted;
mod locks;
mod log;
mod recovery;
mod repack;
mod script;
mod transfer;

use std::ops::Range;
use std::sync::Arc;

use pliantdb_core::{
    CollectionName, GroupId, KeyListing, Listing, NamespaceName, Request, Response, SlotCount, Timestamp,
};
use pliantdb_storage::internal::group::{GroupState, Position, Shard};
use pliantdb_storage::internal::shard::RepackOperation;
use pliantdb_storage::internal::store::{KeyRange, OrderedStore};
use pliantdb_storage::internal::{DatabaseEntry, DatabaseId};

use crate::store::{Entries, entries, everything};

const GROUP: GroupId = GroupId::new(7);

/// A shard of the first database, which has eight slots.
fn shard(first_slot: u16, end_slot: u16) -> Shard {
    Shard {
        database: "shop".parse().unwrap(),
        entry: DatabaseEntry {
            id: DatabaseId::FIRST,
            slots: SlotCount::try_from(8).unwrap(),
        },
        first_slot,
        end_slot,
    }
}

fn create<S: OrderedStore>(store: &Arc<S>, group: GroupId, shard: Shard) -> GroupState<S> {
    GroupState::create(store, group, shard, Position::default()).unwrap()
}

/// All entries except the node-local keyspaces 7 and 8 of a database's slots.
fn replicated(store: &impl OrderedStore) -> Entries {
    let mut found = everything(store);
    found.retain(|(key, _)| key[..4] == [0; 4] || !matches!(key[6], 7 | 8));
    found
}

/// The replicated entries in a shard's original and packed segments.
fn data(store: &impl OrderedStore, shard: &Shard) -> Entries {
    let bound = |slot: u16| {
        let id = shard.entry.id.get().to_be_bytes();
        [&id[..], &slot.to_be_bytes()].concat()
    };
    let Range { start, end } = shard.range();
    let packed = [start, end].map(|boundary| 8192 + 2 * boundary.index(shard.entry.slots));
    let mut found = Vec::new();
    for [first, end] in [[start.next_slot(), end.slot()], packed] {
        found.extend(entries(
            &store.snapshot(),
            KeyRange {
                start: bound(first),
                end: Some(bound(end)),
            },
        ));
    }
    found.retain(|(key, _)| !matches!(key[6], 7 | 8));
    found
}

/// Requests that together read a whole shard.
fn requests() -> Vec<Request> {
    let mut requests = Vec::new();
    for collection in ["orders", "plain"] {
        let collection: CollectionName = collection.parse().unwrap();
        let listing = Listing::default();
        requests.push(Request::Count {
            collection: collection.clone(),
            listing: listing.clone(),
        });
        requests.push(Request::List { collection, listing });
    }
    let namespace: NamespaceName = "n".parse().unwrap();
    requests.push(Request::ListKeys {
        namespace,
        listing: KeyListing::default(),
    });
    requests
}

/// The responses to [`requests`].
fn read_all<S: OrderedStore>(state: &GroupState<S>) -> Vec<Response> {
    requests()
        .iter()
        .map(|request| state.handle_read(request).unwrap())
        .collect()
}

/// The operation as a cluster's leader proposes it.
fn in_bulk(operation: RepackOperation) -> RepackOperation {
    match operation {
        RepackOperation::Step { bytes } => RepackOperation::BulkStep {
            bytes,
            run_bytes: bytes.saturating_mul(3),
        },
        other => other,
    }
}

fn at(millis: u64) -> Timestamp {
    Timestamp::at_millis(millis)
}
