//! The contender that runs `pliant-node` as a child process, with the clients in this one.

use std::path::Path;
use std::time::Duration;

use load::clients::{Run, tasks};
use load::job::{Job, serve};
use load::{Failure, loaded_id, next_random, text};
use pliantdb_client::{
    AsyncClient, AsyncRemoteDatabase, Collection, Connection, DocumentId, Options, StorageConnection,
    Transaction,
};
use pliantdb_testkit::NodeProcess;
use serde::{Deserialize, Serialize};

use crate::http_clients::run_requests;

/// Documents per transaction during loading.
const BATCH_SIZE: u64 = 1000;

#[derive(Clone, Serialize, Deserialize, Collection)]
#[collection(name = "plain")]
struct Plain {
    text: String,
}

/// `protocol` is `quic` or `http`.
pub fn run(directory: &Path, program: &Path, protocol: &str) -> Result<(), Failure> {
    let node = NodeProcess::start(program, directory, &[])?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let database = runtime.block_on(async {
        let client = AsyncClient::connect(&node.quic_url(), Options::default()).await?;
        client.database::<Plain>("default").await
    })?;
    let mut loaded = 0;
    serve(|job| {
        runtime.block_on(async {
            match job {
                Job::Load { documents } => {
                    loaded = documents;
                    load(&database, documents).await?;
                    Ok(None)
                }
                Job::Insert {
                    clients,
                    milliseconds,
                } if protocol == "quic" => insert(&database, clients, milliseconds).await.map(Some),
                Job::Get {
                    clients,
                    milliseconds,
                } if protocol == "quic" => get(&database, clients, milliseconds, loaded).await.map(Some),
                Job::Insert {
                    clients,
                    milliseconds,
                } if protocol == "http" => {
                    let body = |client| format!("{{\"text\":\"{}\"}}", text(client, 256));
                    let next_request =
                        move |client, _| ("POST", "/v1/default/plain".to_owned(), body(client));
                    run_requests(&[node.address], clients, milliseconds, next_request)
                        .await
                        .map(Some)
                }
                Job::Get {
                    clients,
                    milliseconds,
                } if protocol == "http" => {
                    let next_request = move |_, random: u64| {
                        let id = loaded_id(random % loaded);
                        ("GET", format!("/v1/default/plain/{id}"), String::new())
                    };
                    run_requests(&[node.address], clients, milliseconds, next_request)
                        .await
                        .map(Some)
                }
                _ => Err("this contender does not support the job".into()),
            }
        })
    })
}

async fn load(database: &AsyncRemoteDatabase, documents: u64) -> Result<(), Failure> {
    for first in (0..documents).step_by(BATCH_SIZE as usize) {
        let mut transaction = Transaction::new();
        for number in first..documents.min(first + BATCH_SIZE) {
            let plain = Plain {
                text: text(number, 256),
            };
            transaction = transaction.insert_as(&loaded_id(number).parse()?, &plain);
        }
        transaction.apply(database).await?;
    }
    Ok(())
}

async fn insert(database: &AsyncRemoteDatabase, clients: usize, milliseconds: u64) -> Result<Run, Failure> {
    tasks(clients, Duration::from_millis(milliseconds), |client| {
        let (database, text) = (database.clone(), text(client as u64, 256));
        move || {
            let inserted = database
                .collection::<Plain>()
                .insert(Plain { text: text.clone() });
            async move { Ok(inserted.await.map(drop)?) }
        }
    })
    .await
}

async fn get(
    database: &AsyncRemoteDatabase,
    clients: usize,
    milliseconds: u64,
    loaded: u64,
) -> Result<Run, Failure> {
    tasks(clients, Duration::from_millis(milliseconds), |client| {
        let (database, mut state) = (database.clone(), client as u64);
        move || {
            let id = loaded_id(next_random(&mut state) % loaded).parse::<DocumentId>();
            let found = id.map(|id| database.collection::<Plain>().get(&id));
            async move { Ok(found?.await?.map(drop).ok_or("a loaded document is missing")?) }
        }
    })
    .await
}
