//! Several groups in one store, as on a node. This is a minimal stand-in for the meta group and for background
//! maintenance: the store's contents define which databases exist.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use pliantdb_conformance::{feed, schema};
use pliantdb_core::{DatabaseName, Error, GroupId, Rejection, Schema, SlotCount};
use pliantdb_storage::internal::group::{GroupState, Position, Shard};
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::store::{EncryptedStore, OrderedStore, RocksStore};
use pliantdb_storage::internal::{DatabaseEntry, DatabaseId};
use pliantdb_storage::{Apis, Database};

use crate::group::{Group, StateStore};

/// The interval of background maintenance.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(10);

/// The databases of a node.
#[derive(Clone)]
pub struct Replicas(Arc<Shared>);

struct Shared {
    store: Arc<StateStore>,
    apis: Arc<Apis>,
    databases: Mutex<BTreeMap<DatabaseName, (Arc<Group>, Database)>>,
    /// The highest database number used so far.
    last_number: AtomicU32,
}

impl Replicas {
    /// Opens a directory. A new one gets the database `default`.
    fn open(path: &Path) -> Self {
        let plan = MemoryPlan::for_limit(64 << 20);
        let is_new = !path.exists();
        let store = if is_new {
            RocksStore::create_state(path, plan)
        } else {
            RocksStore::open_state(path, plan)
        };
        let opened = Self(Arc::new(Shared {
            store: Arc::new(EncryptedStore::plain(store.unwrap())),
            apis: Arc::new(schema::apis()),
            databases: Mutex::default(),
            last_number: AtomicU32::new(0),
        }));
        for group in GroupState::list(opened.0.store.as_ref()).unwrap() {
            opened.register(GroupState::open(&opened.0.store, group).unwrap().unwrap());
        }
        if is_new {
            opened.create::<()>("default").unwrap();
        }
        opened
    }

    fn register(&self, state: GroupState<StateStore>) -> Database {
        let shard = state.shard().clone();
        let (group, database) = Group::start(state, &self.0.apis);
        self.0.last_number.fetch_max(database.number(), Ordering::Relaxed);
        let entry = (group, database.clone());
        self.0.databases.lock().unwrap().insert(shard.database, entry);
        database
    }

    /// Creates a database whose group ID equals its number.
    pub fn create<S: Schema>(&self, name: &str) -> Result<Database, Error> {
        let database: DatabaseName = name.parse()?;
        if self.find(&database).is_ok() {
            return Err(Rejection::DatabaseExists { database }.into());
        }
        let number = self.0.last_number.load(Ordering::Relaxed) + 1;
        let slots = SlotCount::default();
        let id = DatabaseId::from(number);
        let shard = Shard::new(database, DatabaseEntry { id, slots }, slots.subslots());
        let group = GroupId::new(number.into());
        let state = GroupState::create(&self.0.store, group, shard, Position::default())?;
        let database = self.register(state);
        database.define_schema::<S>()?;
        Ok(database)
    }

    /// Opens a database and defines its schema.
    pub fn open_database<S: Schema>(&self, name: &str) -> Result<Database, Error> {
        let database = self.find(&name.parse()?)?;
        database.define_schema::<S>()?;
        Ok(database)
    }

    /// Deletes a database with its group.
    pub fn delete(&self, name: &str) -> Result<(), Error> {
        let name: DatabaseName = name.parse()?;
        let removed = self.0.databases.lock().unwrap().remove(&name);
        let (group, database) = removed.ok_or(Error::UnknownDatabase(name))?;
        group.stop();
        GroupState::destroy(&self.0.store, GroupId::new(database.number().into()))?;
        Ok(())
    }

    /// The database that currently has this name.
    pub fn find(&self, name: &DatabaseName) -> Result<Database, Error> {
        let databases = self.0.databases.lock().unwrap();
        let found = databases.get(name).map(|(_, database)| database.clone());
        found.ok_or_else(|| Error::UnknownDatabase(name.clone()))
    }

    /// The names of all databases, in order.
    pub fn names(&self) -> Vec<DatabaseName> {
        self.0.databases.lock().unwrap().keys().cloned().collect()
    }

    /// Runs background maintenance on every database.
    fn maintain(&self, should_continue: &dyn Fn() -> bool) {
        for name in self.names() {
            let Ok(database) = self.find(&name) else { continue };
            // The database may have been deleted concurrently.
            while database.build_views(pliantdb_storage::internal::BUILD_TURN, should_continue) {}
            let _ = database.run_maintenance(feed::RETENTION);
            database.refresh();
        }
    }
}

/// A running node.
pub struct Running {
    replicas: Option<Replicas>,
    is_stopped: Arc<AtomicBool>,
    maintenance: Option<JoinHandle<()>>,
}

impl Running {
    /// Starts a node on a directory.
    pub fn start(path: &Path) -> Self {
        let replicas = Replicas::open(path);
        let is_stopped = Arc::new(AtomicBool::new(false));
        let maintenance = {
            let (replicas, is_stopped) = (replicas.clone(), Arc::clone(&is_stopped));
            let should_continue = move || !is_stopped.load(Ordering::Acquire);
            std::thread::spawn(move || {
                while should_continue() {
                    replicas.maintain(&should_continue);
                    std::thread::sleep(MAINTENANCE_INTERVAL);
                }
            })
        };
        Self {
            replicas: Some(replicas),
            is_stopped,
            maintenance: Some(maintenance),
        }
    }

    /// Its databases.
    pub fn replicas(&self) -> &Replicas {
        self.replicas.as_ref().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Release);
        let joined = self.maintenance.take().map(JoinHandle::join);
        assert!(joined.is_none_or(|joined| joined.is_ok()) || std::thread::panicking());
        if let Some(replicas) = self.replicas.take() {
            for (group, _) in std::mem::take(&mut *replicas.0.databases.lock().unwrap()).into_values() {
                group.stop();
            }
            replicas.0.store.sync().unwrap();
        }
    }
}
