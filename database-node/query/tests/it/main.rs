//! Tests of declared schemas on an in-memory database.

#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "tests")]

mod aggregates;
mod blog;
mod cascades;
mod corrections;
mod definitions;
mod expressions;
mod find;
mod functions;
mod hazards;
mod limits;
mod memory;
mod oracle;
mod random;
mod relations;
mod rewrite;
mod safe_defaults;
mod writes;
mod yaml;
