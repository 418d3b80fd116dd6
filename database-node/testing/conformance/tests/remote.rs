//! The suite against a server: over QUIC, async and blocking, over WebSocket, and through a stateless server.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod serving;
#[path = "remote/stateless.rs"]
mod stateless;

use pliantdb_client::{AsyncClient, Client, Options};
use pliantdb_conformance::Backend;
use pliantdb_core::{Error, StorageOutput};
use serving::TestServer;

/// The async client, over QUIC or WebSocket.
struct Asynchronous<const WEBSOCKET: bool> {
    client: AsyncClient,
    /// Declared last, so that it is dropped after its client.
    server: TestServer,
}

impl<const WEBSOCKET: bool> Asynchronous<WEBSOCKET> {
    fn connect(server: &TestServer) -> AsyncClient {
        let address = if WEBSOCKET {
            server.websocket()
        } else {
            server.quic()
        };
        let connecting = AsyncClient::connect(&address, Options::default());
        server.runtime().block_on(connecting).unwrap()
    }
}

impl<const WEBSOCKET: bool> Backend for Asynchronous<WEBSOCKET> {
    type Storage = AsyncClient;

    fn open() -> Self {
        let server = TestServer::start();
        let client = Self::connect(&server);
        Self { client, server }
    }

    fn storage(&self) -> &AsyncClient {
        &self.client
    }

    fn reopen(&mut self) {
        self.server.restart();
        self.client = Self::connect(&self.server);
    }

    fn wait<T: Send + 'static>(&self, output: StorageOutput<AsyncClient, T>) -> Result<T, Error> {
        // Run on a worker thread, where no operation may block.
        let runtime = self.server.runtime();
        runtime.block_on(runtime.spawn(output)).unwrap()
    }

    fn wait_snapshot<T: Send + 'static>(&self, output: StorageOutput<AsyncClient, T>) -> Result<T, Error> {
        self.wait(output)
    }
}

/// The blocking client.
struct Blocking {
    client: Client,
    server: TestServer,
}

impl Backend for Blocking {
    type Storage = Client;

    fn open() -> Self {
        let server = TestServer::start();
        let client = Client::connect(&server.quic(), Options::default()).unwrap();
        Self { client, server }
    }

    fn storage(&self) -> &Client {
        &self.client
    }

    fn reopen(&mut self) {
        self.server.restart();
        self.client = Client::connect(&self.server.quic(), Options::default()).unwrap();
    }

    fn wait<T: Send + 'static>(&self, output: StorageOutput<Client, T>) -> Result<T, Error> {
        output
    }

    fn wait_snapshot<T: Send + 'static>(&self, output: Result<T, Error>) -> Result<T, Error> {
        output
    }
}

mod quic {
    type Quic = super::Asynchronous<false>;

    pliantdb_conformance::conformance!(Quic);
}

mod blocking {
    use super::Blocking;

    pliantdb_conformance::conformance!(Blocking);
}

mod websocket {
    type WebSocket = super::Asynchronous<true>;

    pliantdb_conformance::conformance!(WebSocket);
}
