//! The stored records of prepared parts.
//!
//! A transaction has one intent in an original segment. In a packed segment it can have several, for disjoint subslots: merged
//! shards prepared their parts at different times, and each time decides whether its part applies. So an intent is identified by
//! its transaction and its first subslot, and a repack only ever divides it.

use std::collections::BTreeMap;

use pliantdb_core::{DocumentChange, Order, Subslot, Timestamp};
use pliantdb_query::ScanCheck;
use serde::{Deserialize, Serialize};

use super::{Action, Part, TransactionId};
use crate::layout::catalog::{DatabaseId, StoredDatabase};
use crate::layout::keys;
use crate::layout::records::{self, corrupt};
use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;
use crate::store::key_prefixes::Space;
use crate::store::{Cursor, KeyRange, Snapshot, StoreError};

const KIND: &str = "intent";

/// It follows its segment through splits and merges.
#[derive(Serialize, Deserialize)]
pub(crate) struct Intent {
    pub(crate) transaction: TransactionId,
    pub(crate) prepared_at: Timestamp,
    pub(crate) part: Part,
}

impl Intent {
    pub(crate) fn key(
        segments: &SegmentMap,
        transaction: TransactionId,
        first: Subslot,
    ) -> Result<Vec<u8>, StoreError> {
        let segment = segments
            .get(first)
            .ok_or_else(|| corrupt(KIND, "it is outside the shard"))?;
        let mut key = keys::dated(segments.database(), segment, Space::Intents, transaction.id);
        if segment.is_packed() {
            key.extend_from_slice(&first.code().to_be_bytes());
        }
        Ok(key)
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, StoreError> {
        records::encode(KIND, self)
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, StoreError> {
        records::decode(KIND, value)
    }

    /// A segment's intents, each with its first subslot.
    pub(crate) fn read_all(
        snapshot: &impl Snapshot,
        database: DatabaseId,
        segment: Segment,
    ) -> Result<Vec<(Subslot, Self)>, StoreError> {
        let prefix = keys::space(database, segment, Space::Intents, 0);
        let mut cursor = snapshot.scan(KeyRange::prefixed(&prefix), Order::Ascending)?;
        let mut intents = Vec::new();
        while let Some((key, value)) = cursor.entry() {
            let code = key.last_chunk().filter(|_| segment.is_packed());
            let first = code.map_or(segment.range().start, |code| {
                Subslot::from_code(u16::from_be_bytes(*code))
            });
            intents.push((first, Self::decode(value)?));
            cursor.advance()?;
        }
        Ok(intents)
    }

    /// One intent for each segment, with its first subslot.
    pub(crate) fn divide(self, database: &StoredDatabase) -> Vec<(Subslot, Self)> {
        let mut pieces = BTreeMap::new();
        let actions = self.part.actions.into_iter().flat_map(|(number, action)| {
            let pieces = divide_scan_check(&action, &database.segments);
            let whole = pieces.is_empty().then_some(action);
            pieces
                .into_iter()
                .chain(whole)
                .map(move |action| (number, action))
        });
        for (number, action) in actions {
            let slot = action.slot(database);
            let segment = database.segments.segment_of(slot);
            let slot = if segment.is_packed() { slot } else { slot.floor() };
            let (first, actions) = pieces.entry(segment).or_insert((slot, Vec::new()));
            *first = slot.min(*first);
            actions.push((number, action));
        }
        let piece = |actions| Self {
            transaction: self.transaction,
            prepared_at: self.prepared_at,
            part: Part {
                database: self.part.database.clone(),
                actions,
            },
        };
        pieces
            .into_values()
            .map(|(first, actions)| (first, piece(actions)))
            .collect()
    }
}

/// A copy of a scan check for each segment that it concerns, so that both halves of a split keep its locks.
fn divide_scan_check(action: &Action, segments: &SegmentMap) -> Vec<Action> {
    let Action::Change { change, .. } = action else {
        return Vec::new();
    };
    let is_check = ScanCheck::is_collection(&change.collection);
    let Some(slots) = is_check.then(|| ScanCheck::slots(&change.id)).flatten() else {
        return Vec::new();
    };
    let piece = |segment: Segment| {
        let shared = slots.start.max(segment.range().start)..slots.end.min(segment.range().end);
        let id = ScanCheck::with_slots(&change.id, &shared).filter(|_| !shared.is_empty())?;
        Some(Action::Change {
            change: DocumentChange { id, ..change.clone() },
            previous: Vec::new(),
        })
    };
    segments.iter().filter_map(piece).collect()
}
