//! Ordered scans of a view's entries.

use pliantdb_core::Order;

use super::ResolvedView;
use crate::layout::keys;
use crate::layout::segment::Segment;
use crate::reads::merge::MergedScan;
use crate::store::key_prefixes::Space;
use crate::store::{Cursor, KeyRange, Snapshot, StoreError};

/// An entry's key without its segment prefix, and its value.
type Entry<'e> = (&'e [u8], &'e [u8]);

/// An ordered scan of a range of a view's entries.
pub(super) enum Entries<'s, S: Snapshot + 's> {
    /// One segment: the length of its key prefix, and the cursor.
    Segment(usize, S::Cursor<'s>),
    /// Several segments, merged.
    Segments(MergedScan<'s, S>),
}

impl<'s, S: Snapshot> Entries<'s, S> {
    /// Reads the entries from `start`, inclusive, to `end`, exclusive.
    pub(super) fn scan(
        snapshot: &'s S,
        view: &ResolvedView,
        mut segments: impl Iterator<Item = Segment>,
        start: &[u8],
        end: Option<&[u8]>,
        order: Order,
    ) -> Result<Self, StoreError> {
        let base = |segment| keys::view(view.state.entry.id, segment, Space::Entries, view.id, 0);
        let range_of = |base: &[u8]| {
            let mut range = KeyRange::prefixed(base);
            range.start.extend_from_slice(start);
            if let Some(end) = end {
                range.end = Some([base, end].concat());
            }
            range
        };
        match (segments.next(), segments.next()) {
            (Some(only), None) => {
                let base = base(only);
                Ok(Self::Segment(base.len(), snapshot.scan(range_of(&base), order)?))
            }
            (first, second) => {
                let bases = first.into_iter().chain(second).chain(segments).map(base);
                Ok(Self::Segments(MergedScan::scan(
                    snapshot, bases, range_of, order,
                )?))
            }
        }
    }

    /// The current entry, or `None` past the end.
    pub(super) fn entry(&mut self) -> Result<Option<Entry<'_>>, StoreError> {
        match self {
            Self::Segment(base, cursor) => Ok(cursor
                .entry()
                .map(|(key, value)| (key.get(*base..).unwrap_or_default(), value))),
            Self::Segments(merged) => merged.entry(),
        }
    }

    pub(super) fn advance(&mut self) -> Result<(), StoreError> {
        match self {
            Self::Segment(_, cursor) => cursor.advance(),
            Self::Segments(merged) => merged.advance(),
        }
    }
}
