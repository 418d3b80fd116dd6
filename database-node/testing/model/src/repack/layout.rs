//! Segments, and the store that holds them.

use std::collections::BTreeMap;

use super::workload::Key;

pub const SUBSLOTS: u8 = 3;
const SLOTS: [Span; 2] = [Span(0, 2), Span(2, SUBSLOTS)];

/// A half-open range of subslots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Span(pub u8, pub u8);

impl Span {
    pub fn is_empty(self) -> bool {
        self.0 == self.1
    }

    pub fn contains(self, subslot: u8) -> bool {
        (self.0..self.1).contains(&subslot)
    }

    pub fn covers(self, other: Self) -> bool {
        self.0 <= other.0 && other.1 <= self.1
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.0.max(other.0) < self.1.min(other.1)
    }

    /// The parts between the boundaries that lie inside.
    pub fn cut(self, boundaries: &[u8]) -> impl Iterator<Item = Self> {
        let inner = boundaries
            .iter()
            .copied()
            .filter(move |at| self.0 < *at && *at < self.1);
        let starts = std::iter::once(self.0).chain(inner.clone());
        let parts = starts
            .zip(inner.chain([self.1]))
            .map(|(start, end)| Self(start, end));
        parts.filter(|part| !part.is_empty())
    }
}

/// A segment's key prefix: its first subslot, and the parity of a packed one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Id {
    Original(u8),
    Packed(u8, bool),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The keys up to this one are copied.
    Copying(Option<Key>),
    Copied,
    Active,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Segment {
    pub id: Id,
    pub span: Span,
    pub phase: Phase,
}

impl Segment {
    pub fn is_active(&self) -> bool {
        self.phase == Phase::Active
    }
}

pub type Records = BTreeMap<(Key, Id), u8>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Store {
    pub records: Records,
    pub descriptors: BTreeMap<Id, Segment>,
    pub shards: [Span; 2],
    /// The recipient, and the subslots that await its adoption.
    pub released: Option<(usize, Span)>,
}

impl Store {
    /// An empty database from before segments.
    pub fn original() -> Self {
        Self {
            records: Records::new(),
            descriptors: BTreeMap::new(),
            shards: [Span(0, SUBSLOTS), Span(SUBSLOTS, SUBSLOTS)],
            released: None,
        }
    }

    /// The packed segments, and the slots that no active one has replaced.
    pub fn segments(&self) -> Vec<Segment> {
        let packed = || self.descriptors.values().copied();
        let originals = SLOTS
            .into_iter()
            .filter(|slot| !packed().any(|segment| segment.is_active() && segment.span.overlaps(*slot)))
            .map(|span| Segment {
                id: Id::Original(span.0),
                span,
                phase: Phase::Active,
            });
        originals.chain(packed()).collect()
    }
}
