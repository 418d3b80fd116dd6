//! An upgrade of the operator restarts no database.

use std::time::Duration;

use e2e::{Database, Load, Namespace, OperatorRestored, Testbed, wait_for};
use serde_json::json;

#[test]
fn helm_upgrade_restarts_no_database() {
    let _exclusive = Testbed::exclusive();
    let namespace = Namespace::new("upgrade");
    let database = Database::create(&namespace, "db", &json!({}));
    let document = json!({"kept": true});
    database.put("one", &document);
    let observe = || {
        let set = namespace.get("statefulset", "db");
        let generation = set["metadata"]["generation"].clone();
        (
            database.pod_uid(),
            database.restarts(&database.pod()),
            set["metadata"]["uid"].clone(),
            generation,
        )
    };
    let image = || namespace.get("pod", "db-0")["spec"]["containers"][0]["image"].clone();
    let held = || namespace.await_condition("db", "Progressing", "False", "UpdateHeld");
    let (before, old_image) = (
        observe(),
        format!("pliantdb.invalid/pliant-node:{}", Testbed::node_tag()),
    );
    let new_image = "pliantdb.invalid/pliant-node:99.0.0";
    Testbed::tag_image(&old_image, new_image);

    // Upgrade to an operator whose default node image differs.
    let load = Load::on(&database);
    let restored = OperatorRestored;
    Testbed::upgrade_operator(&["node.version=99.0.0", "log.level=debug"]);
    let message = held();
    assert!(
        message.contains("with the next change of spec.version, image, resources or podTemplate"),
        "{message}"
    );
    assert_eq!(observe(), before);
    assert_eq!(namespace.condition("db", "Ready").0, "True");
    let summary = load.end();
    println!("the operator was upgraded: {summary:?}");
    summary.assert_no_outage();
    database.await_document("one", &document);

    // Changes that do not affect the pods apply immediately, and the image update stays held.
    database.set_retention("Delete");
    held();
    assert_eq!(
        (database.pod_uid(), database.restarts(&database.pod())),
        (before.0.clone(), before.1)
    );
    database.set_retention("Retain");

    // A deleted object is recreated as it was, not with the new operator's defaults.
    namespace.kubectl(&["delete", "statefulset", "db"]).ok();
    wait_for(
        "the pod to be recreated",
        Duration::from_secs(90),
        || database.pod_uid(),
        |uid| !uid.is_empty() && *uid != before.0,
    );
    held();
    assert_eq!(image(), old_image.as_str());
    database.await_document("one", &document);

    // The next change to the pods also applies the new image.
    database.change(&json!({"resources": {"limits": {"memory": "300Mi"}}}));
    database.await_ready();
    assert_eq!(image(), new_image);
    database.await_document("one", &document);
    drop(restored);
}
