//! The recoverable times of an archive, and the base for each.

use pliantdb_core::{DatabaseName, Timestamp};

use super::index::{Database, Index, Timeline};
use crate::layout::catalog::DatabaseId;
use crate::recovery::Object;
use crate::recovery::archive::time::{intersection, union};
use crate::recovery::archive::{BackupEntry, Span, Time};

/// An index, with the backups of all clusters in its location.
#[derive(Clone, Copy)]
pub(crate) struct Coverage<'a> {
    pub cluster: &'a str,
    pub index: &'a Index,
    pub backups: &'a [BackupEntry],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BaseSource<'a> {
    Archive(&'a Object),
    Backup(&'a str),
}

/// How to rebuild one database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Replay<'a> {
    pub database: &'a Database,
    pub timeline: u64,
    pub base: BaseSource<'a>,
    pub base_at: Timestamp,
    pub time: Time,
}

impl<'a> Coverage<'a> {
    pub(crate) fn own_backups(self) -> impl Iterator<Item = &'a BackupEntry> {
        self.backups
            .iter()
            .filter(move |backup| backup.origin.as_deref() == Some(self.cluster))
    }

    /// Oldest first, including those that the timeline has not reached.
    pub(crate) fn bases(
        self,
        database: &Database,
        timeline: &'a Timeline,
    ) -> Vec<(Timestamp, BaseSource<'a>)> {
        let own = timeline.base.as_ref();
        let mut bases = Vec::from_iter(own.map(|base| (base.at, BaseSource::Archive(&base.manifest))));
        for backup in self
            .own_backups()
            .filter(|backup| backup.master_key == timeline.master_key)
        {
            if let Some(base) = backup.bases.get(&database.id)
                && base.lineage == timeline.lineage
                && base.at >= timeline.from
            {
                bases.push((base.at, BaseSource::Backup(&backup.id)));
            }
        }
        bases.sort_by_key(|(at, _)| *at);
        bases
    }

    pub(crate) fn of_database(self, database: &'a Database) -> Vec<Span> {
        let spans = database.timelines.iter().filter_map(|timeline| {
            let (oldest, _) = *self.bases(database, timeline).first()?;
            Span::new(Time::after(oldest), Time::of(timeline.end()))
        });
        union(spans.collect())
    }

    /// The databases that are recoverable up to the end of an open timeline.
    pub(crate) fn current_databases(self) -> Vec<DatabaseId> {
        let is_current = |database: &&'a Database| {
            let end = self.of_database(database).last().map(|span| span.until);
            database
                .open_timeline()
                .is_some_and(|open| end == Some(Time::of(open.end())))
        };
        let databases = self.index.databases.iter();
        databases.filter(is_current).map(|database| database.id).collect()
    }

    /// The ranges of the databases with this name, or those of the cluster. There, every database is recoverable
    /// except around its creation and deletion.
    pub(crate) fn spans(self, name: Option<&DatabaseName>) -> Vec<Span> {
        let databases = self.index.databases.iter();
        if let Some(name) = name {
            let named = databases.filter(|database| database.name == *name);
            return union(named.flat_map(|database| self.of_database(database)).collect());
        }
        let listed = Vec::from_iter(Span::new(Time::after(self.index.from), Time::of(self.index.at)));
        databases.fold(listed, |common, database| {
            let mut allowed = self.known_spans(database);
            allowed.extend(Span::new(Time(0), Time::of(database.created)));
            allowed.extend(self.last_interval(database));
            intersection(&common, &union(allowed))
        })
    }

    /// The times at which a database is recoverable, or certainly did not exist.
    fn known_spans(self, database: &'a Database) -> Vec<Span> {
        let mut known = self.of_database(database);
        known.extend(Span::new(Time(0), Time::of(database.absent)));
        known.extend(
            database
                .deleted
                .and_then(|at| Span::new(Time::after(at), Time(u64::MAX))),
        );
        union(known)
    }

    /// The databases that may have existed at this time, but have no state then. Within the cluster's ranges, they were
    /// created or deleted around it.
    pub(crate) fn missing(self, time: Time) -> Vec<&'a Database> {
        let mut databases = Vec::from_iter(&self.index.databases);
        databases.retain(|&database| !self.known_spans(database).iter().any(|span| span.contains(time)));
        databases
    }

    /// The parts of the cluster's ranges in which no database is missing.
    pub(crate) fn complete_spans(self) -> Vec<Span> {
        let databases = self.index.databases.iter();
        databases.fold(self.spans(None), |common, database| {
            intersection(&common, &self.known_spans(database))
        })
    }

    /// The interval in which a database was deleted, unless the archiver was down.
    fn last_interval(self, database: &'a Database) -> Option<Span> {
        let deleted = Time::of(database.deleted?);
        let end = self.of_database(database).last()?.until;
        Span::new(end, deleted).filter(|_| self.index.is_prompt(end, deleted))
    }

    /// Returns `None` unless the time is recoverable.
    pub(crate) fn replays(self, name: Option<&DatabaseName>, time: Time) -> Option<Vec<Replay<'a>>> {
        if !self.spans(name).iter().any(|span| span.contains(time)) {
            return None;
        }
        let mut replays = Vec::<Replay<'a>>::new();
        for database in self
            .index
            .databases
            .iter()
            .filter(|database| name.is_none_or(|name| database.name == *name))
        {
            if let Some(replay) = self.replay(database, time) {
                // Clock skew can make a recreated database overlap its predecessor.
                replays.retain(|earlier| earlier.database.name != database.name);
                replays.push(replay);
            }
        }
        Some(replays)
    }

    fn replay(self, database: &'a Database, time: Time) -> Option<Replay<'a>> {
        let mut timelines = database
            .timelines
            .iter()
            .rev()
            .filter(|timeline| time <= Time::of(timeline.end()));
        timelines.find_map(|timeline| {
            let (base_at, base) = self
                .bases(database, timeline)
                .into_iter()
                .rfind(|(at, _)| Time::after(*at) <= time)?;
            Some(Replay {
                database,
                timeline: timeline.id,
                base,
                base_at,
                time,
            })
        })
    }

    /// Whether the time becomes recoverable if the archiver continues without a gap.
    pub(crate) fn will_reach(self, name: Option<&DatabaseName>, time: Time) -> bool {
        let (mut index, end) = (self.index.clone(), Timestamp::at_millis(time.0));
        index.at = index.at.max(end);
        for timeline in index.timelines_mut().filter(|timeline| timeline.is_open) {
            timeline.advance(end);
        }
        let later = Coverage {
            cluster: self.cluster,
            index: &index,
            backups: self.backups,
        };
        later.replays(name, time).is_some()
    }
}
