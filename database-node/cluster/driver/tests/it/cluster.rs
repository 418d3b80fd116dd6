//! An in-process test cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use pliantdb_cluster::meta::{MetaCommand, MetaOutcome};
use pliantdb_cluster::node::{Event, Freshness, Limits, LogPosition, NodeRequest, NodeResponse, Refusal};
use pliantdb_cluster::wire::{Envelope, Peer};
use pliantdb_cluster::{Meta, Settings, Timing};
use pliantdb_cluster_driver::{Driver, Failure, Handle, Options, Stopped};
use pliantdb_core::{
    Body, DatabaseName, Expiry, GroupId, KeyAction, KeyCondition, KeyName, NamespaceName, Operation, Request,
    Response, SlotCount, WriteAction,
};
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::store::{MemoryStore, OrderedStore, RocksStore};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Provides the nodes' stores.
pub trait Disks: Sync {
    type Store: OrderedStore;

    /// Opens a node's log and state stores, with what survived its last run.
    fn open(&mut self, node: usize) -> Stores<Self::Store>;
}

/// The log store and the state store.
type Stores<S> = (Arc<S>, Arc<S>);

/// In-memory stores, which lose unsynced writes on restart.
#[derive(Default)]
pub struct Memory(BTreeMap<usize, Stores<MemoryStore>>);

impl Memory {
    pub fn stores(&self, node: usize) -> Stores<MemoryStore> {
        self.0[&node].clone()
    }
}

impl Disks for Memory {
    type Store = MemoryStore;

    fn open(&mut self, node: usize) -> Stores<MemoryStore> {
        let (log, state) = self.0.entry(node).or_default();
        log.crash();
        state.crash();
        (Arc::clone(log), Arc::clone(state))
    }
}

/// RocksDB stores under a directory.
pub struct Rocks(pub PathBuf);

impl Disks for Rocks {
    type Store = RocksStore;

    fn open(&mut self, node: usize) -> Stores<RocksStore> {
        let directory = self.0.join(node.to_string());
        let is_new = !directory.exists();
        let (log, state) = (directory.join("log"), directory.join("state"));
        for directory in [&log, &state] {
            std::fs::create_dir_all(directory).unwrap();
        }
        let plan = MemoryPlan::for_limit(256 << 20);
        let (log, state) = if is_new {
            (
                RocksStore::create_log(&log, plan),
                RocksStore::create_state(&state, plan),
            )
        } else {
            (
                RocksStore::open_log(&log, plan),
                RocksStore::open_state(&state, plan),
            )
        };
        (Arc::new(log.unwrap()), Arc::new(state.unwrap()))
    }
}

/// Routes envelopes to nodes.
struct Network<S: OrderedStore> {
    routes: Mutex<BTreeMap<Peer, usize>>,
    handles: Mutex<BTreeMap<usize, Handle<S>>>,
}

impl<S: OrderedStore> Network<S> {
    fn send(&self, to: Peer, envelope: &Envelope) {
        let Some(index) = self.routes.lock().unwrap().get(&to).copied() else {
            return;
        };
        let handle = self.handles.lock().unwrap().get(&index).cloned();
        // Round-trip through the wire format.
        let bytes = envelope.encode().unwrap();
        if let Some(handle) = handle {
            handle.receive(Envelope::decode(&bytes).unwrap());
        }
    }
}

pub struct Cluster<D: Disks> {
    pub disks: D,
    network: Arc<Network<D::Store>>,
    drivers: BTreeMap<usize, Driver<D::Store>>,
    pub options: Options,
}

impl<D: Disks> Cluster<D> {
    pub fn new(disks: D) -> Self {
        let network = Network {
            routes: Mutex::default(),
            handles: Mutex::default(),
        };
        Self {
            disks,
            network: Arc::new(network),
            drivers: BTreeMap::new(),
            options: Options::default(),
        }
    }

    pub fn start(&mut self, node: usize) {
        let (log, state) = self.disks.open(node);
        let settings = Settings {
            name: format!("node-{node}"),
            attributes: BTreeMap::new(),
            apply_version: pliantdb_core::APPLY_VERSION,
            seed: node as u64,
            timing: Timing::default(),
            limits: Limits::default(),
        };
        let (network, event_network) = (Arc::clone(&self.network), Arc::clone(&self.network));
        let send = move |to: Peer, envelope: Envelope| network.send(to, &envelope);
        let on_event = move |event| {
            if let Event::Joined(id) = event {
                event_network.routes.lock().unwrap().insert(Peer::Node(id), node);
            }
        };
        let driver = Driver::open(settings, self.options, log, state, send, (), on_event).unwrap();
        let mut handles = self.network.handles.lock().unwrap();
        handles.insert(node, driver.handle().clone());
        self.drivers.insert(node, driver);
    }

    /// Starts nodes `0..nodes` and joins them into one cluster.
    pub fn bootstrap(&mut self, nodes: usize) {
        self.start(0);
        self.handle(0).bootstrap(7, 0).unwrap().unwrap();
        for node in 1..nodes {
            self.start(node);
            let token = node as u128;
            let mut routes = self.network.routes.lock().unwrap();
            let seeds = routes
                .keys()
                .filter(|peer| matches!(peer, Peer::Node(_)))
                .copied()
                .collect();
            routes.insert(Peer::Joiner(token), node);
            drop(routes);
            self.handle(node).join(token, seeds).unwrap();
        }
        let is_complete = move |meta: &Meta| {
            meta.nodes().len() == nodes && meta.groups().values().all(|group| group.is_settled())
        };
        self.wait_for_meta(nodes, is_complete);
    }

    pub fn stop(&mut self, node: usize) -> Result<(), Failure> {
        self.network.handles.lock().unwrap().remove(&node);
        self.drivers.remove(&node).unwrap().stop()
    }

    pub fn handle(&self, node: usize) -> Handle<D::Store> {
        self.drivers[&node].handle().clone()
    }

    /// Waits until the metadata on nodes `0..nodes` satisfies `condition`.
    pub fn wait_for_meta(&self, nodes: usize, condition: impl Fn(&Meta) -> bool + Clone + Send + 'static) {
        for node in 0..nodes {
            let condition = condition.clone();
            wait_until(|| {
                let condition = condition.clone();
                let is_met = self
                    .handle(node)
                    .inspect(move |node| node.meta().is_some_and(condition));
                is_met.unwrap()
            });
        }
    }

    /// Tries each node in turn until one applies the command.
    pub fn change(&self, command: &MetaCommand) -> MetaOutcome {
        let mut changed = None;
        wait_until(|| {
            for driver in self.drivers.values() {
                match driver
                    .handle()
                    .request(NodeRequest::Change(command.clone()))
                    .unwrap()
                {
                    NodeResponse::Changed(Ok(outcome)) => changed = Some(outcome),
                    NodeResponse::Changed(Err(rejection)) => panic!("{rejection}"),
                    _ => continue,
                }
                return true;
            }
            false
        });
        changed.unwrap()
    }

    pub fn create_database(&self, name: &str) -> GroupId {
        let (name, slots) = (name.parse().unwrap(), SlotCount::try_from(4).unwrap());
        match self.change(&MetaCommand::CreateDatabase { name, slots }) {
            MetaOutcome::Group(group) => group,
            outcome => panic!("{outcome:?}"),
        }
    }

    /// Tries each node in turn until one sets the key.
    pub fn set(&self, group: GroupId, database: &str, key: &str, value: u64) -> LogPosition {
        let mut set = None;
        wait_until(|| {
            for driver in self.drivers.values() {
                if let Ok(Some(position)) = set_via(driver.handle(), group, database, key, value) {
                    set = Some(position);
                    return true;
                }
            }
            false
        });
        set.unwrap()
    }
}

pub fn wait_until(mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting for a condition");
        std::thread::sleep(Duration::from_millis(20));
    }
}

pub fn set_request(group: GroupId, database: &str, key: &str, value: u64) -> NodeRequest {
    let database: DatabaseName = database.parse().unwrap();
    let action = WriteAction::ChangeKey {
        namespace: namespace(),
        key: key.parse().unwrap(),
        action: KeyAction::Set {
            value: Body::of(&value).unwrap(),
            expiry: Expiry::Never,
            condition: KeyCondition::Always,
        },
    };
    let operation = Operation::write(database, action, None);
    NodeRequest::Write { group, operation }
}

fn namespace() -> NamespaceName {
    "test".parse().unwrap()
}

/// Sets a key through one node; `None` if it refuses.
pub fn set_via<S: OrderedStore>(
    handle: &Handle<S>,
    group: GroupId,
    database: &str,
    key: &str,
    value: u64,
) -> Result<Option<LogPosition>, Stopped> {
    match handle.request(set_request(group, database, key, value))? {
        NodeResponse::Written { at, result } => {
            result.unwrap();
            Ok(Some(at))
        }
        NodeResponse::Refused(_) => Ok(None),
        response => panic!("{response:?}"),
    }
}

/// Reads a key through one node.
pub fn get<S: OrderedStore>(
    handle: &Handle<S>,
    group: GroupId,
    key: &str,
    freshness: Freshness,
) -> Result<Option<u64>, Refusal> {
    let key: KeyName = key.parse().unwrap();
    let request = Request::GetKey {
        namespace: namespace(),
        key,
    };
    let core_request = NodeRequest::Read {
        group,
        request,
        freshness,
    };
    match handle.request(core_request).unwrap() {
        NodeResponse::Read {
            result: Ok(Response::Value(value)),
            ..
        } => Ok(value.map(|value| value.as_str().parse().unwrap())),
        NodeResponse::Refused(refusal) => Err(refusal),
        response => panic!("{response:?}"),
    }
}

/// The nodes among `0..nodes` that lead the group.
pub fn leaders<D: Disks>(cluster: &Cluster<D>, nodes: usize, group: GroupId) -> BTreeSet<usize> {
    (0..nodes)
        .filter(|node| {
            let leads = cluster.handle(*node).inspect(move |node| node.leads(group));
            leads.unwrap()
        })
        .collect()
}
