//! Keeps large futures out of the request path.

use std::pin::Pin;

/// Creates a future on the heap. An awaited future is part of each caller's, and is copied whenever one of them starts. `Box::pin`
/// prevents that, but still reserves the caller's stack, whose pages every poll probes even if it takes another branch.
#[inline(never)]
pub(crate) fn boxed<F: Future>(create: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::pin(create())
}
