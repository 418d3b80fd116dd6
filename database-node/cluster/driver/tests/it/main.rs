//! Tests of in-process nodes, with in-memory and on-disk stores.

#![allow(clippy::panic, clippy::unwrap_used, reason = "tests")]

mod cluster;
mod failures;
mod three_nodes;
