//! One piece of work on a blocking thread. At each checkpoint, it pays for its time and may wait for its next turn.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use pliantdb_query::meter::{self, Supervisor};

use super::usage::{Account, Share};
use super::{FairSemaphore, Permit, WORKERS};
use crate::resources::processors::thread_time;

const TIME_SLICE: Duration = Duration::from_millis(2);
/// A turn that lasts this long belongs to work without checkpoints, or to a thread that is blocked. Others then run as long without one.
const STALLED_TURN: Duration = Duration::from_millis(500);
const CANCELLATION_POLL_INTERVAL: Duration = Duration::from_millis(50);

thread_local! {
    static CURRENT: RefCell<Option<Rc<Running>>> = const { RefCell::new(None) };
    static WAITED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Its clones run the parts of one job on several threads.
#[derive(Clone)]
pub(crate) struct Job {
    pub(super) account: Arc<Account>,
    pub(super) is_cancelled: Arc<AtomicBool>,
}

impl Job {
    /// The job of this thread.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.with_borrow(|running| Some(running.as_ref()?.job.clone()))
    }

    /// How long this thread's jobs have waited for turns and for memory, in total.
    pub(crate) fn time_waited() -> Duration {
        WAITED.get()
    }

    /// Whether it may take further cores without a turn.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.account.share() == Share::Unrestricted
    }

    /// Gives up this thread's permits until its next checkpoint. Call it before waiting for a thread that may need them.
    pub(crate) fn release_current() {
        if let Some(running) = CURRENT.with_borrow(Clone::clone) {
            running.end_slice();
            running.memory.take();
        }
    }

    /// Waits for a turn, and runs the work on this thread. Returns `None` if the job is cancelled before that.
    pub(crate) fn run<T>(self, work: impl FnOnce() -> T) -> Option<T> {
        struct Leave;
        impl Drop for Leave {
            fn drop(&mut self) {
                Job::release_current();
                CURRENT.take();
            }
        }
        let running = Rc::new(Running {
            job: self,
            slice: Cell::new(None),
            turn: RefCell::new(None),
            memory: RefCell::new(None),
        });
        CURRENT.set(Some(Rc::clone(&running)));
        let _leave = Leave;
        let (account, started) = (Arc::clone(&running.job.account), thread_time());
        let result = running.checkpoint().then(|| meter::supervise(running, work));
        account
            .job_micros
            .fetch_add(thread_time().saturating_sub(started).as_micros() as u64, Relaxed);
        result
    }
}

struct Running {
    job: Job,
    /// The start and the length of the current time slice.
    slice: Cell<Option<(Instant, Duration)>>,
    turn: RefCell<Option<Permit>>,
    memory: RefCell<Option<Permit>>,
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Running {
    fn is_cancelled(&self) -> bool {
        self.job.is_cancelled.load(Relaxed)
    }

    fn end_slice(&self) {
        if let Some((started, _)) = self.slice.take() {
            let now = Instant::now();
            WORKERS.usage.charge(&self.job.account, now - started, now);
        }
        self.turn.take();
    }

    fn start_slice(&self) {
        let turns = match self.job.account.share() {
            Share::Unrestricted => None,
            Share::AllCores => Some(&WORKERS.all_cores),
            Share::SpareOneCore => Some(&WORKERS.all_but_one_core),
        };
        let mut length = TIME_SLICE;
        if let Some(turns) = turns {
            let mut progress = (turns.releases(), Instant::now());
            let turn = self.wait_for(turns, || {
                if turns.releases() != progress.0 {
                    progress = (turns.releases(), Instant::now());
                }
                progress.1.elapsed() >= STALLED_TURN || self.job.is_unrestricted()
            });
            if turn.is_none() && !self.job.is_unrestricted() {
                length = STALLED_TURN;
            }
            self.turn.replace(turn);
        }
        self.slice.set(Some((Instant::now(), length)));
    }

    /// Blocks until it has a permit, the job is cancelled, or `gives_up`.
    fn wait_for(&self, semaphore: &FairSemaphore, mut gives_up: impl FnMut() -> bool) -> Option<Permit> {
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        let mut acquiring = pin!(semaphore.acquire(&self.job.account.database));
        loop {
            if let Poll::Ready(permit) = acquiring.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(permit);
            }
            if self.is_cancelled() || gives_up() {
                return None;
            }
            let parked = Instant::now();
            thread::park_timeout(CANCELLATION_POLL_INTERVAL);
            WAITED.set(WAITED.get() + parked.elapsed());
        }
    }
}

impl Supervisor for Running {
    fn checkpoint(&self) -> bool {
        if self
            .slice
            .get()
            .is_none_or(|(started, length)| started.elapsed() >= length)
        {
            self.end_slice();
            self.start_slice();
        }
        !self.is_cancelled()
    }

    fn reserve_memory(&self) -> bool {
        if self.memory.borrow().is_none() {
            // The jobs that have the memory need turns to finish.
            self.end_slice();
            self.memory
                .replace(self.wait_for(&WORKERS.large_evaluations, || false));
        }
        self.checkpoint()
    }

    fn release_memory(&self) {
        self.memory.take();
    }
}
