//! The embedded interface, blocking and async.

pub(crate) mod apis;
pub mod asynchronous;
pub mod database;
pub(crate) mod repack;
pub mod snapshot;
pub mod storage;
mod tuner;
