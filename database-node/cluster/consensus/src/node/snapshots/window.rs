//! The chunks that a receiver has requested and not yet staged.

use std::collections::VecDeque;

use pliantdb_storage::internal::group::Chunk;

/// The most chunks that a node has requested at once, unless it has more transfers. It covers the bandwidth-delay product
/// of a link between regions.
pub(super) const MAX_CHUNKS: usize = 32;

#[derive(Default)]
pub(super) struct Window {
    /// The number of the first chunk that is not staged, and the cursor before it.
    pub(super) number: u32,
    pub(super) after: Vec<u8>,
    /// The requested chunks from `number` on: the bytes reserved for each, and the chunk once it has arrived.
    slots: VecDeque<(usize, Option<Chunk>)>,
    /// The size of the first chunk, while it is being staged.
    staging: Option<usize>,
    /// The chunks staged since the last timeout. The window grows with them, so a small snapshot reserves little.
    streak: usize,
}

impl Window {
    pub(super) fn requested(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn is_staging(&self) -> bool {
        self.staging.is_some()
    }

    pub(super) fn can_grow(&self, limit: usize) -> bool {
        self.slots.len() < limit.min(self.streak + 1)
    }

    pub(super) fn request(&mut self, bytes: usize) {
        self.slots.push_back((bytes, None));
    }

    /// The size of the last request.
    pub(super) fn chunk_bytes(&self) -> usize {
        self.slots.back().map_or(0, |(bytes, _)| *bytes)
    }

    /// Ignores a chunk that is not awaited.
    pub(super) fn receive(&mut self, number: u32, chunk: Chunk) {
        let offset = number.checked_sub(self.number);
        if let Some((_, slot)) = offset.and_then(|offset| self.slots.get_mut(offset as usize)) {
            *slot = Some(chunk);
        }
    }

    /// The next chunk, if it has arrived and no other is being staged.
    pub(super) fn begin_staging(&mut self) -> Option<Chunk> {
        let chunk = self
            .slots
            .front_mut()
            .filter(|_| self.staging.is_none())?
            .1
            .take()?;
        self.staging = Some(chunk.size());
        Some(chunk)
    }

    /// Continues from the progress of staging. If that has advanced, returns the reserved and the real size of the chunk.
    pub(super) fn end_staging(&mut self, number: u32, after: Vec<u8>) -> Option<(usize, usize)> {
        let size = self
            .staging
            .take()
            .filter(|_| number.checked_sub(self.number) == Some(1));
        (self.number, self.after) = (number, after);
        let Some(size) = size else {
            self.shrink(1);
            return None;
        };
        self.streak += 1;
        Some((self.slots.pop_front()?.0, size))
    }

    /// Forgets all but the first requests, and returns the bytes that were reserved for the others.
    pub(super) fn shrink(&mut self, keep: usize) -> usize {
        self.streak = 0;
        self.slots
            .drain(keep.min(self.slots.len())..)
            .map(|(bytes, _)| bytes)
            .sum()
    }
}
