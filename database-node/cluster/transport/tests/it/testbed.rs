//! Test fixtures: a CA, node certificates, networks and messages.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant, SystemTime};

use pliantdb_cluster::wire::raft::{Body, RaftMessage, WireEntry};
use pliantdb_cluster::wire::{ChunkData, Envelope, FetchedChunk, Message, NodeHeartbeat, Peer};
use pliantdb_cluster::{EntryId, Incarnation, NodeId, ReplicaId};
use pliantdb_cluster_transport::{Authority, CertificateFiles, Credentials, Hooks, Network, Options};
use pliantdb_conformance::ports::reserved_address;
use pliantdb_core::GroupId;
use tempfile::TempDir;

/// The cluster ID in all tests.
pub const CLUSTER: u128 = 7;
pub const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const TIMEOUT: Duration = Duration::from_secs(20);

/// A CA, and a temporary directory for its certificates.
pub struct Testbed {
    pub folder: TempDir,
    pub authority: Arc<Authority>,
}

impl Testbed {
    pub fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority =
            Authority::create(&folder.path().join("authority"), "test", SystemTime::now()).unwrap();
        Self {
            folder,
            authority: Arc::new(authority),
        }
    }

    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Loads or issues a node's certificate.
    pub fn credentials(&self, node: u32) -> Credentials {
        let files = CertificateFiles::in_folder(&self.path().join(format!("node-{node}")));
        if files.certificate.exists() {
            Credentials::open(files).unwrap()
        } else {
            self.issue(&files)
        }
    }

    /// Issues a certificate into `files`, reusing an existing key.
    pub fn issue(&self, files: &CertificateFiles) -> Credentials {
        let certified = self.authority.issue_local(files.clone(), DAY, SystemTime::now());
        certified.unwrap()
    }

    /// Binds a node's network on a free port.
    pub fn network(&self, node: u32) -> Network {
        self.network_with(node, Options::default())
    }

    pub fn network_with(&self, node: u32, options: Options) -> Network {
        let network = Network::bind(reserved_address(), self.credentials(node), options).unwrap();
        network.set_identity(CLUSTER, id(node));
        network
    }
}

/// A loopback address with an ephemeral port.
pub fn any_port() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

pub fn id(node: u32) -> NodeId {
    NodeId::new(node)
}

pub fn peer(node: u32) -> Peer {
    Peer::Node(id(node))
}

/// Binds a network at an address that another has just released, retrying until it is free.
pub async fn network_at(address: SocketAddr, credentials: &Credentials) -> Network {
    let start = Instant::now();
    loop {
        match Network::bind(address, credentials.clone(), Options::default()) {
            Ok(network) => return network,
            Err(error) => assert!(start.elapsed() < TIMEOUT, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Starts a network and returns a channel of the envelopes that it receives.
pub fn start_receiving(network: &Network) -> Receiver<(Instant, Envelope)> {
    let (sender, receiver) = channel();
    network.start(Hooks::new(receive(sender)));
    receiver
}

pub fn receive(sender: Sender<(Instant, Envelope)>) -> impl Fn(Envelope, usize) + Send + Sync + 'static {
    let sender = std::sync::Mutex::new(sender);
    move |envelope, _| {
        // Fails only after the test has ended.
        let _ = sender.lock().unwrap().send((Instant::now(), envelope));
    }
}

/// Gives `network` the address of `other`.
pub fn introduce(network: &Network, node: u32, other: &Network) {
    assert!(network.set_address(id(node), &other.local_address().to_string()));
}

pub fn envelope(from: u32, to: u32, messages: Vec<Message>) -> Envelope {
    Envelope {
        cluster: CLUSTER,
        from: peer(from),
        to: peer(to),
        messages,
    }
}

/// A numbered heartbeat.
pub fn beat(number: u64) -> Message {
    Message::NodeHeartbeat(NodeHeartbeat {
        process: 0,
        lost_leaderships: number,
    })
}

/// The numbers of the heartbeats in `envelopes`.
pub fn beats(envelopes: impl IntoIterator<Item = Envelope>) -> Vec<u64> {
    let messages = envelopes.into_iter().flat_map(|envelope| envelope.messages);
    let numbers = messages.filter_map(|message| match message {
        Message::NodeHeartbeat(beat) => Some(beat.lost_leaderships),
        _ => None,
    });
    numbers.collect()
}

/// A snapshot chunk.
pub fn chunk(number: u32, bytes: usize) -> Message {
    Message::Chunk(FetchedChunk {
        group: GroupId::new(1),
        snapshot: 1,
        number,
        chunk: Some(ChunkData {
            bytes: vec![7; bytes],
            next: None,
        }),
    })
}

/// A Raft append with a payload of `bytes`.
pub fn append(from: u32, to: u32, bytes: usize) -> Message {
    let entry = WireEntry {
        term: 1,
        is_membership: false,
        payload: vec![7; bytes].into(),
    };
    Message::Raft(RaftMessage {
        group: GroupId::new(1),
        incarnation: Incarnation::FIRST,
        from: ReplicaId::new(id(from), 1),
        to: ReplicaId::new(id(to), 1),
        term: 1,
        stamp: None,
        body: Body::Append {
            previous: EntryId::default(),
            entries: vec![entry],
            commit: 0,
        },
    })
}

pub async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
