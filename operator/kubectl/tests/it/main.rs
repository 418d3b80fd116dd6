//! Tests of the real `kubectl-pliant`, each with an API server of its own that stands in for Kubernetes.

#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "tests")]

mod api;
mod decisions;
mod help;
mod leading;
mod nodes;
mod rebalance;
mod report;
mod restart;
mod run;
mod status;
