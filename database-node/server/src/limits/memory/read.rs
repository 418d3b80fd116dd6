//! Reserves the memory of a response, whose size is unknown until it exists.
//!
//! The read runs first. If its account has no memory for the response, the response is dropped, and the read runs again once
//! that much is reserved. A waiting read therefore holds no response, and no read reserves a worst case.

use std::hash::Hash;

use pliantdb_core::Error;

use super::ledger::Size;
use super::{Account, Reservation, Slot};

/// A response up to this size counts as part of its request.
const TINY: usize = 4 << 10;

/// The attempts at one read. Call [`Read::start`] before each and [`Read::finish`] after it, until that returns `true`.
pub(crate) struct Read {
    account: Account,
    window: Option<u64>,
    slot: Option<Slot>,
    memory: Option<Reservation>,
    /// The length of the response that was dropped.
    dropped: Option<usize>,
}

impl Account {
    /// `target` is as for [`Account::enter_window`]. A read that waits for an event has none.
    pub(crate) fn read(self, target: Option<impl Hash>) -> Read {
        Read {
            window: target.map(|target| self.window(target)),
            account: self,
            slot: None,
            memory: None,
            dropped: None,
        }
    }
}

impl Read {
    /// Returns whether it had to wait. An earlier authorization may then be outdated.
    ///
    /// # Errors
    /// [`Error::Busy`] if the wait for memory times out.
    pub(crate) async fn start(&mut self) -> Result<bool, Error> {
        let mut has_waited = false;
        // A failed attempt still has its slot.
        self.slot = None;
        if let Some(length) = self.dropped.take() {
            self.memory = Some(self.account.reserve(length, 1).await?);
            has_waited = true;
        }
        if let Some(window) = self.window {
            let slot = self.account.budget.0.windows.enter(window).await;
            has_waited |= slot.has_waited;
            self.slot = Some(slot);
        }
        Ok(has_waited)
    }

    /// Returns whether the response may be kept.
    #[must_use]
    pub(crate) fn finish(&mut self, length: usize) -> bool {
        if let Some(slot) = self.slot.take() {
            slot.finish(length);
        }
        let reserved = self.memory.take();
        if length <= TINY {
            return true;
        }
        let (mut memory, size) = (
            reserved.unwrap_or_else(|| self.account.reservation()),
            Size::of(length, 1),
        );
        // A response that grows steadily would otherwise never fit.
        if length <= memory.bytes() + memory.bytes() / 8 {
            memory.set(size);
        } else if !memory.try_resize(size) {
            self.dropped = Some(length);
            return false;
        }
        self.memory = Some(memory);
        true
    }

    /// The memory of the kept response. A tiny one has none.
    pub(crate) fn into_memory(self) -> Option<Reservation> {
        self.memory
    }
}
