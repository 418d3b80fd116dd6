//! The suite against a stateless server in front of a storage node.

use std::path::Path;

use pliantdb_client::{Client, Credentials, Options, Secret};
use pliantdb_conformance::Backend;
use pliantdb_conformance::ports::reserved_address;
use pliantdb_core::{Error, StorageOutput};
use pliantdb_server::config::Inputs;
use pliantdb_server::{Role, StorageNodes};
use pliantdb_testkit::InProcessServer;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::serving;

const TOKEN: &str = "0123456789abcdef0123";

struct Stateless {
    client: Client,
    /// The server, then the storage node.
    processes: Vec<InProcessServer>,
    runtime: Runtime,
    directory: TempDir,
}

fn start(runtime: &Runtime, directory: &Path) -> (Client, Vec<InProcessServer>) {
    std::fs::write(directory.join("token"), TOKEN).unwrap();
    let spawn = |name, role| {
        let inputs = Inputs {
            token_file: Some(directory.join("token")),
            ..serving::inputs(&directory.join(name), reserved_address(), reserved_address())
        };
        InProcessServer::spawn(
            runtime
                .block_on(serving::builder(inputs).role(role).start())
                .unwrap(),
            runtime.handle(),
        )
    };
    let storage = spawn("storage", Role::Storage);
    let server = spawn(
        "server",
        Role::Server(StorageNodes {
            addresses: vec![format!("http://{}", storage.addresses.admin)],
            ca_file: None,
        }),
    );
    let options = Options {
        credentials: Some(Credentials::Token(Secret::new(TOKEN))),
        ..Options::default()
    };
    (
        Client::connect(&server.quic_url(), options).unwrap(),
        vec![server, storage],
    )
}

impl Stateless {
    fn stop(&mut self) {
        for process in self.processes.drain(..) {
            self.runtime.block_on(process.stop()).unwrap();
        }
    }
}

impl Drop for Stateless {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Backend for Stateless {
    type Storage = Client;

    fn open() -> Self {
        let (runtime, directory) = (serving::runtime(), tempfile::tempdir().unwrap());
        let (client, processes) = start(&runtime, directory.path());
        Self {
            client,
            processes,
            runtime,
            directory,
        }
    }

    fn storage(&self) -> &Client {
        &self.client
    }

    fn reopen(&mut self) {
        self.stop();
        (self.client, self.processes) = start(&self.runtime, self.directory.path());
    }

    fn wait<T: Send + 'static>(&self, output: StorageOutput<Client, T>) -> Result<T, Error> {
        output
    }

    fn wait_snapshot<T: Send + 'static>(&self, output: Result<T, Error>) -> Result<T, Error> {
        output
    }
}

pliantdb_conformance::conformance!(Stateless);
