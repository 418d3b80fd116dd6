//! Futures that run to completion even if they are dropped.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::runtime::Handle;

tokio::task_local! {
    static DETACHED: ();
}

/// Whether the current task continues a future that its caller has dropped.
pub(crate) fn is_detached() -> bool {
    DETACHED.try_with(|()| ()).is_ok()
}

/// Wraps a future. If dropped before completion, it spawns the future as a task and discards the output. The future
/// keeps its resources until it completes.
pub(crate) struct DetachOnDrop<F: Future<Output: Send> + Send + 'static> {
    /// `None` after completion.
    future: Option<Pin<Box<F>>>,
}

impl<F: Future<Output: Send> + Send + 'static> DetachOnDrop<F> {
    /// The future does not start until it is polled or dropped.
    pub(crate) fn new(future: F) -> Self {
        Self {
            future: Some(Box::pin(future)),
        }
    }
}

impl<F: Future<Output: Send> + Send + 'static> Future for DetachOnDrop<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let Some(future) = &mut self.future else {
            return Poll::Pending;
        };
        let result = future.as_mut().poll(context);
        if result.is_ready() {
            self.future = None;
        }
        result
    }
}

impl<F: Future<Output: Send> + Send + 'static> Drop for DetachOnDrop<F> {
    fn drop(&mut self) {
        // Without a runtime, the future cannot continue.
        if let Some(future) = self.future.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(DETACHED.scope((), async move { drop(future.await) }));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::sync::{Notify, Semaphore};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn dropped_future_holds_resources_until_completion() {
        let (memory, committed) = (Arc::new(Semaphore::new(1)), Arc::new(Notify::new()));
        let held = Arc::clone(&memory).try_acquire_owned().unwrap();
        let commit = Arc::clone(&committed);
        let write = DetachOnDrop::new(async move {
            commit.notified().await;
            drop(held);
        });
        assert!(tokio::time::timeout(Duration::from_secs(1), write).await.is_err());
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(memory.available_permits(), 0, "the write has not committed yet");
        committed.notify_one();
        let _ = memory.acquire().await.unwrap();
    }

    #[tokio::test]
    async fn awaited_future_returns_its_output() {
        assert_eq!(DetachOnDrop::new(async { 7 }).await, 7);
    }
}
