//! Counts the work and the memory of expressions, and lets a [`Supervisor`] pause or cancel them.
//!
//! A *step* is about one comparison of two numbers. An *evaluation* is one expression on one document. A *request* is the
//! work inside [`limited`] or [`briefly`]. The meter is local to the thread, because the CEL library passes no state to functions.
//!
//! Conditions and index keys treat a failed evaluation as false or null. An exceeded limit must not change a result in that
//! way, so it fails the whole request. Outside a request, only migrations have limits.

use std::cell::RefCell;
use std::rc::Rc;

use pliantdb_core::Error;

use crate::limits::{MAX_EVALUATION_BYTES, MAX_EVALUATION_STEPS, MAX_REQUEST_STEPS};

/// Scanning or copying this many bytes is one step.
pub(crate) const BYTES_PER_STEP: usize = 16;
/// The steps that a thread which must not block may take.
const BRIEF_STEPS: u64 = 50_000;
const STEPS_PER_CHECKPOINT: u64 = 10_000;
/// An evaluation that needs more calls [`Supervisor::reserve_memory`] first.
const UNRESERVED_BYTES: usize = 2 << 20;

/// Decides when the work of a thread may proceed. Its methods may block.
pub trait Supervisor {
    /// Returns `false` if the result is no longer needed.
    fn checkpoint(&self) -> bool;

    /// Like [`Supervisor::checkpoint`], and waits until the work may use up to [`MAX_EVALUATION_BYTES`].
    fn reserve_memory(&self) -> bool;

    /// The work no longer needs any memory that it has reserved.
    fn release_memory(&self) {}
}

/// What follows when an evaluation exceeds a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Enforcement {
    FailRequest,
    /// For migrations, which run on every read. The document must stay readable.
    FailEvaluation,
    /// For migrations that began on a release without limits.
    None,
}

/// The work must end. The meter has recorded why.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stopped;

#[derive(Clone, Copy, Default)]
struct Evaluation {
    is_limited: bool,
    steps: u64,
    bytes: usize,
    /// The size of the largest input, which is not counted, so that any one string can be read.
    exempt_bytes: usize,
    /// The part of `bytes` that outlives an iteration of the current loop.
    retained_bytes: usize,
}

impl Evaluation {
    fn exceeded_limit(&self) -> Option<(u64, &'static str)> {
        match () {
            () if !self.is_limited => None,
            () if self.bytes.saturating_sub(self.exempt_bytes) > MAX_EVALUATION_BYTES => {
                Some((MAX_EVALUATION_BYTES as u64, "bytes"))
            }
            () => (self.steps > MAX_EVALUATION_STEPS).then_some((MAX_EVALUATION_STEPS, "steps")),
        }
    }
}

struct Request {
    steps_left: u64,
    /// The memory of the [`Arguments`] that exist.
    argument_bytes: usize,
    failure: Option<Box<Error>>,
}

struct Meter {
    request: Option<Request>,
    evaluation: Option<Evaluation>,
    steps_since_checkpoint: u64,
    supervisor: Option<Rc<dyn Supervisor>>,
}

thread_local! {
    static METER: RefCell<Meter> = const {
        RefCell::new(Meter { request: None, evaluation: None, steps_since_checkpoint: 0, supervisor: None })
    };
}

impl Meter {
    fn failure(&self) -> Option<&Error> {
        self.request.as_ref()?.failure.as_deref()
    }

    fn fail(&mut self, error: impl FnOnce() -> Error) {
        if let Some(request) = &mut self.request {
            request.failure.get_or_insert_with(|| Box::new(error()));
        }
    }

    fn checkpoint(&mut self) -> Result<(), Error> {
        self.steps_since_checkpoint = 0;
        let supervisor = self.supervisor.as_ref();
        if supervisor.is_none_or(|supervisor| supervisor.checkpoint()) {
            return Ok(());
        }
        self.fail(|| Error::TimedOut);
        Err(Error::TimedOut)
    }

    fn spend(&mut self, steps: u64, bytes: usize) -> Result<(), Stopped> {
        let mut is_large = false;
        if let Some(evaluation) = &mut self.evaluation {
            evaluation.steps = evaluation.steps.saturating_add(steps);
            evaluation.bytes = evaluation.bytes.saturating_add(bytes);
            if evaluation.exceeded_limit().is_some() {
                return Err(Stopped);
            }
            is_large = bytes > 0 && evaluation.bytes > UNRESERVED_BYTES;
        }
        if let Some(request) = &mut self.request {
            request.steps_left = request.steps_left.saturating_sub(steps);
            if request.steps_left == 0 {
                self.fail(|| Error::Invalid(format!(
                    "the expressions and patterns of the request need more than {MAX_REQUEST_STEPS} steps; simplify them, or read or write fewer documents at a time"
                )));
            }
        }
        let supervisor = self.supervisor.as_ref().filter(|_| is_large);
        if supervisor.is_some_and(|supervisor| !supervisor.reserve_memory()) {
            self.fail(|| Error::TimedOut);
        }
        self.steps_since_checkpoint = self.steps_since_checkpoint.saturating_add(steps);
        if self.steps_since_checkpoint >= STEPS_PER_CHECKPOINT {
            // Outside a request, nothing would discard the results of failed evaluations, so the work continues.
            let _ = self.checkpoint();
        }
        self.failure().map_or(Ok(()), |_| Err(Stopped))
    }
}

/// Resets a part of the meter, also after a panic, because threads are reused.
struct Reset<F: FnMut(&mut Meter)>(F);

impl<F: FnMut(&mut Meter)> Drop for Reset<F> {
    fn drop(&mut self) {
        METER.with_borrow_mut(&mut self.0);
    }
}

/// Runs work under a supervisor.
pub fn supervise<T>(supervisor: Rc<dyn Supervisor>, work: impl FnOnce() -> T) -> T {
    let mut outer = METER.with_borrow_mut(|meter| meter.supervisor.replace(supervisor));
    let _reset = Reset(|meter: &mut Meter| meter.supervisor = outer.take());
    work()
}

/// Lets the thread's supervisor pause the work.
///
/// # Errors
/// [`Error::TimedOut`] if the work is cancelled.
pub fn checkpoint() -> Result<(), Error> {
    METER.with_borrow_mut(Meter::checkpoint)
}

fn request<T>(steps: u64, work: impl FnOnce() -> T) -> Result<T, Error> {
    let new = Request {
        steps_left: steps,
        argument_bytes: 0,
        failure: None,
    };
    let mut outer = METER.with_borrow_mut(|meter| meter.request.replace(new));
    let _reset = Reset(|meter: &mut Meter| meter.request = outer.take());
    let result = work();
    check().map(|()| result)
}

/// Runs work as one request, or as a part of the thread's current one.
///
/// # Errors
/// [`Error::Invalid`] if it exceeds a limit, and [`Error::TimedOut`] if it is cancelled.
pub fn limited<T>(work: impl FnOnce() -> T) -> Result<T, Error> {
    if METER.with_borrow(|meter| meter.request.is_none()) {
        return request(MAX_REQUEST_STEPS, work);
    }
    let result = work();
    check().map(|()| result)
}

/// Runs work as a request of its own, as it would on another thread.
///
/// # Errors
/// As [`limited`].
pub fn separately<T>(work: impl FnOnce() -> T) -> Result<T, Error> {
    request(MAX_REQUEST_STEPS, work)
}

/// Runs work on a thread that must not block. Returns `None` if it needs too many steps for that, so it must have no effects.
pub fn briefly<T>(work: impl FnOnce() -> T) -> Option<T> {
    request(BRIEF_STEPS, work).ok()
}

/// Returns `None`, and lets the request continue, if an evaluation within `work` exceeds its own limits.
pub(crate) fn unless_exceeded<T>(work: impl FnOnce() -> T) -> Option<T> {
    check().ok()?;
    let result = work();
    let has_failed = METER.with_borrow_mut(|meter| {
        let Some(request) = meter.request.as_mut().filter(|request| request.failure.is_some()) else {
            return false;
        };
        if request.steps_left > 0 && request.failure.as_deref() != Some(&Error::TimedOut) {
            request.failure = None;
        }
        true
    });
    (!has_failed).then_some(result)
}

/// Returns the error of the current request, if it has failed.
pub(crate) fn check() -> Result<(), Error> {
    METER.with_borrow(|meter| meter.failure().cloned().map_or(Ok(()), Err))
}

/// Runs one evaluation. `subject` names it in the request's error.
pub(crate) fn evaluate<T>(
    enforcement: Enforcement,
    subject: impl FnOnce() -> String,
    work: impl FnOnce() -> T,
) -> Result<T, Stopped> {
    let outer = METER.with_borrow_mut(|meter| {
        let is_limited = match enforcement {
            Enforcement::FailRequest => meter.request.is_some(),
            Enforcement::FailEvaluation => true,
            Enforcement::None => false,
        };
        meter.evaluation.replace(Evaluation {
            is_limited,
            ..Evaluation::default()
        })
    });
    let _reset = Reset(|meter: &mut Meter| {
        meter.evaluation = outer;
        let request = meter.request.as_ref();
        let holds_memory =
            outer.is_some() || request.is_some_and(|request| request.argument_bytes > UNRESERVED_BYTES);
        if let Some(supervisor) = meter.supervisor.as_ref().filter(|_| !holds_memory) {
            supervisor.release_memory();
        }
    });
    let result = work();
    METER.with_borrow_mut(|meter| {
        let Some((limit, unit)) = meter.evaluation.and_then(|evaluation| evaluation.exceeded_limit()) else {
            return meter.failure().map_or(Ok(()), |_| Err(Stopped));
        };
        if enforcement == Enforcement::FailRequest {
            meter.fail(|| {
                Error::Invalid(format!(
                    "{} needs more than {limit} {unit} for one document; simplify it, or use shorter strings and arrays",
                    subject()
                ))
            });
        }
        Err(Stopped)
    })?;
    // The result stays out of the closure, because dropping it can use the meter.
    Ok(result)
}

/// Accounts for work and for the memory of its result, before it is done.
pub(crate) fn spend(steps: usize, bytes: usize) -> Result<(), Stopped> {
    METER.with_borrow_mut(|meter| meter.spend(steps as u64, bytes))
}

/// Changes the current evaluation, unless it has exceeded a limit, which is final.
fn adjust(change: impl FnOnce(&mut Evaluation)) {
    METER.with_borrow_mut(|meter| {
        let evaluation = meter.evaluation.as_mut();
        if let Some(evaluation) = evaluation.filter(|evaluation| evaluation.exceeded_limit().is_none()) {
            change(evaluation);
        }
    });
}

/// The memory that the current evaluation holds.
pub(crate) fn bytes() -> usize {
    METER.with_borrow(|meter| meter.evaluation.map_or(0, |evaluation| evaluation.bytes))
}

/// Records that the evaluation has freed all its memory but `bytes`.
pub(crate) fn release_to(bytes: usize) {
    adjust(|evaluation| evaluation.bytes = evaluation.bytes.min(bytes));
}

pub(crate) fn exempt_input(bytes: usize) {
    adjust(|evaluation| evaluation.exempt_bytes = evaluation.exempt_bytes.max(bytes));
}

/// Loops are not nested, so one mark suffices.
pub(crate) fn start_loop() {
    adjust(|evaluation| evaluation.retained_bytes = evaluation.bytes);
}

/// Frees the temporary values of the previous iteration.
pub(crate) fn start_iteration() {
    adjust(|evaluation| evaluation.bytes = evaluation.retained_bytes);
}

/// Accounts for a member of a loop's result.
pub(crate) fn retain(bytes: usize) -> Result<(), Stopped> {
    adjust(|evaluation| evaluation.retained_bytes = evaluation.retained_bytes.saturating_add(bytes));
    spend(bytes / BYTES_PER_STEP, bytes)
}

/// The memory of an expression's converted parameters, which outlive its evaluations. Every condition has its own copy.
#[derive(Default)]
pub(crate) struct Arguments(usize);

impl Arguments {
    pub(crate) fn hold(bytes: usize) -> Self {
        METER.with_borrow_mut(|meter| {
            let Some(request) = &mut meter.request else {
                return Self(0);
            };
            request.argument_bytes += bytes;
            if request.argument_bytes > MAX_EVALUATION_BYTES {
                meter.fail(|| Error::Invalid(format!(
                    "the expressions need more than {MAX_EVALUATION_BYTES} bytes for their parameters; pass shorter strings and arrays"
                )));
            }
            Self(bytes)
        })
    }
}

impl Drop for Arguments {
    fn drop(&mut self) {
        METER.with_borrow_mut(|meter| {
            if let Some(request) = &mut meter.request {
                request.argument_bytes = request.argument_bytes.saturating_sub(self.0);
            }
        });
    }
}
