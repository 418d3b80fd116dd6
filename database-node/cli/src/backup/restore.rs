//! The `restore` command.

use std::path::{Path, PathBuf};

use pliantdb_core::access::AccountsChange;
use pliantdb_core::{ApiKeyName, Error, Operation};
use pliantdb_storage::backup::{self, BackupInfo, BackupTarget};
use pliantdb_storage::encryption::key_source::master_key;
use pliantdb_storage::{Options, Storage};
use serde_json::json;

use super::{describe_others, failed, newest_of_others, write_report};
use crate::failure::Failure;
use crate::output::Output;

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

    /// API keys to delete from the data directory if it has them, such as those revoked since the backup; an encrypted
    /// backup then needs its master key
    #[arg(
        long,
        env = "PLIANT_REVOKE_API_KEYS",
        value_name = "NAME,…",
        value_delimiter = ','
    )]
    revoke_api_keys: Vec<ApiKeyName>,

    /// Also write the result to this file, as JSON
    #[arg(long, env = "PLIANT_REPORT_FILE", value_name = "FILE")]
    report_file: Option<PathBuf>,
}

pub(crate) fn restore(args: &RestoreArgs, out: Output) -> Result<(), Failure> {
    if let Some(data) = args
        .data
        .as_ref()
        .filter(|data| args.skip_existing && data.join("FORMAT").exists())
    {
        // An earlier run may have ended between the restore and the revocation.
        revoke(data, &args.revoke_api_keys, out)?;
        let text = format!(
            "{} already holds a database, so nothing was restored",
            data.display()
        );
        return out.result(&text, &json!({"restoredTo": null}));
    }
    let location = BackupTarget::from_env(&args.from).map_err(failed)?;
    let chosen = location.info(args.backup.as_deref()).map_err(failed)?;
    if args.check_master_key || !args.revoke_api_keys.is_empty() {
        check_master_key(&chosen)?;
    }
    // Other backups must not prevent a restore.
    let origins = location.origins(&chosen).unwrap_or_else(|error| {
        out.warning(&format!("cannot check for backups of other clusters: {error}"));
        backup::Origins::default()
    });
    if let Some(others) = describe_others(&origins) {
        out.warning(&format!(
            "using {}, but the location also has {others}; to choose one, pass --backup",
            chosen.id
        ));
    }
    let (backup, outcome) = match &args.data {
        Some(data) if !args.verify => {
            let backup = backup::restore(&location, Some(&chosen.id), data).map_err(failed)?;
            revoke(data, &args.revoke_api_keys, out)?;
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
    let report = json!({
        "backup": backup.id, "files": files, "bytes": bytes,
        "masterKey": backup.master_key.as_ref().map(ToString::to_string),
        "restoredTo": args.data.as_ref().filter(|_| !args.verify),
        "origin": backup.origin(), "newestOfOtherOrigins": newest_of_others(&origins),
    });
    let text = format!(
        "backup {} ({files} files, {bytes} bytes) {outcome}{key}",
        backup.id
    );
    write_report(args.report_file.as_deref(), &report, &text)?;
    out.result(&text, &report)
}

fn revoke(data: &Path, keys: &[ApiKeyName], out: Output) -> Result<(), Failure> {
    if keys.is_empty() {
        return Ok(());
    }
    let options = Options {
        must_exist: true,
        encryption: master_key(master_key_file().as_deref()).map_err(Failure::usage)?,
        ..Options::default()
    };
    let storage = Storage::open_with(data, options).map_err(Error::from)?;
    let (_, accounts) = storage.accounts().current();
    let found = Vec::from_iter(accounts.keys().filter(|(name, _)| keys.contains(name)));
    out.note(&format!(
        "the data has {} of the {} API keys to revoke",
        found.len(),
        keys.len()
    ));
    for (name, _) in found {
        let change = AccountsChange::DeleteApiKey { name: name.clone() };
        storage
            .execute(Operation::ChangeAccounts(change))
            .map_err(Error::from)?;
        out.note(&format!("revoked the API key {name}"));
    }
    Ok(storage.close().map_err(Error::from)?)
}

fn master_key_file() -> Option<PathBuf> {
    std::env::var_os("PLIANT_MASTER_KEY_FILE").map(PathBuf::from)
}

fn check_master_key(backup: &BackupInfo) -> Result<(), Failure> {
    let own = master_key(master_key_file().as_deref()).map_err(Failure::usage)?;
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
