//! The archiver's work on one database. A job only uploads; its event takes effect when a manifest records it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::{Subslot, Timestamp};

use super::Settings;
use super::manifest::{Chunk, Manifest};
use super::planning::index::{Event, Index, OwnBase};
use super::planning::ranges::Coverage;
use super::store::{Store, to_json};
use crate::encryption::backup_key::WrappedKey;
use crate::layout::catalog::DatabaseId;
use crate::recovery::backup::BackupTarget;
use crate::recovery::protocol::{
    CallError, DatabaseDescription, Description, ReadArchive, StartArchive, Transport, TrimArchive,
};
use crate::recovery::{Client, Folder, Object, RecoveryError, export_database};

/// Outlasts an election. A base that fails keeps its blocks for the next attempt.
const BASE_RETRY_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Context {
    pub transport: Arc<dyn Transport + Send>,
    pub target: Arc<BackupTarget>,
    pub settings: Settings,
}

impl Context {
    pub(crate) fn client(&self) -> Client<'_> {
        Client {
            transport: &*self.transport,
            retry_timeout: self.settings.round_timeout(),
        }
    }
}

pub(super) struct Job {
    cluster: String,
    key: Option<WrappedKey>,
    pub database: DatabaseDescription,
    pub task: Task,
}

pub(super) enum Task {
    Start {
        owner: u64,
        timeline: u64,
    },
    /// `stored` is the timeline's end in the head, up to which the nodes may delete their records.
    Read {
        timeline: u64,
        stored: Option<Timestamp>,
        after: Timestamp,
        until: Timestamp,
    },
    Trim {
        timeline: u64,
        until: Timestamp,
    },
    Base {
        id: String,
    },
}

/// The jobs that the next manifest's index, `draft`, calls for. The `idle` databases need no read.
pub(super) fn due(
    head: &Index,
    draft: Coverage<'_>,
    description: &Description,
    idle: &BTreeSet<DatabaseId>,
) -> Vec<Job> {
    let mut jobs = Vec::new();
    for listed in &description.databases {
        let Some(database) = draft.index.database(listed.entry.id) else {
            continue;
        };
        let mut add = |task| jobs.push(Job::new(description, listed, task));
        let Some(timeline) = database.open_timeline() else {
            add(Task::Start {
                owner: head.owner,
                timeline: database.next_timeline,
            });
            continue;
        };
        let stored = head.timeline(timeline.id);
        if timeline.until < description.now && !idle.contains(&listed.entry.id) {
            add(Task::Read {
                timeline: timeline.id,
                stored: stored.map(|stored| stored.until),
                after: timeline.until,
                // A chunk that reached back into the idle period would change the plan of a restore to a time within it.
                until: timeline.idle_until.unwrap_or(description.now),
            });
        }
        // A base is wasted unless the nodes record, and a prune deletes it unless the head has its timeline.
        if stored.is_some_and(|stored| stored.end() > timeline.from)
            && draft.bases(database, timeline).is_empty()
        {
            add(Task::Base {
                id: timeline.base_id(),
            });
        }
    }
    jobs
}

/// Frees the backlog that a stored manifest has archived, an interval before the next read would.
pub(super) fn trims(manifest: &Manifest, description: &Description) -> Vec<Job> {
    let jobs = description.databases.iter().filter_map(|listed| {
        let timeline = manifest.index.database(listed.entry.id)?.open_timeline()?.id;
        let until = manifest
            .chunks
            .iter()
            .rfind(|chunk| chunk.timeline == timeline)?
            .until;
        Some(Job::new(description, listed, Task::Trim { timeline, until }))
    });
    jobs.collect()
}

impl Job {
    fn new(description: &Description, database: &DatabaseDescription, task: Task) -> Self {
        Self {
            cluster: description.cluster.clone(),
            key: description.key.clone(),
            database: database.clone(),
            task,
        }
    }

    pub(crate) fn run(&self, context: &Context) -> Result<Option<Event>, RecoveryError> {
        let store = Store {
            target: &context.target,
            cluster: &self.cluster,
        };
        let (client, database) = (context.client(), self.database.entry.id);
        match self.task {
            Task::Start { owner, timeline } => {
                let request = StartArchive {
                    database,
                    owner,
                    timeline,
                    max_bytes: context.settings.max_backlog,
                };
                let (at, _) = client.call(None, &request, &[])?;
                Ok(Some(Event::Started {
                    timeline,
                    lineage: self.database.lineage,
                    at,
                }))
            }
            Task::Read {
                timeline,
                stored,
                after,
                until,
            } => {
                if let Some(until) = stored {
                    self.trim(client, timeline, until)?;
                }
                Ok(Some(
                    match self.upload_writes(client, store, timeline, after, until) {
                        Err(RecoveryError::Call(CallError::Gone(reason))) => Event::Lost {
                            timeline,
                            after,
                            reason,
                        },
                        objects => Event::Read(Chunk {
                            timeline,
                            after,
                            until,
                            key: self.key.clone(),
                            objects: objects?,
                        }),
                    },
                ))
            }
            Task::Trim { timeline, until } => self.trim(client, timeline, until).map(|()| None),
            Task::Base { ref id } => self.upload_base(
                Client {
                    retry_timeout: BASE_RETRY_TIMEOUT,
                    ..client
                },
                store,
                id,
            ),
        }
    }

    fn trim(&self, client: Client<'_>, timeline: u64, until: Timestamp) -> Result<(), RecoveryError> {
        let database = self.database.entry.id;
        match client.call(
            None,
            &TrimArchive {
                database,
                timeline,
                until,
            },
            &[],
        ) {
            // The next read reports what is missing.
            Ok(_) | Err(CallError::Gone(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn upload_writes(
        &self,
        client: Client<'_>,
        store: Store<'_>,
        timeline: u64,
        after: Timestamp,
        until: Timestamp,
    ) -> Result<Vec<Object>, RecoveryError> {
        let DatabaseDescription {
            entry,
            lineage,
            shards,
            ..
        } = &self.database;
        let (mut objects, mut start) = (Vec::new(), Subslot::ZERO);
        // The shards only choose the nodes, so every subslot is read exactly once whatever they are. A replay needs the
        // lists in this order.
        while start < entry.slots.subslots().end {
            let shard = shards.iter().find(|shard| shard.slots.contains(&start));
            let end = shard.map_or(entry.slots.subslots().end, |shard| shard.slots.end);
            let mut next = Some(Vec::new());
            while let Some(cursor) = next {
                let request = ReadArchive {
                    database: entry.id,
                    timeline,
                    lineage: *lineage,
                    slots: start..end,
                    after,
                    until,
                    cursor,
                    key: self.key.clone(),
                };
                let (page, writes) = client.call(shard.map(|shard| shard.node.as_str()), &request, &[])?;
                if !writes.is_empty() {
                    objects.push(store.put(until, writes)?);
                }
                next = page.next;
            }
            start = end;
        }
        Ok(objects)
    }

    fn upload_base(
        &self,
        client: Client<'_>,
        store: Store<'_>,
        id: &str,
    ) -> Result<Option<Event>, RecoveryError> {
        let path = store.base_folder(id);
        let folder = Folder::open(store.target, &path)?;
        let Some(base) = export_database(client, &folder, &self.database, self.key.as_ref(), &|_, _| {})?
        else {
            return Ok(None);
        };
        let manifest = folder.store(to_json(&base)?)?.in_folder(&path);
        Ok(Some(Event::Based {
            lineage: base.database.lineage,
            base: OwnBase {
                id: id.to_owned(),
                at: base.at,
                manifest,
            },
        }))
    }
}
