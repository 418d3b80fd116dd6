//! The stored records of prepared parts.
//!
//! A transaction has one intent in an original segment. In a packed segment it can have several, for disjoint subslots: merged
//! shards prepared their parts at different times, and each time decides whether its part applies. So an intent is identified by
//! its transaction and its first subslot, and a repack only ever divides it.

use std::collections::BTreeMap;

use pliantdb_core::{Order, Subslot, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Part, TransactionId};
use crate::layout::catalog::{DatabaseId, StoredDatabase};
use crate::layout::keys::{self, Space};
use crate::layout::records::{self, corrupt};
use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;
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
        for (number, action) in self.part.actions {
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
