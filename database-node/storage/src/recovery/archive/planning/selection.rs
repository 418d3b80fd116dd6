//! Chooses the backup or the archived time that a restore uses, or explains why there is none.

use std::collections::BTreeSet;
use std::str::FromStr;

use pliantdb_core::admin::ARCHIVE_BEHIND;
use pliantdb_core::{DatabaseName, shorten};

use crate::recovery::RecoveryError;
use crate::recovery::archive::time::list_spans;
use crate::recovery::archive::{Archive, BackupEntry, Inventory, Time};
use crate::recovery::backup::BackupError;

/// A time that is further ahead of this process's clock counts as the future.
const MAX_SKEW_MILLIS: u64 = 5_000;
/// Keep a refusal within a pod's termination message.
const MAX_NAMED_ARCHIVES: usize = 4;
const MAX_NAMES: usize = 10;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Goal {
    #[default]
    Latest,
    At(Time),
}

impl FromStr for Goal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "latest" => Ok(Self::Latest),
            _ => text
                .parse::<Time>()
                .map(Self::At)
                .map_err(|expected| format!("{expected}, or latest")),
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Selector<'a> {
    pub goal: Goal,
    pub cluster: Option<&'a str>,
    /// `None` selects the whole cluster.
    pub database: Option<&'a DatabaseName>,
    /// The id of the running cluster that is restored into. Its own history takes precedence.
    pub destination: Option<&'a str>,
    /// Accepts a state of the cluster without the databases that were created or deleted around its time.
    pub allows_missing_databases: bool,
}

#[derive(Debug, Clone, Copy)]
pub enum Choice<'a> {
    Backup(&'a BackupEntry),
    Archive(&'a Archive, Time),
}

impl Choice<'_> {
    fn time(self) -> Time {
        match self {
            Self::Backup(backup) => backup.time,
            Self::Archive(_, time) => time,
        }
    }
}

impl Inventory {
    pub fn select(&self, selector: Selector<'_>, now: Time) -> Result<Choice<'_>, RecoveryError> {
        let location = &self.location;
        if self.is_empty() {
            return Err(BackupError::None {
                location: location.clone(),
            }
            .into());
        }
        let (mut backups, mut archives) = (Vec::from_iter(&self.backups), Vec::from_iter(&self.archives));
        archives.sort_by_key(|archive| archive.head.index.at);
        if let Some(cluster) = selector.cluster {
            let origins = backups.iter().filter_map(|backup| backup.origin.as_deref());
            let known = list(origins.chain(archives.iter().map(|archive| archive.cluster.as_str())));
            backups.retain(|backup| backup.may_belong_to(&[Some(cluster)]));
            archives.retain(|archive| archive.cluster == cluster);
            if backups.is_empty() && archives.is_empty() {
                return Err(RecoveryError::Invalid(format!(
                    "there is no cluster {:?} in {location}; it holds {known}",
                    shorten(cluster)
                )));
            }
        } else {
            let origins = self
                .eligible_origins(selector)
                .map_err(|reason| RecoveryError::Invalid(format!("{location} {reason}")))?;
            // Otherwise the refusal below lists the databases of all of them.
            if !origins.is_empty() {
                backups.retain(|backup| backup.may_belong_to(&origins));
                archives.retain(|archive| origins.contains(&Some(archive.cluster.as_str())));
            }
        }
        if let Some(name) = selector.database {
            let archived = archives.iter().flat_map(|archive| &archive.head.index.databases);
            let saved = backups.iter().flat_map(|backup| backup.bases.values());
            let known = list(
                archived
                    .map(|database| database.name.as_str())
                    .chain(saved.map(|base| base.name.as_str())),
            );
            backups.retain(|backup| {
                backup.error.is_some()
                    || backup.format == Some(1)
                    || backup.bases.values().any(|base| base.name == *name)
            });
            archives.retain(|archive| {
                archive
                    .head
                    .index
                    .databases
                    .iter()
                    .any(|database| database.name == *name)
            });
            if backups.is_empty() && archives.is_empty() {
                return Err(RecoveryError::Invalid(format!(
                    "there is no database {name:?} in {location}; it holds {known}"
                )));
            }
            if selector.goal == Goal::Latest {
                self.check_single_database(&backups, &archives, name)?;
            }
        }
        let choice = match selector.goal {
            Goal::Latest => self.latest(backups.last().copied(), &archives, selector.database)?,
            Goal::At(time) => self.at(&backups, &archives, selector.database, time, now)?,
        };
        if let Choice::Archive(archive, time) = choice
            && selector.database.is_none()
            && !selector.allows_missing_databases
        {
            self.check_no_database_is_missing(archive, time, selector.goal)?;
        }
        Ok(choice)
    }

    fn latest<'a>(
        &self,
        backup: Option<&'a BackupEntry>,
        archives: &[&'a Archive],
        database: Option<&DatabaseName>,
    ) -> Result<Choice<'a>, RecoveryError> {
        let ends = archives.iter().copied().filter_map(|archive| {
            let end = archive.coverage(&self.backups).spans(database).last()?.until;
            Some(Choice::Archive(archive, end))
        });
        let Some(choice) = ends
            .chain(backup.map(Choice::Backup))
            .max_by_key(|choice| choice.time())
        else {
            return Err(RecoveryError::Invalid(format!(
                "{} has no backup, and {}; wait for the archiver to finish its bases, or restore a single database",
                self.location,
                self.ranges(archives, database)
            )));
        };
        let has_later_databases = |archive: &&Archive| {
            let coverage = archive.coverage(&self.backups);
            let mut ends = coverage
                .index
                .databases
                .iter()
                .filter_map(|database| coverage.of_database(database).pop());
            ends.any(|span| !coverage.index.is_prompt(choice.time(), span.until))
        };
        if database.is_none() && archives.iter().any(has_later_databases) {
            let option = match choice {
                Choice::Backup(backup) => format!("--backup {}", backup.id),
                Choice::Archive(_, time) => format!("--time {time}"),
            };
            return Err(RecoveryError::Invalid(format!(
                "the whole cluster is recoverable only until {}, but single databases have later states, which \
                 `pliant-node backups` lists. Restore them one by one, or accept the earlier state with {option}",
                choice.time()
            )));
        }
        let hides_later_state = |archive: &&Archive| {
            let index = &archive.head.index;
            archive.damage.is_some() && index.is_prompt(Time::of(index.at), choice.time())
        };
        match archives.iter().copied().find(hides_later_state) {
            Some(archive) => Err(RecoveryError::Invalid(format!(
                "the latest state is not recoverable: {}; choose a time or a backup",
                self.ranges(&[archive], database)
            ))),
            None => Ok(choice),
        }
    }

    fn at<'a>(
        &self,
        backups: &[&BackupEntry],
        archives: &[&'a Archive],
        database: Option<&DatabaseName>,
        time: Time,
        now: Time,
    ) -> Result<Choice<'a>, RecoveryError> {
        let is_future = time.millis_since(now) > MAX_SKEW_MILLIS;
        let mut current = self.histories();
        current.retain(|history| !history.is_replaced);
        let is_live = |archive: &Archive| {
            archive.head.index.is_prompt(Time::of(archive.head.index.at), now)
                && current
                    .iter()
                    .any(|history| history.origin == Some(archive.cluster.as_str()))
        };
        let will_reach = |archive: &Archive| {
            archive.damage.is_none() && archive.coverage(&self.backups).will_reach(database, time)
        };
        // A gap in one cluster's archive must not select another cluster's data.
        let running = Vec::from_iter(archives.iter().copied().filter(|archive| {
            let index = &archive.head.index;
            Time::of(index.from) < time && (time <= Time::of(index.at) || (is_live(archive) && !is_future))
        }));
        match running[..] {
            [archive] if archive.coverage(&self.backups).replays(database, time).is_some() => {
                return Ok(Choice::Archive(archive, time));
            }
            [archive] if !is_future && is_live(archive) && will_reach(archive) => {
                return Err(RecoveryError::Invalid(format!(
                    "{ARCHIVE_BEHIND} {time} yet: {}. The archiver uploads every {} s, and the nodes keep \
                     the writes until then, so retry shortly with the same time. Do not delete the database meanwhile",
                    self.ranges(&running, database),
                    archive.head.index.interval_millis.div_ceil(1_000)
                )));
            }
            [_, _, ..] => {
                return Err(RecoveryError::Invalid(format!(
                    "several clusters were archiving at {time}: {}; choose one with --cluster, or name one of its backups",
                    self.ranges(&running, database)
                )));
            }
            _ => {}
        }
        let hint = if is_future {
            format!("; that time is in the future (it is {now}), so check its time zone")
        } else if archives.last().copied().is_some_and(will_reach) {
            "; the archiver is stopped or failing. If the cluster still runs, a working archiver may catch up"
                .to_owned()
        } else {
            let earlier = backups.iter().rfind(|backup| backup.time <= time);
            earlier
                .map(|backup| format!("; the last backup before that time is {}", backup.id))
                .unwrap_or_default()
        };
        Err(self.unrecoverable(archives, database, time, &hint))
    }

    pub(crate) fn unrecoverable(
        &self,
        archives: &[&Archive],
        database: Option<&DatabaseName>,
        time: Time,
        hint: &str,
    ) -> RecoveryError {
        RecoveryError::Invalid(format!(
            "the time {time} is not recoverable: {}{hint}",
            self.ranges(archives, database)
        ))
    }

    fn ranges(&self, archives: &[&Archive], database: Option<&DatabaseName>) -> String {
        if archives.is_empty() {
            return format!(
                "{} has no archive of this data, so restore a backup without a time",
                self.location
            );
        }
        let subject = database
            .map(|name| format!("the database {name:?} of "))
            .unwrap_or_default();
        let described = archives.iter().rev().take(MAX_NAMED_ARCHIVES).map(|archive| {
            let spans = list_spans(&archive.coverage(&self.backups).spans(database));
            let damage = archive
                .damage
                .as_ref()
                .map(|damage| format!(" ({damage})"))
                .unwrap_or_default();
            format!(
                "{subject}the cluster {} is recoverable {spans}{damage}",
                archive.cluster
            )
        });
        Vec::from_iter(described).join("; ")
    }

    /// Whether the cluster's state at this time lacks a database that may have existed then.
    #[must_use]
    pub fn has_missing_databases(&self, archive: &Archive, time: Time) -> bool {
        !archive.coverage(&self.backups).missing(time).is_empty()
    }

    fn check_no_database_is_missing(
        &self,
        archive: &Archive,
        time: Time,
        goal: Goal,
    ) -> Result<(), RecoveryError> {
        let coverage = archive.coverage(&self.backups);
        let mut missing = coverage.missing(time);
        if goal == Goal::Latest {
            // The latest state has no deleted database. One without any archived state is lost with the archive's lag,
            // whichever time is chosen.
            missing
                .retain(|&database| database.deleted.is_none() && !coverage.of_database(database).is_empty());
        }
        if missing.is_empty() {
            return Ok(());
        }
        let complete = coverage.complete_spans();
        let earlier = complete
            .iter()
            .map(|span| span.until)
            .filter(|end| *end < time)
            .max();
        let later = complete
            .iter()
            .map(|span| span.from)
            .filter(|start| *start > time)
            .min();
        let times = [("earlier", earlier), ("later", later)]
            .into_iter()
            .filter_map(|(direction, other)| Some(format!("choose the {direction} --time {}, or ", other?)));
        Err(RecoveryError::Invalid(format!(
            "the archive has no state at {time} of these databases, which were created or deleted around then: {}; {}restore \
             the others with --allow-missing-databases. `pliant-node \
             backups` lists the times at which --database can restore each",
            list(missing.iter().map(|database| database.name.as_str())),
            String::from_iter(times)
        )))
    }
}

fn list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names = BTreeSet::from_iter(names);
    let listed = Vec::from_iter(names.iter().copied().take(MAX_NAMES)).join(", ");
    match names.len() {
        0 => "none".to_owned(),
        1..=MAX_NAMES => listed,
        count => format!("{listed} and {} more", count - MAX_NAMES),
    }
}
