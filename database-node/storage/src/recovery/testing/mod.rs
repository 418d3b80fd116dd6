//! An in-memory cluster for the tests of the recovery clients.

mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use object_store::memory::InMemory;
use object_store::path::Path as ObjectPath;
use pliantdb_core::access::Accounts;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{Body, DatabaseName, Revision, SlotCount, Subslot, Timestamp};

use super::protocol::{CallError, Transport};
use super::{Client, SegmentLayout};
use crate::encryption::MasterKey;
use crate::encryption::backup_key::WrappedKey;
use crate::layout::block::WriteKind;
use crate::layout::catalog::{DatabaseEntry, DatabaseId, DatabaseMetadata};
use crate::layout::records;
use crate::layout::reserved::Policy;
use crate::recovery::backup::BackupTarget;

/// The start of the keys of the collection `items`, which has all documents.
const ITEMS: &[u8] = b"\x01items\0";

/// The bodies of documents, by id.
pub(crate) type Contents = BTreeMap<String, String>;
/// Values by the start of their segment, and relative key.
type Records = BTreeMap<(Subslot, Vec<u8>), Vec<u8>>;
type Interceptor = dyn Fn(&MemoryCluster, &str) -> Result<(), CallError> + Send + Sync;

pub(crate) fn memory_target() -> BackupTarget {
    BackupTarget::new(
        "memory".to_owned(),
        Arc::new(InMemory::new()),
        ObjectPath::from("some/prefix"),
    )
    .unwrap()
}

pub(crate) fn vault(byte: u8) -> MasterKey {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), format!("{byte:02x}").repeat(32)).unwrap();
    MasterKey::from_file(file.path()).unwrap()
}

/// Each database has four slots in two shards. The clock advances by a millisecond whenever it is read.
pub(crate) struct MemoryCluster {
    pub(crate) state: Mutex<State>,
    interceptor: Mutex<Option<Arc<Interceptor>>>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) id: u128,
    pub(crate) now_ms: u64,
    pub(crate) vault: Option<MasterKey>,
    pub(crate) accounts: Accounts,
    /// Includes those that are being restored.
    pub(crate) databases: BTreeMap<DatabaseName, Database>,
    pub(crate) exports: BTreeMap<String, (Records, Option<WrappedKey>)>,
    last_database: u32,
}

pub(crate) struct Database {
    pub(crate) entry: DatabaseEntry,
    pub(crate) policy: Policy,
    pub(crate) metadata: DatabaseMetadata,
    pub(crate) recording: Option<Recording>,
    lineage: u64,
    records: Records,
    fingerprint: Option<u64>,
    layout: SegmentLayout,
    loaded: BTreeSet<(Subslot, u64)>,
    is_hidden: bool,
}

pub(crate) struct Recording {
    timeline: u64,
    horizon: Timestamp,
    /// Untrimmed blocks.
    pub(crate) writes: Vec<(Timestamp, Subslot, WriteKind, Vec<u8>)>,
}

impl State {
    fn tick(&mut self) -> Timestamp {
        self.now_ms += 1;
        Timestamp::at_millis(self.now_ms)
    }

    pub(crate) fn named(&mut self, name: &str) -> &mut Database {
        self.databases
            .get_mut(&name.parse::<DatabaseName>().unwrap())
            .unwrap()
    }

    fn create(&mut self, name: DatabaseName, slots: SlotCount, fingerprint: Option<u64>, policy: Policy) {
        self.last_database += 1;
        let database = Database {
            entry: DatabaseEntry {
                id: DatabaseId::from(self.last_database),
                slots,
            },
            policy,
            metadata: DatabaseMetadata::default(),
            recording: None,
            lineage: 0,
            records: Records::new(),
            fingerprint,
            layout: SegmentLayout::original(slots),
            loaded: BTreeSet::new(),
            is_hidden: fingerprint.is_some(),
        };
        self.databases.insert(name, database);
    }
}

impl MemoryCluster {
    pub(crate) fn new(vault: Option<MasterKey>) -> Self {
        let state = State {
            id: 1,
            now_ms: 1_700_000_000_000,
            vault,
            ..State::default()
        };
        Self {
            state: Mutex::new(state),
            interceptor: Mutex::new(None),
        }
    }

    /// A client that never waits for an unavailable cluster.
    pub(crate) fn client(&self) -> Client<'_> {
        Client {
            transport: self,
            retry_timeout: Duration::ZERO,
        }
    }

    /// Calls `before` with the name of each later request. Its error replaces the request.
    pub(crate) fn intercept(
        &self,
        before: impl Fn(&Self, &str) -> Result<(), CallError> + Send + Sync + 'static,
    ) {
        *self.interceptor.lock() = Some(Arc::new(before));
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.state.lock().tick()
    }

    pub(crate) fn create(&self, name: &str) {
        let slots = SlotCount::try_from(4_u16).unwrap();
        self.state
            .lock()
            .create(name.parse().unwrap(), slots, None, Policy::default());
    }

    pub(crate) fn delete(&self, name: &str) {
        self.state
            .lock()
            .databases
            .remove(&name.parse::<DatabaseName>().unwrap());
    }

    /// `body` is JSON. Returns the commit timestamp.
    pub(crate) fn put(&self, database: &str, id: &str, body: &str) -> Timestamp {
        self.write(database, id, Some(body))
    }

    pub(crate) fn remove(&self, database: &str, id: &str) -> Timestamp {
        self.write(database, id, None)
    }

    fn write(&self, database: &str, id: &str, body: Option<&str>) -> Timestamp {
        let mut state = self.state.lock();
        let at = state.tick();
        let value = body.map(|body| {
            let mut value = Vec::new();
            records::encode_document(Revision::at(at), &Body::from_checked(body.to_owned()), &mut value);
            value
        });
        let database = state.named(database);
        let slot = database.entry.slots.subslot_of(id.as_bytes());
        database.commit(at, slot, &[ITEMS, id.as_bytes()].concat(), value.as_deref());
        at
    }

    /// `boundaries` are indexes of subslots.
    pub(crate) fn repack(&self, name: &str, boundaries: &[u16]) {
        let mut state = self.state.lock();
        let database = state.named(name);
        let slots = database.entry.slots;
        database.layout = SegmentLayout {
            boundaries: boundaries.iter().map(|index| slots.subslot(*index)).collect(),
            is_packed: true,
        };
        for ((_, key), value) in std::mem::take(&mut database.records) {
            database.records.insert((database.segment_of(&key), key), value);
        }
    }

    /// Changes the lineage. A database that is being restored also loses its loads.
    pub(crate) fn fail_over(&self, name: &str) {
        let mut state = self.state.lock();
        let database = state.named(name);
        database.lineage += 1;
        if database.is_hidden {
            database.records.clear();
            database.loaded.clear();
        }
    }

    /// `None` unless the database is served.
    pub(crate) fn contents(&self, name: &str) -> Option<Contents> {
        let state = self.state.lock();
        let database = state.databases.get(&name.parse::<DatabaseName>().unwrap())?;
        let documents = database.records.iter().map(|((segment, key), value)| {
            assert_eq!(*segment, database.segment_of(key));
            let (_, body) = records::decode_document(value).unwrap();
            (
                str::from_utf8(&key[ITEMS.len()..]).unwrap().to_owned(),
                body.as_str().to_owned(),
            )
        });
        (!database.is_hidden).then(|| documents.collect())
    }
}

impl Transport for MemoryCluster {
    fn send(&self, _: Option<&str>, name: &str, body: Vec<u8>) -> Result<Vec<u8>, CallError> {
        let interceptor = self.interceptor.lock().clone();
        if let Some(before) = interceptor {
            before(self, name)?;
        }
        self.state.lock().handle(name, body)
    }
}
