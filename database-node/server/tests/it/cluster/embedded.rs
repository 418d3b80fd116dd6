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
use pliantdb_testkit::cluster::node_name;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use super::nodes::embed_cluster;
use crate::node::{agent, http_request};
use crate::queue::eventually;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a single-node cluster with the schema `S`.
async fn start<S: Schema>(directory: &Path) -> Embedded {
    let any_port = || Some("127.0.0.1:0".to_owned());
    let inputs = Inputs {
        data: Some(directory.join("a")),
        quic_listen: any_port(),
        admin_listen: any_port(),
        nodes_listen: any_port(),
        node_name: Some("a".to_owned()),
        ..Inputs::default()
    };
    builder(inputs).schema::<S>().embed().await.unwrap()
}

fn builder(inputs: Inputs) -> Builder {
    Server::builder(Settings::load(inputs, None).unwrap())
}

#[test]
fn embedded_node_serves_admin_api() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(start::<()>(directory.path()));
    let admin = node.admin_address().unwrap();
    let response = http_request(&agent(), admin, "GET", "/admin/v1/cluster", &[], "").unwrap();
    assert_eq!(response.json()["leader"], "a", "{}", response.body);
    let ready = || http_request(&agent(), admin, "GET", "/readyz", &[], "");
    eventually(|| ready().unwrap().status, |status| *status == 200);
    runtime.block_on(node.stop());
    assert!(ready().is_err());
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

/// Calls the API through the node that `pick_node` selects. The handler runs on the first node, and resumes `after` the
/// second one's promotion.
async fn call_during_a_promotion(pick_node: fn([&Embedded; 2]) -> &Embedded, after: Duration) {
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
    // Only the first node has the handler.
    let handler = Mutex::new(Some(insert_some));
    let mut cluster = embed_cluster(
        tempfile::tempdir().unwrap(),
        2,
        "Automatic",
        move |inputs| match handler.lock().unwrap().take() {
            Some(handler) => builder(inputs).api(handler),
            None => builder(inputs),
        },
    );

    let databases = pick_node([&cluster.nodes[0], &cluster.nodes[1]]).databases();
    let database = databases.database::<()>("default").await.unwrap();
    let calling = tokio::spawn({
        let database = database.clone();
        async move { database.call(&InsertSome).await }
    });
    started_rx.recv().unwrap();
    cluster.admin("POST", "/promote", &json!({"node": "node-1"}));
    cluster.until(|status| status["leader"] == "node-1" && status["switch"].is_null());
    sleep(after).await;
    resume_tx.send(()).unwrap();
    let counts = calling.await.unwrap().unwrap();
    assert_eq!(counts, Ok((1..=20).collect()));
    drop((database, databases));
    while let Some(node) = cluster.nodes.pop() {
        node.stop().await;
    }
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

#[tokio::test(flavor = "multi_thread")]
async fn a_programs_placement_rule_applies_to_new_databases() {
    let mut cluster = embed_cluster(tempfile::tempdir().unwrap(), 4, "Automatic", |inputs| {
        builder(inputs).placement_rule(AvoidNamesake)
    });
    for name in (0..4).map(node_name) {
        cluster.nodes[0]
            .databases()
            .create_database::<()>(&name)
            .await
            .unwrap();
        let explanation = cluster.admin("GET", &format!("/databases/{name}/placement"), &Value::Null);
        for node in explanation["nodes"].as_array().unwrap() {
            assert_eq!(node["hasReplica"], node["name"] != name, "{explanation:#}");
            assert_eq!(node["excluded"].is_string(), node["name"] == name);
        }
    }
    futures::future::join_all(cluster.nodes.drain(..).map(Embedded::stop)).await;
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
    let mut cluster = embed_cluster(tempfile::tempdir().unwrap(), 3, "Automatic", |inputs| {
        builder(inputs).api(|database: &Database, _: PruneThread| {
            prune_thread(database).map_err(|error| error.to_string())
        })
    });
    cluster.admin(
        "PUT",
        "/databases/blog/placement?create=true&shards=4",
        &json!({}),
    );
    let blog = cluster.nodes[1].databases().database::<()>("blog").await.unwrap();
    assert_eq!(blog.call(&PruneThread).await.unwrap(), Ok(vec![10, 3]));
    drop(blog);
    futures::future::join_all(cluster.nodes.drain(..).map(Embedded::stop)).await;
}
