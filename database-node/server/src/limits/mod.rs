//! Limits on the memory and file descriptors that clients can use.

pub(crate) mod file_limit;
pub(crate) mod read_budget;
pub(crate) mod request_memory;
