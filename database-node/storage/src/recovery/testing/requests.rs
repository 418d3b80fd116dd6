//! The node's side of the protocol.

use pliantdb_core::{Subslot, Timestamp};

use super::{Database, ITEMS, Recording, State};
use crate::encryption::backup_key::WrappedKey;
use crate::layout::block::{self, Write, WriteKind};
use crate::layout::catalog::DatabaseId;
use crate::recovery::protocol::{
    self, ArchivePage, BeginRestore, CallError, DatabaseDescription, Describe, Description, Export,
    ExportPage, FindIdle, FinishRestore, HoldExport, Load, Location, OpenExport, ReadArchive, ReadExport,
    Request, RestoreAccounts, RestoreState, StartArchive, StopArchive, TrimArchive,
};
use crate::recovery::sealing::{self, BackupKey};
use crate::store::Change;

/// The records of a block, and the writes of a list.
const PAGE: usize = 5;

type WithPayload<T> = Result<(T, Vec<u8>), CallError>;

fn read<R: Request>(
    body: Vec<u8>,
    handle: impl FnOnce(R) -> WithPayload<R::Response>,
) -> Result<Vec<u8>, CallError> {
    let (response, payload) = handle(protocol::decode::<R>(body)?.0)?;
    protocol::encode(&response, &payload)
}

fn update<R: Request>(
    body: Vec<u8>,
    handle: impl FnOnce(R, &[u8]) -> Result<R::Response, CallError>,
) -> Result<Vec<u8>, CallError> {
    let (request, payload) = protocol::decode::<R>(body)?;
    protocol::encode(&handle(request, &payload)?, &[])
}

fn gone(what: &str) -> CallError {
    CallError::Gone(format!("{what} no longer exists"))
}

fn shards() -> Vec<Location> {
    [(0.into()..2.into(), "a"), (2.into()..4.into(), "b")]
        .map(|(slots, node)| Location {
            slots,
            node: node.to_owned(),
        })
        .into()
}

/// Returns the page at `cursor`, and the next cursor.
fn page<T>(items: impl Iterator<Item = T>, cursor: &[u8]) -> (Vec<T>, Option<Vec<u8>>) {
    let start = cursor.try_into().map_or(0, usize::from_le_bytes);
    let items: Vec<T> = items.skip(start).take(PAGE).collect();
    let next = (items.len() == PAGE).then(|| (start + PAGE).to_le_bytes().to_vec());
    (items, next)
}

impl Database {
    pub(super) fn segment_of(&self, key: &[u8]) -> Subslot {
        let (index, _) = self
            .layout
            .find(self.entry.slots.subslot_of(&key[ITEMS.len()..]))
            .unwrap();
        self.layout.boundaries[index]
    }

    fn first_missing(&self, slot: Subslot) -> u64 {
        (0..u64::MAX)
            .find(|number| !self.loaded.contains(&(slot, *number)))
            .unwrap()
    }

    fn loaded_blocks(&self) -> Vec<u64> {
        self.layout
            .starts()
            .iter()
            .map(|slot| self.first_missing(*slot))
            .collect()
    }

    pub(super) fn commit(&mut self, at: Timestamp, slot: Subslot, key: &[u8], value: Option<&[u8]>) {
        let mut plain = Vec::new();
        block::push(
            &mut plain,
            value.map_or(Change::Delete(key), |value| Change::Put(key, value)),
        );
        self.apply(self.segment_of(key), &plain);
        let (slot, kind) = if self.layout.is_packed {
            (slot, WriteKind::SubslotBlock)
        } else {
            (slot.floor(), WriteKind::Block)
        };
        if let Some(recording) = &mut self.recording {
            recording.writes.push((at, slot, kind, plain));
        }
    }

    fn apply(&mut self, slot: Subslot, plain: &[u8]) {
        for change in block::changes(plain) {
            match change.unwrap() {
                Change::Put(key, value) => self.records.insert((slot, key.to_vec()), value.to_vec()),
                Change::Delete(key) => self.records.remove(&(slot, key.to_vec())),
                Change::DeleteRange(..) => panic!("documents are deleted one by one"),
            };
        }
    }
}

impl State {
    pub(super) fn handle(&mut self, name: &str, body: Vec<u8>) -> Result<Vec<u8>, CallError> {
        match name {
            Describe::NAME => read(body, |request: Describe| Ok(self.describe(request))),
            OpenExport::NAME => read(body, |request: OpenExport| self.open_export(request)),
            ReadExport::NAME => read(body, |request: ReadExport| self.read_export(&request)),
            HoldExport::NAME => update(body, |request: HoldExport, _| {
                self.exports.retain(|id, _| !request.release || *id != request.id);
                Ok(())
            }),
            StartArchive::NAME => update(body, |request: StartArchive, _| self.start_archive(&request)),
            ReadArchive::NAME => read(body, |request: ReadArchive| self.read_archive(&request)),
            FindIdle::NAME => update(body, |request: FindIdle, _| Ok(self.find_idle(request))),
            TrimArchive::NAME => update(body, |request: TrimArchive, _| {
                let recording = self.database(request.database)?.recording.as_mut();
                if let Some(recording) = recording.filter(|recording| recording.timeline == request.timeline)
                {
                    recording.horizon = recording.horizon.max(request.until);
                    recording.writes.retain(|(at, ..)| *at > request.until);
                }
                Ok(())
            }),
            StopArchive::NAME => update(body, |_: StopArchive, _| {
                self.databases
                    .values_mut()
                    .for_each(|database| database.recording = None);
                Ok(())
            }),
            BeginRestore::NAME => update(body, |request: BeginRestore, _| self.begin_restore(request)),
            Load::NAME => update(body, |request: Load, payload| self.load(&request, payload)),
            FinishRestore::NAME => update(body, |request: FinishRestore, payload| {
                self.finish(&request, payload)
            }),
            RestoreAccounts::NAME => update(body, |_: RestoreAccounts, payload| {
                self.accounts = sealing::decode_accounts(payload).unwrap();
                Ok(())
            }),
            _ => Err(CallError::Unsupported(name.to_owned())),
        }
    }

    fn database(&mut self, id: DatabaseId) -> Result<&mut Database, CallError> {
        let found = self
            .databases
            .values_mut()
            .find(|database| database.entry.id == id);
        found.ok_or_else(|| gone("the database"))
    }

    fn seal(&self, key: Option<&WrappedKey>, plain: &[u8]) -> Result<Vec<u8>, CallError> {
        if plain.is_empty() {
            return Ok(Vec::new());
        }
        let key = self
            .vault
            .as_ref()
            .map(|vault| BackupKey::open(vault, key.unwrap()));
        let key = key
            .transpose()
            .map_err(|error| CallError::Refused(error.to_string()))?;
        Ok(sealing::seal(key.as_ref(), plain).unwrap())
    }

    fn describe(&mut self, request: Describe) -> (Description, Vec<u8>) {
        let now = self.tick();
        let key = self.vault.as_ref().map(|vault| {
            let kept = request.key.filter(|key| BackupKey::open(vault, key).is_ok());
            kept.unwrap_or_else(|| BackupKey::generate(vault).unwrap().1)
        });
        let accounts = self.seal(key.as_ref(), &sealing::encode_accounts(&self.accounts).unwrap());
        let served = self.databases.iter().filter(|(_, database)| !database.is_hidden);
        let databases = served.map(|(name, database)| DatabaseDescription {
            name: name.clone(),
            entry: database.entry,
            lineage: database.lineage,
            shards: shards(),
            policy: database.policy.clone(),
        });
        let description = Description {
            unencrypted_nodes: Vec::new(),
            missing: Vec::new(),
            cluster: format!("{:032x}", self.id),
            node: "a".to_owned(),
            now,
            key,
            last_database: self.last_database,
            databases: databases.collect(),
        };
        (description, accounts.unwrap())
    }

    fn open_export(&mut self, request: OpenExport) -> WithPayload<Export> {
        let at = self.tick();
        let database = self.database(request.database)?;
        let export = Export {
            id: at.bits().to_string(),
            at,
            lineage: database.lineage,
            parts: shards(),
            layout: database.layout.clone(),
            bytes: 1,
        };
        let (records, metadata) = (
            database.records.clone(),
            sealing::encode_metadata(&database.metadata),
        );
        let metadata = self.seal(request.key.as_ref(), &metadata.unwrap())?;
        self.exports.insert(export.id.clone(), (records, request.key));
        Ok((export, metadata))
    }

    fn read_export(&self, request: &ReadExport) -> WithPayload<ExportPage> {
        let (records, key) = self.exports.get(&request.id).ok_or_else(|| gone("the export"))?;
        let (records, next) = page(
            records.iter().filter(|((slot, _), _)| *slot == request.slot),
            &request.after,
        );
        let mut plain = Vec::new();
        for ((_, key), value) in records {
            block::push(&mut plain, Change::Put(key, value));
        }
        Ok((
            ExportPage {
                next,
                bytes: plain.len() as u64,
            },
            self.seal(key.as_ref(), &plain)?,
        ))
    }

    fn start_archive(&mut self, request: &StartArchive) -> Result<Timestamp, CallError> {
        let (horizon, timeline) = (self.tick(), request.timeline);
        let recording = &mut self.database(request.database)?.recording;
        recording.take_if(|recording| recording.timeline != timeline);
        Ok(recording
            .get_or_insert(Recording {
                timeline,
                horizon,
                writes: Vec::new(),
            })
            .horizon)
    }

    fn read_archive(&mut self, request: &ReadArchive) -> WithPayload<ArchivePage> {
        let database = &*self.database(request.database)?;
        let recording = database.recording.as_ref().filter(|recording| {
            (recording.timeline, database.lineage) == (request.timeline, request.lineage)
                && recording.horizon <= request.after
        });
        let writes = recording.ok_or_else(|| gone("the timeline"))?.writes.iter();
        let writes = writes.filter(|(at, slot, ..)| {
            request.after < *at && *at <= request.until && request.slots.contains(slot)
        });
        let ((writes, next), mut list) = (page(writes, &request.cursor), Vec::new());
        for (at, slot, kind, bytes) in writes {
            Write {
                slot: *slot,
                at: *at,
                kind: *kind,
                bytes,
            }
            .push(&mut list);
        }
        Ok((ArchivePage { next }, self.seal(request.key.as_ref(), &list)?))
    }

    fn find_idle(&mut self, mut request: FindIdle) -> Vec<DatabaseId> {
        request.cursors.retain(|cursor| {
            self.database(cursor.database).is_ok_and(|database| {
                database.recording.as_ref().is_some_and(|recording| {
                    (recording.timeline, database.lineage) == (cursor.timeline, cursor.lineage)
                        && recording.horizon <= cursor.after
                        && recording.writes.is_empty()
                })
            })
        });
        request.cursors.iter().map(|cursor| cursor.database).collect()
    }

    fn begin_restore(&mut self, request: BeginRestore) -> Result<RestoreState, CallError> {
        let (name, fingerprint) = (request.name, Some(request.fingerprint));
        match self.databases.get(&name) {
            Some(database) if database.fingerprint == fingerprint => {}
            Some(database) if !database.is_hidden => {
                return Err(CallError::Refused(format!("{name} exists")));
            }
            _ => self.create(name.clone(), request.slots, fingerprint, request.policy),
        }
        let database = self.named(name.as_str());
        database.layout = request.layout;
        Ok(RestoreState {
            database: database.entry.id,
            shards: shards(),
            loaded: database.loaded_blocks(),
            is_finished: !database.is_hidden,
        })
    }

    fn restoring(&mut self, id: DatabaseId) -> Result<&mut Database, CallError> {
        self.database(id)
            .map_err(|error| CallError::Refused(error.to_string()))
    }

    fn load(&mut self, request: &Load, payload: &[u8]) -> Result<(), CallError> {
        let database = self.restoring(request.database)?;
        if request.number > database.first_missing(request.slot)
            && !(request.is_base && database.layout.is_packed)
        {
            return Err(gone("an earlier block"));
        }
        if database.loaded.insert((request.slot, request.number)) {
            database.apply(request.slot, &block::decompress(payload).unwrap());
        }
        Ok(())
    }

    fn finish(&mut self, request: &FinishRestore, payload: &[u8]) -> Result<(), CallError> {
        self.now_ms = self.now_ms.max(request.at.millis());
        let database = self.restoring(request.database)?;
        if database.loaded_blocks() != request.blocks {
            return Err(gone("a block"));
        }
        database.metadata = sealing::decode_metadata(payload).unwrap();
        database.is_hidden = false;
        Ok(())
    }
}
