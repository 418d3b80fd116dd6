//! Counts the requests that clients send to this node, in the classes by which the planner predicts their cost.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use pliantdb_cluster::capacity::Demand;
use pliantdb_core::{ChangeAction, GroupId, Request};
use pliantdb_query::{Footprint, Schema};

use super::Router;
use super::repeats::{RepeatCounter, hash};
use crate::execution::work::{DeclaredWork, Work};

const LOOKUP: Footprint = Footprint {
    lookups: 1,
    scans: 0,
    changes: 0,
    spans_shards: false,
};
const SCAN: Footprint = Footprint {
    lookups: 0,
    scans: 1,
    ..LOOKUP
};
const CHANGE: Footprint = Footprint {
    lookups: 0,
    changes: 1,
    ..LOOKUP
};

/// The requests to one database since they were last taken.
#[derive(Default)]
pub(super) struct DemandCounters {
    reads: AtomicU64,
    lookups: AtomicU64,
    scans: AtomicU64,
    writes: AtomicU64,
    changes: AtomicU64,
    spanning_changes: AtomicU64,
    computed_changes: AtomicU64,
    repeats: RepeatCounter,
}

impl DemandCounters {
    fn count(&self, footprint: Footprint, is_computed: bool) {
        let requests = if footprint.changes > 0 {
            &self.writes
        } else {
            &self.reads
        };
        let changes = if footprint.spans_shards {
            &self.spanning_changes
        } else {
            &self.changes
        };
        let counts = [
            (requests, 1),
            (&self.lookups, footprint.lookups),
            (&self.scans, footprint.scans),
            (changes, footprint.changes),
            (&self.computed_changes, footprint.changes * u64::from(is_computed)),
        ];
        for (counter, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            counter.fetch_add(count, Relaxed);
        }
    }
}

/// `None` for administrative work. Without the schema, a request counts as the cheapest of its kind.
fn footprint(work: &Work, schema: impl Fn() -> Option<Arc<Schema>>) -> Option<Footprint> {
    let spans_shards = |collection| schema().is_some_and(|schema| schema.changes_span_shards(collection));
    Some(match work {
        Work::Request(Request::Get { ids, .. }) => Footprint {
            lookups: ids.len() as u64,
            ..LOOKUP
        },
        Work::Request(Request::GetKey { .. }) => LOOKUP,
        Work::Request(Request::Transact(changes)) => Footprint {
            changes: changes.len() as u64,
            spans_shards: changes.len() > 1 || spans_shards(&changes.first()?.collection),
            ..CHANGE
        },
        Work::Patch(patch) => Footprint {
            lookups: 1,
            spans_shards: spans_shards(&patch.collection),
            ..CHANGE
        },
        Work::Request(Request::ChangeKey { .. } | Request::Call { .. }) => CHANGE,
        Work::Request(_) | Work::Declared(DeclaredWork::Find(_)) => SCAN,
        Work::Declared(DeclaredWork::Call(call) | DeclaredWork::Plan(call)) => {
            let cheapest = if call.is_write() { CHANGE } else { LOOKUP };
            schema()
                .and_then(|schema| schema.footprint(call))
                .unwrap_or(cheapest)
        }
        _ => return None,
    })
}

/// The hash of the first existing document or key that a write changes.
fn written_document(work: &Work, schema: impl Fn() -> Option<Arc<Schema>>) -> Option<u32> {
    match work {
        Work::Request(Request::Transact(changes)) => changes.iter().find_map(|change| match &change.action {
            ChangeAction::Put { id, .. } => Some(hash((&change.collection, id))),
            _ => None,
        }),
        Work::Patch(patch) => Some(hash((&patch.collection, &patch.id))),
        Work::Request(Request::ChangeKey { namespace, key, .. }) => Some(hash((namespace, key))),
        Work::Declared(DeclaredWork::Call(call)) => schema()?.contention_key(call).map(hash),
        _ => None,
    }
}

impl Router {
    /// `first` is the database's first group.
    pub(crate) fn count_request(&self, first: GroupId, work: &Work) {
        let group = self.groups.get(first);
        if let Some(footprint) = footprint(work, || group.declared.schema()) {
            group
                .demand
                .count(footprint, matches!(work, Work::Patch(_) | Work::Declared(_)));
            if footprint.changes > 0 {
                group
                    .demand
                    .repeats
                    .count(|| written_document(work, || group.declared.schema()));
            }
        }
    }

    pub(crate) fn count_lookup(&self, first: GroupId) {
        self.groups.get(first).demand.count(LOOKUP, false);
    }

    /// The compared and the repeated writes since the last call.
    pub(crate) fn take_repeats(&self, first: GroupId) -> (u64, u64) {
        self.groups.get(first).demand.repeats.take()
    }

    /// The requests since the last call.
    pub(crate) fn take_demand(&self, first: GroupId) -> Demand {
        let counters = &self.groups.get(first).demand;
        let take = |counter: &AtomicU64| counter.swap(0, Relaxed);
        Demand {
            reads: take(&counters.reads),
            lookups: take(&counters.lookups),
            scans: take(&counters.scans),
            query_micros: 0,
            writes: take(&counters.writes),
            changes: take(&counters.changes),
            spanning_changes: take(&counters.spanning_changes),
            computed_changes: take(&counters.computed_changes),
        }
    }
}
