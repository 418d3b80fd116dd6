//! Clusters that the operator of 0.1.2 created.

use kube::ResourceExt;

use super::*;
use crate::controllers::cluster::build::{self, RECORD_KEY};
use crate::controllers::cluster::plan::release::Record;

fn record_path(set: &str) -> String {
    format!("{CORE}/configmaps/{}", names::release(set))
}

/// The configuration file that the pods of a StatefulSet mount.
fn mounted_config(api: &Api, set: &str) -> String {
    let set = get(api, &format!("{SETS}/{set}"));
    let volumes = set["spec"]["template"]["spec"]["volumes"]
        .as_array()
        .expect("volumes");
    let name = volumes
        .iter()
        .find_map(|volume| volume["configMap"]["name"].as_str());
    let config_map = get(api, &format!("{CORE}/configmaps/{}", name.expect("a ConfigMap")));
    config_map["data"]["config.yaml"]
        .as_str()
        .expect("a file")
        .to_owned()
}

/// A cluster with the former configuration key, whose spec has changed in a way that does not affect its pods.
async fn with_former_key() -> Api {
    let (api, _) = reconciled().await;
    edit(&api, &record_path("shop"), |config_map| {
        let text = config_map["data"][RECORD_KEY].as_str().expect("a record");
        let mut record: Record = serde_json::from_str(text).expect("JSON");
        let name = |record: &Record| build::config_map(&samples::valid_cluster(), &record.release).name_any();
        let current_name = name(&record);
        record.request = "another spec".into();
        record.release.config = record.release.config.replace("awaitBootstrap", "awaitFormation");
        let text = serde_json::to_string(&record).expect("JSON");
        config_map["data"][RECORD_KEY] = text.replace(&current_name, &name(&record)).into();
    });
    run_reconcile(&samples::context(&api), &cluster(true)).await;
    api
}

#[tokio::test]
async fn renamed_key_reaches_the_pods_only_with_another_change() {
    let api = with_former_key().await;
    assert!(mounted_config(&api, "shop").contains("awaitFormation: true"));

    set_spec(&api, "image", json!("example.test/node:next"));
    run_reconcile(&samples::context(&api), &cluster(true)).await;
    assert!(mounted_config(&api, "shop").contains("awaitBootstrap: true"));
}

#[tokio::test]
async fn failing_node_of_a_removed_group_gets_the_renamed_key_with_the_current_image() {
    let api = with_former_key().await;
    let mut set = get(&api, &format!("{SETS}/shop"));
    set["metadata"]["name"] = "shop-old".into();
    set["metadata"]["uid"] = "u-old".into();
    set["spec"]["template"]["spec"]["containers"][0]["image"] = "example.test/node:previous".into();
    put(&api, &format!("{SETS}/shop-old"), set);
    let mut record = get(&api, &record_path("shop"));
    record["metadata"]["name"] = names::release("shop-old").into();
    put(&api, &record_path("shop-old"), record);
    let state = json!({"waiting": {"reason": "CreateContainerConfigError", "message": "no Secret"}});
    let container = json!({"name": build::CONTAINER, "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
    let pod = json!({
        "metadata": {"name": "shop-old-0", "namespace": "store", "labels": names::labels("shop")},
        "status": {"phase": "Pending", "containerStatuses": [container]}
    });
    put(&api, &format!("{CORE}/pods/shop-old-0"), pod);

    run_reconcile(&samples::context(&api), &cluster(true)).await;
    assert!(mounted_config(&api, "shop-old").contains("awaitBootstrap: true"));
}
