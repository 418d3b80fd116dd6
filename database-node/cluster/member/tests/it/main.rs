//! Tests of cluster members, each with its own data directory and socket.

#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests"
)]

mod conversion;
mod databases;
mod full_disk;
mod lifecycle;
mod renewal;
mod states;
mod testbed;
