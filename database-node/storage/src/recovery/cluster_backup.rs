//! Creating a backup of format 2.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::Serialize;

use super::archive::admit_cluster;
use super::catalog::{CATALOG_FILE, FILES, file};
use super::protocol::{Describe, Description};
use super::{Base, Catalog, Client, Folder, Progress, RecoveryError, Sealed, export_database};
use crate::encryption::backup_key::WrappedKey;
use crate::recovery::backup::{
    BLOCKS_FORMAT, BackupInfo, BackupReport, BackupTarget, Lock, is_id, new_id, origin_file,
};

/// Backs up all databases and the accounts, and uploads only the blocks that the target lacks. The total of the progress
/// grows with each database.
///
/// # Errors
/// [`super::protocol::CallError::Unsupported`] for a standalone node, which writes format 1. After any error no backup is recorded,
/// but the next one reuses the uploaded blocks.
pub fn backup_cluster(
    client: Client<'_>,
    target: &BackupTarget,
    name: Option<&str>,
    progress: Progress<'_>,
) -> Result<BackupReport, RecoveryError> {
    let id = name.map_or_else(new_id, str::to_owned);
    if !is_id(&id) {
        return Err(RecoveryError::Invalid(format!(
            "the backup has the invalid name {id:?}; use 1 to 64 letters, digits, '.', '_' and '-', and no leading '.'"
        )));
    }
    let (description, accounts) = describe(client, target)?;
    let _lock = Lock::for_backup(target)?;
    let folder = Folder::open(target, FILES)?;
    let catalog = Catalog {
        cluster: description.cluster.clone(),
        at: description.now,
        last_database: description.last_database,
        accounts: Sealed {
            object: folder.store(accounts)?.in_folder(FILES),
            key: description.key.clone(),
        },
        databases: export_all(client, &folder, &description, progress)?,
    };
    let (origin, text) = origin_file(&description.cluster);
    let mut files = vec![
        file(origin, folder.store(text)?),
        file(CATALOG_FILE.to_owned(), folder.store(to_json(&catalog)?)?),
    ];
    let (sent_files, sent_bytes) = folder.close(&id)?;
    files.extend(catalog.into_files());
    let backup = BackupInfo {
        format: BLOCKS_FORMAT,
        ..BackupInfo::new(id, description.key.map(|key| key.master_key), files)
    };
    target.publish(&backup)?;
    Ok(BackupReport {
        backup,
        sent_files,
        sent_bytes,
    })
}

/// Describes a cluster that may write to the target, with the key of its previous backup, even an interrupted one, because another key changes every
/// object. Each catalog has its own copy of the key, so no restore needs the one that is stored here.
fn describe(client: Client<'_>, target: &BackupTarget) -> Result<(Description, Vec<u8>), RecoveryError> {
    let (description, accounts) = client.call(None, &Describe::default(), &[])?;
    let cluster = &description.cluster;
    if !is_id(cluster) {
        return Err(RecoveryError::Invalid(format!(
            "the node reports the invalid cluster id {cluster:?}"
        )));
    }
    description.check_complete()?;
    admit_cluster(target, cluster)?;
    if description.key.is_none() {
        return Ok((description, accounts));
    }
    let path = format!("keys/{cluster}.json");
    let key = target
        .get_unless_archived(&path)?
        .and_then(|text| serde_json::from_slice::<WrappedKey>(&text).ok());
    let request = Describe { key };
    let (description, accounts) = client.call(Some(&description.node), &request, &[])?;
    description.check_complete()?;
    if description.key != request.key {
        target.put(&path, to_json(&description.key)?)?;
    }
    Ok((description, accounts))
}

/// Exports one database at a time, so that each snapshot is held only while it is read.
fn export_all(
    client: Client<'_>,
    folder: &Folder<'_>,
    description: &Description,
    progress: Progress<'_>,
) -> Result<Vec<Base>, RecoveryError> {
    let (mut bases, reported) = (Vec::new(), AtomicU64::new(0));
    for database in &description.databases {
        let before = reported.load(Ordering::Relaxed);
        let overall = |done: u64, total: u64| {
            // A repeated export counts from zero again.
            let done = reported
                .fetch_max(before + done, Ordering::Relaxed)
                .max(before + done);
            progress(done, done.max(before + total));
        };
        bases.extend(export_database(
            client,
            folder,
            database,
            description.key.as_ref(),
            &overall,
        )?);
    }
    Ok(bases)
}

pub(super) fn to_json(value: &impl Serialize) -> Result<Vec<u8>, RecoveryError> {
    serde_json::to_vec(value).map_err(|error| RecoveryError::Invalid(format!("cannot encode JSON: {error}")))
}
