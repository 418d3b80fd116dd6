//! Budgets for memory, file descriptors and processor time.

pub mod memory;
pub mod open_files;
pub(crate) mod time_slice;
pub mod workers;
