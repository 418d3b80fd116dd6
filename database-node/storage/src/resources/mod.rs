//! Budgets for memory, file descriptors and processor time.

mod cgroup;
pub mod memory;
pub mod open_files;
pub mod processors;
pub(crate) mod time_slice;
pub mod workers;
