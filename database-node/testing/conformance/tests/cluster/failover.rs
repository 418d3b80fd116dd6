//! Client failover from a single seed address, and read consistency across nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use pliantdb_client::{AsyncClient, AsyncRemoteDatabase, Options};
use pliantdb_conformance::schema::{Shop, User};
use pliantdb_core::{Connection, Consistency, Error, Number, StorageConnection, Subscriber};

use crate::nodes::{Kind, NODES, Nodes};

/// A generous timeout.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The key that writes increment.
const COUNTER: &str = "counter";

async fn connect(address: &str, finds_nodes: bool) -> AsyncClient {
    let options = Options {
        finds_nodes,
        ..Options::default()
    };
    AsyncClient::connect(address, options).await.unwrap()
}

/// Writes sequentially until stopped. Every write must succeed.
async fn write(database: AsyncRemoteDatabase, written: Arc<AtomicU64>, is_stopped: Arc<AtomicBool>) {
    while !is_stopped.load(Ordering::Relaxed) {
        database.key_value("n").increment(COUNTER, 1).await.unwrap();
        let user = User::new(&format!("{}@x", written.load(Ordering::Relaxed)), "de", 1);
        database.collection::<User>().insert(user).await.unwrap();
        written.fetch_add(1, Ordering::Relaxed);
    }
}

/// Waits for `count` more writes.
async fn wait_for_writes(written: &AtomicU64, count: u64) {
    let (start, until) = (written.load(Ordering::Relaxed), Instant::now() + TIMEOUT);
    while written.load(Ordering::Relaxed) < start + count {
        assert!(Instant::now() < until, "writes have stalled");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Asserts that a client continues after node `stopped` is stopped.
fn assert_fails_over(stopped: usize, seed_address: impl FnOnce(&Nodes) -> String) {
    let mut nodes = Nodes::start(Kind::Quorum);
    let address = seed_address(&nodes);
    let runtime = nodes.client_runtime().handle().clone();
    let (written, is_stopped) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let (database, messages, writing) = runtime.block_on(async {
        let client = connect(&address, true).await;
        let database = client.create_database::<Shop>("shop").await.unwrap();
        let messages = database.subscribe(&["news"]).await.unwrap();
        let (database_of_writer, written, is_stopped) =
            (database.clone(), Arc::clone(&written), Arc::clone(&is_stopped));
        let writing = tokio::spawn(write(database_of_writer, written, is_stopped));
        (database, messages, writing)
    });
    runtime.block_on(wait_for_writes(&written, 50));
    nodes.stop(stopped);
    runtime.block_on(async {
        wait_for_writes(&written, 50).await;
        is_stopped.store(true, Ordering::Relaxed);
        writing.await.unwrap();
        let count = written.load(Ordering::Relaxed);
        assert_eq!(
            database.key_value("n").get::<u64>(COUNTER).await.unwrap(),
            Some(count),
            "each write was applied once"
        );
        let users = database.collection::<User>().list().count().await.unwrap();
        assert_eq!(users, count);

        // The subscription resumes through another node shortly.
        let until = Instant::now() + TIMEOUT;
        loop {
            database.publish("news", &"again").await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
            match messages.try_receive() {
                Ok(Some(message)) => {
                    assert_eq!(message.payload.read::<String>().unwrap(), "again");
                    break;
                }
                Ok(None) | Err(Error::Lagged(_)) => {}
                Err(error) => panic!("the subscription ended: {error}"),
            }
            assert!(Instant::now() < until, "the subscription has stopped");
        }
    });
}

#[test]
fn client_fails_over_when_its_seed_node_stops() {
    assert_fails_over(0, |nodes| nodes.quic()[0].clone());
}

#[test]
fn client_fails_over_when_the_leader_stops() {
    assert_fails_over(0, |nodes| nodes.quic()[1].clone());
}

#[test]
fn client_fails_over_on_websocket() {
    assert_fails_over(2, |nodes| format!("ws://{}", nodes.http()[2]));
}

#[test]
fn position_gives_read_your_writes_on_another_node() {
    let nodes = Nodes::start(Kind::Quorum);
    nodes.client_runtime().block_on(async {
        let addresses = nodes.quic();
        let client = connect(&addresses[0], false).await;
        let database = client.create_database::<Shop>("shop").await.unwrap();
        assert_eq!(database.position(), None, "there has been no response yet");
        for number in 0..30u64 {
            let other = connect(&addresses[(number as usize) % NODES], false).await;
            let value = database.key_value("n").increment(COUNTER, 1).await.unwrap();
            assert_eq!(value, Number::from(number as i64 + 1));
            let position = database.clone().position().unwrap();
            let remote = database
                .with_client(&other)
                .with_consistency(Consistency::AtLeast(position));
            assert_eq!(
                remote.key_value("n").get::<u64>(COUNTER).await.unwrap(),
                Some(number + 1)
            );
            assert!(remote.position().is_some());
        }
    });
}

#[test]
fn consistency_levels_hold_for_every_protocol_and_node() {
    let nodes = Nodes::start(Kind::Quorum);
    nodes.client_runtime().block_on(async {
        let written = nodes.local(0).create_database::<Shop>("shop").await.unwrap();
        let mut value = 0;
        // Each read directly follows its own write, which a replica may not have yet.
        let mut write = async || {
            value += 1;
            written.key_value("n").set(COUNTER, &value).await.unwrap();
            (Some(value), written.position().unwrap())
        };
        let consistencies = [
            |_| Consistency::Linearizable,
            |_| Consistency::Quorum,
            Consistency::AtLeast,
            |_| Consistency::Within(Duration::ZERO),
        ];
        for consistency in consistencies {
            for number in 0..NODES {
                let local = nodes.local(number).database::<Shop>("shop").await.unwrap();
                let (value, position) = write().await;
                let local = local.with_consistency(consistency(position));
                assert_eq!(local.key_value("n").get::<u64>(COUNTER).await.unwrap(), value);
                assert!(local.position().is_some());
                for address in [&nodes.quic()[number], &nodes.websocket()[number]] {
                    let client = connect(address, false).await;
                    let remote = client.database::<Shop>("shop").await.unwrap();
                    let (value, position) = write().await;
                    let remote = remote.with_consistency(consistency(position));
                    assert_eq!(remote.key_value("n").get::<u64>(COUNTER).await.unwrap(), value);
                    let old = remote.with_consistency(Consistency::Within(TIMEOUT));
                    assert!(old.key_value("n").get::<u64>(COUNTER).await.unwrap().is_some());
                }
            }
        }
    });
}

/// Background tasks retry in the same way, and would keep the data directory open meanwhile.
#[test]
fn stopped_node_does_not_retry_requests() {
    let mut nodes = Nodes::start(Kind::Quorum);
    let runtime = nodes.client_runtime().handle().clone();
    let database = runtime
        .block_on(nodes.local(0).create_database::<()>("counters"))
        .unwrap();
    nodes.stop(0);
    let error = runtime
        .block_on(async { database.key_value("n").increment(COUNTER, 1).await })
        .unwrap_err();
    assert!(error.to_string().contains("the node is shutting down"), "{error}");
}
