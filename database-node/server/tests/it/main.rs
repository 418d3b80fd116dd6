//! Tests of the real `pliant-node` binary. Each test starts its own processes on free ports.

#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "tests")]

mod access;
mod accounts;
mod apis;
mod backup_pull;
mod bad_input;
mod certificates;
mod cli;
mod cluster;
mod compatibility;
mod dashboard;
mod databases;
mod declared;
mod documents;
mod dual_stack;
mod durability;
mod feed;
mod file_limit;
mod getting_started;
mod gzip;
mod idempotency;
mod identity;
mod key_values;
mod layers;
mod limits;
mod listing;
mod logging;
mod maintenance;
mod messages;
mod node;
mod openapi;
mod operations;
mod patch;
mod permissions;
mod protocols;
mod queue;
mod raw_quic;
mod recovery;
mod segments;
mod shutdown;
mod startup;
mod test_server;
mod traces;
mod transactions;
mod views;
