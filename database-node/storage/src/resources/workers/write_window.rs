//! Limits a database's writes in flight, so that those of other databases do not queue behind them in the shared log.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// About as much as one core writes while a commit is synced.
const BYTES_PER_CORE: u32 = 64 << 10;
/// What a write costs beyond its contents.
const WRITE_OVERHEAD: usize = 1 << 10;
/// A write leaves the window after about the time that it costs this node. If it takes longer, it waits for something else, such as a
/// distant replica, a lock or an election.
const HOLD: Duration = Duration::from_millis(3);
const HOLD_NANOS_PER_BYTE: u64 = 15;

pub(super) struct WriteWindow {
    free: Arc<Semaphore>,
    capacity: u32,
}

/// A write's part of its database's window.
pub struct WritePermit {
    permit: OwnedSemaphorePermit,
    hold: Duration,
}

impl WriteWindow {
    pub(super) fn new(cores: usize) -> Self {
        let capacity = BYTES_PER_CORE * cores.min(1024) as u32;
        let free = Arc::new(Semaphore::new(capacity as usize));
        Self { free, capacity }
    }

    /// Writes enter in the order of their arrival. One that exceeds the window takes all of it.
    pub(super) async fn enter(&self, bytes: usize) -> Option<WritePermit> {
        let cost = (bytes + WRITE_OVERHEAD).min(self.capacity as usize) as u32;
        Some(WritePermit {
            permit: Arc::clone(&self.free).acquire_many_owned(cost).await.ok()?,
            hold: HOLD + Duration::from_nanos(bytes as u64 * HOLD_NANOS_PER_BYTE),
        })
    }
}

impl WritePermit {
    /// Completes the admitted write.
    pub async fn run<T>(self, mut write: impl Future<Output = T> + Unpin) -> T {
        if let Ok(output) = tokio::time::timeout(self.hold, &mut write).await {
            return output;
        }
        drop(self.permit);
        write.await
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn window_admits_writes_by_their_size() {
        let window = WriteWindow::new(1);
        let admitted =
            |bytes| Vec::from_iter(std::iter::from_fn(|| window.enter(bytes).now_or_never())).len();
        assert_eq!([0, 4 << 10, 1 << 20].map(admitted), [64, 12, 1]);
    }

    #[tokio::test]
    async fn stuck_write_does_not_block_the_next() {
        let window = WriteWindow::new(1);
        let stuck = window.enter(1 << 20).await.unwrap().run(pending::<()>());
        let mut next = pin!(window.enter(1 << 20));
        assert!(next.as_mut().now_or_never().is_none());
        tokio::select! {
            () = stuck => unreachable!(),
            permit = next => assert!(permit.is_some()),
        }
    }
}
