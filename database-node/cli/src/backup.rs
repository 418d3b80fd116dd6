//! The `backup` and `restore` commands.

use std::path::PathBuf;

use pliantdb_core::Error;
use pliantdb_core::protocol::{BackupSummary, Reply, ServerRequest};
use pliantdb_storage::backup::{self, BackupTarget};
use serde_json::json;

use super::failure::{Failure, Kind};
use super::output::Output;
use super::target::{Target, TargetArgs};

pub(crate) const LOCATIONS_HELP: &str = "A backup location is a directory or a URL such as s3://bucket/path. Configure object store access with \
     AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT and related variables (set \
     AWS_ALLOW_HTTP=true for an endpoint without TLS). A running node performs the backup itself: it resolves \
     the location, uses its own environment, and requires its backupDestinations setting to allow the location.";

#[derive(Debug, clap::Args)]
pub struct BackupArgs {
    /// Backup destination
    #[arg(long, value_name = "LOCATION")]
    to: String,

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
}

/// Backs up a data directory, or requests a backup from a running node.
pub(crate) fn backup(args: &BackupArgs, out: Output) -> Result<(), Failure> {
    let summary = match &args.target.data {
        Some(_) => {
            // Open the destination first, to fail fast if it is invalid.
            let location = BackupTarget::from_env(&args.to).map_err(anyhow::Error::from)?;
            let target = args.target.open()?;
            let Target::Directory(storage) = &target else {
                return Err(Error::unexpected_response().into());
            };
            let report = backup::backup(storage, &location).map_err(anyhow::Error::from)?;
            target.close()?;
            report.summary()
        }
        None => {
            // A backup can take arbitrarily long, so there is no timeout.
            let Target::Server(client) = args.target.open_with(None)? else {
                return Err(Error::unexpected_response().into());
            };
            match client.request(ServerRequest::Backup { to: args.to.clone() })? {
                Reply::Backup(summary) => summary,
                _ => return Err(Error::unexpected_response().into()),
            }
        }
    };
    let BackupSummary {
        id,
        files,
        bytes,
        sent_files,
        sent_bytes,
    } = summary;
    out.result(
        &format!(
            "backup {id}: {files} files ({bytes} bytes), {sent_files} new files uploaded ({sent_bytes} bytes)"
        ),
        &json!({"backup": id, "files": files, "bytes": bytes, "sentFiles": sent_files, "sentBytes": sent_bytes}),
    )
}

pub(crate) fn restore(args: &RestoreArgs, out: Output) -> Result<(), Failure> {
    let failed = |error: backup::BackupError| Failure::new(Kind::Failed, error);
    let (location, id) = (
        BackupTarget::from_env(&args.from).map_err(failed)?,
        args.backup.as_deref(),
    );
    let (backup, outcome) = match &args.data {
        Some(data) if !args.verify => {
            let backup = backup::restore(&location, id, data).map_err(failed)?;
            (backup, format!("was restored to {}", data.display()))
        }
        _ => (
            backup::verify(&location, id).map_err(failed)?,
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
