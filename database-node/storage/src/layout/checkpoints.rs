//! How far the build of an eager or unique view has come in each segment.
//!
//! Every replica stores the checkpoints of its log, so that any leader can resume the build. They are node-local like the counters,
//! beside which they are stored. A snapshot or a repack drops them, and the build then reads the indexed documents again.

use pliantdb_core::{BuildCheckpoint, ViewId};

use crate::layout::catalog::DatabaseId;
use crate::layout::segment::Segment;
use crate::layout::{counts, keys, records};
use crate::store::key_prefixes::Space;
use crate::store::{Snapshot, StoreError};

const KIND: &str = "build checkpoint";

pub(crate) fn key(database: DatabaseId, segment: Segment, view: ViewId) -> Vec<u8> {
    let mut key = keys::view(database, segment, Space::Stale, ViewId::from(counts::VIEW), 5);
    key.push(counts::CHECKPOINT);
    key.extend_from_slice(&view.get().to_be_bytes());
    key
}

pub(crate) fn encode(checkpoint: &BuildCheckpoint) -> Result<Vec<u8>, StoreError> {
    records::encode(KIND, checkpoint)
}

pub(crate) fn read(
    snapshot: &impl Snapshot,
    database: DatabaseId,
    segment: Segment,
    view: ViewId,
) -> Result<Option<BuildCheckpoint>, StoreError> {
    let decode = |value: &[u8]| records::decode(KIND, value);
    snapshot.get(&key(database, segment, view), decode)?.transpose()
}
