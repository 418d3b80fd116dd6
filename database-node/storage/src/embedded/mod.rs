//! The embedded interface, blocking and async.

pub(crate) mod apis;
pub mod asynchronous;
pub mod database;
pub(crate) mod declared;
pub(crate) mod repack;
mod replica;
#[allow(missing_docs)]
pub(crate) mod shard_replica;
pub mod snapshot;
pub mod storage;
mod tuner;
