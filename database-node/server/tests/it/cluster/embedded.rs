//! A node that is a part of another program.

use std::path::Path;
use std::sync::Mutex;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use pliantdb_core::DatabaseName;
use pliantdb_server::config::{Inputs, Settings};
use pliantdb_server::{
    Api, Connection, Database, Embedded, Error, PlacementNode, PlacementRule, Schema, Server,
    StorageConnection, Suitability,
};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use super::nodes::ADMIN;
use crate::node::{Answer, agent, ask};

/// How long anything may take.
const PATIENCE: Duration = Duration::from_secs(60);

/// The settings of a node in this process.
fn node(directory: &Path, name: &str) -> Inputs {
    let any = || Some("127.0.0.1:0".to_owned());
    Inputs {
        data: Some(directory.join(name)),
        quic_listen: any(),
        admin_listen: any(),
        nodes_listen: any(),
        node_name: Some(name.to_owned()),
        ..Inputs::default()
    }
}

/// The only node of a cluster, with the code of a schema.
async fn start<S: Schema>(directory: &Path) -> Embedded {
    let settings = Settings::load(node(directory, "a"), None).unwrap();
    Server::builder(settings).schema::<S>().embed().await.unwrap()
}

#[test]
fn a_node_in_another_program_can_be_asked_about_its_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(start::<()>(directory.path()));
    let admin = node.admin_address().unwrap();
    let answer = ask(&agent(), admin, "GET", "/admin/v1/cluster", &[], "").unwrap();
    assert_eq!(answer.json()["leader"], "a", "{}", answer.body);
    let began = Instant::now();
    while ask(&agent(), admin, "GET", "/readyz", &[], "").unwrap().status != 200 {
        assert!(began.elapsed() < PATIENCE);
    }
    runtime.block_on(node.stop());
    assert!(ask(&agent(), admin, "GET", "/readyz", &[], "").is_err());
}

/// People by their names.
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

/// By their names in small letters.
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
async fn a_program_with_a_later_version_of_a_view_builds_it_without_being_asked() {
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
    // By somebody who knows nothing of schemas, as over HTTP.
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
            Err(error) => assert!(began.elapsed() < PATIENCE, "{error}"),
        }
        sleep(Duration::from_millis(100)).await;
    }
    drop(people);
    node.stop().await;
}

/// Counts, and waits for the test between two.
#[derive(Serialize, Deserialize, Api)]
#[api(name = "insert-some", response = Vec<u64>, error = String)]
struct InsertSome;

#[tokio::test(flavor = "multi_thread")]
async fn a_custom_api_reads_what_it_has_written_when_another_node_leads_meanwhile() {
    call_during_a_promotion(|[leader, _]| leader, Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_was_forwarded_is_answered_by_a_node_that_leads_no_longer() {
    call_during_a_promotion(|[_, replica]| replica, Duration::from_secs(3)).await;
}

/// Calls at one of two nodes. The handler, at the first, goes on so long after the second has been promoted.
async fn call_during_a_promotion(asked: fn([&Embedded; 2]) -> &Embedded, after: Duration) {
    let directory = tempfile::tempdir().unwrap();
    let (begun, begins) = sync_channel(1);
    let (go_on, goes_on) = sync_channel(1);
    let goes_on = Mutex::new(goes_on);
    let insert_some = move |database: &Database, _: InsertSome| {
        begun.send(()).unwrap();
        goes_on.lock().unwrap().recv().unwrap();
        let people = database.collection::<before::Person>();
        let insert = |number: u64| {
            let name = number.to_string();
            people.insert(before::Person { name })?;
            people.list().count()
        };
        let counted: Result<_, Error> = (0..20).map(insert).collect();
        counted.map_err(|error| error.to_string())
    };
    let settings = Settings::load(node(directory.path(), "a"), None).unwrap();
    let a = Server::builder(settings).api(insert_some).embed().await.unwrap();
    let admin = a.admin_address().unwrap();
    let send = move |path: &str, body: &str| {
        ask(&agent(), admin, "POST", &format!("{ADMIN}{path}"), &[], body).unwrap()
    };
    let given = eventually(|| send("/join-tokens", "{}"), 201).json();
    let token = directory.path().join("token");
    std::fs::write(&token, given["token"].as_str().unwrap()).unwrap();
    let joining = Inputs {
        join: Some(vec![given["seeds"][0].as_str().unwrap().to_owned()]),
        join_token_file: Some(token),
        ..node(directory.path(), "b")
    };
    let b = Server::builder(Settings::load(joining, None).unwrap());
    let b = b.embed().await.unwrap();

    let databases = asked([&a, &b]).databases();
    let database = databases.database::<()>("default").await.unwrap();
    let calling = tokio::spawn({
        let database = database.clone();
        async move { database.call(&InsertSome).await }
    });
    begins.recv().unwrap();
    eventually(|| send("/promote", r#"{"node": "b"}"#), 202);
    let leads = || {
        let status = ask(&agent(), admin, "GET", ADMIN, &[], "").unwrap().json();
        status["leader"] == "b" && status["switch"].is_null()
    };
    let began = Instant::now();
    while !leads() {
        assert!(began.elapsed() < PATIENCE);
        sleep(Duration::from_millis(50)).await;
    }
    sleep(after).await;
    go_on.send(()).unwrap();
    let counted = calling.await.unwrap().unwrap();
    assert_eq!(counted, Ok((1..=20).collect()));
    drop((database, databases));
    b.stop().await;
    a.stop().await;
}

/// Keeps each database off the node that has its name.
struct AvoidNamesake;

impl PlacementRule for AvoidNamesake {
    fn evaluate(&self, database: &DatabaseName, node: &PlacementNode) -> Suitability {
        match database.as_str() == node.name {
            true => Suitability::Excluded("it has the database's name".to_owned()),
            false => Suitability::Eligible,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_programs_placement_rule_applies_to_new_databases() {
    let directory = tempfile::tempdir().unwrap();
    let start = async |inputs| {
        let builder = Server::builder(Settings::load(inputs, None).unwrap());
        builder.placement_rule(AvoidNamesake).embed().await.unwrap()
    };
    let mut nodes = vec![start(node(directory.path(), "a")).await];
    let admin = nodes[0].admin_address().unwrap();
    let send = |method, path: &str, body: &str| {
        ask(&agent(), admin, method, &format!("{ADMIN}{path}"), &[], body).unwrap()
    };
    for name in ["b", "c", "d"] {
        let given = eventually(|| send("POST", "/join-tokens", "{}"), 201).json();
        let token = directory.path().join(format!("{name}.token"));
        std::fs::write(&token, given["token"].as_str().unwrap()).unwrap();
        let joining = Inputs {
            join: Some(vec![given["seeds"][0].as_str().unwrap().to_owned()]),
            join_token_file: Some(token),
            ..node(directory.path(), name)
        };
        nodes.push(start(joining).await);
    }
    // The response is 200 once the switch has finished.
    eventually(|| send("PUT", "/mode", r#"{"mode": "Quorum"}"#), 200);
    for name in ["a", "b", "c", "d"] {
        nodes[0].databases().create_database::<()>(name).await.unwrap();
        let explanation = send("GET", &format!("/databases/{name}/placement"), "").json();
        for node in explanation["nodes"].as_array().unwrap() {
            assert_eq!(node["hasReplica"], node["name"] != name, "{explanation:#}");
            assert_eq!(node["excluded"].is_string(), node["name"] == name);
        }
    }
    futures::future::join_all(nodes.into_iter().map(Embedded::stop)).await;
}

/// Asks until it is answered so.
fn eventually(ask: impl Fn() -> Answer, status: u16) -> Answer {
    let began = Instant::now();
    loop {
        let answer = ask();
        if answer.status == status {
            return answer;
        }
        assert!(began.elapsed() < PATIENCE, "{}", answer.body);
        std::thread::sleep(Duration::from_millis(50));
    }
}
