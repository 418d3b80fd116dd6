//! Appends one manifest per interval. Each round starts from the store's head, so the process can be killed at any point.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_core::shorten;

use super::inventory::{Archive, BackupEntry, read_backups};
use super::jobs::{self, Context};
use super::manifest::{Chunk, Manifest, format_of};
use super::planning::index::{Event, Index};
use super::planning::ranges::Coverage;
use super::status::Monitor;
use super::store::{Store, is_cluster_id, is_recent, to_json};
use super::workers::{Lane, Workers};
use super::writers::admit_cluster;
use crate::encryption::backup_key::WrappedKey;
use crate::layout::catalog::DatabaseId;
use crate::recovery::backup::BackupTarget;
use crate::recovery::backup::checksum::Hasher;
use crate::recovery::protocol::{
    self, ArchiveCursor, Describe, Description, FindIdle, PollDeletions, Transport,
};
use crate::recovery::{Object, RecoveryError};

const STORE: &str = "the backup location";
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const DELETION_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_ROUND_TIMEOUT: Duration = Duration::from_secs(15);
/// Keeps a request within the size that nodes accept.
const MAX_CURSORS: usize = 4096;

#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub interval: Duration,
    /// The size of a database's unarchived writes at which the nodes stop recording.
    pub max_backlog: u64,
}

impl Settings {
    /// How long a manifest waits for a database.
    pub(super) fn round_timeout(self) -> Duration {
        (self.interval / 2).min(MAX_ROUND_TIMEOUT)
    }
}

pub struct Archiver {
    context: Arc<Context>,
    monitor: Arc<Monitor>,
    pub(super) workers: Workers,
    cluster: Option<String>,
    backups: Vec<BackupEntry>,
    /// The databases whose current timeline has a base in the store. `None` after a failure.
    recoverable: Option<Vec<DatabaseId>>,
    /// Whether the next round starts early, to read the writes that have ended an idle period.
    catches_up: bool,
}

/// When the next round starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Now,
    AfterInterval,
}

/// The next manifest.
struct Draft {
    index: Index,
    chunks: Vec<Chunk>,
}

impl Draft {
    fn apply<'a>(&mut self, events: impl Iterator<Item = &'a Event>) {
        for event in events {
            if self.index.apply(event)
                && let Event::Read(chunk) = event
                && !chunk.objects.is_empty()
            {
                self.chunks.push(chunk.clone());
            }
        }
    }
}

fn is_loss(event: &Event) -> bool {
    matches!(event, Event::Lost { .. })
}

fn is_base(event: &Event) -> bool {
    matches!(event, Event::Based { .. })
}

impl Archiver {
    pub fn new(transport: Arc<dyn Transport + Send>, target: Arc<BackupTarget>, settings: Settings) -> Self {
        let context = Arc::new(Context {
            transport,
            target,
            settings,
        });
        Self {
            workers: Workers::new(Arc::clone(&context)),
            context,
            monitor: Arc::new(Monitor::new()),
            cluster: None,
            backups: Vec::new(),
            recoverable: None,
            catches_up: false,
        }
    }

    pub fn monitor(&self) -> Arc<Monitor> {
        Arc::clone(&self.monitor)
    }

    /// Retries every failure, and reports it to the monitor.
    pub fn run(mut self) -> ! {
        loop {
            let deadline = Instant::now() + self.context.settings.interval;
            let deadline = match self.round() {
                Next::Now => Instant::now() + MIN_BACKOFF,
                Next::AfterInterval => deadline,
            };
            // New bases make times recoverable, so they do not wait for the interval.
            let known = self.workers.events.len();
            let has_base = |workers: &Workers| {
                workers.is_idle(Lane::Base) && workers.events.iter().skip(known).any(is_base)
            };
            loop {
                let is_awaited = self.is_awaited();
                self.workers
                    .run_until(deadline.min(Instant::now() + DELETION_POLL_INTERVAL), has_base);
                if is_awaited || has_base(&self.workers) || Instant::now() >= deadline {
                    break;
                }
            }
        }
    }

    /// Whether a deletion waits for the next round. Nodes of earlier releases do not know the request.
    fn is_awaited(&self) -> bool {
        let request = PollDeletions {
            recoverable: self.recoverable.clone(),
        };
        protocol::call(&*self.context.transport, None, &request, &[]).is_ok_and(|(is_awaited, _)| is_awaited)
    }

    pub(super) fn round(&mut self) -> Next {
        let result = self.try_round();
        let error = result.as_ref().err().map(ToString::to_string);
        let error = error.or_else(|| self.workers.error());
        // Deleting a database must stay possible if a full disk prevents its base.
        if error.is_some() {
            self.recoverable = None;
        }
        self.monitor.set_error(error);
        result.unwrap_or(Next::AfterInterval)
    }

    fn try_round(&mut self) -> Result<Next, RecoveryError> {
        let (target, cluster) = (Arc::clone(&self.context.target), self.cluster()?);
        let store = Store {
            target: &target,
            cluster: &cluster,
        };
        self.workers.poll();
        let stored = self.monitor.waiting_for(STORE, || store.head())?;
        self.backups = self
            .monitor
            .waiting_for(STORE, || read_backups(&target, &self.backups))?;
        self.monitor
            .publish(stored.as_ref().map(|archive| archive.coverage(&self.backups)));
        let (description, accounts) =
            self.describe(stored.as_ref().and_then(|archive| archive.head.index.key.clone()))?;
        if description.cluster != cluster {
            self.cluster = None;
            self.monitor.publish(None);
            return Err(RecoveryError::Invalid(format!(
                "the nodes no longer belong to the cluster {cluster}, so its archive ends"
            )));
        }
        if stored.is_none() {
            description.check_complete()?;
        }
        let (draft, events) = self.draft(stored.as_ref(), &description);
        let appended = self.monitor.waiting_for(STORE, || {
            append(store, stored.as_ref(), draft, &description, accounts)
        });
        let Ok(Some(manifest)) = &appended else {
            // Everything else is cheap to repeat.
            self.workers.events.extend(events.into_iter().filter(is_base));
            return appended.map(|_| Next::Now);
        };
        self.workers.enqueue(jobs::trims(manifest, &description));
        let index = &manifest.index;
        let coverage = Coverage {
            cluster: &cluster,
            index,
            backups: &self.backups,
        };
        self.monitor.publish(Some(coverage));
        self.recoverable = Some(coverage.current_databases());
        let Some(previous) = stored.map(|archive| archive.head.index) else {
            return Ok(Next::Now);
        };
        if let Some(gap) = index.last_gap.as_ref().filter(|_| index.gaps > previous.gaps) {
            tracing::warn!(database = %gap.database, at = %gap.at, reason = %gap.reason, "The archive has a gap; taking a new base");
        }
        // A timeline needs two more rounds before its base starts.
        let is_starting = index.timelines().any(|timeline| {
            let before = previous.timeline(timeline.id);
            before.is_none_or(|before| before.is_empty() && timeline.until > before.until)
        });
        // It needs one more when its idle period ends. That round calls for no other, or many databases would keep the rounds going.
        self.catches_up = !self.catches_up
            && index.timelines().any(|timeline| {
                let before = previous.timeline(timeline.id);
                before.is_some_and(|before| before.idle_until.is_some() && timeline.until > before.until)
            });
        Ok(if is_starting || self.catches_up {
            Next::Now
        } else {
            Next::AfterInterval
        })
    }

    /// Runs this round's jobs. Also returns the events that the draft has consumed.
    fn draft(&mut self, stored: Option<&Archive>, description: &Description) -> (Draft, Vec<Event>) {
        let settings = self.context.settings;
        let index = match stored {
            Some(archive) => archive.head.index.clone(),
            None => Index {
                owner: rand::random(),
                ..Index::default()
            },
        };
        let mut draft = Draft {
            index,
            chunks: Vec::new(),
        };
        draft.index.interval_millis = u64::try_from(settings.interval.as_millis()).unwrap_or(u64::MAX);
        if let Some(damage) = stored.and_then(|archive| archive.damage.as_deref()) {
            draft.index.interrupt_all(damage);
        }
        // A loss is a gap only if a later head and description do not explain it, by another archiver's trim or a deletion.
        let mut events = mem::take(&mut self.workers.events);
        draft.apply(events.iter().filter(|event| !is_loss(event)));
        draft.index.observe(description);
        draft.apply(events.iter().filter(|event| is_loss(event)));
        // The first manifest only settles the owner.
        if let Some(archive) = stored {
            let idle = self.extend_idle(&mut draft.index, description);
            let coverage = Coverage {
                cluster: &archive.cluster,
                index: &draft.index,
                backups: &self.backups,
            };
            self.workers
                .schedule(jobs::due(&archive.head.index, coverage, description, &idle));
            self.workers
                .run_until(Instant::now() + settings.round_timeout(), |workers| {
                    workers.is_idle(Lane::Normal)
                });
            self.workers.demote_running();
            let results = Vec::from_iter(self.workers.events.extract_if(.., |event| !is_loss(event)));
            draft.apply(results.iter());
            events.extend(results);
        }
        (draft, events)
    }

    /// Extends the timelines of the databases without new writes, and returns those databases.
    fn extend_idle(&self, index: &mut Index, description: &Description) -> BTreeSet<DatabaseId> {
        let cursors = Vec::from_iter(index.databases.iter().filter_map(|database| {
            let timeline = database.open_timeline().filter(|timeline| !timeline.is_empty())?;
            Some(ArchiveCursor {
                database: database.id,
                timeline: timeline.id,
                lineage: timeline.lineage,
                after: timeline.until,
            })
        }));
        let mut idle = BTreeSet::new();
        for cursors in cursors.chunks(MAX_CURSORS) {
            let request = FindIdle {
                owner: index.owner,
                now: description.now,
                cursors: cursors.to_vec(),
            };
            let call = || {
                protocol::call(
                    &*self.context.transport,
                    Some(description.node.as_str()),
                    &request,
                    &[],
                )
            };
            // Nodes of earlier releases do not know the request. The reads report any other failure.
            if let Ok((found, _)) = self.monitor.waiting_for("the cluster", call) {
                idle.extend(found);
            }
        }
        for cursor in cursors.iter().filter(|cursor| idle.contains(&cursor.database)) {
            index.apply(&Event::Idle {
                timeline: cursor.timeline,
                after: cursor.after,
                until: description.now,
            });
        }
        idle
    }

    fn cluster(&mut self) -> Result<String, RecoveryError> {
        if let Some(cluster) = &self.cluster {
            return Ok(cluster.clone());
        }
        let cluster = self.describe(None)?.0.cluster;
        if !is_cluster_id(&cluster) {
            return Err(RecoveryError::Invalid(format!(
                "the node reported the cluster id {:?}, expected 32 hexadecimal digits",
                shorten(&cluster)
            )));
        }
        let store = Store {
            target: &self.context.target,
            cluster: &cluster,
        };
        self.monitor.waiting_for(STORE, || {
            admit_cluster(store.target, &cluster)?;
            store.check_conditional_writes()
        })?;
        // After the check, which creates the archive's folder.
        self.context.target.restrict_folders();
        self.cluster = Some(cluster.clone());
        Ok(cluster)
    }

    fn describe(&self, key: Option<WrappedKey>) -> Result<(Description, Vec<u8>), RecoveryError> {
        let request = Describe { key };
        Ok(self
            .monitor
            .waiting_for("the cluster", || self.context.client().call(None, &request, &[]))?)
    }
}

/// Returns `None` if another process has appended first.
fn append(
    store: Store<'_>,
    stored: Option<&Archive>,
    Draft { index, chunks }: Draft,
    description: &Description,
    accounts: Vec<u8>,
) -> Result<Option<Manifest>, RecoveryError> {
    let at = index.at;
    let put_if_changed = |previous: Option<&Object>, bytes: Vec<u8>| match previous {
        Some(previous)
            if is_recent(previous, at)
                && previous.checksum == Hasher::for_checksum(&previous.checksum).hash(&bytes) =>
        {
            Ok(previous.clone())
        }
        _ => store.put(at, bytes),
    };
    let manifest = Manifest {
        format: format_of(&index),
        number: stored.map_or(0, |archive| archive.next),
        index,
        accounts: put_if_changed(stored.map(|archive| &archive.head.accounts), accounts)?,
        descriptions: put_if_changed(
            stored.map(|archive| &archive.head.descriptions),
            to_json(&description.databases)?,
        )?,
        chunks,
    };
    Ok(store.append(&manifest)?.then_some(manifest))
}
