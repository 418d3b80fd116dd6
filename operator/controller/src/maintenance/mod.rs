//! Applies the maintenance windows, which `pliant_maintenance` evaluates, to a cluster's operations. Pure.
//!
//! - `decisions`: the user's decision about an operation
//! - `window_permits`: when an operation may start
//! - `window_status`: the pending operations and windows in the status

pub mod decisions;
pub mod window_permits;
pub mod window_status;
