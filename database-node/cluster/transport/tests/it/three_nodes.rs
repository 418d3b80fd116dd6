//! Complete nodes, wired as in a server: stores, a driver and a network.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use pliantdb_cluster::meta::{MetaCommand, MetaOutcome};
use pliantdb_cluster::node::{Event, Freshness, Limits, LogPosition, NodeRequest, NodeResponse};
use pliantdb_cluster::wire::{Envelope, Peer};
use pliantdb_cluster::{META, Meta, Mode, NodeId, Settings, Timing};
use pliantdb_cluster_driver::{Driver, Handle, Options as DriverOptions, Transport};
use pliantdb_cluster_transport::{Hooks, Network, Sender};
use pliantdb_core::{
    Body, DatabaseName, Expiry, GroupId, KeyAction, KeyCondition, KeyName, NamespaceName, Operation, Request,
    Response, SlotCount, WriteAction,
};
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::store::{MemoryStore, OrderedStore, RocksStore};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::testbed::{CLUSTER, Testbed, any_port, network_at};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The node attribute that holds its address.
const ADDRESS: &str = "address";

/// The node's current sender, which is replaced when its network is reopened.
type SenderSlot = Arc<Mutex<Option<Sender>>>;

struct Running<S: OrderedStore> {
    driver: Option<Driver<S>>,
    handle: Handle<S>,
    network: Option<Arc<Network>>,
    sender_slot: SenderSlot,
    address: SocketAddr,
    events: Arc<Mutex<Vec<Event>>>,
    address_sync: JoinHandle<()>,
}

impl<S: OrderedStore> Running<S> {
    async fn start(
        testbed: &Testbed,
        node: u32,
        stores: (Arc<S>, Arc<S>),
        address: SocketAddr,
        limits: Limits,
    ) -> Self {
        let network = network_at(address, &testbed.credentials(node)).await;
        let address = network.local_address();
        let settings = Settings {
            name: format!("node-{node}"),
            attributes: BTreeMap::from([(ADDRESS.to_owned(), address.to_string())]),
            apply_version: pliantdb_core::APPLY_VERSION,
            seed: rand_seed(),
            timing: Timing::default(),
            limits,
        };
        let events: Arc<Mutex<Vec<Event>>> = Arc::default();
        let (recorded, sender_slot) = (Arc::clone(&events), SenderSlot::default());
        let slot = Arc::clone(&sender_slot);
        let send = move |to: Peer, envelope: Envelope| {
            if let Some(sender) = slot.lock().unwrap().as_mut() {
                sender.send(to, envelope);
            }
        };
        let driver = Driver::open(
            settings,
            DriverOptions::default(),
            stores.0,
            stores.1,
            send,
            (),
            move |event| {
                recorded.lock().unwrap().push(event);
            },
        );
        let driver = driver.unwrap();
        let handle = driver.handle().clone();
        let mut running = Self {
            driver: Some(driver),
            handle,
            network: None,
            sender_slot,
            address,
            events,
            address_sync: tokio::spawn(async {}),
        };
        running.open(network);
        running
    }

    /// Attaches a network.
    fn open(&mut self, network: Network) {
        let network = Arc::new(network);
        *self.sender_slot.lock().unwrap() = Some(network.sender());
        let receiver = self.handle.clone();
        network.start(Hooks::new(move |envelope, bytes| {
            receiver.receive_sized(envelope, bytes);
        }));
        self.address_sync.abort();
        self.address_sync = tokio::spawn(sync_addresses(self.handle.clone(), Arc::clone(&network)));
        self.network = Some(network);
    }

    /// Closes the network, which disconnects the node.
    async fn close(&mut self) {
        *self.sender_slot.lock().unwrap() = None;
        self.address_sync.abort();
        let _ = (&mut self.address_sync).await;
        if let Some(network) = self.network.take() {
            Arc::into_inner(network).unwrap().close().await;
        }
    }

    async fn reopen(&mut self, testbed: &Testbed, node: u32) {
        let network = network_at(self.address, &testbed.credentials(node)).await;
        self.open(network);
    }

    async fn stop(mut self) {
        self.close().await;
        let driver = self.driver.take().unwrap();
        spawn_blocking(move || driver.stop().unwrap()).await.unwrap();
    }

    fn network(&self) -> &Network {
        self.network.as_ref().unwrap()
    }

    async fn bootstrap(&self) {
        let handle = self.handle.clone();
        spawn_blocking(move || handle.bootstrap(CLUSTER, 1).unwrap().unwrap())
            .await
            .unwrap();
        self.network().set_identity(CLUSTER, NodeId::FIRST);
    }

    /// Joins through the given seeds.
    fn join(&self, token: u128, seeds: Vec<String>) {
        let (network, handle) = (Arc::clone(self.network.as_ref().unwrap()), self.handle.clone());
        tokio::spawn(async move {
            network
                .join(token, &seeds, |peers| handle.join(token, peers).unwrap())
                .await;
        });
    }

    async fn inspect<T: Send + 'static>(
        &self,
        read: impl FnOnce(&pliantdb_cluster::Node<S>) -> T + Send + 'static,
    ) -> T {
        let handle = self.handle.clone();
        spawn_blocking(move || handle.inspect(read).unwrap())
            .await
            .unwrap()
    }

    /// How often the node's replicas have become leader since it started.
    fn elections(&self) -> usize {
        let events = self.events.lock().unwrap();
        events
            .iter()
            .filter(|event| matches!(event, Event::BecameLeader { .. }))
            .count()
    }
}

/// Keeps the network's identity and peer addresses in sync with the node's metadata.
async fn sync_addresses<S: OrderedStore>(handle: Handle<S>, network: Arc<Network>) {
    loop {
        let handle_clone = handle.clone();
        let result = spawn_blocking(move || {
            handle_clone.inspect(|node| {
                let nodes = node.meta().into_iter().flat_map(|meta| meta.nodes());
                let addresses =
                    nodes.filter_map(|(id, record)| Some((*id, record.attributes.get(ADDRESS)?.clone())));
                (node.id().zip(node.cluster()), addresses.collect::<Vec<_>>())
            })
        });
        let Ok(Ok((identity, addresses))) = result.await else {
            return;
        };
        if let Some((node, cluster)) = identity {
            network.set_identity(cluster, node);
            for (other, address) in addresses.into_iter().filter(|(other, _)| *other != node) {
                network.set_address(other, &address);
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn rand_seed() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(now.unwrap().as_nanos() % (1 << 60)).unwrap()
}

struct Cluster<S: OrderedStore> {
    testbed: Testbed,
    nodes: Vec<Running<S>>,
}

impl<S: OrderedStore> Cluster<S> {
    /// Starts three nodes. Each uses only the previous one as its seed.
    async fn start(stores: impl Fn(&Testbed, u32) -> (Arc<S>, Arc<S>), limits: Limits) -> Self {
        let testbed = Testbed::new();
        let mut nodes: Vec<Running<S>> = Vec::new();
        for number in 1..=3_u32 {
            let stores = stores(&testbed, number);
            let node = Running::start(&testbed, number, stores, any_port(), limits).await;
            match nodes.last() {
                None => node.bootstrap().await,
                Some(last) => node.join(u128::from(number), vec![last.address.to_string()]),
            }
            nodes.push(node);
        }
        let cluster = Self { testbed, nodes };
        cluster
            .wait_for_meta(|meta| {
                meta.nodes().len() == 3 && meta.groups().values().all(|group| group.is_settled())
            })
            .await;
        cluster
    }

    async fn wait_for_meta(&self, condition: fn(&Meta) -> bool) {
        for node in &self.nodes {
            let started = Instant::now();
            while !node.inspect(move |node| node.meta().is_some_and(condition)).await {
                assert!(started.elapsed() < TIMEOUT, "timed out waiting for the metadata");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    async fn change(&self, command: MetaCommand) -> MetaOutcome {
        let started = Instant::now();
        loop {
            for node in &self.nodes {
                if let NodeResponse::Changed(result) = node
                    .handle
                    .request_async(NodeRequest::Change(command.clone()))
                    .await
                    .unwrap()
                {
                    return result.unwrap();
                }
            }
            assert!(started.elapsed() < TIMEOUT);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn database(&self) -> GroupId {
        let (name, slots) = (database(), SlotCount::try_from(4).unwrap());
        match self.change(MetaCommand::CreateDatabase { name, slots }).await {
            MetaOutcome::Group(group) => group,
            outcome => panic!("{outcome:?}"),
        }
    }

    async fn switch_to_quorum(&self) {
        self.change(MetaCommand::Switch { to: Mode::Quorum }).await;
        self.wait_for_meta(|meta| meta.mode() == Mode::Quorum && meta.switch().is_none())
            .await;
    }

    /// Sets a key through the leader.
    async fn set(&self, group: GroupId, key: &str, value: &str) -> LogPosition {
        let started = Instant::now();
        loop {
            for node in &self.nodes {
                match node
                    .handle
                    .request_async(set_request(group, key, value))
                    .await
                    .unwrap()
                {
                    NodeResponse::Written { at, result } => {
                        result.unwrap();
                        return at;
                    }
                    NodeResponse::Refused(_) => {}
                    response => panic!("{response:?}"),
                }
            }
            assert!(started.elapsed() < TIMEOUT);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Asserts that every node returns the value when reading at `at` or later.
    async fn assert_replicated(&self, group: GroupId, key: &str, value: &str, at: LogPosition) {
        for node in &self.nodes {
            let started = Instant::now();
            loop {
                let read_request = NodeRequest::Read {
                    group,
                    request: Request::GetKey {
                        namespace: namespace(),
                        key: key.parse().unwrap(),
                    },
                    freshness: Freshness::AtLeast(at),
                };
                match node.handle.request_async(read_request).await.unwrap() {
                    NodeResponse::Read {
                        result: Ok(Response::Value(read)),
                        ..
                    } => {
                        assert_eq!(read.unwrap(), Body::of(&value).unwrap());
                        break;
                    }
                    NodeResponse::Refused(_) => {}
                    response => panic!("{response:?}"),
                }
                assert!(started.elapsed() < TIMEOUT);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    async fn leader(&self, group: GroupId) -> usize {
        let started = Instant::now();
        loop {
            let mut leaders = BTreeSet::new();
            for (number, node) in self.nodes.iter().enumerate() {
                if node.inspect(move |node| node.leads(group)).await {
                    leaders.insert(number);
                }
            }
            if leaders.len() == 1 {
                return *leaders.first().unwrap();
            }
            assert!(started.elapsed() < TIMEOUT);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

fn database() -> DatabaseName {
    "first".parse().unwrap()
}

fn namespace() -> NamespaceName {
    "test".parse().unwrap()
}

fn set_request(group: GroupId, key: &str, value: &str) -> NodeRequest {
    let key: KeyName = key.parse().unwrap();
    let action = WriteAction::ChangeKey {
        namespace: namespace(),
        key,
        action: KeyAction::Set {
            value: Body::of(&value).unwrap(),
            expiry: Expiry::Never,
            condition: KeyCondition::Always,
        },
    };
    let operation = Operation::write(database(), action, None);
    NodeRequest::Write { group, operation }
}

fn rocks(testbed: &Testbed, node: u32) -> (Arc<RocksStore>, Arc<RocksStore>) {
    let folder = |name: &str| -> PathBuf {
        let folder = testbed.path().join(format!("data-{node}")).join(name);
        std::fs::create_dir_all(&folder).unwrap();
        folder
    };
    let plan = MemoryPlan::for_limit(256 << 20);
    let log = RocksStore::create_log(&folder("log"), plan).unwrap();
    let state = RocksStore::create_state(&folder("state"), plan).unwrap();
    (Arc::new(log), Arc::new(state))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_survives_a_disconnect_and_reconnect() {
    let mut cluster = Cluster::start(rocks, Limits::default()).await;
    let group = cluster.database().await;
    let at = cluster.set(group, "before", "1").await;
    cluster.assert_replicated(group, "before", "1", at).await;
    cluster.switch_to_quorum().await;

    // Disconnect a follower for a while, then the leader.
    let leader = cluster.leader(group).await;
    for victim in [(leader + 1) % 3, leader] {
        cluster.nodes[victim].close().await;
        let without = cluster.set(group, "without", "2").await;
        let node = u32::try_from(victim).unwrap() + 1;
        cluster.nodes[victim].reopen(&cluster.testbed, node).await;
        cluster.assert_replicated(group, "without", "2", without).await;
    }
    let last = cluster.set(group, "last", "3").await;
    cluster.assert_replicated(group, "last", "3", last).await;
    for node in &cluster.nodes {
        let peers = node.network().peers();
        assert_eq!(peers.len(), 2, "{peers:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_streams_while_heartbeats_keep_their_pace() {
    let limits = Limits {
        flush_entries: 32,
        tail_entries: 8,
        ..Limits::default()
    };
    let memory: Vec<(Arc<MemoryStore>, Arc<MemoryStore>)> = (0..3).map(|_| Default::default()).collect();
    let stores = |_: &Testbed, node: u32| memory[node as usize - 1].clone();
    let mut cluster = Cluster::start(stores, limits).await;
    let group = cluster.database().await;
    cluster.switch_to_quorum().await;
    // Pick a node that leads neither group.
    let (leader, meta_leader) = (cluster.leader(group).await, cluster.leader(META).await);
    let victim = (0..3).find(|node| ![leader, meta_leader].contains(node)).unwrap();
    let node = u32::try_from(victim).unwrap() + 1;
    let (address, stopped) = {
        let stopped = cluster.nodes.remove(victim);
        (stopped.address, stopped)
    };
    stopped.stop().await;
    // Chunks are compressed, so the value is random and longer than the compressor's window.
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let value: String = (0..72 << 10)
        .map(|at: u32| char::from(b'a' + (hasher.hash_one(at) % 26) as u8))
        .collect();
    for number in 0..256 {
        cluster.set(group, &format!("{number}"), &value).await;
    }
    let before: Vec<_> = cluster.nodes.iter().map(Running::elections).collect();
    let started = Instant::now();
    let back = Running::start(&cluster.testbed, node, memory[victim].clone(), address, limits).await;
    cluster.nodes.insert(victim, back);
    let last = cluster.set(group, "last", "3").await;
    cluster.assert_replicated(group, "last", "3", last).await;
    cluster.assert_replicated(group, "77", &value, last).await;
    let took = started.elapsed();
    let back = &cluster.nodes[victim];
    let events = back.events.lock().unwrap().clone();
    let is_installed =
        |event: &Event| matches!(event, Event::Installed { group: installed, .. } if *installed == group);
    assert!(events.iter().any(is_installed), "{events:?}");
    let received = back.network().counters().bytes_received;
    assert!(received > 16 << 20, "{received}");
    // The snapshot caused no election.
    assert_eq!(back.elections(), 0);
    let others = (0..3).filter(|node| *node != victim);
    let after: Vec<_> = others.map(|node| cluster.nodes[node].elections()).collect();
    assert_eq!(after, before);
    println!("{} MiB in {took:?}", received >> 20);
}
