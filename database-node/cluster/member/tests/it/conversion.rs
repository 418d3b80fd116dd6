//! Converting a standalone data directory into the bootstrap node of a cluster.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster::META;
use pliantdb_cluster::node::{BootstrapNode, Freshness, NodeRequest};
use pliantdb_cluster_member::{Member, StartError, Startup};
use pliantdb_core::access::{Accounts, AccountsChange, ApiKey, KeyHash, KeyOwner, UserChange, administrator};
use pliantdb_core::protocol::Secret;
use pliantdb_core::{
    ChangesPage, Collection, Connection, Emit, FeedCursor, FeedStart, Map, Operation, Reduce, Request,
    RequestId, Response, Schema, StorageConnection, Timestamp, View,
};
use pliantdb_storage::check::check;
use pliantdb_storage::encryption::KeyVault;
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::internal::node::{ConversionStep, NodeDirectory, NodeOptions, Opened};
use pliantdb_storage::{Database, Options, Storage, StorageError};
use serde::{Deserialize, Serialize};

use crate::databases::Databases;
use crate::testbed::{Testbed, bootstrap_startup, create_database, key, wait_for_status};

#[derive(Schema)]
#[schema(name = "shapes", collections = [Shape])]
struct Shapes;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "shapes", id = u64, views = [ByCorners, ByColour, ByName])]
struct Shape {
    corners: u32,
    colour: String,
    name: String,
}

/// A lazy view.
#[derive(View)]
#[view(collection = Shape, name = "by-corners", key = u32, value = u64, reduce)]
struct ByCorners;

impl Map for ByCorners {
    fn map(id: &u64, shape: &Shape, emit: &mut Emit<Self>) {
        emit.entry(shape.corners, *id);
    }
}

impl Reduce for ByCorners {
    fn reduce(ids: &[u64]) -> u64 {
        ids.iter().sum()
    }
}

#[derive(View)]
#[view(collection = Shape, name = "by-colour", key = String, value = u64, policy = eager, reduce)]
struct ByColour;

impl Map for ByColour {
    fn map(_: &u64, shape: &Shape, emit: &mut Emit<Self>) {
        emit.entry(shape.colour.clone(), 1);
    }
}

impl Reduce for ByColour {
    fn reduce(counts: &[u64]) -> u64 {
        counts.iter().sum()
    }
}

#[derive(View)]
#[view(collection = Shape, name = "by-name", key = String, policy = unique)]
struct ByName;

impl Map for ByName {
    fn map(_: &u64, shape: &Shape, emit: &mut Emit<Self>) {
        emit.entry(shape.name.clone(), ());
    }
}

fn shape(id: u64) -> Shape {
    Shape {
        corners: (id % 7) as u32,
        colour: ["red", "green"][(id % 2) as usize].to_owned(),
        name: format!("shape-{id}"),
    }
}

/// The contents of a database, which conversion must preserve.
#[derive(Debug, PartialEq)]
struct Contents {
    number: u32,
    schema: String,
    shapes: Vec<(u64, Shape)>,
    corners: u64,
    colours: Vec<String>,
    named: usize,
    keys: Vec<(String, Option<u64>)>,
    feed: ChangesPage,
    rest_of_feed: ChangesPage,
}

const KEYS: [&str; 4] = ["stays", "stays-long", "is-gone", "counted"];

fn read_contents(database: &Database, cursor: FeedCursor) -> Contents {
    // A bare replica neither issues nor accepts cursors that name a history.
    let bare = |cursor: FeedCursor| FeedCursor::new(database.number(), cursor.after());
    let changes = |from| {
        let mut page = database.changes(from, 1000, Duration::ZERO).unwrap();
        page.next = bare(page.next);
        page
    };
    let all = database.collection::<Shape>().list().all().unwrap();
    let values = database.key_value("things");
    Contents {
        number: database.number(),
        schema: format!("{:?}", database.schema().unwrap()),
        shapes: all
            .into_iter()
            .map(|document| (document.id, document.contents))
            .collect(),
        corners: database.view::<ByCorners>().reduce().unwrap(),
        colours: database
            .view::<ByColour>()
            .query()
            .unwrap()
            .into_iter()
            .map(|row| row.key)
            .collect(),
        named: database.view::<ByName>().query().unwrap().len(),
        keys: KEYS
            .iter()
            .map(|key| ((*key).to_owned(), values.get(key).unwrap()))
            .collect(),
        feed: changes(FeedStart::Oldest),
        rest_of_feed: changes(FeedStart::After(bare(cursor))),
    }
}

/// The contents of a standalone storage before conversion.
struct Fixture {
    /// Each database's name, a cursor into its feed, and its contents.
    contents: Vec<(&'static str, FeedCursor, Contents)>,
    accounts: Accounts,
    increment_id: RequestId,
    increment_response: Response,
    last: Timestamp,
}

fn increment() -> Request {
    Request::ChangeKey {
        namespace: "things".parse().unwrap(),
        key: "counted".parse().unwrap(),
        action: pliantdb_core::KeyAction::Increment {
            by: pliantdb_core::Number::from(1),
        },
    }
}

fn open(path: &Path, encryption: Option<Arc<dyn KeyVault>>) -> Result<Storage, StorageError> {
    Storage::open_with(
        path,
        Options {
            encryption,
            ..Options::default()
        },
    )
}

/// Creates a storage without closing it, so that some of its data is only in the write-ahead log.
fn create_unclosed_storage(path: &Path, encryption: Option<Arc<dyn KeyVault>>) -> Fixture {
    let mut storage = open(path, encryption.clone()).unwrap();
    StorageConnection::create_database::<Shapes>(&storage, "gone").unwrap();
    StorageConnection::delete_database(&storage, "gone").unwrap();
    let names = ["default", "shop", "third"];
    let mut cursors = Vec::new();
    let mut increment_response = None;
    let increment_id = RequestId::new(storage.now_ms(), 7);
    for name in names {
        let database = match name {
            "default" => StorageConnection::database::<Shapes>(&storage, name).unwrap(),
            _ => StorageConnection::create_database::<Shapes>(&storage, name).unwrap(),
        };
        let shapes = database.collection::<Shape>();
        for id in 0..20 {
            shapes.insert_as(&id, shape(id)).unwrap();
            if id == 9 {
                // Leave the lazy view half built.
                database.view::<ByCorners>().reduce().unwrap();
                let page = database.changes(FeedStart::Oldest, 5, Duration::ZERO).unwrap();
                cursors.push(page.next);
            }
        }
        let values = database.key_value("things");
        values.set("stays", &1).unwrap();
        values
            .set_for("stays-long", &2, Duration::from_secs(3600))
            .unwrap();
        values.set_for("is-gone", &3, Duration::from_millis(20)).unwrap();
        if name == "default" {
            // Flush the data so far to tables.
            storage.close().unwrap();
            drop((database, storage));
            storage = open(path, encryption.clone()).unwrap();
        } else if name == "shop" {
            increment_response = Some(database.execute_once(increment_id, increment()).unwrap());
        }
    }
    let changes = [
        AccountsChange::SetUser {
            name: "ada".parse().unwrap(),
            change: UserChange {
                password: Some(Secret::new(
                    "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHQ$aGFzaGhhc2g",
                )),
                roles: Some([administrator()].into()),
                is_disabled: None,
            },
            must_exist: false,
        },
        AccountsChange::SetRole {
            name: "clerk".parse().unwrap(),
            permissions: vec!["read,write on collection shop/orders".parse().unwrap()],
        },
        AccountsChange::AddApiKey {
            name: "ci".parse().unwrap(),
            key: ApiKey {
                hash: KeyHash([7; 32]),
                owner: KeyOwner::Roles(["clerk".parse().unwrap()].into()),
                expires_ms: None,
            },
        },
    ];
    for change in changes {
        storage.execute(Operation::ChangeAccounts(change)).unwrap();
    }
    std::thread::sleep(Duration::from_millis(30));
    let contents: Vec<_> = names
        .into_iter()
        .zip(cursors)
        .map(|(name, cursor)| {
            let database = StorageConnection::database::<Shapes>(&storage, name).unwrap();
            (name, cursor, read_contents(&database, cursor))
        })
        .collect();
    let logs = std::fs::read_dir(path.join("state")).unwrap();
    let logs = logs.map(|file| file.unwrap().path());
    let mut logs = logs.filter(|file| file.extension().is_some_and(|extension| extension == "log"));
    assert!(
        logs.any(|log| log.metadata().unwrap().len() > 1000),
        "the remaining data should be in the write-ahead log"
    );
    let last = contents
        .iter()
        .flat_map(|(_, _, contents)| &contents.feed.transactions);
    Fixture {
        last: last.map(|transaction| transaction.timestamp).max().unwrap(),
        accounts: (*storage.accounts().current().1).clone(),
        contents,
        increment_id,
        increment_response: increment_response.unwrap(),
    }
}

/// Waits until all of a member's replicas can serve linearizable reads.
async fn wait_until_readable(member: &Member) {
    let (_, meta) = member.joined().await.unwrap();
    for group in meta.groups().keys().filter(|group| **group != META) {
        loop {
            let request = NodeRequest::ReadBarrier {
                group: *group,
                freshness: Freshness::Linearizable,
            };
            match member.handle().request_async(request).await.unwrap() {
                pliantdb_cluster::node::NodeResponse::Ready { .. } => break,
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }
}

/// Asserts that one node has all the data.
async fn assert_has_all_data(fixture: &Fixture, member: &Member, databases: &Databases) {
    let (_, meta) = member.joined().await.unwrap();
    assert_eq!(*meta.accounts(), fixture.accounts);
    let databases = databases.clone();
    let names: Vec<_> = fixture
        .contents
        .iter()
        .map(|(name, cursor, _)| (*name, *cursor))
        .collect();
    // View queries can block even though they do not contact the leader.
    let contents = tokio::task::spawn_blocking(move || {
        let read_contents = |(name, cursor): (&'static str, FeedCursor)| {
            let database = databases.wait_for(name);
            database.learn_schema::<Shapes>().unwrap();
            (name, cursor, read_contents(&database, cursor))
        };
        names.into_iter().map(read_contents).collect::<Vec<_>>()
    });
    let contents = contents.await.unwrap();
    for (contents, fixture) in contents.iter().zip(&fixture.contents) {
        assert_eq!(contents, fixture);
    }
}

fn assert_not_standalone(path: &Path, encryption: Option<Arc<dyn KeyVault>>) {
    for refused in [
        open(path, encryption.clone()).err(),
        check(path, encryption.as_deref()).err(),
    ] {
        assert!(
            matches!(refused, Some(StorageError::OfNode { .. })),
            "{refused:?}"
        );
        assert!(
            refused
                .unwrap()
                .to_string()
                .contains("belongs to a node of a cluster")
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_storage_becomes_a_cluster_that_others_join() {
    for is_encrypted in [false, true] {
        let testbed = Testbed::new();
        let encryption = is_encrypted.then(|| key(&testbed, 'a'));
        let path = testbed.directory("first");
        let fixture = create_unclosed_storage(&path, encryption.clone());
        let options = |name: &str, startup| {
            let mut options = testbed.options(name, startup);
            options.encryption = encryption.clone();
            options
        };
        let (first, databases) = Databases::start(options("first", bootstrap_startup()))
            .await
            .unwrap();
        wait_until_readable(&first).await;
        assert_has_all_data(&fixture, &first, &databases).await;
        assert_not_standalone(&path, encryption.clone());

        let (token, _) = first.create_join_token(Duration::from_secs(60)).await.unwrap();
        let seeds = vec![first.network().local_address().to_string()];
        let startup = Startup::Join {
            seeds,
            token: Some(token),
        };
        let (second, others) = Databases::start(options("second", startup)).await.unwrap();
        second.joined().await.unwrap();
        let is_replicated = |status: &pliantdb_cluster_member::Status| {
            let all = status.nodes.iter().all(|node| node.lag == Some(0));
            status.nodes.len() == 2 && all && status.databases.iter().all(|database| database.is_settled)
        };
        wait_for_status(&second, is_replicated).await;
        assert_has_all_data(&fixture, &second, &others).await;

        // The cluster continues from the storage's state: request deduplication, timestamps and database numbers.
        let shop = databases.get("shop").unwrap();
        let (increment_id, increment_response, last) = (
            fixture.increment_id,
            fixture.increment_response.clone(),
            fixture.last,
        );
        let writes = tokio::task::spawn_blocking(move || {
            assert_eq!(
                shop.execute_once(increment_id, increment()),
                Ok(increment_response)
            );
            assert_eq!(shop.key_value("things").get("counted"), Ok(Some(1)));
            shop.collection::<Shape>().insert_as(&100, shape(100)).unwrap();
            let changes = shop.changes(FeedStart::Oldest, 1000, Duration::ZERO).unwrap();
            assert!(changes.transactions.last().unwrap().timestamp > last);
            let twice = shop.collection::<Shape>().insert_as(&101, shape(5));
            assert!(twice.is_err(), "the name is taken");
        });
        writes.await.unwrap();
        assert_eq!(create_database(&first, "fifth").await.get(), 5);
        for member in [second, first] {
            member.stop().await.unwrap();
        }
        assert_not_standalone(&path, encryption.clone());

        let (first, databases) = Databases::start(options("first", bootstrap_startup()))
            .await
            .unwrap();
        first.joined().await.unwrap();
        let shop = databases.get("shop").unwrap();
        let all = tokio::task::spawn_blocking(move || shop.collection::<Shape>().list().all());
        assert_eq!(all.await.unwrap().unwrap().len(), 21);
        first.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_storage_cannot_join_and_is_left_unchanged() {
    let testbed = Testbed::new();
    let path = testbed.directory("first");
    drop(open(&path, None).unwrap());
    let startup = Startup::Join {
        seeds: vec!["127.0.0.1:1".to_owned()],
        token: None,
    };
    let refused = Member::start(testbed.options("first", startup)).await.err();
    assert!(
        matches!(
            &refused,
            Some(StartError::Storage(StorageError::HasDatabases { .. }))
        ),
        "{refused:?}"
    );
    // A master key for an unencrypted storage.
    let mut options = testbed.options("first", bootstrap_startup());
    options.encryption = Some(key(&testbed, 'a'));
    assert!(matches!(
        Member::start(options).await.err(),
        Some(StartError::Storage(StorageError::Encryption(_)))
    ));
    // A directory that is in use.
    let storage = open(&path, None).unwrap();
    let refused = Member::start(testbed.options("first", bootstrap_startup()))
        .await
        .err();
    assert!(
        matches!(
            &refused,
            Some(StartError::Storage(StorageError::DirectoryInUse { .. }))
        ),
        "{refused:?}"
    );
    assert_eq!(storage.names().len(), 1);
    drop(storage);
    assert!(check(&path, None).unwrap().is_sound());
}

const STEPS: [ConversionStep; 6] = [
    ConversionStep::Flush,
    ConversionStep::Leave,
    ConversionStep::WriteBootstrapData,
    ConversionStep::HandOver,
    ConversionStep::FlushState,
    ConversionStep::Arrive,
];

const DIRECTORY: &str = "PLIANT_TEST_GROWING_DIRECTORY";
const STEP: &str = "PLIANT_TEST_GROWING_STEP";

/// A child process that aborts before a given step. It does nothing when run as a normal test.
#[test]
fn child_aborts_during_conversion() {
    let Some(path) = std::env::var_os(DIRECTORY) else {
        return;
    };
    let step: usize = std::env::var(STEP).unwrap().parse().unwrap();
    let options = NodeOptions {
        encryption: None,
        memory: MemoryPlan::for_limit(64 << 20),
        may_grow: true,
    };
    let Opened::Growing(growth) = NodeDirectory::open(Path::new(&path), options).unwrap() else {
        panic!("the directory has no standalone data to convert");
    };
    let bootstrap = BootstrapNode {
        cluster: 7,
        token: 8,
        name: "first".to_owned(),
        attributes: std::collections::BTreeMap::new(),
        apply_version: pliantdb_core::APPLY_VERSION,
    };
    let batch = bootstrap.bootstrap_from(growth.contents(), &[], &[]).unwrap();
    let finished = growth.finish(&batch, &mut |current_step| {
        if current_step == STEPS[step] {
            std::process::abort();
        }
    });
    drop(finished);
    panic!("the conversion never reached the step");
}

fn abort_conversion_at(path: &Path, step: usize) {
    let child = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "conversion::child_aborts_during_conversion",
            "--nocapture",
        ])
        .env(DIRECTORY, path)
        .env(STEP, step.to_string())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    use std::os::unix::process::ExitStatusExt;
    // SIGABRT
    assert_eq!(child.unwrap().signal(), Some(6), "before {:?}", STEPS[step]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conversion_recovers_from_a_crash_at_every_step() {
    for (step, current_step) in STEPS.iter().enumerate() {
        let testbed = Testbed::new();
        let path = testbed.directory("first");
        let fixture = create_unclosed_storage(&path, None);
        abort_conversion_at(&path, step);
        if step <= 1 {
            // Before the point of no return, the directory is still a usable storage.
            let storage = open(&path, None).unwrap();
            for (name, cursor, before) in &fixture.contents {
                let database = StorageConnection::database::<Shapes>(&storage, name).unwrap();
                assert_eq!(
                    read_contents(&database, *cursor),
                    *before,
                    "before {current_step:?}"
                );
            }
        } else {
            assert_not_standalone(&path, None);
            let startup = Startup::Join {
                seeds: vec!["127.0.0.1:1".to_owned()],
                token: None,
            };
            let refused = Member::start(testbed.options("first", startup)).await.err();
            assert!(
                matches!(
                    &refused,
                    Some(StartError::Storage(StorageError::HasDatabases { .. }))
                ),
                "{refused:?}"
            );
        }
        // Crash again, at the same step or a later one.
        if step < 4 {
            abort_conversion_at(&path, step.max(2));
        }
        let (first, databases) = Databases::start(testbed.options("first", bootstrap_startup()))
            .await
            .unwrap();
        wait_until_readable(&first).await;
        assert_has_all_data(&fixture, &first, &databases).await;
        first.stop().await.unwrap();
        assert_not_standalone(&path, None);
    }
}

/// A child process that its parent kills. It does nothing when run as a normal test.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn child_runs_until_killed() {
    let (Some(path), None) = (std::env::var_os(DIRECTORY), std::env::var_os(STEP)) else {
        return;
    };
    let testbed = Testbed::new();
    let mut options = testbed.options("first", bootstrap_startup());
    options.directory = path.into();
    let _running = Databases::start(options).await.unwrap();
    tokio::time::sleep(Duration::from_secs(600)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conversion_loses_nothing_when_killed_repeatedly() {
    let testbed = Testbed::new();
    let path = testbed.directory("first");
    let fixture = create_unclosed_storage(&path, None);
    for round in 0..10 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "conversion::child_runs_until_killed", "--nocapture"])
            .env(DIRECTORY, &path)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        tokio::time::sleep(Duration::from_millis(20 + 15 * round)).await;
        child.kill().unwrap();
        child.wait().unwrap();
        match open(&path, None) {
            Ok(storage) => {
                for (name, cursor, before) in &fixture.contents {
                    let database = StorageConnection::database::<Shapes>(&storage, name).unwrap();
                    assert_eq!(read_contents(&database, *cursor), *before);
                }
            }
            Err(StorageError::OfNode { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
    let (first, databases) = Databases::start(testbed.options("first", bootstrap_startup()))
        .await
        .unwrap();
    wait_until_readable(&first).await;
    assert_has_all_data(&fixture, &first, &databases).await;
    first.stop().await.unwrap();
}
