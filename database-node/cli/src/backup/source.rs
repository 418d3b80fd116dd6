//! The backup or the archived time that `restore` reads.

use pliantdb_core::DatabaseName;
use pliantdb_storage::backup::{BackupInfo, BackupTarget};
use pliantdb_storage::internal::recovery::archive::{Choice, Goal, Inventory, Selector, Time};
use pliantdb_storage::internal::recovery::{Catalog, Plan};
use serde::Serialize;

use super::failed;
use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub(super) struct SourceArgs {
    /// Backup location to read from
    #[arg(long, value_name = "LOCATION")]
    pub(super) from: String,

    /// Backup to restore; with --time, it only selects its cluster [default: the newest, or the archive's end if that is later]
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,

    /// Restore the writes before this RFC 3339 time, such as 2027-01-02T03:04:05Z, from the archive; or latest
    #[arg(long, value_name = "TIME")]
    time: Option<Goal>,

    /// Id of the cluster or data directory to restore, if the location has several; `pliant-node backups` lists them [default: with
    /// --into, that cluster]
    #[arg(long, value_name = "ID", conflicts_with = "backup")]
    cluster: Option<String>,

    /// Restore a time although the archive lacks the state of databases that were created or deleted around it; they are left out
    #[arg(long, conflicts_with = "database")]
    allow_missing_databases: bool,

    /// With --into or --verify: restore only this database
    #[arg(long, value_name = "NAME")]
    pub(super) database: Option<DatabaseName>,

    /// With --database: the name of the restored database, which must be unused
    #[arg(long = "as", value_name = "NAME", requires = "database")]
    pub(super) new_name: Option<DatabaseName>,
}

pub(super) struct Source {
    /// Such as `backup NAME`.
    pub(super) title: String,
    /// `None` for a backup of format 1.
    pub(super) plan: Option<Plan>,
    pub(super) report: Report,
}

/// Its size does not depend on the data, so it fits a pod's termination message.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    pub(super) backup: Option<String>,
    pub(super) files: usize,
    pub(super) bytes: u64,
    pub(super) master_key: Option<String>,
    pub(super) restored_to: Option<String>,
    pub(super) origin: Option<String>,
    pub(super) seeded: bool,
    pub(super) missing: bool,
    pub(super) time: Option<Time>,
    pub(super) databases: Option<usize>,
    /// The arguments that select exactly this state again.
    pub(super) resume: Vec<String>,
}

impl SourceArgs {
    /// `destination` is the id of the cluster that is restored into.
    pub(super) fn resolve(
        &self,
        location: &BackupTarget,
        destination: Option<&str>,
    ) -> Result<Source, Failure> {
        let mut source = self.choose(location, destination)?;
        if let Some(name) = &self.database {
            let plan = source
                .plan
                .take()
                .ok_or_else(|| source.lacks_support_for("--database"))?;
            let plan = plan.select(name, self.new_name.clone()).map_err(failed)?;
            (source.report.files, source.report.bytes) = (count_objects(&plan), plan.bytes());
            source.title = format!("database {name:?} from {}", source.title);
            source.plan = Some(plan);
        }
        source.report.databases = source.plan.as_ref().map(|plan| plan.databases.len());
        Ok(source)
    }

    fn choose(&self, location: &BackupTarget, destination: Option<&str>) -> Result<Source, Failure> {
        let info = |id: &str| location.info(Some(id)).map_err(failed);
        let named = self.backup.as_deref().map(info).transpose()?;
        let cluster = match &named {
            // Nothing else in the location can prevent this restore.
            Some(backup) if self.time.is_none() => return Source::of_backup(location, backup),
            Some(backup) => Some(backup.origin().ok_or_else(|| {
                Failure::usage(format!(
                    "the backup {} does not record its cluster; omit --time or --backup",
                    backup.id
                ))
            })?),
            None => self.cluster.as_deref(),
        };
        let inventory = Inventory::read(location).map_err(failed)?;
        let selector = Selector {
            goal: self.time.unwrap_or_default(),
            cluster,
            database: self.database.as_ref(),
            destination,
            allows_missing_databases: self.allow_missing_databases,
        };
        match inventory.select(selector, Time::now()).map_err(failed)? {
            Choice::Backup(backup) => Source::of_backup(location, &info(&backup.id)?),
            Choice::Archive(archive, time) => {
                let plan = inventory
                    .plan(location, archive, selector.database, time)
                    .map_err(failed)?;
                let mut source = Source::of_archive(plan, time);
                if self.database.is_none() && inventory.has_missing_databases(archive, time) {
                    source.report.resume.push("--allow-missing-databases".to_owned());
                }
                Ok(source)
            }
        }
    }
}

impl Source {
    fn of_backup(location: &BackupTarget, backup: &BackupInfo) -> Result<Self, Failure> {
        let catalog = Catalog::read(location, backup).map_err(failed)?;
        let report = Report {
            backup: Some(backup.id.clone()),
            files: backup.files.len(),
            bytes: backup.bytes(),
            master_key: backup.master_key.clone(),
            origin: backup.origin().map(str::to_owned),
            time: catalog.as_ref().map(Time::of_backup),
            resume: vec!["--backup".to_owned(), backup.id.clone()],
            ..Report::default()
        };
        Ok(Self {
            title: format!("backup {}", backup.id),
            plan: catalog.map(Plan::from),
            report,
        })
    }

    fn of_archive(plan: Plan, time: Time) -> Self {
        let report = Report {
            files: count_objects(&plan),
            bytes: plan.bytes(),
            master_key: plan.accounts.key.as_ref().map(|key| key.master_key.clone()),
            origin: Some(plan.cluster.clone()),
            time: Some(time),
            resume: vec![
                "--cluster".to_owned(),
                plan.cluster.clone(),
                "--time".to_owned(),
                time.to_string(),
            ],
            ..Report::default()
        };
        Self {
            title: format!("archive {} at {time}", plan.cluster),
            plan: Some(plan),
            report,
        }
    }

    pub(super) fn lacks_support_for(&self, flag: &str) -> Failure {
        Failure::usage(format!(
            "{flag} needs a backup of format 2, but the {} has format 1, a copy of a data directory; restore all of it \
             with --data",
            self.title
        ))
    }
}

fn count_objects(plan: &Plan) -> usize {
    let databases = plan.databases.iter();
    1 + databases
        .map(|database| database.base.objects().count() + database.writes.len())
        .sum::<usize>()
}
