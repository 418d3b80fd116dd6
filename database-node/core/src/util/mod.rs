//! Helpers shared by the crates of this workspace.

#[doc(hidden)]
pub mod backoff;
#[doc(hidden)]
pub mod failure;
pub(crate) mod shorten;
#[doc(hidden)]
pub mod sync;
#[doc(hidden)]
pub mod units;
