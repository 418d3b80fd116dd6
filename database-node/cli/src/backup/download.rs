//! Downloads a backup of format 1 from one node. Standalone nodes and clusters of earlier releases support only this.

use std::io::{self, Cursor, Read};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use pliantdb_storage::backup::{BackupFile, BackupInfo, BackupReport, BackupTarget};
use pliantdb_storage::internal::backup::upload_concurrently;
use serde::Deserialize;

use super::{failed, progress};
use crate::cluster::connection::{AdminClient, AdminResponse, failure, parse_json};
use crate::failure::{Failure, Kind};
use crate::output::Output;

pub(super) const ROOT: &str = "/admin/v1/backups";
/// A node drops a backup after a minute without requests, and one part can take longer to upload.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for a node that is busy with another backup. It outlasts the lease of a killed client.
const BUSY_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) fn run(
    nodes: &[AdminClient],
    location: &BackupTarget,
    name: Option<&str>,
    out: Output,
) -> Result<BackupReport, Failure> {
    let (export, mut manifest) = prepare_any(nodes, out)?;
    if let Some(name) = name {
        name.clone_into(&mut manifest.id);
    }
    let report = progress("copied", out);
    let upload = || upload_concurrently(manifest, location, |file| Ok(export.open(file)), report);
    export.while_renewing(upload).map_err(failed)
}

/// Tries each node in turn, and again while one is busy.
fn prepare_any(nodes: &[AdminClient], out: Output) -> Result<(Export<'_>, BackupInfo), Failure> {
    let began = Instant::now();
    loop {
        let (mut is_busy, mut last) = (false, None);
        for node in nodes {
            let attempt = match node.try_send("POST", "", None) {
                Ok(AdminResponse::Success(body)) => Export::await_manifest(node, &body),
                Ok(AdminResponse::Problem { status: 404, .. }) => Err(Failure::new(
                    Kind::Failed,
                    "the address serves no backups; give --pull the node's admin listener",
                )),
                Ok(AdminResponse::Problem { status, detail }) => {
                    is_busy |= status == 409;
                    Err(failure(status, detail))
                }
                Err(failure) => Err(failure),
            };
            match attempt {
                Ok(prepared) => return Ok(prepared),
                Err(failure) => {
                    if let Some(earlier) = last.replace(failure) {
                        out.warning(&earlier.message);
                    }
                }
            }
        }
        match last {
            Some(failure) if !is_busy || began.elapsed() >= BUSY_TIMEOUT => return Err(failure),
            _ => thread::sleep(RENEW_INTERVAL),
        }
    }
}

/// A backup that a node holds for this process. Dropping it releases the backup.
struct Export<'a> {
    node: &'a AdminClient,
    path: String,
}

impl<'a> Export<'a> {
    /// `started` is the response to the request that started the backup.
    fn await_manifest(node: &'a AdminClient, started: &[u8]) -> Result<(Self, BackupInfo), Failure> {
        #[derive(Deserialize)]
        struct Started {
            id: String,
        }
        let path = format!("/{}", parse_json::<Started>(started)?.id);
        let export = Self { node, path };
        loop {
            // The node waits a few seconds before it responds with null.
            if let Some(manifest) = parse_json(&node.send("GET", &export.path, None)?)? {
                return Ok((export, manifest));
            }
        }
    }

    fn while_renewing<T>(&self, work: impl FnOnce() -> T) -> T {
        thread::scope(|scope| {
            let (_running, stopped) = mpsc::channel::<()>();
            scope.spawn(move || {
                while stopped.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    // If the backup is gone, the next download reports it.
                    let _ = self.node.send("PUT", &self.path, None);
                }
            });
            work()
        })
    }

    fn open(&self, file: &BackupFile) -> Download<'a> {
        Download {
            node: self.node,
            path: format!("{}/files/{}", self.path, file.sha256),
            offset: 0,
            chunk: Cursor::default(),
        }
    }
}

impl Drop for Export<'_> {
    fn drop(&mut self) {
        // If this fails, the lease expires.
        let _ = self.node.send("DELETE", &self.path, None);
    }
}

/// Reads a file from a node, one chunk per request.
struct Download<'a> {
    node: &'a AdminClient,
    path: String,
    offset: usize,
    chunk: Cursor<Vec<u8>>,
}

impl Read for Download<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 {
            let path = format!("{}?offset={}", self.path, self.offset);
            let get = || self.node.send("GET", &path, None);
            // The node closes a connection that stays idle during a slow upload.
            let chunk = get()
                .or_else(|_| get())
                .map_err(|failure| io::Error::other(failure.message))?;
            self.offset += chunk.len();
            self.chunk = Cursor::new(chunk);
        }
        self.chunk.read(into)
    }
}
