//! `backup --pull`: reads a backup from the nodes' admin listeners, and uploads it from this process.

use std::path::PathBuf;

use pliantdb_core::protocol::BackupSummary;
use pliantdb_storage::backup::{self, BackupReport, BackupTarget};
use pliantdb_storage::internal::recovery;
use pliantdb_storage::internal::recovery::protocol::CallError;
use pliantdb_storage::internal::recovery::{Client, RecoveryError};

use super::transport::HttpTransport;
use super::writer::WriterArgs;
use super::{download, failed, progress};
use crate::cluster::connection::Access;
use crate::failure::Failure;
use crate::output::Output;
use crate::target::TargetArgs;

const MAX_CLOCK_SKEW: jiff::SignedDuration = jiff::SignedDuration::from_mins(10);

#[derive(Debug, clap::Args)]
pub(super) struct PullArgs {
    /// Download the backup from these admin listeners, such as http://db-1:6483, and write it with this process's files
    /// and credentials; any one node suffices, but listing all is faster; needs the permission to administer
    #[arg(long, value_name = "URL,…", value_delimiter = ',', conflicts_with_all = ["server", "data"])]
    pull: Vec<String>,

    /// With --pull: a PEM file with the CA certificates to trust for https [default: the system's trust store]
    #[arg(long, env = "PLIANT_ADMIN_AUTHORITY", value_name = "FILE")]
    admin_authority: Option<PathBuf>,

    /// With --pull: the backup's name, which starts with the UTC time. Nothing is done if it exists [default: generated]
    #[arg(long, value_name = "NAME", value_parser = parse_name, requires = "pull")]
    name: Option<String>,

    /// With --pull: read the stored backup back, and fail unless it is intact
    #[arg(long, requires = "pull")]
    pub(super) verify: bool,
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
    writer: &WriterArgs,
    out: Output,
) -> Result<BackupSummary, Failure> {
    let access = Access::new(args.admin_authority.clone(), target.clone())?;
    let transport = HttpTransport::new(&args.pull, "--pull", access)?;
    let location = writer.open(to)?;
    // Also fails for an unusable destination before a node does any work.
    let existing = location.backups().map_err(failed)?;
    let report = match args.name.as_ref().filter(|name| existing.contains(name)) {
        Some(name) => {
            out.note(&format!("backup {name} already exists"));
            BackupReport {
                backup: location.info(Some(name)).map_err(failed)?,
                sent_files: 0,
                sent_bytes: 0,
            }
        }
        None => create(&transport, &location, args.name.as_deref(), out)?,
    };
    if args.verify {
        let id = &report.backup.id;
        out.note("verifying the backup");
        backup::verify(&location, Some(id)).map_err(|error| {
            failed(error).context(format!("backup {id} was stored, but its verification failed"))
        })?;
    }
    Ok(report.summary())
}

fn create(
    transport: &HttpTransport,
    location: &BackupTarget,
    name: Option<&str>,
    out: Output,
) -> Result<BackupReport, Failure> {
    out.note("preparing the backup");
    transport.connect(out)?;
    match recovery::backup_cluster(Client::new(transport), location, name, &progress("copied", out)) {
        Err(RecoveryError::Call(CallError::Unsupported(_))) => {
            download::run(&transport.clients(download::ROOT)?, location, name, out)
        }
        result => result.map_err(failed),
    }
}
