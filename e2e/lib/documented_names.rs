//! The Rust names that the manual of the previous release mentions outside its code blocks. `e2e/check-api` compiles this.

#![allow(dead_code, unused_imports)]

use pliantdb_client::{Client, Consistency, RemoteDatabase, Trust};
use pliantdb_core::admin;
use pliantdb_server::{Builder, Server};
use pliantdb_storage::backup::{BackupTarget, backup};
use pliantdb_storage::check::check;
use pliantdb_storage::dump::dump;
use pliantdb_storage::encryption::KeyVault;
use pliantdb_storage::{AsyncDatabase, AsyncStorage, Connection, Database, Error, FeedStart, Freshness};

fn methods(storage: &AsyncStorage, target: &BackupTarget) {
    let _ = (
        backup(storage.blocking(), target),
        dump(storage.blocking(), Vec::new()),
    );
    let _ = (
        Database::apply_schema,
        Database::repack,
        Database::segment_count,
        AsyncDatabase::repack,
    );
    let _ = (Server::builder, Builder::embed, RemoteDatabase::position);
}

fn fields(client: pliantdb_client::Options, storage: pliantdb_storage::Options) {
    let _ = (client.answer_timeout, client.credentials, client.finds_nodes);
    let _ = (storage.change_retention, storage.encryption);
}

fn variants(error: Error) {
    let _ = (Consistency::AtLeast, Consistency::Quorum, Consistency::Within);
    let _ = (
        FeedStart::Now,
        Freshness::Stale,
        Trust::Authorities,
        Trust::Fingerprint,
    );
    let _ = (
        Error::Busy,
        Error::CursorExpired,
        Error::Disconnected,
        Error::DiskFull,
        Error::Lagged,
    );
    let _ = (Error::Unavailable, Error::UnknownOutcome);
    let _ = matches!(
        error,
        Error::OtherNaturalId { .. } | Error::SnapshotExpired { .. }
    );
}

fn main() {}
