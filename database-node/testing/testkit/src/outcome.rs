//! What a client knows about an operation.

use serde::{Deserialize, Serialize};

/// The result of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// It succeeded.
    Ok,
    /// Its precondition failed.
    Conflict,
    /// There was nothing to delete.
    Missing,
    /// It may have been applied, or may be applied later.
    Unknown,
    /// It was not applied and never will be.
    Failed,
}
