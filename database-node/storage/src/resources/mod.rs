//! Budgets for memory, disk space, file descriptors and processor time.

pub(crate) mod disk_space;
pub mod memory;
pub mod open_files;
pub(crate) mod time_slice;
