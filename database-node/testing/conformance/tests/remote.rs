//! The suite against a server: over QUIC, async and blocking, over WebSocket, and through a stateless server.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod serving;
#[path = "remote/stateless.rs"]
mod stateless;

use pliantdb_client::{AsyncClient, Client, Options};
use pliantdb_conformance::Backend;
use pliantdb_core::{Error, StorageOutput};
use serving::TestServer;

/// The async client.
struct Asynchronous {
    client: AsyncClient,
    address: fn(&TestServer) -> String,
    /// Declared last, so that it is dropped after its client.
    server: TestServer,
}

impl Asynchronous {
    fn to(address: fn(&TestServer) -> String) -> Self {
        let server = TestServer::start();
        Self {
            client: Self::client(&server, address),
            address,
            server,
        }
    }

    fn client(server: &TestServer, address: fn(&TestServer) -> String) -> AsyncClient {
        let address = address(server);
        let connecting = AsyncClient::connect(&address, Options::default());
        server.runtime().block_on(connecting).unwrap()
    }

    fn wait<T: Send + 'static>(&self, output: StorageOutput<AsyncClient, T>) -> Result<T, Error> {
        // Run on a worker thread, where no operation may block.
        let runtime = self.server.runtime();
        runtime.block_on(runtime.spawn(output)).unwrap()
    }

    fn reopen(&mut self) {
        self.server.restart();
        self.client = Self::client(&self.server, self.address);
    }
}

macro_rules! async_backend {
    ($backend:ident, $address:expr) => {
        struct $backend(Asynchronous);

        impl Backend for $backend {
            type Storage = AsyncClient;

            fn open() -> Self {
                Self(Asynchronous::to($address))
            }

            fn storage(&self) -> &AsyncClient {
                &self.0.client
            }

            fn reopen(&mut self) {
                self.0.reopen();
            }

            fn wait<T: Send + 'static>(&self, output: StorageOutput<AsyncClient, T>) -> Result<T, Error> {
                self.0.wait(output)
            }

            fn wait_snapshot<T: Send + 'static>(
                &self,
                output: StorageOutput<AsyncClient, T>,
            ) -> Result<T, Error> {
                self.0.wait(output)
            }
        }
    };
}

async_backend!(Quic, TestServer::quic);
async_backend!(WebSocket, TestServer::websocket);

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
    use super::Quic;

    pliantdb_conformance::conformance!(Quic);
}

mod blocking {
    use super::Blocking;

    pliantdb_conformance::conformance!(Blocking);
}

mod websocket {
    use super::WebSocket;

    pliantdb_conformance::conformance!(WebSocket);
}
