//! An in-process server for the remote backends.

use std::net::SocketAddr;

use pliantdb_conformance::ports::reserved_address;
use pliantdb_conformance::{feed, schema};
use pliantdb_core::Schema;
use pliantdb_server::config::{Inputs, Settings};
use pliantdb_server::{Addresses, Builder, Server};
use tempfile::TempDir;
use tokio::runtime::{Builder as RuntimeBuilder, Runtime};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A server that keeps its data and addresses across restarts.
pub struct TestServer {
    directory: TempDir,
    runtime: Runtime,
    running: Option<Running>,
}

struct Running {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
    addresses: Addresses,
    fingerprint: String,
}

struct Registrar(Builder);

impl schema::Register for Registrar {
    fn schema<S: Schema>(self) -> Self {
        Self(self.0.schema::<S>())
    }
}

impl TestServer {
    /// Starts a new, empty server.
    pub fn start() -> Self {
        let runtime = RuntimeBuilder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let mut test_server = Self {
            directory: tempfile::tempdir().unwrap(),
            runtime,
            running: None,
        };
        test_server.run(reserved_address(), reserved_address());
        test_server
    }

    fn run(&mut self, listen: SocketAddr, quic_listen: SocketAddr) {
        let inputs = Inputs {
            data: Some(self.directory.path().join("data")),
            listen: Some(listen.to_string()),
            quic_listen: Some(quic_listen.to_string()),
            admin_listen: Some("127.0.0.1:0".to_owned()),
            max_body_size: Some("64Mi".parse().unwrap()),
            // Building a large view can take longer than the default on a busy machine.
            request_timeout: Some("10m".to_owned()),
            ..Inputs::default()
        };
        let settings = Settings::load(inputs, None).unwrap();
        let builder = Server::builder(settings)
            .change_retention(feed::RETENTION)
            .api(schema::greet)
            .api(schema::enrol);
        let Registrar(builder) = schema::register(Registrar(builder));
        let server = self.runtime.block_on(builder.start()).unwrap();
        let (stop, stopped) = oneshot::channel();
        let (addresses, fingerprint) = (server.addresses(), server.fingerprint());
        let task = self.runtime.spawn(async move {
            let stop = async {
                let _ = stopped.await;
            };
            server.run(stop).await.unwrap();
        });
        self.running = Some(Running {
            stop,
            task,
            addresses,
            fingerprint,
        });
    }

    /// Stops the server and restarts it with the same addresses and data.
    pub fn restart(&mut self) {
        let Addresses { http, quic, .. } = self.shut_down();
        self.run(http, quic);
    }

    fn shut_down(&mut self) -> Addresses {
        let Running {
            stop,
            task,
            addresses,
            ..
        } = self.running.take().unwrap();
        let _ = stop.send(());
        self.runtime.block_on(task).unwrap();
        addresses
    }

    /// The QUIC address.
    pub fn quic(&self) -> String {
        let Running {
            addresses,
            fingerprint,
            ..
        } = self.running.as_ref().unwrap();
        format!("pliant://{}?fingerprint={fingerprint}", addresses.quic)
    }

    /// The WebSocket address.
    pub fn websocket(&self) -> String {
        format!("ws://{}", self.http())
    }

    /// The HTTP address.
    pub fn http(&self) -> SocketAddr {
        self.running.as_ref().unwrap().addresses.http
    }

    /// The server's runtime.
    pub fn runtime(&self) -> &Runtime {
        &self.runtime
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        if self.running.is_some() {
            self.shut_down();
        }
    }
}
