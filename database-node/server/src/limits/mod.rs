//! Limits on the memory, file descriptors and write queues that clients can use.

pub(crate) mod file_limit;
pub(crate) mod memory;
pub(crate) mod write_admission;
