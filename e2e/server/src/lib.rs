//! Code shared by the contenders of `e2e/bench server` and `e2e/bench nodes`.
//!
//! - [`node`]: a `pliant-node` process
//! - [`postgres`]: a PostgreSQL server

pub mod node;
pub mod postgres;
