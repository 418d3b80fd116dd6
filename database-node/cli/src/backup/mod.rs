//! The `backup`, `restore` and `prune` commands.

mod pull;

use std::path::{Path, PathBuf};

use pliantdb_core::protocol::{BackupSummary, Reply, ServerRequest};
use pliantdb_core::{Error, shorten};
use pliantdb_storage::backup::{self, BackupError, BackupInfo, BackupTarget};
use pliantdb_storage::encryption::key_source::master_key;
use serde_json::json;

use super::failure::{Failure, Kind};
use super::output::Output;
use super::target::{Target, TargetArgs};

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

    /// Also write the result to this file, as JSON
    #[arg(long, value_name = "FILE")]
    report_file: Option<PathBuf>,

    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// Backup location to read from
    #[arg(long, value_name = "LOCATION")]
    from: String,

    /// Backup to restore [default: the newest]
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,

    /// Data directory to restore into; must be empty or not exist
    #[arg(
        long,
        env = "PLIANT_DATA",
        value_name = "DIR",
        required_unless_present = "verify"
    )]
    data: Option<PathBuf>,

    /// Verify the whole backup without restoring it
    #[arg(long)]
    verify: bool,

    /// Succeed without restoring if the data directory already holds a database
    #[arg(long, conflicts_with = "verify")]
    skip_existing: bool,

    /// Fail unless a node with this process's master key (PLIANT_MASTER_KEY_FILE, PLIANT_MASTER_KEY or none) can open the
    /// backup
    #[arg(long)]
    check_master_key: bool,
}

#[derive(Debug, clap::Args)]
pub struct PruneArgs {
    /// Backup location to delete from
    #[arg(long, value_name = "LOCATION")]
    from: String,

    /// Backups to delete
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', conflicts_with = "keep")]
    backup: Vec<String>,

    /// Delete all but this many of the newest backups
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
}

fn failed(error: BackupError) -> Failure {
    Failure::new(Kind::Failed, error)
}

/// Backs up a data directory or a running node.
pub(crate) fn backup(args: &BackupArgs, out: Output) -> Result<(), Failure> {
    let summary = if args.pull.is_requested() {
        pull::run(&args.pull, &args.target, &args.to, out)?
    } else if args.target.data.is_some() {
        // Open the destination first, to fail fast if it is invalid.
        let location = BackupTarget::from_env(&args.to).map_err(failed)?;
        let target = args.target.open()?;
        let Target::Directory(storage) = &target else {
            return Err(Error::unexpected_response().into());
        };
        let report = backup::backup(storage, &location).map_err(failed)?;
        target.close()?;
        report.summary()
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
    let report = json!({"backup": id, "files": files, "bytes": bytes, "sentFiles": sent_files, "sentBytes": sent_bytes});
    if let Some(file) = &args.report_file {
        std::fs::write(file, report.to_string()).map_err(|error| {
            let message = format!(
                "backup {id} is complete, but {} cannot be written: {error}",
                file.display()
            );
            Failure::new(Kind::Partial, message)
        })?;
    }
    out.result(
        &format!(
            "backup {id}: {files} files ({bytes} bytes), {sent_files} new files uploaded ({sent_bytes} bytes)"
        ),
        &report,
    )
}

pub(crate) fn restore(args: &RestoreArgs, out: Output) -> Result<(), Failure> {
    if let Some(data) = args
        .data
        .as_ref()
        .filter(|data| args.skip_existing && data.join("FORMAT").exists())
    {
        let text = format!(
            "{} already holds a database, so nothing was restored",
            data.display()
        );
        return out.result(&text, &json!({"restoredTo": null}));
    }
    let location = BackupTarget::from_env(&args.from).map_err(failed)?;
    let chosen = location.info(args.backup.as_deref()).map_err(failed)?;
    if args.check_master_key {
        check_master_key(&chosen)?;
    }
    let (backup, outcome) = match &args.data {
        Some(data) if !args.verify => {
            let backup = backup::restore(&location, Some(&chosen.id), data).map_err(failed)?;
            (backup, format!("was restored to {}", data.display()))
        }
        _ => (
            backup::verify(&location, Some(&chosen.id)).map_err(failed)?,
            "is intact".to_owned(),
        ),
    };
    let key = match &backup.master_key {
        Some(key) => format!("; it is encrypted with the master key {key}"),
        None => String::new(),
    };
    let (files, bytes) = (backup.files.len(), backup.bytes());
    out.result(
        &format!(
            "backup {} ({files} files, {bytes} bytes) {outcome}{key}",
            backup.id
        ),
        &json!({
            "backup": backup.id, "files": files, "bytes": bytes,
            "masterKey": backup.master_key.as_ref().map(ToString::to_string),
            "restoredTo": args.data.as_ref().filter(|_| !args.verify),
        }),
    )
}

fn check_master_key(backup: &BackupInfo) -> Result<(), Failure> {
    let file = std::env::var_os("PLIANT_MASTER_KEY_FILE").map(PathBuf::from);
    let own = master_key(file.as_deref()).map_err(Failure::usage)?;
    let problem = match (&backup.master_key, own.map(|key| key.key_id())) {
        (Some(needed), Some(own)) if *needed != own => {
            format!(
                "needs the master key {needed}, but the configured key is {own}; configure the original key"
            )
        }
        (Some(needed), None) => {
            format!("needs the master key {needed}, but none is configured; configure that key")
        }
        (None, Some(_)) => {
            "is not encrypted, but a master key is configured; restore it without encryption".into()
        }
        _ => return Ok(()),
    };
    Err(Failure::usage(format!("the backup {} {problem}", backup.id)))
}

pub(crate) fn prune(args: &PruneArgs, out: Output) -> Result<(), Failure> {
    // Opening the location would create it.
    if !args.from.contains("://") && !Path::new(&args.from).is_dir() {
        let message = format!(
            "--from: there is no directory {:?}; pass the destination of the backups",
            args.from
        );
        return Err(Failure::usage(message));
    }
    let location = BackupTarget::from_env(&args.from).map_err(failed)?;
    let mut ids = args.backup.clone();
    if let Some(keep) = args.keep {
        ids = location.backups().map_err(failed)?;
        ids.truncate(ids.len().saturating_sub(keep.into()));
    }
    let report = backup::prune(&location, &ids).map_err(failed)?;
    for id in ids.iter().filter(|id| !report.backups.contains(id)) {
        out.warning(&format!("there is no backup {:?}", shorten(id)));
    }
    let (backups, files, bytes) = (report.backups.len(), report.files, report.bytes);
    let text = if report.is_deferred {
        format!("deleted {backups} backups; a backup is running, so unused files stay until the next prune")
    } else {
        format!("deleted {backups} backups and {files} unused files ({bytes} bytes)")
    };
    let json =
        json!({"backups": report.backups, "files": files, "bytes": bytes, "deferred": report.is_deferred});
    out.result(&text, &json)
}
