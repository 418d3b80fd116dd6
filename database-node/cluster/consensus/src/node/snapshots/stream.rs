//! The chunks that a sender may still read for one receiver.

use std::collections::BTreeMap;

use pliantdb_storage::internal::group::Chunk;

use super::window::MAX_CHUNKS;
use crate::timing::Instant;

#[derive(Default)]
pub(super) struct Stream {
    pub(super) snapshot: u128,
    /// The next chunk, and the cursor before it. There is no cursor after the last chunk.
    pub(super) number: u32,
    pub(super) after: Option<Vec<u8>>,
    /// The first chunk that was not requested.
    end: u32,
    pub(super) chunk_bytes: usize,
    pub(super) is_compressed: bool,
    /// The bytes reserved for the chunk that is being read.
    pub(super) reading: Option<usize>,
    /// The sizes of the unacknowledged chunks. One large document can make a chunk far larger than requested.
    sent: BTreeMap<u32, usize>,
    pub(super) requested_at: Instant,
    pub(super) served_at: Instant,
}

impl Stream {
    pub(super) fn request(&mut self, number: u32, after: Vec<u8>, chunks: u32) {
        if chunks == 1 || number >= self.number {
            (self.number, self.after, self.end) = (number, Some(after), 0);
            self.sent.clear();
        }
        self.sent.retain(|sent, _| *sent >= number);
        self.end = self.end.max(number.saturating_add(chunks));
    }

    pub(super) fn is_ready(&self) -> bool {
        self.reading.is_none()
            && self.after.is_some()
            && self.number < self.end
            && self.sent.values().sum::<usize>() < MAX_CHUNKS * self.chunk_bytes
    }

    pub(super) fn advance(&mut self, number: u32, chunk: &Chunk) {
        if number == self.number {
            self.sent.insert(number, chunk.size());
            (self.number, self.after) = (number.saturating_add(1), chunk.next.clone());
        }
    }
}
