//! The suite against three-node clusters in one-leader mode and in quorum mode, over QUIC, WebSocket and HTTP. Requests
//! are spread over the nodes. The `sharded` backends create databases with eight shards, also on five nodes.

#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "these are tests"
)]

mod balancer;
mod failover;
mod nodes;
#[allow(dead_code, reason = "other backends use the rest")]
#[path = "../serving/mod.rs"]
mod serving;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use balancer::Balancer;
use nodes::{Kind, Nodes};
use pliantdb_client::{AsyncClient, Options};
use pliantdb_conformance::Backend;
use pliantdb_conformance::http::Client;
use pliantdb_core::{Error, StorageOutput};

/// Idle clusters for reuse. Starting a cluster takes longer than most tests.
struct Pool(Mutex<Vec<Nodes>>);

impl Pool {
    const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    fn take(&self, kind: Kind) -> Nodes {
        let idle = self.0.lock().unwrap().pop();
        idle.unwrap_or_else(|| Nodes::start(kind))
    }
}

static ONE_LEADER: Pool = Pool::new();
static QUORUM: Pool = Pool::new();
static FIVE_NODES: Pool = Pool::new();
/// The number of clusters in use.
static IN_USE: AtomicUsize = AtomicUsize::new(0);

/// A cluster borrowed by one test.
struct PooledCluster {
    nodes: Option<Nodes>,
    pool: &'static Pool,
}

impl PooledCluster {
    fn take(kind: Kind) -> Self {
        IN_USE.fetch_add(1, Ordering::SeqCst);
        let pool = match kind {
            Kind::OneLeader => &ONE_LEADER,
            Kind::Quorum => &QUORUM,
            Kind::FiveNodes => &FIVE_NODES,
        };
        Self {
            nodes: Some(pool.take(kind)),
            pool,
        }
    }

    fn nodes(&self) -> &Nodes {
        self.nodes.as_ref().unwrap()
    }

    fn restart(&mut self) {
        self.nodes.as_mut().unwrap().restart();
    }
}

impl Drop for PooledCluster {
    fn drop(&mut self) {
        // After a failure the cluster's state is unknown, so it is not reused.
        if let Some(nodes) = self.nodes.take()
            && !std::thread::panicking()
        {
            nodes.clear();
            self.pool.0.lock().unwrap().push(nodes);
        }
        if IN_USE.fetch_sub(1, Ordering::SeqCst) == 1 {
            // The process may exit next, and the storage engine must be stopped before then.
            for idle in [&ONE_LEADER, &QUORUM, &FIVE_NODES] {
                idle.0.lock().unwrap().clear();
            }
        }
    }
}

/// An HTTP client whose new databases have `shards` shards.
fn http_client(nodes: &Nodes, shards: u16) -> Client {
    let client = Client::for_cluster(nodes.http());
    if shards == 1 {
        return client;
    }
    client.with_shards(shards)
}

/// Clients with persistent connections.
struct Remote {
    clients: Balancer,
    addresses: fn(&Nodes) -> Vec<String>,
    shards: u16,
    /// Declared last, so that it is dropped after its clients.
    lease: PooledCluster,
}

impl Remote {
    fn to(kind: Kind, addresses: fn(&Nodes) -> Vec<String>, shards: u16) -> Self {
        let lease = PooledCluster::take(kind);
        Self {
            clients: Self::clients(lease.nodes(), addresses, shards),
            addresses,
            shards,
            lease,
        }
    }

    fn clients(nodes: &Nodes, addresses: fn(&Nodes) -> Vec<String>, shards: u16) -> Balancer {
        let connect = |address: String| {
            // Pin each client to its node, which forwards requests as needed.
            let options = Options {
                finds_nodes: false,
                ..Options::default()
            };
            let connecting = AsyncClient::connect(&address, options);
            nodes.client_runtime().block_on(connecting).unwrap()
        };
        Balancer {
            clients: Arc::new(addresses(nodes).into_iter().map(connect).collect()),
            creator: (shards > 1).then(|| http_client(nodes, shards)),
        }
    }

    fn reopen(&mut self) {
        self.lease.restart();
        self.clients = Self::clients(self.lease.nodes(), self.addresses, self.shards);
    }

    fn wait<T: Send + 'static>(
        &self,
        output: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let runtime = self.lease.nodes().client_runtime();
        runtime.block_on(runtime.spawn(output)).unwrap()
    }
}

macro_rules! remote_backend {
    ($backend:ident, $kind:ident, $addresses:expr, $shards:expr) => {
        struct $backend(Remote);

        impl Backend for $backend {
            type Storage = Balancer;

            fn open() -> Self {
                Self(Remote::to(Kind::$kind, $addresses, $shards))
            }

            fn storage(&self) -> &Balancer {
                &self.0.clients
            }

            fn reopen(&mut self) {
                self.0.reopen();
            }

            fn wait<T: Send + 'static>(&self, output: StorageOutput<Balancer, T>) -> Result<T, Error> {
                self.0.wait(output)
            }

            fn wait_snapshot<T: Send + 'static>(
                &self,
                output: StorageOutput<pliantdb_client::AsyncClient, T>,
            ) -> Result<T, Error> {
                self.0.wait(output)
            }
        }
    };
}

macro_rules! backends {
    ($kind:ident, $shards:expr) => {
        remote_backend!(Quic, $kind, Nodes::quic, $shards);

        struct Http {
            client: Client,
            lease: PooledCluster,
        }

        impl Backend for Http {
            type Storage = Client;

            // The server drops a subscription only after the connection has closed, so the client cannot wait for that.
            const UNSUBSCRIBE_DELAY: std::time::Duration = std::time::Duration::from_secs(2);

            fn open() -> Self {
                let lease = PooledCluster::take(Kind::$kind);
                let client = http_client(lease.nodes(), $shards);
                Self { client, lease }
            }

            fn storage(&self) -> &Client {
                &self.client
            }

            fn reopen(&mut self) {
                self.lease.restart();
            }

            fn wait<T: Send + 'static>(&self, output: StorageOutput<Client, T>) -> Result<T, Error> {
                output
            }

            fn wait_snapshot<T: Send + 'static>(&self, output: Result<T, Error>) -> Result<T, Error> {
                output
            }
        }

        mod quic {
            use super::Quic;

            pliantdb_conformance::conformance!(Quic);
        }

        // HTTP does not support snapshots.
        mod http {
            use super::Http;

            pliantdb_conformance::conformance!(Http: databases, documents, transactions, views, key_values,
                messages, feed, concurrency, apis, endpoints);
        }
    };
}

mod one_leader {
    use super::*;

    backends!(OneLeader, 1);
}

mod quorum {
    use super::*;

    backends!(Quorum, 1);
    // One mode is enough: the cluster layer does not depend on the protocol.
    remote_backend!(WebSocket, Quorum, Nodes::websocket, 1);

    mod websocket {
        use super::WebSocket;

        pliantdb_conformance::conformance!(WebSocket);
    }
}

mod sharded {
    use pliantdb_conformance::schema::Shop;
    use pliantdb_core::StorageConnection;

    use super::*;

    const SHARDS: u16 = 8;

    backends!(Quorum, SHARDS);
    remote_backend!(FiveNodes, FiveNodes, Nodes::quic, SHARDS);

    mod five_nodes {
        use super::FiveNodes;

        pliantdb_conformance::conformance!(FiveNodes);
    }

    #[test]
    fn created_databases_have_eight_shards_of_three_replicas() {
        let backend = FiveNodes::open();
        let nodes = backend.0.lease.nodes();
        backend
            .wait(backend.storage().create_database::<Shop>("quic"))
            .unwrap();
        http_client(nodes, SHARDS)
            .create_database::<Shop>("http")
            .unwrap();
        nodes.cluster.settle();
        for name in ["quic", "http"] {
            let shards = nodes.cluster.shards(name);
            let replicas = Vec::from_iter(
                shards
                    .iter()
                    .map(|shard| shard["voters"].as_array().unwrap().len()),
            );
            assert_eq!(replicas, [3; 8], "{name}");
        }
    }
}
