//! Shares the process's threads and cores between databases. `docs/decisions/0019-isolation.md` explains the design.
//!
//! - `fair_semaphore`: permits that databases get in turn
//! - `usage`: the processor time of each database, and the share that follows from it
//! - `job`: work on a blocking thread, which pauses and is cancelled at checkpoints
//! - `write_window`: the limit on a database's writes in flight

mod fair_semaphore;
mod job;
mod usage;
mod write_window;

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use pliantdb_core::{DatabaseName, Error};
use pliantdb_query::meter;

pub use self::fair_semaphore::{Capacity, FairSemaphore, Permit};
pub(crate) use self::job::Job;
use self::usage::{Account, Share, Usage};
pub use self::write_window::WritePermit;

/// They leave a part of a server's 64 blocking threads to work that waits for other work.
const THREADS: Capacity = Capacity {
    shared: 32,
    reserve: 16,
    guaranteed: 4,
};
/// The estimated time that a request takes in the protocols and in the kernel.
const REQUEST_TIME: Duration = Duration::from_micros(100);
/// Bounds the delay behind a burst of writes, or behind an admitted task that is not polled, such as a stalled response stream.
const MAX_ADMISSION_DELAY: Duration = Duration::from_secs(1);

/// There is one per process, because all its storages and replicas run on the same cores.
static WORKERS: LazyLock<Workers> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let turns = |shared| {
        FairSemaphore::new(Capacity {
            shared,
            reserve: 0,
            guaranteed: 0,
        })
    };
    Workers {
        usage: Usage::new(cores, Instant::now()),
        threads: FairSemaphore::new(THREADS),
        all_cores: turns(cores),
        all_but_one_core: turns(all_but_one(cores)),
        large_evaluations: FairSemaphore::new(Capacity {
            shared: 2,
            reserve: 1,
            guaranteed: 1,
        }),
    }
});

struct Workers {
    usage: Usage,
    threads: FairSemaphore,
    all_cores: FairSemaphore,
    all_but_one_core: FairSemaphore,
    /// The jobs whose expressions may use much memory.
    large_evaluations: FairSemaphore,
}

fn all_but_one(cores: usize) -> usize {
    cores.saturating_sub(1).max(1)
}

/// Counts a request, and lets the runtime's other tasks run first if its database must yield.
///
/// The runtime polls its tasks in order, so a flood of cheap requests would queue in front of those of a quiet database. Here
/// the flood waits outside that queue, and only a few of its requests enter per poll of the sockets.
pub async fn admit(database: &DatabaseName) {
    let account = WORKERS.usage.account(database);
    WORKERS.usage.charge(&account, REQUEST_TIME, Instant::now());
    if account.share() == Share::SpareOneCore {
        Box::pin(async {
            let _admission = tokio::time::timeout(MAX_ADMISSION_DELAY, account.admissions.acquire()).await;
            tokio::task::yield_now().await;
        })
        .await;
    }
}

/// Waits until a client's write fits into its database's window, if other databases are active.
///
/// The node that receives a forwarded write must not call it again, or two nodes could wait for each other's windows.
pub async fn admit_write(database: &DatabaseName, bytes: usize) -> Option<WritePermit> {
    let account = WORKERS
        .usage
        .is_shared()
        .then(|| WORKERS.usage.account(database))?;
    let entering = tokio::time::timeout(MAX_ADMISSION_DELAY, account.writes.enter(bytes));
    Box::pin(entering).await.ok()?
}

/// The processor time that each active database has used in [`run`] since the last call.
#[must_use]
pub fn take_job_times() -> HashMap<DatabaseName, Duration> {
    WORKERS.usage.take_job_times()
}

fn timed<T>(account: &Account, work: impl FnOnce() -> T) -> Option<T> {
    let started = Instant::now();
    let (result, now) = (meter::briefly(work), Instant::now());
    WORKERS.usage.charge(account, now - started, now);
    result
}

/// Tries work without effects on a thread that must not block. After `None`, its expressions are too expensive: use [`run`].
pub fn try_inline<T>(database: &DatabaseName, work: impl FnOnce() -> T) -> Option<T> {
    timed(&WORKERS.usage.account(database), work)
}

/// Like [`try_inline`] for a query, which does not run there while its database must leave a core to others.
pub fn try_query_inline<T>(database: &DatabaseName, work: impl FnOnce() -> Option<T>) -> Option<T> {
    let account = WORKERS.usage.account(database);
    (account.share() != Share::SpareOneCore).then(|| timed(&account, work))??
}

struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Runs work on a blocking thread, within its database's share. Dropping the future cancels it.
///
/// The work must not write, because it can end at any checkpoint. It must not wait for other work of this kind, which may need its thread.
///
/// # Errors
/// Those of the work.
pub async fn run<T: Send + 'static>(
    database: &DatabaseName,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let thread = WORKERS.threads.acquire(database).await;
    let cancellation = CancelOnDrop(Arc::default());
    let job = Job {
        account: WORKERS.usage.account(database),
        is_cancelled: Arc::clone(&cancellation.0),
    };
    match tokio::task::spawn_blocking(move || (job.run(work), thread).0).await {
        Ok(result) => result.unwrap_or(Err(Error::TimedOut)),
        Err(error) => Err(Error::Storage(format!("the request did not complete: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use tokio::sync::mpsc;
    use tokio::task::JoinSet;

    use super::*;

    /// Starts jobs that call `step` between checkpoints until they are cancelled. The channel closes when all have ended.
    fn start_endless(
        count: usize,
        step: impl Fn() + Clone + Send + 'static,
    ) -> (JoinSet<Result<(), Error>>, mpsc::UnboundedReceiver<()>) {
        let (mut jobs, (started, starts)) = (JoinSet::new(), mpsc::unbounded_channel());
        for _ in 0..count {
            let (started, step) = (started.clone(), step.clone());
            let work = move || {
                started.send(()).unwrap();
                loop {
                    meter::checkpoint()?;
                    step();
                }
            };
            jobs.spawn(async { run(&"busy".parse().unwrap(), work).await });
        }
        (jobs, starts)
    }

    #[tokio::test]
    async fn busy_database_leaves_threads_and_a_core_to_a_quiet_one_and_stops_when_cancelled() {
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        static PEAK: AtomicUsize = AtomicUsize::new(0);
        static STEPS: AtomicUsize = AtomicUsize::new(0);
        let (jobs, mut starts) = start_endless(2 * THREADS.shared, || {
            PEAK.fetch_max(RUNNING.fetch_add(1, Relaxed) + 1, Relaxed);
            std::thread::sleep(Duration::from_millis(1));
            RUNNING.fetch_sub(1, Relaxed);
            STEPS.fetch_add(1, Relaxed);
        });
        for _ in 0..THREADS.shared {
            starts.recv().await.unwrap();
        }
        let cores = all_but_one(std::thread::available_parallelism().unwrap().get());
        let (quiet, deadline) = ("quiet".parse().unwrap(), Instant::now() + Duration::from_secs(60));
        // The restriction begins with the next review.
        loop {
            PEAK.store(0, Relaxed);
            let target = STEPS.load(Relaxed) + 200;
            while STEPS.load(Relaxed) < target {
                run(&quiet, || Ok(())).await.unwrap();
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            if PEAK.load(Relaxed) <= cores {
                break;
            }
            assert!(Instant::now() < deadline, "{PEAK:?} jobs run at once");
        }
        assert!(starts.is_empty(), "it took more than the shared threads");
        drop(jobs);
        while starts.recv().await.is_some() {}
    }
}
