//! `spec.bootstrap`, with an operator that restarts before every reconciliation.

use std::sync::Arc;

use serde_json::{Value, json};

use super::{CLUSTERS, CORE, SETS, api, cluster, condition, get, put, reconcile, run_reconcile, set_spec};
use crate::samples;
use crate::samples::api::Api;

const JOBS: &str = "/apis/batch/v1/namespaces/store/jobs";
const SEEDED: &str = r#"{"seeded": true, "resume": ["--backup", "b1"]}"#;

async fn settle(api: &Api) {
    for _ in 0..4 {
        run_reconcile(&samples::context(api), &cluster(false)).await;
    }
}

fn job(api: &Api) -> Option<String> {
    api.objects()
        .by_path
        .keys()
        .find(|path| path.starts_with(JOBS))
        .cloned()
}

fn restore(api: &Api) -> Value {
    get(api, &format!("{CLUSTERS}/shop"))["status"]["restore"].take()
}

fn has_nodes(api: &Api) -> bool {
    get(api, &format!("{SETS}/shop")).is_object()
}

/// A cluster whose seed Job has just ended.
async fn after_seed(exit_code: i32, message: &str) -> Api {
    let api = api(&cluster(false));
    set_spec(
        &api,
        "bootstrap",
        json!({"backup": {"source": {"url": "s3://b"}}}),
    );
    settle(&api).await;
    samples::end_job(&api, &job(&api).expect("the seed Job"), exit_code, message);
    api
}

#[tokio::test]
async fn report_of_the_seed_decides_whether_databases_are_loaded() {
    for (report, phase) in [
        (SEEDED, "Pending"),
        (r#"{"missing": true}"#, "Skipped"),
        (r#"{"backup": "b1"}"#, "Completed"),
    ] {
        let api = after_seed(0, report).await;
        settle(&api).await;
        assert_eq!(restore(&api)["phase"], phase, "{report}");
        assert!(has_nodes(&api) && job(&api).is_none(), "{report}");
    }
}

#[tokio::test]
async fn warnings_of_the_seed_become_one_restore_warning() {
    let warning = json!(["Warning", "shop", "one. Also, two"]);
    for (warnings, expected) in [(vec!["one", "two"], vec![warning]), (vec![], vec![])] {
        for is_seeded in [true, false] {
            let report = json!({"seeded": is_seeded, "warnings": warnings});
            let api = after_seed(0, &report.to_string()).await;
            settle(&api).await;
            assert!(has_nodes(&api), "{report}");
            let objects = api.objects();
            let events: Vec<Value> = objects
                .by_path
                .values()
                .filter(|event| event["reason"] == "RestoreWarning")
                .map(|event| json!([event["type"], event["regarding"]["name"], event["note"]]))
                .collect();
            assert_eq!(events, expected, "{report}");
        }
    }
}

#[tokio::test]
async fn no_node_starts_until_the_seed_is_recorded() {
    let unwritable = after_seed(0, SEEDED).await;
    unwritable.objects().undeclared = Some("restore");
    for _ in 0..4 {
        let result = reconcile(Arc::new(cluster(false)), samples::context(&unwritable)).await;
        assert!(result.is_err() && !has_nodes(&unwritable));
    }

    let lost_report = after_seed(0, SEEDED).await;
    lost_report
        .objects()
        .by_path
        .remove(&format!("{CORE}/pods/attempt"));
    let truncated = after_seed(0, &SEEDED[..9]).await;
    let old_image = after_seed(2, "error: unexpected argument '--allow-missing-databases' found").await;
    for (api, type_, expected) in [
        (lost_report, "Progressing", "with the Job"),
        (truncated, "Degraded", "malformed"),
        (old_image, "Degraded", "too old for allowMissingDatabases"),
    ] {
        settle(&api).await;
        let (_, message) = condition(&api, type_);
        assert!(message.contains(expected) && !has_nodes(&api), "{message}");
    }
}

#[tokio::test]
async fn ambiguous_source_starts_no_node_until_the_spec_names_a_cluster() {
    let archive = "the location also has the archive of another cluster; to use it, pass --cluster a";
    let of_older_image = [
        json!({"seeded": true, "newestOfOtherOrigins": ["b0"]}).to_string(),
        json!({"seeded": true, "warnings": [archive]}).to_string(),
    ];
    for report in of_older_image {
        let api = after_seed(0, &report).await;
        settle(&api).await;
        let (_, message) = condition(&api, "Degraded");
        assert!(message.contains("clusterId") && !has_nodes(&api), "{message}");

        let backup = json!({"source": {"url": "s3://b"}, "clusterId": "a".repeat(32)});
        set_spec(&api, "bootstrap", json!({"backup": backup}));
        // These discard the PVC, create another, and start its Job.
        for _ in 0..3 {
            run_reconcile(&samples::context(&api), &cluster(false)).await;
        }
        let job = job(&api).expect("another seed Job");
        assert!(get(&api, &job).to_string().contains("--cluster=aaaa"));
        samples::end_job(&api, &job, 0, &report);
        settle(&api).await;
        assert!(has_nodes(&api));
    }
}

#[tokio::test]
async fn refused_time_is_retried_once_the_spec_allows_missing_databases() {
    let api = after_seed(1, "pliant-node: the archive has no state at that time").await;
    let has_flag = || {
        let seed = get(&api, &job(&api).expect("a seed Job"));
        seed.to_string().contains("--allow-missing-databases")
    };
    assert!(!has_flag());
    let backup = json!({"source": {"url": "s3://b"}, "allowMissingDatabases": true});
    set_spec(&api, "bootstrap", json!({"backup": backup}));
    // These discard the PVC, create another, and start its Job.
    for _ in 0..3 {
        run_reconcile(&samples::context(&api), &cluster(false)).await;
    }
    assert!(has_flag());
}

#[tokio::test]
async fn only_the_load_job_completes_a_restore_and_it_stays_completed() {
    let api = after_seed(0, SEEDED).await;
    settle(&api).await;
    assert_eq!(restore(&api)["arguments"], json!(["--backup", "b1"]));
    set_spec(&api, "bootstrap", Value::Null);
    settle(&api).await;
    assert!(
        condition(&api, "Degraded")
            .1
            .contains("spec.bootstrap was removed")
    );

    set_spec(
        &api,
        "bootstrap",
        json!({"backup": {"source": {"url": "s3://b"}}}),
    );
    let path = format!("{JOBS}/shop-restore-u-1");
    put(
        &api,
        &path,
        json!({"metadata": {"name": "shop-restore-u-1", "namespace": "store", "uid": "j"}}),
    );
    samples::end_job(&api, &path, 0, "{}");
    settle(&api).await;
    api.objects().by_path.remove(&path);
    settle(&api).await;
    assert_eq!(restore(&api)["phase"], "Completed");
    assert_eq!(job(&api), None);
}

#[tokio::test]
async fn successful_load_job_is_deleted_if_a_sidecar_keeps_it_active() {
    let api = after_seed(0, SEEDED).await;
    settle(&api).await;
    let path = format!("{JOBS}/shop-restore-u-1");
    let load = json!({"metadata": {"name": "shop-restore-u-1", "namespace": "store", "uid": "j"}});
    put(&api, &path, load);
    samples::end_job(&api, &path, 0, "{}");
    samples::keep_job_active(&api, &path);
    settle(&api).await;
    assert_eq!(restore(&api)["phase"], "Completed");
    assert_eq!(job(&api), None);
}
