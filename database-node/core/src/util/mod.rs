//! Helpers shared by the crates of this workspace.

pub mod backoff;
pub mod failure;
pub(crate) mod shorten;
pub mod sync;
pub mod units;
