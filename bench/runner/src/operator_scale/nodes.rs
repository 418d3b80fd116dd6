//! Fake database nodes. Each serves the admin API of `pliant-node` at its pod's address.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::serve::Listener;
use axum::{Json, Router};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::{Api, Client, ResourceExt};
use load::Failure;
use pliantdb_core::admin::{Promotion, StartedSwitch};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::database::Database;
use super::network::Network;

/// The port of the admin listener.
const PORT: u16 = 6483;

/// Every node that has been started.
pub struct Nodes {
    client: Client,
    network: Network,
    registry: Mutex<Registry>,
}

#[derive(Default)]
struct Registry {
    /// Keyed by pod name.
    nodes: HashMap<String, Ipv4Addr>,
    /// Keyed by PliantCluster name.
    databases: HashMap<String, Arc<Database>>,
}

struct Node {
    name: String,
    database: Arc<Database>,
}

impl Nodes {
    pub fn new(client: Client, network: Network) -> Self {
        let registry = Mutex::default();
        Self {
            client,
            network,
            registry,
        }
    }

    /// Starts the node for a pod and returns its address. Like a volume, the node outlives the pod, and the next pod
    /// with that name reuses it.
    pub async fn start(&self, pod: &Pod) -> Result<Ipv4Addr, Failure> {
        let name = pod.name_any();
        let mut registry = self.registry.lock().await;
        if let Some(address) = registry.nodes.get(&name) {
            return Ok(*address);
        }
        let cluster = pod.labels().get("app.kubernetes.io/instance");
        let cluster = cluster.ok_or_else(|| format!("{name} belongs to no cluster"))?;
        let address = self
            .network
            .node(registry.nodes.len())
            .ok_or("there are more nodes than addresses")?;
        let listener = TlsListener {
            tcp: TcpListener::bind((address, PORT)).await?,
            tls: self
                .certificate(&pod.namespace().unwrap_or_default(), cluster)
                .await?,
        };
        let number = registry.databases.len();
        let database = registry
            .databases
            .entry(cluster.clone())
            .or_insert_with(|| Arc::new(Database::new(number)));
        let node = Node {
            name: name.clone(),
            database: Arc::clone(database),
        };
        let routes = Router::new()
            .route("/admin/v1/cluster", get(status))
            .route("/admin/v1/cluster/bootstrap", post(bootstrap))
            .route(
                "/admin/v1/cluster/mode",
                put(|| async { Json(StartedSwitch { switch: None }) }),
            )
            .route("/admin/v1/cluster/promote", post(promote))
            .with_state(Arc::new(node));
        tokio::spawn(async { axum::serve(listener, routes).await });
        registry.nodes.insert(name, address);
        Ok(address)
    }

    /// A TLS acceptor with the certificate that the operator issued for the cluster's nodes.
    async fn certificate(&self, namespace: &str, cluster: &str) -> Result<TlsAcceptor, Failure> {
        let secrets = Api::<Secret>::namespaced(self.client.clone(), namespace);
        let secret = secrets.get(&format!("{cluster}-nodes-tls")).await?;
        let value = |key: &str| Some(secret.data.as_ref()?.get(key)?.0.as_slice());
        let chain = CertificateDer::pem_slice_iter(value("tls.crt").ok_or("the Secret has no tls.crt")?);
        let key = PrivateKeyDer::from_pem_slice(value("tls.key").ok_or("the Secret has no tls.key")?)?;
        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_no_client_auth()
            .with_single_cert(chain.collect::<Result<_, _>>()?, key)?;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}

async fn status(State(node): State<Arc<Node>>) -> Response {
    match node.database.status(&node.name) {
        Some(status) => Json(status).into_response(),
        None => {
            let problem =
                json!({"type": "https://pliantdb.dev/problems/awaits-formation", "hasDatabases": false});
            (StatusCode::CONFLICT, Json(problem)).into_response()
        }
    }
}

async fn bootstrap(State(node): State<Arc<Node>>) -> StatusCode {
    node.database.admit(&node.name);
    StatusCode::ACCEPTED
}

async fn promote(State(node): State<Arc<Node>>, body: Bytes) -> Result<Json<StartedSwitch>, StatusCode> {
    let promotion: Promotion = serde_json::from_slice(&body).map_err(|_| StatusCode::BAD_REQUEST)?;
    node.database.promote(promotion.node);
    Ok(Json(StartedSwitch { switch: None }))
}

/// Performs handshakes one at a time, which suffices because the operator is the only client.
struct TlsListener {
    tcp: TcpListener,
    tls: TlsAcceptor,
}

impl Listener for TlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            let (stream, from) = Listener::accept(&mut self.tcp).await;
            // After a failed handshake, the operator retries.
            if let Ok(stream) = self.tls.accept(stream).await {
                return (stream, from);
            }
        }
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.tcp.local_addr()
    }
}
