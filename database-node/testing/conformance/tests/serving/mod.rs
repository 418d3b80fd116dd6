//! An in-process server for the remote backends.

use std::net::SocketAddr;
use std::path::Path;

use pliantdb_conformance::ports::reserved_address;
use pliantdb_conformance::{feed, schema};
use pliantdb_core::Schema;
use pliantdb_server::config::{Inputs, Settings};
use pliantdb_server::{Addresses, Builder, Server};
use pliantdb_testkit::{InProcessServer, local_inputs};
use tempfile::TempDir;
use tokio::runtime::{Builder as RuntimeBuilder, Runtime};

struct Registrar(Builder);

impl schema::Register for Registrar {
    fn schema<S: Schema>(self) -> Self {
        Self(self.0.schema::<S>())
    }
}

/// The inputs of a server under test.
pub fn inputs(data: &Path, http: SocketAddr, quic: SocketAddr) -> Inputs {
    Inputs {
        listen: Some(http.to_string()),
        quic_listen: Some(quic.to_string()),
        ..local_inputs(data)
    }
}

/// A server with the suite's limits, schemas and APIs.
pub fn builder(mut inputs: Inputs) -> Builder {
    inputs.max_body_size = Some("64Mi".parse().unwrap());
    // Building a large view can take longer than the default on a busy machine.
    inputs.request_timeout = Some("10m".to_owned());
    let builder = Server::builder(Settings::load(inputs, None).unwrap())
        .change_retention(feed::RETENTION)
        .api(schema::greet)
        .api(schema::enrol);
    schema::register(Registrar(builder)).0
}

pub fn runtime() -> Runtime {
    RuntimeBuilder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap()
}

/// A server that keeps its data and addresses across restarts.
pub struct TestServer {
    directory: TempDir,
    runtime: Runtime,
    running: Option<InProcessServer>,
}

impl TestServer {
    /// Starts a new, empty server.
    pub fn start() -> Self {
        let mut test_server = Self {
            directory: tempfile::tempdir().unwrap(),
            runtime: runtime(),
            running: None,
        };
        test_server.run(reserved_address(), reserved_address());
        test_server
    }

    fn run(&mut self, http: SocketAddr, quic: SocketAddr) {
        let builder = builder(inputs(&self.directory.path().join("data"), http, quic));
        let server = self.runtime.block_on(builder.start()).unwrap();
        self.running = Some(InProcessServer::spawn(server, self.runtime.handle()));
    }

    /// Stops the server and restarts it with the same addresses and data.
    pub fn restart(&mut self) {
        let Addresses { http, quic, .. } = self.running.as_ref().unwrap().addresses;
        self.stop();
        self.run(http, quic);
    }

    fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            self.runtime.block_on(running.stop()).unwrap();
        }
    }

    /// The QUIC address.
    pub fn quic(&self) -> String {
        self.running.as_ref().unwrap().quic_url()
    }

    /// The WebSocket address.
    pub fn websocket(&self) -> String {
        format!("ws://{}", self.http())
    }

    /// The HTTP address.
    pub fn http(&self) -> SocketAddr {
        self.running.as_ref().unwrap().addresses.http
    }

    pub fn runtime(&self) -> &Runtime {
        &self.runtime
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.stop();
    }
}
