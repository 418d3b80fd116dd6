//! A server in the test's own process.

use std::path::Path;

use pliantdb_server::config::Inputs;
use pliantdb_server::{Addresses, Server};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};

/// The inputs of a server that serves `data` on ephemeral loopback ports.
pub fn local_inputs(data: &Path) -> Inputs {
    let any_port = || Some("127.0.0.1:0".to_owned());
    Inputs {
        data: Some(data.to_owned()),
        listen: any_port(),
        quic_listen: any_port(),
        admin_listen: any_port(),
        ..Inputs::default()
    }
}

/// A server that runs as a Tokio task. Dropping it starts a shutdown.
pub struct InProcessServer {
    /// The listeners' addresses.
    pub addresses: Addresses,
    /// The fingerprint of the QUIC certificate.
    pub fingerprint: String,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl InProcessServer {
    /// Runs a started server on `runtime`.
    pub fn spawn(server: Server, runtime: &Handle) -> Self {
        let (stop, stopped) = oneshot::channel();
        Self {
            addresses: server.addresses(),
            fingerprint: server.fingerprint(),
            stop,
            task: runtime.spawn(async { server.run(async { drop(stopped.await) }).await.unwrap() }),
        }
    }

    /// The URL for QUIC clients.
    pub fn quic_url(&self) -> String {
        format!(
            "pliant://{}?fingerprint={}",
            self.addresses.quic, self.fingerprint
        )
    }

    /// The URL for WebSocket clients.
    pub fn websocket_url(&self) -> String {
        format!("ws://{}", self.addresses.http)
    }

    /// Shuts the server down and waits for it. Returns an error if the server failed.
    pub async fn stop(self) -> Result<(), JoinError> {
        drop(self.stop);
        self.task.await
    }
}
