//! Transactions and reads across shards (docs/internals/shards.md). The server and the simulator both run this code, and
//! supply its I/O and its time through traits.

#![allow(
    async_fn_in_trait,
    reason = "the server's futures are Send, and the simulator's are not"
)]
#![allow(
    clippy::missing_errors_doc,
    reason = "every step can fail like the host's calls"
)]

mod reads;
mod transaction;

pub use reads::{ObservedReplica, Observer, ReadSet, observe_settled};
pub use transaction::{OnLock, TransactionHost, coordinate};
