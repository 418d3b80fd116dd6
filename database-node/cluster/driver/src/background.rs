//! Short blocking jobs that yield to clients, such as reading a block for a backup.

use std::sync::Arc;
use std::thread;

use tokio::sync::{Semaphore, oneshot};

use crate::budget::{Pacer, SharedBudget};

/// How many jobs run at once, which bounds their memory.
pub(crate) const MAX_JOBS: usize = 4;
/// Such a thread still gets a tenth of a busy processor.
const NICENESS: i32 = 10;

fn lower_thread_priority() {
    // Elsewhere this would affect the whole process.
    if cfg!(target_os = "linux") {
        let _ = rustix::process::nice(NICENESS);
    }
}

/// Each job gets a new thread, because a pooled one could not raise its priority again.
pub(crate) async fn run<T: Send + 'static>(
    permits: Arc<Semaphore>,
    budget: Arc<SharedBudget>,
    job: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let permit = permits.acquire_owned().await.ok()?;
    let (done, result) = oneshot::channel();
    let work = move || {
        lower_thread_priority();
        let pacer = Pacer::new(budget);
        let output = job();
        // Delaying the result also slows the caller, which may share this node's disk and processors.
        thread::sleep(pacer.finish());
        drop(permit);
        done.send(output).is_ok()
    };
    thread::Builder::new()
        .name("node-background".to_owned())
        .spawn(work)
        .ok()?;
    result.await.ok()
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;

    #[test]
    fn short_job_holds_a_permit_and_counts_as_background_work() {
        let (permits, budget) = (Arc::new(Semaphore::new(1)), Arc::<SharedBudget>::default());
        let observed = Arc::clone(&permits);
        let job = move || observed.available_permits();
        assert_eq!(
            block_on(run(Arc::clone(&permits), Arc::clone(&budget), job)),
            Some(0)
        );
        assert_eq!(permits.available_permits(), 1);
        assert!(budget.take_used());
    }
}
