//! The *histories* of a location: the backups and the archive of one cluster or standalone data directory. A restore never
//! chooses between two of them by time, because the newest may belong to a test copy, or to a node that started over empty.

use std::collections::BTreeMap;

use pliantdb_core::DatabaseName;

use super::selection::{Goal, Selector};
use crate::recovery::RecoveryError;
use crate::recovery::archive::{Archive, BackupEntry, Inventory, Time};
use crate::recovery::backup::BLOCKS_FORMAT;

/// Keeps a refusal within a pod's termination message.
const MAX_LISTED: usize = 5;

#[derive(Debug, Clone, Copy)]
pub(crate) struct History<'a> {
    /// `None` for the backups of releases up to 0.1.1.
    pub origin: Option<&'a str>,
    /// The name that its writer has recorded.
    pub name: Option<&'a str>,
    pub last_write: Time,
    /// Whether it has an archive or a backup of format 2.
    pub is_cluster: bool,
    /// Whether a successor has taken over the location, and this history has not grown since.
    pub is_replaced: bool,
}

impl std::fmt::Display for History<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.name.map(|name| format!("{name}, ")).unwrap_or_default();
        let origin = self.origin.unwrap_or("an unknown origin");
        write!(out, "{origin} ({name}last written {})", self.last_write)
    }
}

impl Inventory {
    /// The most recently written first.
    pub(crate) fn histories(&self) -> Vec<History<'_>> {
        let readable = self.backups.iter().filter(|backup| backup.format.is_some());
        // Backups without an origin that precede others date from before an upgrade.
        let has_unknown = readable
            .clone()
            .next_back()
            .is_some_and(|newest| newest.origin.is_none());
        let backups = readable
            .filter(|backup| backup.origin.is_some() || has_unknown)
            .map(|backup| {
                (
                    backup.origin.as_deref(),
                    backup.time,
                    backup.format == Some(BLOCKS_FORMAT),
                )
            });
        let archives = self.archives.iter().map(|archive| {
            (
                Some(archive.cluster.as_str()),
                Time::of(archive.head.index.at),
                true,
            )
        });
        let mut writes = BTreeMap::<Option<&str>, (Time, bool)>::new();
        for (origin, time, is_cluster) in backups.chain(archives) {
            let known = writes.entry(origin).or_insert((time, is_cluster));
            *known = (known.0.max(time), known.1 || is_cluster);
        }
        let mut histories = Vec::from_iter(writes.into_iter().map(|(origin, (last_write, is_cluster))| {
            let record = origin.and_then(|origin| self.records.get(origin));
            History {
                origin,
                name: record.and_then(|record| record.name.as_deref()),
                last_write,
                is_cluster,
                is_replaced: record.is_some_and(|record| record.replaced_after >= Some(last_write)),
            }
        }));
        histories.sort_by_key(|history| std::cmp::Reverse(history.last_write));
        histories
    }

    /// The origins that a restore without `--cluster` may read. It is empty if none has the selected database. The error is a
    /// predicate of the location.
    pub(crate) fn eligible_origins(&self, selector: Selector<'_>) -> Result<Vec<Option<&str>>, String> {
        let mut histories = self.histories();
        let is_own =
            |history: &History<'_>| history.origin.is_some() && history.origin == selector.destination;
        let has_own = histories.iter().any(is_own);
        histories.retain(|history| {
            selector
                .database
                .is_none_or(|name| self.has_database(history.origin, name))
        });
        let is_current = |history: &&History<'_>| {
            if has_own {
                is_own(history)
            } else {
                !history.is_replaced
            }
        };
        let current = Vec::from_iter(histories.iter().filter(is_current));
        let replaced = histories
            .iter()
            .filter(|history| history.is_replaced && !is_own(history));
        let mut eligible = Vec::from_iter(
            current
                .iter()
                .copied()
                .chain(replaced)
                .map(|history| history.origin),
        );
        if current.len() > 1 || (eligible.is_empty() && !histories.is_empty()) {
            let listed = Vec::from_iter(histories.iter().take(MAX_LISTED).map(ToString::to_string));
            return Err(format!(
                "has the data of several clusters or data directories, so choose one with --cluster ID, or name a backup. \
                 The candidates are {}",
                listed.join(", ")
            ));
        }
        // An earlier time may lie in a replaced history.
        if selector.goal == Goal::Latest {
            eligible.truncate(1);
        }
        Ok(eligible)
    }

    fn has_database(&self, origin: Option<&str>, name: &DatabaseName) -> bool {
        let backups = self
            .backups
            .iter()
            .filter(|backup| backup.origin.as_deref() == origin);
        let archives = self
            .archives
            .iter()
            .filter(|archive| Some(archive.cluster.as_str()) == origin);
        let saved = backups
            .flat_map(|backup| backup.bases.values())
            .map(|base| &base.name);
        let archived = archives
            .flat_map(|archive| &archive.head.index.databases)
            .map(|database| &database.name);
        saved.chain(archived).any(|found| found == name)
    }

    /// Refuses the latest state of a name that has belonged to several databases of a cluster. The newest may be an empty
    /// replacement of the one that the user has lost.
    pub(crate) fn check_single_database(
        &self,
        backups: &[&BackupEntry],
        archives: &[&Archive],
        name: &DatabaseName,
    ) -> Result<(), RecoveryError> {
        // The last state of each database, and the option that selects it.
        let mut states = BTreeMap::<_, Option<(Time, String)>>::new();
        let mut add = |id, state: Option<(Time, String)>| {
            let known = states.entry(id).or_default();
            *known = known.take().max(state);
        };
        for backup in backups {
            for (id, _) in backup.bases.iter().filter(|(_, base)| base.name == *name) {
                add(*id, Some((backup.time, format!("--backup {}", backup.id))));
            }
        }
        for archive in archives {
            for database in archive
                .head
                .index
                .databases
                .iter()
                .filter(|database| database.name == *name)
            {
                let end = archive
                    .coverage(&self.backups)
                    .of_database(database)
                    .last()
                    .map(|span| span.until);
                if end.is_some() || database.deleted.is_none() {
                    add(database.id, end.map(|end| (end, format!("--time {end}"))));
                }
            }
        }
        if states.len() < 2 {
            return Ok(());
        }
        let options = states.into_values().rev().take(MAX_LISTED);
        let options =
            options.map(|state| state.map_or("not recoverable yet".to_owned(), |(_, option)| option));
        Err(RecoveryError::Invalid(format!(
            "the database {name:?} was deleted and created again, so choose which one to restore. \
             From the newest to the oldest, their last states are: {}",
            Vec::from_iter(options).join("; ")
        )))
    }
}
