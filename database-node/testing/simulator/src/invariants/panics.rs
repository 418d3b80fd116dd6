//! No node panics.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::Violation;

/// Runs a closure, and turns a panic into a violation.
pub(crate) fn guard<T>(run: impl FnOnce() -> T) -> Result<T, Violation> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|_| Violation {
        invariant: "no node panics",
        details: "see the panic message above".to_owned(),
    })
}
