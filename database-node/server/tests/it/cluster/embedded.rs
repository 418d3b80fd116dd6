//! Cluster nodes embedded in another program.

use std::path::Path;
use std::sync::Mutex;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use pliantdb_core::DatabaseName;
use pliantdb_server::config::{Inputs, Settings};
use pliantdb_server::{
    Api, Builder, Connection, Database, Embedded, Error, PlacementNode, PlacementRule, Schema, Server,
    StorageConnection, Suitability,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use super::nodes::ADMIN;
use crate::node::{HttpResponse, agent, http_request};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The settings of a node in this process.
fn node(directory: &Path, name: &str) -> Inputs {
    let any_port = || Some("127.0.0.1:0".to_owned());
    Inputs {
        data: Some(directory.join(name)),
        quic_listen: any_port(),
        admin_listen: any_port(),
        nodes_listen: any_port(),
        node_name: Some(name.to_owned()),
        ..Inputs::default()
    }
}

/// Starts a single-node cluster with the schema `S`.
async fn start<S: Schema>(directory: &Path) -> Embedded {
    let settings = Settings::load(node(directory, "a"), None).unwrap();
    Server::builder(settings).schema::<S>().embed().await.unwrap()
}

#[test]
fn embedded_node_serves_admin_api() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(start::<()>(directory.path()));
    let admin = node.admin_address().unwrap();
    let response = http_request(&agent(), admin, "GET", "/admin/v1/cluster", &[], "").unwrap();
    assert_eq!(response.json()["leader"], "a", "{}", response.body);
    let began = Instant::now();
    while http_request(&agent(), admin, "GET", "/readyz", &[], "")
        .unwrap()
        .status
        != 200
    {
        assert!(began.elapsed() < TIMEOUT);
    }
    runtime.block_on(node.stop());
    assert!(http_request(&agent(), admin, "GET", "/readyz", &[], "").is_err());
}

/// Version 0 of the view: people by name.
mod before {
    use pliantdb_server::{Collection, DocumentId, Emit, Map, View};
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize, Collection)]
    #[collection(name = "people", views = [ByName])]
    pub(super) struct Person {
        pub(super) name: String,
    }

    #[derive(View)]
    #[view(collection = Person, name = "by-name", key = String)]
    pub(super) struct ByName;

    impl Map for ByName {
        fn map(_: &DocumentId, person: &Person, emit: &mut Emit<Self>) {
            emit.entry(person.name.clone(), ());
        }
    }
}

/// Version 1 of the view: people by lowercase name.
mod after {
    use pliantdb_server::{Collection, DocumentId, Emit, Map, View};
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize, Collection)]
    #[collection(name = "people", views = [ByName])]
    pub(super) struct Person {
        pub(super) name: String,
    }

    #[derive(View)]
    #[view(collection = Person, name = "by-name", key = String, version = 1)]
    pub(super) struct ByName;

    impl Map for ByName {
        fn map(_: &DocumentId, person: &Person, emit: &mut Emit<Self>) {
            emit.entry(person.name.to_lowercase(), ());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_view_version_is_built_automatically() {
    let directory = tempfile::tempdir().unwrap();
    let node = start::<before::Person>(directory.path()).await;
    let people = node
        .databases()
        .create_database::<before::Person>("people")
        .await
        .unwrap();
    let ada = before::Person {
        name: "Ada".to_owned(),
    };
    people.collection::<before::Person>().insert(ada).await.unwrap();
    drop(people);
    node.stop().await;

    let node = start::<after::Person>(directory.path()).await;
    // Open it without a schema, as an HTTP client does.
    let people = node.databases().database::<()>("people").await.unwrap();
    let began = Instant::now();
    loop {
        match people
            .view::<after::ByName>()
            .key(&"ada".to_owned())
            .query()
            .await
        {
            Ok(found) => break assert_eq!(found.len(), 1),
            Err(error) => assert!(began.elapsed() < TIMEOUT, "{error}"),
        }
        sleep(Duration::from_millis(100)).await;
    }
    drop(people);
    node.stop().await;
}

/// Waits for the test's signal, then inserts documents and returns the count after each.
#[derive(Serialize, Deserialize, Api)]
#[api(name = "insert-some", response = Vec<u64>, error = String)]
struct InsertSome;

#[tokio::test(flavor = "multi_thread")]
async fn custom_api_reads_its_writes_across_leader_change() {
    call_during_a_promotion(|[leader, _]| leader, Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_call_completes_on_former_leader() {
    call_during_a_promotion(|[_, replica]| replica, Duration::from_secs(3)).await;
}

/// Calls the API through the node that `pick_node` selects. The handler runs on a, and resumes `after` b's promotion.
async fn call_during_a_promotion(pick_node: fn([&Embedded; 2]) -> &Embedded, after: Duration) {
    let directory = tempfile::tempdir().unwrap();
    let (started_tx, started_rx) = sync_channel(1);
    let (resume_tx, resume_rx) = sync_channel(1);
    let resume_rx = Mutex::new(resume_rx);
    let insert_some = move |database: &Database, _: InsertSome| {
        started_tx.send(()).unwrap();
        resume_rx.lock().unwrap().recv().unwrap();
        let people = database.collection::<before::Person>();
        let insert = |number: u64| {
            let name = number.to_string();
            people.insert(before::Person { name })?;
            people.list().count()
        };
        let counts: Result<_, Error> = (0..20).map(insert).collect();
        counts.map_err(|error| error.to_string())
    };
    let settings = Settings::load(node(directory.path(), "a"), None).unwrap();
    let a = Server::builder(settings).api(insert_some).embed().await.unwrap();
    let admin = a.admin_address().unwrap();
    let send = move |path: &str, body: &str| {
        http_request(&agent(), admin, "POST", &format!("{ADMIN}{path}"), &[], body).unwrap()
    };
    let join_token = eventually(|| send("/join-tokens", "{}"), 201).json();
    let token = directory.path().join("token");
    std::fs::write(&token, join_token["token"].as_str().unwrap()).unwrap();
    let joining = Inputs {
        join: Some(vec![join_token["seeds"][0].as_str().unwrap().to_owned()]),
        join_token_file: Some(token),
        ..node(directory.path(), "b")
    };
    let b = Server::builder(Settings::load(joining, None).unwrap());
    let b = b.embed().await.unwrap();

    let databases = pick_node([&a, &b]).databases();
    let database = databases.database::<()>("default").await.unwrap();
    let calling = tokio::spawn({
        let database = database.clone();
        async move { database.call(&InsertSome).await }
    });
    started_rx.recv().unwrap();
    eventually(|| send("/promote", r#"{"node": "b"}"#), 202);
    let leads = || {
        let status = http_request(&agent(), admin, "GET", ADMIN, &[], "")
            .unwrap()
            .json();
        status["leader"] == "b" && status["switch"].is_null()
    };
    let began = Instant::now();
    while !leads() {
        assert!(began.elapsed() < TIMEOUT);
        sleep(Duration::from_millis(50)).await;
    }
    sleep(after).await;
    resume_tx.send(()).unwrap();
    let counts = calling.await.unwrap().unwrap();
    assert_eq!(counts, Ok((1..=20).collect()));
    drop((database, databases));
    b.stop().await;
    a.stop().await;
}

/// Keeps each database off the node that has its name.
struct AvoidNamesake;

impl PlacementRule for AvoidNamesake {
    fn evaluate(&self, database: &DatabaseName, node: &PlacementNode) -> Suitability {
        if database.as_str() == node.name {
            Suitability::Excluded("it has the database's name".to_owned())
        } else {
            Suitability::Eligible
        }
    }
}

/// Starts the node a and the `others`, and switches them to quorum mode.
async fn start_quorum(directory: &Path, others: &[&str], configure: fn(Builder) -> Builder) -> Vec<Embedded> {
    let start = async |inputs| {
        let builder = Server::builder(Settings::load(inputs, None).unwrap());
        configure(builder).embed().await.unwrap()
    };
    let mut nodes = vec![start(node(directory, "a")).await];
    eventually(
        || send(&nodes[0], "PUT", "/mode", r#"{"mode": "OneLeader"}"#),
        200,
    );
    for name in others {
        let join_token = eventually(|| send(&nodes[0], "POST", "/join-tokens", "{}"), 201).json();
        let token = directory.join(format!("{name}.token"));
        std::fs::write(&token, join_token["token"].as_str().unwrap()).unwrap();
        let joining = Inputs {
            join: Some(vec![join_token["seeds"][0].as_str().unwrap().to_owned()]),
            join_token_file: Some(token),
            ..node(directory, name)
        };
        nodes.push(start(joining).await);
    }
    // The response is 200 once the switch has finished.
    eventually(|| send(&nodes[0], "PUT", "/mode", r#"{"mode": "Quorum"}"#), 200);
    nodes
}

/// Sends a request to a node's admin API.
fn send(node: &Embedded, method: &str, path: &str, body: &str) -> HttpResponse {
    let admin = node.admin_address().unwrap();
    http_request(&agent(), admin, method, &format!("{ADMIN}{path}"), &[], body).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_programs_placement_rule_applies_to_new_databases() {
    let directory = tempfile::tempdir().unwrap();
    let with_rule = |builder: Builder| builder.placement_rule(AvoidNamesake);
    let nodes = start_quorum(directory.path(), &["b", "c", "d"], with_rule).await;
    for name in ["a", "b", "c", "d"] {
        nodes[0].databases().create_database::<()>(name).await.unwrap();
        let explanation = send(&nodes[0], "GET", &format!("/databases/{name}/placement"), "").json();
        for node in explanation["nodes"].as_array().unwrap() {
            assert_eq!(node["hasReplica"], node["name"] != name, "{explanation:#}");
            assert_eq!(node["excluded"].is_string(), node["name"] == name);
        }
    }
    futures::future::join_all(nodes.into_iter().map(Embedded::stop)).await;
}

const THREADS: &str = "
version: 1
collections:
  comments: {fields: {parent: {type: string, references: comments, onDelete: Cascade}}}
endpoints:
  all: {from: comments}
  post:
    parameters: {id: {type: string, required: true}, parent: {type: string}}
    write: [{upsert: comments, id: params.id, set: {parent: params.parent}}]
  remove:
    parameters: {id: {type: string, required: true}}
    write: [{delete: comments, where: doc.id == params.id}]
";

/// Posts a chain of ten comments and removes the fourth. Returns the number of comments before and after the removal.
#[derive(Serialize, Deserialize, Api)]
#[api(name = "prune-thread", response = Vec<usize>, error = String)]
struct PruneThread;

fn prune_thread(database: &Database) -> Result<Vec<usize>, Box<dyn std::error::Error>> {
    database.apply_schema(THREADS)?;
    let began = Instant::now();
    while json!(database.schema_status()?)["state"] != "Ready" {
        assert!(began.elapsed() < TIMEOUT);
        std::thread::sleep(Duration::from_millis(50));
    }
    database.endpoint::<Value>("post", &json!({"id": "c0"}))?;
    for number in 1..10 {
        let comment = json!({"id": format!("c{number}"), "parent": format!("c{}", number - 1)});
        database.endpoint::<Value>("post", &comment)?;
    }
    let before = database.endpoint::<Value>("all", &())?;
    database.endpoint::<Value>("remove", &json!({"id": "c3"}))?;
    let after = database.endpoint::<Value>("all", &())?;
    Ok(vec![before.items.len(), after.items.len()])
}

#[tokio::test(flavor = "multi_thread")]
async fn custom_api_calls_endpoints_across_shards() {
    let directory = tempfile::tempdir().unwrap();
    let with_api = |builder: Builder| {
        builder.api(|database: &Database, _: PruneThread| {
            prune_thread(database).map_err(|error| error.to_string())
        })
    };
    let nodes = start_quorum(directory.path(), &["b", "c"], with_api).await;
    let create = "/databases/blog/placement?create=true&shards=4";
    eventually(|| send(&nodes[0], "PUT", create, "{}"), 200);
    let blog = nodes[1].databases().database::<()>("blog").await.unwrap();
    assert_eq!(blog.call(&PruneThread).await.unwrap(), Ok(vec![10, 3]));
    drop(blog);
    futures::future::join_all(nodes.into_iter().map(Embedded::stop)).await;
}

/// Repeats a request until it returns this status.
fn eventually(request: impl Fn() -> HttpResponse, status: u16) -> HttpResponse {
    let began = Instant::now();
    loop {
        let response = request();
        if response.status == status {
            return response;
        }
        assert!(began.elapsed() < TIMEOUT, "{}", response.body);
        std::thread::sleep(Duration::from_millis(50));
    }
}
