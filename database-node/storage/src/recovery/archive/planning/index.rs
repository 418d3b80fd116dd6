//! What an archive holds, and the events that change it.
//!
//! ```text
//! no open timeline ── Started ──▶ open ── Lost, forced failover, new master key, deletion ──▶ closed
//!                                 ╰─ Read, Idle, Based
//! ```
//! An event applies only to the state that its job started from. Duplicate and outdated events therefore have no effect.

use pliantdb_core::{DatabaseName, Timestamp};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::encryption::backup_key::WrappedKey;
use crate::layout::catalog::DatabaseId;
use crate::recovery::Object;
use crate::recovery::archive::Time;
use crate::recovery::archive::manifest::Chunk;
use crate::recovery::protocol::Description;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Index {
    /// Identifies this archive to the nodes.
    pub owner: u64,
    /// Nothing earlier is recoverable.
    pub from: Timestamp,
    /// The time of the database list. No chunk ends later.
    pub at: Timestamp,
    /// Earlier manifests are pruned.
    #[serde(rename = "first_segment")]
    pub first_manifest: u64,
    pub interval_millis: u64,
    pub key: Option<WrappedKey>,
    pub last_database: u32,
    /// In the order of their appearance.
    pub databases: Vec<Database>,
    pub gaps: u64,
    pub last_gap: Option<Gap>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Database {
    pub id: DatabaseId,
    pub name: DatabaseName,
    /// A later state of the cluster is incomplete without this database.
    pub created: Timestamp,
    /// The time of the last list without it. It precedes `created` by the time that the first base took.
    pub absent: Timestamp,
    /// Whether it appeared after the archive began, and awaits its first base.
    pub is_new: bool,
    /// The time of the first list without it.
    pub deleted: Option<Timestamp>,
    /// The id of the next timeline. Concurrent archivers agree on it, so they do not replace each other's timeline.
    pub next_timeline: u64,
    /// Oldest first. Only the last can be open.
    pub timelines: Vec<Timeline>,
}

/// The manifests have every write in `from < timestamp <= until`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timeline {
    pub id: u64,
    pub lineage: u64,
    /// A restore has one master key, so a timeline and its bases share one.
    pub master_key: Option<String>,
    pub from: Timestamp,
    pub until: Timestamp,
    /// A time after `until` at which the database had acknowledged no further write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_until: Option<Timestamp>,
    pub is_open: bool,
    pub base: Option<OwnBase>,
}

/// A base that the archiver took.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnBase {
    pub id: String,
    pub at: Timestamp,
    pub manifest: Object,
}

/// The writes after `at` are not archived until the database's next base.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub at: Time,
    pub database: DatabaseName,
    pub reason: String,
}

/// The result of a job.
#[derive(Debug, Clone)]
pub(crate) enum Event {
    Started {
        timeline: u64,
        lineage: u64,
        at: Timestamp,
    },
    Read(Chunk),
    Idle {
        timeline: u64,
        after: Timestamp,
        until: Timestamp,
    },
    Based {
        lineage: u64,
        base: OwnBase,
    },
    Lost {
        timeline: u64,
        after: Timestamp,
        reason: String,
    },
}

impl Database {
    pub(crate) fn open_timeline(&self) -> Option<&Timeline> {
        self.timelines.last().filter(|timeline| timeline.is_open)
    }

    /// Counts a new database as created at `at` if that is close to the truth, so that it does not break the cluster's range.
    fn admit(&mut self, at: Timestamp, tolerance_millis: u64) {
        if std::mem::take(&mut self.is_new)
            && Time::of(at).millis_since(Time::of(self.created)) <= tolerance_millis
        {
            self.created = at;
        }
    }

    fn interrupt(&mut self, reason: &str) -> Option<Gap> {
        Some(Gap {
            at: Time::of(self.close()?),
            database: self.name.clone(),
            reason: reason.to_owned(),
        })
    }

    /// Returns the end of the timeline that was open.
    fn close(&mut self) -> Option<Timestamp> {
        let timeline = self.timelines.last_mut().filter(|timeline| timeline.is_open)?;
        timeline.is_open = false;
        let end = timeline.end();
        // Otherwise a node that cannot record would grow the index in every interval.
        if timeline.is_empty() {
            self.timelines.pop();
        }
        Some(end)
    }
}

impl Timeline {
    /// The end of its recoverable range.
    pub(crate) fn end(&self) -> Timestamp {
        self.idle_until.unwrap_or(self.until)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.from == self.end()
    }

    /// Moves the position at which the next read starts.
    pub(crate) fn advance(&mut self, until: Timestamp) {
        self.until = self.until.max(until);
        self.idle_until.take_if(|idle_until| *idle_until <= until);
    }

    /// The id of a base that starts now. It changes when a prune drops the earlier base, so the two never share objects.
    pub(crate) fn base_id(&self) -> String {
        format!("{:016x}-{:016x}", self.id, self.from.bits())
    }

    fn continues_at(&self, id: u64, after: Timestamp) -> bool {
        self.is_open && self.id == id && self.until == after
    }
}

impl Index {
    /// Whether two times are as close as a working archiver keeps them. This bounds the imprecision of the database list.
    pub(crate) fn is_prompt(&self, earlier: Time, later: Time) -> bool {
        later.millis_since(earlier) <= self.tolerance_millis()
    }

    fn tolerance_millis(&self) -> u64 {
        self.interval_millis.saturating_mul(5).saturating_add(60_000)
    }

    /// Excludes deleted databases, because an unsafe recovery of the meta group can bring their ids back.
    pub(crate) fn database(&self, id: DatabaseId) -> Option<&Database> {
        self.databases
            .iter()
            .find(|database| database.id == id && database.deleted.is_none())
    }

    pub(crate) fn timelines(&self) -> impl Iterator<Item = &Timeline> {
        self.databases.iter().flat_map(|database| &database.timelines)
    }

    pub(crate) fn timeline(&self, id: u64) -> Option<&Timeline> {
        self.timelines().find(|timeline| timeline.id == id)
    }

    pub(crate) fn timelines_mut(&mut self) -> impl Iterator<Item = &mut Timeline> {
        self.databases
            .iter_mut()
            .flat_map(|database| &mut database.timelines)
    }

    fn master_key(&self) -> Option<String> {
        self.key.as_ref().map(|key| key.master_key.clone())
    }

    /// `description` must have been requested after this index was read.
    pub(crate) fn observe(&mut self, description: &Description) {
        let previous = self.at;
        self.at = description
            .now
            .max(Timestamp::from_bits(previous.bits().saturating_add(1)));
        if previous == Timestamp::ZERO {
            self.from = self.at;
        }
        self.key.clone_from(&description.key);
        self.last_database = description.last_database;
        let (at, tolerance, master_key) = (self.at, self.tolerance_millis(), self.master_key());
        self.record_gaps(|database| {
            let listed = description
                .databases
                .iter()
                .find(|listed| listed.entry.id == database.id && listed.name == database.name);
            match (listed, database.open_timeline()) {
                (None, _) if database.deleted.is_none() => {
                    database.admit(at, tolerance);
                    database.deleted = Some(at);
                    database.close();
                    None
                }
                (Some(listed), Some(open)) if open.lineage != listed.lineage => {
                    database.interrupt("a forced failover may have lost writes")
                }
                (Some(_), Some(open)) if open.master_key != master_key => {
                    database.interrupt("the master key changed")
                }
                _ => None,
            }
        });
        for listed in &description.databases {
            if self.database(listed.entry.id).is_none() {
                let seed = [self.owner, u64::from(listed.entry.id.get()), previous.bits()];
                self.databases.push(Database {
                    id: listed.entry.id,
                    name: listed.name.clone(),
                    created: previous,
                    absent: previous,
                    is_new: previous != Timestamp::ZERO,
                    deleted: None,
                    next_timeline: xxh3_64(seed.map(u64::to_le_bytes).as_flattened()),
                    timelines: Vec::new(),
                });
            }
        }
    }

    /// Returns whether the event applied.
    pub(crate) fn apply(&mut self, event: &Event) -> bool {
        match event {
            Event::Started {
                timeline,
                lineage,
                at,
            } => self.start(*timeline, *lineage, *at).is_some(),
            Event::Read(chunk) => self.extend(chunk).is_some(),
            Event::Idle {
                timeline,
                after,
                until,
            } => self.extend_idle(*timeline, *after, *until).is_some(),
            Event::Based { lineage, base } => self.add_base(*lineage, base),
            Event::Lost {
                timeline,
                after,
                reason,
            } => self.record_gaps(|database| {
                database
                    .open_timeline()
                    .filter(|open| open.continues_at(*timeline, *after))?;
                database.interrupt(reason)
            }),
        }
    }

    pub(crate) fn interrupt_all(&mut self, reason: &str) {
        self.record_gaps(|database| database.interrupt(reason));
    }

    /// Updates each database. Returns whether that caused a gap.
    fn record_gaps(&mut self, update: impl FnMut(&mut Database) -> Option<Gap>) -> bool {
        let before = self.gaps;
        for gap in self.databases.iter_mut().filter_map(update) {
            self.gaps += 1;
            self.last_gap = Some(gap);
        }
        self.gaps > before
    }

    fn start(&mut self, id: u64, lineage: u64, at: Timestamp) -> Option<()> {
        let (from, master_key) = (at.max(self.from), self.master_key());
        let database = self.databases.iter_mut().find(|database| {
            database.next_timeline == id && database.deleted.is_none() && database.open_timeline().is_none()
        })?;
        database.next_timeline = id.wrapping_add(1);
        database.timelines.push(Timeline {
            id,
            lineage,
            master_key,
            from,
            until: from,
            idle_until: None,
            is_open: true,
            base: None,
        });
        Some(())
    }

    fn extend(&mut self, chunk: &Chunk) -> Option<()> {
        self.extensible(chunk.timeline, chunk.after, chunk.until)?
            .advance(chunk.until);
        Some(())
    }

    fn extend_idle(&mut self, id: u64, after: Timestamp, until: Timestamp) -> Option<()> {
        let timeline = self.extensible(id, after, until)?;
        (until > timeline.end()).then(|| timeline.idle_until = Some(until))
    }

    fn extensible(&mut self, id: u64, after: Timestamp, until: Timestamp) -> Option<&mut Timeline> {
        if until > self.at {
            return None;
        }
        self.timelines_mut().find(|known| known.continues_at(id, after))
    }

    fn add_base(&mut self, lineage: u64, base: &OwnBase) -> bool {
        let tolerance = self.tolerance_millis();
        for database in &mut self.databases {
            let timeline = database.timelines.iter_mut().find(|known| {
                known.base.is_none()
                    && known.lineage == lineage
                    && known.from <= base.at
                    && known.base_id() == base.id
            });
            if let Some(timeline) = timeline {
                timeline.base = Some(base.clone());
                database.admit(base.at, tolerance);
                return true;
            }
        }
        false
    }
}
