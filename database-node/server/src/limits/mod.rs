//! Limits on the memory, file descriptors and write queues that clients can use.

pub(crate) mod file_limit;
pub(crate) mod read_budget;
pub(crate) mod request_memory;
pub(crate) mod write_admission;
