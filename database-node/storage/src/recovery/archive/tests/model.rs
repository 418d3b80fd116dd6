//! A cluster and its archive without data or I/O. Each object is named after the range of writes that it stands for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use pliantdb_core::{DatabaseName, SlotCount, Timestamp};

use crate::layout::catalog::{DatabaseEntry, DatabaseId};
use crate::layout::reserved::Policy;
use crate::recovery::archive::inventory::BaseEntry;
use crate::recovery::archive::jobs::{self, Task};
use crate::recovery::archive::manifest::{Chunk, FORMAT, Log, Manifest};
use crate::recovery::archive::planning::index::{Event, Index, OwnBase};
use crate::recovery::archive::planning::ranges::Coverage;
use crate::recovery::archive::{Archive, BackupEntry, Inventory, Time};
use crate::recovery::protocol::{DatabaseDescription, Description};
use crate::recovery::{Object, RecoveryError};

pub const INTERVAL: u64 = 10_000;

#[derive(Clone, Copy)]
pub enum Fault {
    Unavailable,
    Overflow,
}

pub struct Model {
    pub cluster: Description,
    pub backups: Vec<BackupEntry>,
    pub manifests: BTreeMap<u64, Manifest>,
    pub reads: AtomicUsize,
}

pub fn name(text: &str) -> DatabaseName {
    text.parse().unwrap()
}

fn object(path: String) -> Object {
    Object {
        path,
        size: 0,
        checksum: String::new(),
    }
}

/// The `after` and `until` of an object's chunk.
pub fn range_of(object: &Object) -> [Timestamp; 2] {
    let (after, until) = object.path.split_once('-').unwrap();
    [after, until].map(|bits| Timestamp::from_bits(bits.parse().unwrap()))
}

pub fn inventory(models: &[&Model]) -> Inventory {
    let archives = models.iter().map(|model| Archive {
        cluster: model.cluster.cluster.clone(),
        head: model.head().clone(),
        next: model.head().number + 1,
        damage: None,
    });
    let backups = models.iter().flat_map(|model| model.backups.clone()).collect();
    Inventory {
        location: "store".to_owned(),
        backups,
        archives: archives.collect(),
        records: BTreeMap::new(),
    }
}

impl Model {
    /// The databases `shop` and `logs` are recoverable.
    pub fn new(cluster: &str, start: Time) -> Self {
        let cluster = Description {
            unencrypted_nodes: Vec::new(),
            missing: Vec::new(),
            cluster: cluster.to_owned(),
            node: String::new(),
            now: Timestamp::at_millis(start.0),
            key: None,
            last_database: 0,
            databases: Vec::new(),
        };
        let mut model = Self {
            cluster,
            backups: Vec::new(),
            manifests: BTreeMap::new(),
            reads: AtomicUsize::new(0),
        };
        model.create("shop");
        model.create("logs");
        model.append(
            Index {
                interval_millis: INTERVAL,
                ..Index::default()
            },
            Vec::new(),
        );
        model.rounds(4);
        model
    }

    pub fn now(&self) -> Time {
        Time::of(self.cluster.now)
    }

    pub fn advance(&mut self, millis: u64) -> Timestamp {
        let bits = self.cluster.now.bits() + Timestamp::at_millis(millis).bits() + 1;
        self.cluster.now = Timestamp::from_bits(bits);
        self.cluster.now
    }

    pub fn head(&self) -> &Manifest {
        self.manifests.last_key_value().unwrap().1
    }

    pub fn coverage(&self) -> Coverage<'_> {
        Coverage {
            cluster: &self.cluster.cluster,
            index: &self.head().index,
            backups: &self.backups,
        }
    }

    /// Replaces a database with that name.
    pub fn create(&mut self, text: &str) {
        self.delete(text);
        self.cluster.last_database += 1;
        let id = DatabaseId::new(self.cluster.last_database).unwrap();
        self.cluster.databases.push(DatabaseDescription {
            name: name(text),
            entry: DatabaseEntry {
                id,
                slots: SlotCount::default(),
            },
            lineage: 0,
            shards: Vec::new(),
            policy: Policy::default(),
        });
    }

    pub fn delete(&mut self, text: &str) {
        self.cluster
            .databases
            .retain(|database| database.name.as_str() != text);
    }

    /// Each database takes `millis`.
    pub fn back_up(&mut self, millis: u64) -> String {
        let id = self.now().to_string();
        let mut backup = BackupEntry::named(id.clone());
        for DatabaseDescription {
            name, entry, lineage, ..
        } in self.cluster.databases.clone()
        {
            backup.bases.insert(
                entry.id,
                BaseEntry {
                    name,
                    lineage,
                    at: self.advance(millis),
                },
            );
        }
        backup.time = Time::after(self.cluster.now);
        backup.origin = Some(self.cluster.cluster.clone());
        backup.format = Some(2);
        backup.master_key = self.cluster.key.clone().map(|key| key.master_key);
        self.backups.push(backup);
        id
    }

    pub fn rounds(&mut self, count: usize) {
        for _ in 0..count {
            self.round(INTERVAL, |_| None);
        }
    }

    pub fn round(&mut self, delay: u64, mut fault: impl FnMut(&str) -> Option<Fault>) {
        self.advance(delay);
        let (mut index, mut chunks) = (self.head().index.clone(), Vec::new());
        index.observe(&self.cluster);
        let jobs = jobs::due(
            &self.head().index,
            Coverage {
                index: &index,
                ..self.coverage()
            },
            &self.cluster,
            &BTreeSet::new(),
        );
        for job in jobs {
            let (lineage, at) = (job.database.lineage, self.advance(0));
            let event = match (job.task, fault(job.database.name.as_str())) {
                (Task::Trim { .. }, _) | (_, Some(Fault::Unavailable)) => continue,
                (Task::Start { timeline, .. }, _) => Event::Started {
                    timeline,
                    lineage,
                    at,
                },
                (Task::Base { id }, _) => Event::Based {
                    lineage,
                    base: OwnBase {
                        manifest: object(id.clone()),
                        id,
                        at,
                    },
                },
                (Task::Read { timeline, after, .. }, Some(Fault::Overflow)) => Event::Lost {
                    timeline,
                    after,
                    reason: "overflow".to_owned(),
                },
                (
                    Task::Read {
                        timeline,
                        after,
                        until,
                        ..
                    },
                    None,
                ) => {
                    let objects = vec![object(format!("{}-{}", after.bits(), until.bits()))];
                    let chunk = Chunk {
                        timeline,
                        after,
                        until,
                        key: None,
                        objects,
                    };
                    chunks.push(chunk.clone());
                    Event::Read(chunk)
                }
            };
            assert!(index.apply(&event), "{event:?}");
            assert!(!index.apply(&event), "a second archiver's {event:?} applied too");
        }
        self.append(index, chunks);
    }

    /// Also deletes the manifests that the index has pruned.
    pub fn append(&mut self, index: Index, chunks: Vec<Chunk>) {
        let number = self
            .manifests
            .last_key_value()
            .map_or(0, |(number, _)| number + 1);
        self.manifests = self.manifests.split_off(&index.first_manifest);
        let (accounts, descriptions) = (object(String::new()), object(String::new()));
        self.manifests.insert(
            number,
            Manifest {
                format: FORMAT,
                number,
                index,
                accounts,
                descriptions,
                chunks,
            },
        );
    }
}

impl Log for Model {
    fn manifest(&self, number: u64) -> Result<Manifest, RecoveryError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let missing = || object(format!("manifest {number}")).error("store", "is missing".to_owned());
        self.manifests.get(&number).cloned().ok_or_else(missing)
    }
}
