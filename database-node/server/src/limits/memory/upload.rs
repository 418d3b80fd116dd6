//! Receives a request, and reserves its memory while it arrives. A slow sender therefore holds at most twice what it has sent.

use std::time::Duration;

use pliantdb_core::Error;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::ledger::Size;
use super::{Reservation, SMALL, Transfer};

pub(crate) struct Upload {
    bytes: Vec<u8>,
    max_length: usize,
    memory: Reservation,
    disconnect: Option<CancellationToken>,
    transfer: Option<Transfer>,
    deadline: Instant,
}

impl Upload {
    /// For a request of at most `max_length` bytes that must arrive within `timeout`. `disconnect` closes its connection.
    pub(crate) fn new(
        memory: Reservation,
        max_length: usize,
        timeout: Duration,
        disconnect: Option<CancellationToken>,
    ) -> Self {
        Self {
            bytes: Vec::new(),
            max_length,
            memory,
            disconnect,
            transfer: None,
            deadline: Instant::now() + timeout,
        }
    }

    pub(crate) fn received(&self) -> &[u8] {
        &self.bytes
    }

    /// When the rest must have arrived. Waiting for memory postpones it.
    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// # Errors
    /// As [`Reservation::resize`].
    pub(crate) async fn push(&mut self, chunk: &[u8]) -> Result<(), Error> {
        let length = self.bytes.len() + chunk.len();
        if length > SMALL.max(self.memory.bytes()) {
            let (capacity, started) = (self.max_length.clamp(length, 2 * length), Instant::now());
            let resized = self.memory.resize_to(Size::of(capacity, 1)).await;
            self.deadline += started.elapsed();
            resized?;
            self.bytes.reserve_exact(capacity - self.bytes.len());
            if let (None, Some(disconnect)) = (&self.transfer, &self.disconnect) {
                self.transfer = self.memory.transfer(disconnect);
            }
        }
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    /// The request and its reservation. Resize that at once, because other uploads may be waiting for this one to finish.
    pub(crate) fn finish(self) -> (Vec<u8>, Reservation) {
        (self.bytes, self.memory)
    }
}
