//! Checks of segments: their descriptors, the placement of records, and the outputs of a running repack.

use pliantdb_core::Subslot;

use crate::layout::catalog::{DatabaseEntry, DatabaseState};
use crate::layout::keys;
use crate::layout::segment::Segment;
use crate::layout::segment_id::SegmentId;
use crate::layout::segment_map::SegmentMap;
use crate::machine::repack::{Owner, Progress, owner};
use crate::store::key_prefixes::Space;
use crate::store::{PointReader, Snapshot, SnapshotReader};

/// The spaces in which a record's output depends on nothing that changes during a repack.
const COMPARED: [Space; 3] = [Space::Documents, Space::Values, Space::Expiries];

/// A database's segments, whose descriptors are valid.
pub(super) struct Segments {
    map: SegmentMap,
    /// Covers nothing unless a repack is running.
    progress: Progress,
}

impl Segments {
    pub(super) fn read(snapshot: &impl Snapshot, database: DatabaseEntry) -> Result<Self, String> {
        let map = SegmentMap::read(snapshot, database.into()).map_err(|error| error.to_string())?;
        let is_kept = |segment: &Segment| {
            !map.filling()
                .iter()
                .any(|output| output.overlaps(&segment.range()))
        };
        let mut committed: Vec<_> = map
            .iter()
            .filter(is_kept)
            .chain(map.filling().iter().copied())
            .collect();
        committed.sort_unstable();
        let end = committed.iter().try_fold(Subslot::ZERO, |end, next| {
            (next.range().start == end).then_some(next.range().end)
        });
        if end != Some(database.slots.subslots().end) {
            return Err("the outputs of its repack do not cover their inputs exactly once".to_owned());
        }
        let progress = map
            .filling()
            .first()
            .map(|first| Progress::read(&SnapshotReader(snapshot), database.id, *first));
        let progress = progress
            .transpose()
            .map_err(|error| error.to_string())?
            .unwrap_or_default();
        Ok(Self { map, progress })
    }

    /// The output of the running repack that a key is stored in.
    pub(super) fn output_containing(&self, key: &[u8]) -> Option<Segment> {
        let id = keys::segment_in(self.map.database(), key)?;
        self.map
            .filling()
            .iter()
            .copied()
            .find(|output| output.id() == id)
    }

    /// Checks that a record is in the segment of its owner, and that a repack has copied it correctly.
    pub(super) fn check(
        &self,
        store: &impl PointReader,
        state: &DatabaseState,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), String> {
        let id = keys::segment_in(state.entry.id, key).unwrap_or(SegmentId::original(0));
        let is_lazy_view =
            id.is_local() && keys::is_in(key, &[Space::Entries, Space::Emitted, Space::Position]);
        if is_lazy_view || !keys::is_replicated(key) {
            return Ok(());
        }
        let output = self.output_containing(key);
        let segment = output.or_else(|| self.map.containing(key));
        let segment =
            segment.ok_or_else(|| format!("it is in segment {id}, which the database does not have"))?;
        let subslot = match owner(state, &segment.range(), key, value) {
            Some(Owner::Subslot(subslot)) if keys::is_in(key, &COMPARED) => subslot,
            Some(_) => return Ok(()),
            None => {
                return Err(match owner(state, &state.entry.slots.subslots(), key, value) {
                    Some(Owner::Subslot(subslot)) => format!(
                        "it is in {}, but belongs in {}",
                        describe(segment),
                        describe(self.map.segment_of(subslot))
                    ),
                    _ => "its key is malformed".to_owned(),
                });
            }
        };
        let counterpart = match (output, self.progress.covers(keys::relative(key))) {
            (Some(_), false) => {
                return Err(format!(
                    "the repack has not reached it, but it is in the output {}",
                    describe(segment)
                ));
            }
            (Some(_), true) => self.map.get(subslot),
            (None, is_copied) => self.map.filling_of(subslot).filter(|_| is_copied),
        };
        let Some(counterpart) = counterpart else {
            return Ok(());
        };
        let key = [
            &keys::segment_prefix(state.entry.id, counterpart)[..],
            keys::relative(key),
        ]
        .concat();
        match store.read(&key, |other| other == value) {
            // The scan reports an unreadable record when it gets there.
            Ok(Some(true)) | Err(_) => Ok(()),
            Ok(_) => Err(format!(
                "the repack has passed it, but it is missing or different in {}",
                describe(counterpart)
            )),
        }
    }
}

fn describe(segment: Segment) -> String {
    if segment.is_packed() {
        format!("segment {} (slots {:?})", segment.id(), segment.range())
    } else {
        format!("slot {}", segment.id())
    }
}
