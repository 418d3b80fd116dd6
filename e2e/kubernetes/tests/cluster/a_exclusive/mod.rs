//! Tests that need the testbed exclusively, because they disrupt Kubernetes or the operator, or need its processors.
//!
//! Tests start in name order, and the `a_` prefix makes these run first, back to back. Interleaved with the others,
//! each would wait for all running tests and block all pending ones. Tests that start together create their databases
//! before they take the exclusive lock.

mod autoscaling;
mod drain;
mod latency;
mod leadership;
mod network_partition;
mod operator_outage;
mod owner_actions;
mod rebalancing;
pub mod rolling_updates;
mod scaling;
mod shop;
mod spreading;
mod upgrade;
mod volume_replacement;
