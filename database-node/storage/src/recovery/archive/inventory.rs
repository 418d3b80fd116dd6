//! The backups and archives of a location.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{DatabaseName, Timestamp};
use serde::Serialize;

use super::Selector;
use super::manifest::Manifest;
use super::planning::planner::{self, Manifests};
use super::planning::ranges::{BaseSource, Coverage};
use super::store::{self, Store};
use super::time::Time;
use super::writers::Record;
use crate::layout::catalog::DatabaseId;
use crate::recovery::backup::{BackupError, BackupTarget};
use crate::recovery::protocol::DatabaseDescription;
use crate::recovery::{Base, Catalog, Object, Plan, RecoveryError};

#[derive(Debug, Clone)]
pub struct Inventory {
    pub(super) location: String,
    /// Oldest first.
    pub backups: Vec<BackupEntry>,
    pub archives: Vec<Archive>,
    /// By origin.
    pub(super) records: BTreeMap<String, Record>,
}

#[derive(Debug, Clone)]
pub struct Archive {
    pub cluster: String,
    /// The newest intact manifest.
    pub(super) head: Manifest,
    /// The first unused manifest number.
    pub(super) next: u64,
    /// Names a damaged manifest after `head`.
    pub damage: Option<String>,
}

#[derive(Debug, Clone, Serialize)]
pub struct BackupEntry {
    #[serde(rename = "backup")]
    pub id: String,
    /// Just after its last snapshot. Without a catalog, it is the time in the name.
    pub time: Time,
    pub origin: Option<String>,
    pub bytes: u64,
    pub format: Option<u32>,
    /// Why its manifest or catalog cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(rename = "masterKey", skip_serializing_if = "Option::is_none")]
    pub master_key: Option<String>,
    #[serde(skip)]
    pub(super) bases: BTreeMap<DatabaseId, BaseEntry>,
}

#[derive(Debug, Clone)]
pub(super) struct BaseEntry {
    pub name: DatabaseName,
    pub lineage: u64,
    pub at: Timestamp,
}

impl Time {
    /// The earliest time that includes everything in the backup.
    pub fn of_backup(catalog: &Catalog) -> Self {
        Self::after(
            catalog
                .databases
                .iter()
                .map(|base| base.at)
                .fold(catalog.at, Ord::max),
        )
    }
}

impl BackupEntry {
    pub(super) fn named(id: String) -> Self {
        let civil = id
            .get(..15)
            .and_then(|time| jiff::civil::DateTime::strptime("%Y%m%dT%H%M%S", time).ok());
        let time = civil.and_then(|civil| jiff::tz::Offset::UTC.to_timestamp(civil).ok());
        Self {
            id,
            time: time.map_or(Time(0), Time::from),
            origin: None,
            bytes: 0,
            format: None,
            error: None,
            master_key: None,
            bases: BTreeMap::new(),
        }
    }

    /// An unreadable backup may belong to any origin, and must not be passed over silently.
    pub(super) fn may_belong_to(&self, origins: &[Option<&str>]) -> bool {
        self.format.is_none() || origins.contains(&self.origin.as_deref())
    }

    fn fill(&mut self, target: &BackupTarget) -> Result<(), RecoveryError> {
        let info = target.read_info(self.id.clone())?;
        self.origin = info.origin().map(str::to_owned);
        (self.bytes, self.format) = (info.bytes(), Some(info.format));
        self.master_key.clone_from(&info.master_key);
        if let Some(catalog) = Catalog::read(target, &info)? {
            self.time = Time::of_backup(&catalog);
            for Base { database, at, .. } in catalog.databases {
                let DatabaseDescription {
                    name, entry, lineage, ..
                } = database;
                self.bases.insert(entry.id, BaseEntry { name, lineage, at });
            }
        }
        Ok(())
    }
}

/// Reads the backups that `known` lacks. One that is damaged, or in an archive tier, is listed but is no base.
pub(super) fn read_backups(
    target: &BackupTarget,
    known: &[BackupEntry],
) -> Result<Vec<BackupEntry>, RecoveryError> {
    let mut backups = Vec::new();
    for id in target.backups()? {
        if let Some(backup) = known
            .iter()
            .find(|backup| backup.id == id && backup.error.is_none())
        {
            backups.push(backup.clone());
            continue;
        }
        let mut backup = BackupEntry::named(id);
        match backup.fill(target) {
            Err(RecoveryError::Backup(error @ BackupError::Target { .. })) if !error.is_archived() => {
                // A prune deletes manifests without a lock.
                if target.backups()?.contains(&backup.id) {
                    return Err(error.into());
                }
            }
            filled => {
                backup.error = filled.err().map(|error| error.to_string());
                backups.push(backup);
            }
        }
    }
    Ok(backups)
}

impl Archive {
    pub(super) fn coverage<'a>(&'a self, backups: &'a [BackupEntry]) -> Coverage<'a> {
        Coverage {
            cluster: &self.cluster,
            index: &self.head.index,
            backups,
        }
    }
}

impl Inventory {
    pub fn read(target: &BackupTarget) -> Result<Self, RecoveryError> {
        let (backups, mut archives) = (read_backups(target, &[])?, Vec::new());
        for cluster in &store::clusters(target)? {
            archives.extend(Store { target, cluster }.head()?);
        }
        Self::with_records(target, backups, archives)
    }

    fn with_records(
        target: &BackupTarget,
        backups: Vec<BackupEntry>,
        archives: Vec<Archive>,
    ) -> Result<Self, RecoveryError> {
        let origins = backups.iter().filter_map(|backup| backup.origin.as_ref());
        let mut records = BTreeMap::new();
        for origin in BTreeSet::from_iter(origins.chain(archives.iter().map(|archive| &archive.cluster))) {
            records.extend(Record::read(target, origin)?.map(|record| (origin.clone(), record)));
        }
        Ok(Self {
            location: target.location.clone(),
            backups,
            archives,
            records,
        })
    }

    /// The name of the newest backup of the location's current history, whatever the archives hold.
    pub(crate) fn newest_backup(target: &BackupTarget) -> Result<Option<String>, BackupError> {
        let inventory = Self::with_records(target, read_backups(target, &[])?, Vec::new())?;
        let origins = inventory
            .eligible_origins(Selector::default())
            .map_err(|reason| BackupError::Target {
                location: target.location.clone(),
                action: "choose",
                object: "a backup".to_owned(),
                reason: format!("it {reason}"),
            })?;
        let newest = inventory
            .backups
            .iter()
            .rfind(|backup| backup.may_belong_to(&origins));
        Ok(newest.map(|backup| backup.id.clone()))
    }

    /// Whether the location has no trace of a backup or an archive. A damaged one counts as a trace.
    pub fn is_unused(target: &BackupTarget) -> Result<bool, RecoveryError> {
        Ok(target.backups()?.is_empty() && store::clusters(target)?.is_empty())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.backups.is_empty() && self.archives.is_empty()
    }

    /// Plans the restore of one database or all. The caller has held the restore lock since before [`Self::read`].
    pub fn plan(
        &self,
        target: &BackupTarget,
        archive: &Archive,
        database: Option<&DatabaseName>,
        time: Time,
    ) -> Result<Plan, RecoveryError> {
        let replays = archive.coverage(&self.backups).replays(database, time);
        let replays = replays.ok_or_else(|| self.unrecoverable(&[archive], database, time, ""))?;
        let store = Store {
            target,
            cluster: &archive.cluster,
        };
        planner::plan(&store, &archive.cluster, &archive.head, &replays, time)
    }
}

impl Manifests for Store<'_> {
    fn bases(&self, source: BaseSource<'_>) -> Result<Vec<Base>, RecoveryError> {
        Ok(match source {
            BaseSource::Archive(manifest) => vec![self.read_json(manifest)?],
            BaseSource::Backup(id) => {
                let catalog = Catalog::read(self.target, &self.target.read_info(id.to_owned())?)?;
                catalog.map(|catalog| catalog.databases).unwrap_or_default()
            }
        })
    }

    fn descriptions(&self, object: &Object) -> Result<Vec<DatabaseDescription>, RecoveryError> {
        self.read_json(object)
    }
}
