//! Tests of declared schemas on an in-memory database.

#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "tests")]

mod definitions;
mod expressions;
mod memory;
mod random;
