//! Keeps a location to one cluster, and records when a successor takes it over.
//!
//! Each origin has a record `backups/ID.origin`, a name that all releases ignore and all credentials allow. No lock protects the
//! records. If two clusters start at the same time, both are admitted, and a restore then asks which one is meant.

use serde::{Deserialize, Serialize};

use super::inventory::{BackupEntry, Inventory};
use super::planning::histories::History;
use super::store::to_json;
use super::time::Time;
use crate::recovery::RecoveryError;
use crate::recovery::backup::{BackupError, BackupTarget, is_id};

/// An archiver counts as running for this long, plus two of its intervals, after its last manifest.
const ACTIVE_MILLIS: u64 = 15_000;

/// What the process that writes to a location knows about its cluster.
#[derive(Debug, Clone, Default)]
pub struct Writer {
    /// Stays the same when the cluster is recreated, unlike its id. It must differ for a clone, wherever that runs.
    pub name: Option<String>,
    /// When the cluster was restored. It then succeeds the clusters of the same name that stopped writing before.
    pub restored_at: Option<Time>,
    /// The origins that the user has declared replaced.
    pub replaces: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Record {
    pub name: Option<String>,
    /// The origin's last write when it was replaced. A later one shows that it is still in use.
    pub replaced_after: Option<Time>,
}

impl Record {
    fn path(origin: &str) -> String {
        format!("backups/{origin}.origin")
    }

    /// A damaged record counts as missing, which only causes refusals.
    pub(crate) fn read(target: &BackupTarget, origin: &str) -> Result<Option<Self>, BackupError> {
        let stored = target.get_unless_archived(&Self::path(origin))?;
        Ok(stored.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    fn write(&self, target: &BackupTarget, origin: &str) -> Result<(), RecoveryError> {
        Ok(target.put(&Self::path(origin), to_json(self)?)?)
    }
}

/// Refuses a cluster's first write to a location that another cluster uses.
pub(crate) fn admit_cluster(target: &BackupTarget, cluster: &str) -> Result<(), RecoveryError> {
    let writer = &target.writer;
    replace_named(target, Some(cluster))?;
    let stored = Record::read(target, cluster)?;
    if stored.is_none() {
        take_over(target, cluster)?;
    }
    let mut record = stored.unwrap_or_default();
    record.name = writer.name.clone().or(record.name);
    // Even if it is unchanged, so that no lifecycle rule of the bucket removes it.
    record.write(target, cluster)
}

fn take_over(target: &BackupTarget, cluster: &str) -> Result<(), RecoveryError> {
    let (inventory, writer) = (Inventory::read(target)?, &target.writer);
    let mut others = inventory.histories();
    // Earlier releases wrote no record, and let clusters share a location.
    if others.iter().any(|history| history.origin == Some(cluster)) {
        return Ok(());
    }
    others.retain(|other| !other.is_replaced && (other.is_cluster || is_converted(other, cluster)));
    let is_predecessor = |other: &History<'_>| {
        is_converted(other, cluster)
            || (other.name.is_some()
                && other.name == writer.name.as_deref()
                && Some(other.last_write) < writer.restored_at)
    };
    if let Some(other) = others.iter().find(|other| !is_predecessor(other)) {
        return Err(RecoveryError::Invalid(format!(
            "{} belongs to the cluster {other}, so the cluster {cluster} cannot write to it; give each cluster its own path. If \
             this cluster has taken the place of that one, pass --replaces {}",
            target.location,
            other.origin.unwrap_or_default()
        )));
    }
    others
        .iter()
        .try_for_each(|other| replace(target, &inventory, other))
}

/// Whether `history` belongs to the standalone directory that became `cluster`. Their ids share the low 32 bits, which are the
/// last 8 of 32 hexadecimal digits.
fn is_converted(history: &History<'_>, cluster: &str) -> bool {
    let low_bits = history.origin.and_then(|origin| origin.get(24..));
    !history.is_cluster && low_bits.is_some() && low_bits == cluster.get(24..)
}

/// Applies [`Writer::replaces`]. It ignores origins without data, which may have been pruned.
pub(crate) fn replace_named(target: &BackupTarget, own: Option<&str>) -> Result<(), RecoveryError> {
    let is_named =
        |origin: &str| Some(origin) != own && target.writer.replaces.iter().any(|named| named == origin);
    if target.writer.replaces.is_empty() {
        return Ok(());
    }
    let inventory = Inventory::read(target)?;
    let histories = inventory.histories();
    let mut named = histories
        .iter()
        .filter(|history| !history.is_replaced && history.origin.is_some_and(is_named));
    named.try_for_each(|history| replace(target, &inventory, history))
}

/// Lets a restored standalone directory continue the history of its source, unless that was replaced before, or has
/// written since the backup `restored`.
pub(crate) fn replace_parent(
    target: &BackupTarget,
    parent: &str,
    restored: &str,
) -> Result<(), RecoveryError> {
    if !is_id(parent) || Record::read(target, parent)?.is_some() {
        return Ok(());
    }
    let inventory = Inventory::read(target)?;
    // Names order backups within a second. The time also covers an archive.
    let restored_time = BackupEntry::named(restored.to_owned()).time;
    let has_newer_backup = inventory
        .backups
        .iter()
        .any(|backup| backup.id.as_str() > restored && backup.may_belong_to(&[Some(parent)]));
    match inventory
        .histories()
        .iter()
        .find(|history| history.origin == Some(parent))
    {
        Some(history) if has_newer_backup || history.last_write > restored_time => Ok(()),
        Some(history) => replace(target, &inventory, history),
        // The record spares later backups the search.
        None => Record::default().write(target, parent),
    }
}

fn replace(target: &BackupTarget, inventory: &Inventory, history: &History<'_>) -> Result<(), RecoveryError> {
    let Some(origin) = history.origin else {
        return Ok(());
    };
    let mut archives = inventory
        .archives
        .iter()
        .filter(|archive| archive.cluster == origin);
    if archives.any(|archive| {
        let index = &archive.head.index;
        Time::now().millis_since(Time::of(index.at))
            <= index
                .interval_millis
                .saturating_mul(2)
                .saturating_add(ACTIVE_MILLIS)
    }) {
        return Err(RecoveryError::Invalid(format!(
            "the cluster {history} is still archiving to {}; use another path, or stop its archiver and retry shortly",
            target.location
        )));
    }
    let record = Record {
        name: history.name.map(str::to_owned),
        replaced_after: Some(history.last_write),
    };
    record.write(target, origin)
}
