//! The `backup`, `archive`, `backups`, `restore` and `prune` commands.

mod archive;
mod download;
mod list;
mod pull;
mod restore;
mod source;
mod transport;
mod writer;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use pliantdb_core::admin::display;
use pliantdb_core::protocol::{BackupSummary, Reply, ServerRequest};
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Error, shorten};
use pliantdb_storage::backup;
use pliantdb_storage::backup::{BackupError, BackupTarget};
use pliantdb_storage::internal::backup::Origins;
use pliantdb_storage::internal::recovery::RecoveryError;
use pliantdb_storage::internal::recovery::protocol::CallError;
use serde_json::{Value, json};
use url::Url;

pub use self::archive::ArchiveArgs;
pub(crate) use self::archive::archive;
pub use self::list::ListArgs;
pub(crate) use self::list::list;
pub use self::restore::RestoreArgs;
pub(crate) use self::restore::restore;
use super::failure::{Failure, Kind};
use super::output::Output;
use super::target::{Target, TargetArgs};

const MAX_NAMED_ORIGINS: usize = 5;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) const LOCATIONS_HELP: &str = "A backup location is a directory, or s3://bucket/path, gs://bucket/path or az://container/path. Configure object \
     store access with AWS_*, GOOGLE_* or AZURE_* variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, \
     AWS_REGION and AWS_ENDPOINT (set AWS_ALLOW_HTTP=true for an endpoint without TLS). Without --pull, a running \
     node performs the backup itself: it resolves the location, uses its own environment, and requires its \
     backupDestinations setting to allow the location.";

#[derive(Debug, clap::Args)]
pub struct BackupArgs {
    /// Backup destination
    #[arg(long, value_name = "LOCATION")]
    to: String,

    #[command(flatten)]
    pull: pull::PullArgs,

    #[command(flatten)]
    writer: writer::WriterArgs,

    /// Also write the result to this file, as JSON
    #[arg(long, value_name = "FILE")]
    report_file: Option<PathBuf>,

    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct PruneArgs {
    /// Backup location to delete from
    #[arg(long, value_name = "LOCATION")]
    from: String,

    /// Backups to delete
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', conflicts_with = "keep")]
    backup: Vec<String>,

    /// Delete all but this many of the newest backups; keeps those of other clusters or data directories than the newest one's
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,

    /// Delete the archive before this backup, even if older backups remain
    #[arg(long, value_name = "NAME")]
    archive_from: Option<String>,
}

fn failed(error: impl Into<RecoveryError>) -> Failure {
    match error.into() {
        RecoveryError::Call(CallError::Unavailable(reason)) => Failure::new(Kind::Unreachable, reason),
        error => Failure::new(Kind::Failed, error),
    }
}

/// Prints lines such as `copied 1.0 GiB of 2.0 GiB`, which the operator parses.
fn progress(verb: &'static str, out: Output) -> impl Fn(u64, u64) + Sync {
    let printed_at = Mutex::new(None::<Instant>);
    move |done, total| {
        let mut printed_at = printed_at.lock();
        if printed_at.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) {
            *printed_at = Some(Instant::now());
            out.note(&format!(
                "{verb} {} of {}",
                display::bytes(done),
                display::bytes(total)
            ));
        }
    }
}

/// Unlike [`BackupTarget::from_env`], it does not create a mistyped directory, but fails with `kind`.
fn open_existing(from: &str, kind: Kind) -> Result<BackupTarget, Failure> {
    let directory = if from.contains("://") {
        let url = Url::parse(from).ok().filter(|url| url.scheme() == "file");
        url.and_then(|url| url.to_file_path().ok())
    } else {
        Some(PathBuf::from(from))
    };
    // Opening reports other errors, such as denied access.
    if directory.is_some_and(|path| !path.is_dir() && path.try_exists().is_ok()) {
        return Err(Failure::new(
            kind,
            format!("--from: there is no directory {from:?}; pass the destination of the backups"),
        ));
    }
    BackupTarget::from_env(from).map_err(failed)
}

/// Backs up a data directory or a running node.
pub(crate) fn backup(args: &BackupArgs, out: Output) -> Result<(), Failure> {
    // clap waives `requires` when an argument conflicts with the required one.
    if args.pull.verify && !args.pull.is_requested() {
        return Err(Failure::usage(
            "--verify needs --pull; run `restore --verify` after this backup instead",
        ));
    }
    let summary = if args.pull.is_requested() {
        pull::run(&args.pull, &args.target, &args.to, &args.writer, out)?
    } else if args.target.data.is_some() {
        // Open the destination first, to fail fast if it is invalid.
        let location = args.writer.open(&args.to)?;
        let target = args.target.open()?;
        let Target::Directory(storage) = &target else {
            return Err(Error::unexpected_response().into());
        };
        let report = backup::backup(storage, &location).map_err(failed)?;
        target.close()?;
        report.summary()
    } else if !args.writer.replaces.is_empty() {
        return Err(Failure::usage(
            "--replaces needs --pull or --data; one such backup is enough, and later ones need neither",
        ));
    } else {
        // A backup can take arbitrarily long, so there is no timeout.
        let Target::Server(client) = args.target.open_with(None)? else {
            return Err(Error::unexpected_response().into());
        };
        match client.request(ServerRequest::Backup { to: args.to.clone() })? {
            Reply::Backup(summary) => summary,
            _ => return Err(Error::unexpected_response().into()),
        }
    };
    let BackupSummary {
        id,
        files,
        bytes,
        sent_files,
        sent_bytes,
    } = summary;
    let report = json!({
        "backup": id, "files": files, "bytes": bytes, "sentFiles": sent_files, "sentBytes": sent_bytes,
        "verified": args.pull.verify,
    });
    let verified = if args.pull.verify { ", verified" } else { "" };
    write_report(
        args.report_file.as_deref(),
        &report,
        &format!("backup {id} is complete"),
    )?;
    out.result(
        &format!(
            "backup {id}: {files} files ({bytes} bytes), {sent_files} new files uploaded ({sent_bytes} bytes){verified}"
        ),
        &report,
    )
}

/// `outcome` says what has succeeded regardless.
fn write_report(file: Option<&Path>, report: &Value, outcome: &str) -> Result<(), Failure> {
    let Some(file) = file else { return Ok(()) };
    std::fs::write(file, report.to_string()).map_err(|error| {
        let message = format!("{outcome}, but {} cannot be written: {error}", file.display());
        Failure::new(Kind::Partial, message)
    })
}

fn describe_others(origins: &Origins) -> Option<String> {
    let count: usize = origins.others.iter().map(Vec::len).sum();
    let newest = origins.others.iter().filter_map(|ids| ids.first().cloned());
    let newest = Vec::from_iter(newest.take(MAX_NAMED_ORIGINS)).join(", ");
    (count > 0).then(|| {
        format!(
            "{count} backups of other or unknown clusters or data directories (the newest of each: {newest})"
        )
    })
}

/// The backups that `--keep` deletes. A node that has started over empty must not displace the backups of its lost data.
fn expired(location: &BackupTarget, keep: u16, out: Output) -> Result<Vec<String>, BackupError> {
    let origins = match location.info(None) {
        Err(BackupError::None { .. }) => return Ok(Vec::new()),
        newest => location.origins(&newest?)?,
    };
    if let Some(others) = describe_others(&origins) {
        out.warning(&format!(
            "keeping {others}; to delete them, pass --backup {}",
            origins.others.concat().join(",")
        ));
    }
    let mut ids = origins.same;
    ids.truncate(ids.len().saturating_sub(keep.into()));
    Ok(ids)
}

pub(crate) fn prune(args: &PruneArgs, out: Output) -> Result<(), Failure> {
    let location = open_existing(&args.from, Kind::Usage)?;
    let ids = match args.keep {
        Some(keep) => expired(&location, keep, out).map_err(failed)?,
        None => args.backup.clone(),
    };
    let archive_from = args.archive_from.as_deref();
    if let Some(id) = archive_from {
        location.info(Some(id)).map_err(failed)?;
    }
    let report = backup::prune(&location, &ids, archive_from).map_err(failed)?;
    for id in ids.iter().filter(|id| !report.backups.contains(id)) {
        out.warning(&format!("there is no backup {:?}", shorten(id)));
    }
    let (backups, files, bytes) = (report.backups.len(), report.files, report.bytes);
    let text = if report.is_deferred {
        format!(
            "deleted {backups} backups; a restore or a backup is running, so unused files stay until the next prune"
        )
    } else {
        format!("deleted {backups} backups and {files} unused files ({bytes} bytes)")
    };
    let json =
        json!({"backups": report.backups, "files": files, "bytes": bytes, "deferred": report.is_deferred});
    out.result(&text, &json)
}
