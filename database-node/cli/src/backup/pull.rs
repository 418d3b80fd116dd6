//! `backup --pull`: downloads a backup from a node's admin listener, and uploads it from this process.

use std::io::{self, Cursor, Read};
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use pliantdb_core::admin::display;
use pliantdb_core::protocol::BackupSummary;
use pliantdb_storage::backup::{self, BackupFile, BackupInfo, BackupReport, BackupTarget};
use serde::Deserialize;

use super::failed;
use crate::cluster::connection::{AdminClient, AdminResponse, base_url, failure, parse_json};
use crate::failure::{Failure, Kind};
use crate::output::Output;
use crate::target::TargetArgs;

const ROOT: &str = "/admin/v1/backups";
/// A node drops a backup after a minute without requests, and one part can take longer to upload.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for a node that is busy with another backup. It outlasts the lease of a killed client.
const BUSY_TIMEOUT: Duration = Duration::from_secs(90);
const MAX_CLOCK_SKEW: jiff::SignedDuration = jiff::SignedDuration::from_mins(10);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(super) struct PullArgs {
    /// Download the backup from the first available of these admin listeners, such as http://db-1:6483, and write it
    /// with this process's files and credentials; needs the permission to administer
    #[arg(long, value_name = "URL,…", value_delimiter = ',', conflicts_with_all = ["server", "data"])]
    pull: Vec<String>,

    /// With --pull: a PEM file with the CA certificates to trust for https [default: the system's trust store]
    #[arg(long, env = "PLIANT_ADMIN_AUTHORITY", value_name = "FILE")]
    admin_authority: Option<PathBuf>,

    /// With --pull: the backup's name, which starts with the UTC time. Nothing is done if it exists [default: generated]
    #[arg(long, value_name = "NAME", value_parser = parse_name, requires = "pull")]
    name: Option<String>,
}

impl PullArgs {
    pub(super) fn is_requested(&self) -> bool {
        !self.pull.is_empty()
    }
}

/// The newest backup is the last by name.
fn parse_name(name: &str) -> Result<String, &'static str> {
    let time = name
        .get(..15)
        .and_then(|time| jiff::civil::DateTime::strptime("%Y%m%dT%H%M%S", time).ok());
    let now = jiff::tz::Offset::UTC.to_datetime(jiff::Timestamp::now());
    if time.is_some_and(|time| time.duration_since(now) > MAX_CLOCK_SKEW) {
        return Err(
            "its time is in the future, so later backups would count as older; use the current time in UTC",
        );
    }
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    (time.is_some() && is_plain && name.len() <= 64)
        .then(|| name.to_owned())
        .ok_or("use up to 64 letters, digits, '.', '_' and '-' that start with the UTC time, such as 20261227T020000Z-nightly")
}

pub(super) fn run(
    args: &PullArgs,
    target: &TargetArgs,
    to: &str,
    out: Output,
) -> Result<BackupSummary, Failure> {
    let credentials = target.credentials()?;
    let connect = |url: &String| {
        let authority = args.admin_authority.as_deref();
        AdminClient::new(base_url(url, "--pull")?, ROOT, authority, credentials.as_ref())
    };
    let nodes = args.pull.iter().map(connect).collect::<Result<Vec<_>, _>>()?;
    let location = BackupTarget::from_env(to).map_err(failed)?;
    // Also fails for an unusable destination before a node does any work.
    let existing = location.backups().map_err(failed)?;
    if let Some(name) = args.name.as_ref().filter(|name| existing.contains(name)) {
        out.note(&format!("backup {name} already exists"));
        let report = BackupReport {
            backup: location.info(Some(name)).map_err(failed)?,
            sent_files: 0,
            sent_bytes: 0,
        };
        return Ok(report.summary());
    }
    let (export, mut manifest) = prepare_any(&nodes, out)?;
    if let Some(name) = &args.name {
        manifest.id.clone_from(name);
    }
    let (total, mut reported_at) = (manifest.bytes(), None::<Instant>);
    let progress = |done| {
        if reported_at.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) {
            reported_at = Some(Instant::now());
            out.note(&format!(
                "copied {} of {}",
                display::bytes(done),
                display::bytes(total)
            ));
        }
    };
    let report =
        export.while_renewing(|| backup::upload(manifest, &location, |file| Ok(export.open(file)), progress));
    Ok(report.map_err(failed)?.summary())
}

/// Tries each node in turn, and again while one is busy.
fn prepare_any(nodes: &[AdminClient], out: Output) -> Result<(Export<'_>, BackupInfo), Failure> {
    let began = Instant::now();
    out.note("preparing the backup");
    loop {
        let (mut is_busy, mut last) = (false, None);
        for node in nodes {
            let attempt = match node.try_send("POST", "", None) {
                Ok(AdminResponse::Success(body)) => Export::await_manifest(node, &body),
                Ok(AdminResponse::Problem { status: 404, .. }) => Err(Failure::new(
                    Kind::Failed,
                    "the node's version does not support --pull, or this is not its admin listener; upgrade it",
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
