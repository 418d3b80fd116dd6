//! The stored cursor of a repack.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{RepackProgress, SegmentStatus, boundaries, committed};
use crate::layout::catalog::DatabaseId;
use crate::layout::keys;
use crate::layout::records::{self, corrupt};
use crate::layout::segment::{Descriptor, Segment};
use crate::layout::segment_map::SegmentMap;
use crate::store::{PointReader, StoreError};

const KIND: &str = "repack progress";

/// Only the descriptor of the first output is kept current. All keys here are relative to their segment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The first key that no step has passed.
    pub(super) next: Vec<u8>,
    /// The end of the cursor's key family, which was empty when the cursor arrived. The mirror fills it, so that the cursor
    /// never chases writes that append, such as those to the change log.
    pub(super) tail: Option<Range<Vec<u8>>>,
    pub(super) is_copied: bool,
    pub(super) copied_bytes: u64,
    /// Why the outputs lack a record. Such a repack never commits.
    pub(super) failure: Option<String>,
    pub(super) run: Option<Run>,
    pub(super) copied_records: u64,
}

/// The keys of one family from `start` up to the cursor, which bulk steps have passed but the outputs do not have yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) start: Vec<u8>,
    pub(super) bytes: u64,
    pub(super) started_ms: u64,
    pub(super) records: u64,
}

impl Progress {
    pub(crate) fn read(
        reader: &impl PointReader,
        database: DatabaseId,
        first_output: Segment,
    ) -> Result<Self, StoreError> {
        let descriptor = reader.read(&keys::descriptor(database, first_output), Descriptor::decode)?;
        let encoded = descriptor.transpose()?.and_then(|descriptor| descriptor.filling);
        let mut encoded = encoded.ok_or_else(|| corrupt(KIND, "it is missing"))?;
        // A record may lack its last two fields.
        encoded.extend([0, 0]);
        records::decode(KIND, &encoded)
    }

    pub(super) fn abandon_run(&mut self) {
        if let Some(run) = self.run.take() {
            self.next = run.start;
            self.copied_bytes = self.copied_bytes.saturating_sub(run.bytes);
            self.copied_records = self.copied_records.saturating_sub(run.records);
        }
    }

    /// Whether the outputs have the record with this key, if the inputs have it.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.is_copied
            || key < self.run.as_ref().map_or(&self.next, |run| &run.start).as_slice()
            || self
                .tail
                .as_ref()
                .is_some_and(|tail| (tail.start.as_slice()..tail.end.as_slice()).contains(&key))
    }

    pub(super) fn to_descriptor(&self, output: Segment) -> Result<Vec<u8>, StoreError> {
        let descriptor = Descriptor {
            range: output.range(),
            filling: Some(records::encode(KIND, self)?),
        };
        descriptor.encode()
    }
}

impl SegmentStatus {
    pub(crate) fn read(reader: &impl PointReader, segments: &SegmentMap) -> Result<Self, StoreError> {
        let progress = segments
            .filling()
            .first()
            .map(|first| Progress::read(reader, segments.database(), *first));
        Ok(Self {
            boundaries: boundaries(segments.active()),
            has_originals: !segments.iter().all(Segment::is_packed),
            repack: progress.transpose()?.map(|progress| RepackProgress {
                boundaries: boundaries(&committed(segments)),
                copied_bytes: progress.copied_bytes,
                copied_records: progress.copied_records,
                is_copied: progress.is_copied,
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coverage_and_encoding_are_stable() {
        let progress = Progress {
            next: vec![2],
            tail: Some(vec![4]..vec![6]),
            copied_bytes: 9,
            copied_records: 3,
            ..Progress::default()
        };
        assert_eq!(
            Vec::from_iter((0..8).filter(|key| progress.covers(&[*key]))),
            [0, 1, 4, 5]
        );
        assert_eq!(
            records::encode(KIND, &progress).unwrap(),
            [1, 1, 2, 1, 1, 4, 1, 6, 0, 9, 0, 0, 3]
        );
    }
}
