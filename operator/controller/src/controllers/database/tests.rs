//! The end of a database's restore and the loss of a database, against a fake API server and a fake node.

use pliant_crds::{PliantDatabase, RestorePhase};
use pliantdb_core::admin::placement::Placement;
use serde_json::{Value, json};

use super::bootstrap;
use super::reconcile::{Target, apply};
use super::status::Outcome;
use crate::controllers::cluster::plan;
use crate::nodes::tests::scripted_node;
use crate::runtime::connection::Connection;
use crate::samples;
use crate::samples::api::Api;

const JOB: &str = "/apis/batch/v1/namespaces/store/jobs/shop-restore-d-1";

fn after_load(warnings: &[&str]) -> Api {
    let api = Api::default();
    let job = json!({"metadata": {"name": "shop-restore-d-1", "namespace": "store", "uid": "j"}});
    api.objects().by_path.insert(JOB.into(), job);
    samples::end_job(
        &api,
        JOB,
        0,
        &json!({"backup": "b1", "warnings": warnings}).to_string(),
    );
    api
}

/// The database `orders` on a node that sends these responses.
async fn target(code: u16, responses: &[Value]) -> Target {
    let (client, node) = scripted_node(code, responses).await;
    let status = plan::samples::status("shop-0", &["shop-0"]);
    Target {
        cluster: samples::cluster(),
        connection: Connection {
            client,
            node,
            status: Box::new(status),
        },
        name: "orders".parse().expect("a name"),
        rule: Placement::default(),
        max_databases: None,
    }
}

/// Takes one step with a node that responds with this HTTP status. Returns whether the restore has completed.
async fn step(api: &Api, code: u16) -> bool {
    let database: PliantDatabase = serde_json::from_value(json!({
        "metadata": {"name": "orders", "namespace": "store", "uid": "d-1"},
        "spec": {"cluster": "shop", "bootstrap": {"backup": {"source": {"url": "s3://b"}}}},
        "status": {"restore": {"phase": "Running"}}
    }))
    .expect("a PliantDatabase");
    let placement = json!({"database": "orders", "placement": {}, "replicationFactor": 3, "satisfied": true, "nodes": []});
    let target = target(code, &[json!([]), placement]).await;
    let (context, mut restore) = (samples::context(api), database.restore().cloned());
    let obstacle = Box::pin(bootstrap::reconcile(&context, &database, &target, &mut restore)).await;
    obstacle.is_none() && restore.is_some_and(|restore| restore.phase == RestorePhase::Completed)
}

fn warnings(api: &Api) -> Vec<Value> {
    api.objects()
        .by_path
        .values()
        .filter(|event| event["reason"] == "RestoreWarning")
        .map(|event| json!([event["type"], event["regarding"]["name"], event["note"]]))
        .collect()
}

#[tokio::test]
async fn warnings_of_the_load_become_one_restore_warning() {
    let warning = json!(["Warning", "orders", "one. Also, two"]);
    for (reported, expected) in [(vec!["one", "two"], vec![warning]), (vec![], vec![])] {
        let api = after_load(&reported);
        for _ in 0..2 {
            assert!(step(&api, 200).await);
            assert_eq!(warnings(&api), expected);
        }
    }
}

#[tokio::test]
async fn restore_warning_survives_an_api_outage() {
    let api = after_load(&["one"]);
    api.objects().writes_left = Some(1);
    step(&api, 200).await;
    api.objects().writes_left = None;
    assert!(step(&api, 200).await);
    assert_eq!(warnings(&api).len(), 1);
}

#[tokio::test]
async fn restore_warning_survives_a_node_error_while_a_sidecar_keeps_the_job_active() {
    let api = after_load(&["one"]);
    samples::keep_job_active(&api, JOB);
    assert!(!step(&api, 503).await);
    assert!(step(&api, 200).await);
    assert_eq!(warnings(&api).len(), 1);
    assert!(!api.objects().by_path.contains_key(JOB));
}

#[tokio::test]
async fn database_in_a_new_cluster_is_held_until_the_printed_command_has_run() {
    let placement = json!({"database": "orders", "placement": {}, "replicationFactor": 3, "satisfied": true, "nodes": []});
    let mut target = target(200, &[placement.clone(), placement]).await;
    target.cluster.status.get_or_insert_default().cluster = Some("new".into());
    let database = json!({"metadata": {"name": "orders", "namespace": "store"}, "spec": {"cluster": "shop"}, "status": {"clusterId": "old"}});
    let mut database: PliantDatabase = serde_json::from_value(database).expect("a PliantDatabase");
    let (context, now) = (samples::context(&Api::default()), jiff::Timestamp::UNIX_EPOCH);

    let held = apply(&context, &database, &target, now).await.expect("checked");
    let Outcome::NotReady("DataLost", message) = &held else {
        panic!("{held:?}");
    };
    let annotation = message.rsplit(' ').next().and_then(|word| word.split_once('='));
    let (key, value) = annotation.expect("an annotation");
    database.metadata.annotations = Some([(key.to_owned(), value.to_owned())].into());
    database.status = Some(super::status::status(&database, &held, None, None, now));
    let accepted = apply(&context, &database, &target, jiff::Timestamp::MAX).await;
    assert!(matches!(accepted, Ok(Outcome::Applied(_))), "{accepted:?}");
}
