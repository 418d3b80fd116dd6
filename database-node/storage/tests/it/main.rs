//! The storage's integration tests, in one binary because linking RocksDB is slow.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stderr,
    clippy::unwrap_used,
    reason = "tests"
)]

mod accounts;
mod async_waits;
mod backup;
mod backup_lifecycle;
mod backup_links;
mod backup_pruning;
mod check;
mod crash;
mod damaged_files;
mod declared;
mod determinism;
mod dump;
mod embedded;
mod encryption;
mod features_model;
mod full_disk;
mod groups;
mod idempotency;
mod killed;
mod killed_stores;
mod large_writes;
mod lazy_views;
mod listing;
mod model;
mod repack;
mod s3;
mod snapshots;
mod store;
mod torn_log;
mod value_files;
mod view_builds;
