//! A cluster that sizes itself, on volumes with real sizes.

use std::io::Read;
use std::time::Duration;

use e2e::{AdminApi, Database, Ledger, Namespace, Testbed, run, wait_for};
use serde_json::{Value, json};

use crate::rebalancing::{apply, await_reason};

const TIMEOUT: Duration = Duration::from_secs(900);
const DOCUMENT_BYTES: usize = 256 << 10;
const BATCH: usize = 8;

/// Writes documents that do not compress, at about 2 MiB/s. Every request must succeed.
fn fill(cluster: &Database<'_>, bytes: u64) {
    let (address, token) = (cluster.address(), cluster.token());
    let directory = tempfile::tempdir().expect("a directory");
    let (file, mut random) = (directory.path().join("document"), vec![0; DOCUMENT_BYTES]);
    for batch in 0..bytes.div_ceil((BATCH * DOCUMENT_BYTES) as u64) {
        let next = std::time::Instant::now() + Duration::from_secs(1);
        std::fs::File::open("/dev/urandom")
            .and_then(|mut source| source.read_exact(&mut random))
            .expect("random bytes");
        let text: String = random.iter().map(|byte| char::from(b'#' + byte % 57)).collect();
        std::fs::write(&file, json!({ "text": text }).to_string()).expect("a file");
        let arguments = [
            "--fail-early",
            "-X",
            "PUT",
            "--json",
            &format!("@{}", file.display()),
        ];
        run(&mut Database::curl_command(
            &address,
            &token,
            &arguments,
            &format!("bulk/blobs/{batch}-[1-{BATCH}]"),
        ))
        .ok();
        std::thread::sleep(next.saturating_duration_since(std::time::Instant::now()));
    }
}

#[test]
fn cluster_grows_tenfold_and_shrinks_again_without_a_command() {
    let _exclusive = Testbed::exclusive();
    let namespace = Namespace::new("autoscaling");
    let spec = json!({
        "mode": null, "nodes": 3,
        "storage": {"size": "320Mi", "maxSize": "1536Mi", "storageClassName": "sized"},
        "autoscaling": {"maxNodes": 6, "scaleInAfter": "2m"},
        "rebalance": {"shardSize": "256Mi"},
        "maintenance": {"windows": [{"name": "often", "start": "*/3 * * * *", "duration": "2m"}]},
    });
    let cluster = Database::create(&namespace, "db", &spec);
    apply(
        &namespace,
        "bulk",
        &json!({"cluster": "db", "deletionPolicy": "Delete"}),
    )
    .ok();
    await_reason(&namespace, "bulk", "Placed", "Placed");
    let generation = || namespace.get("pliantcluster", "db")["metadata"]["generation"].take();
    let (first_generation, admin) = (generation(), AdminApi::of(&cluster));
    let capacity = || admin.get("db-0", "capacity");
    let disk = wait_for(
        "the size of a disk",
        TIMEOUT,
        || capacity()["nodes"][0]["disk"].take(),
        Value::is_object,
    );
    let bytes = |field: &str| disk[field].as_u64().expect("bytes");
    let first_capacity = bytes("usableBytes") - bytes("usedBytes");
    let ledger = Ledger::start(&cluster, "default", 0);

    fill(&cluster, 10 * first_capacity);
    cluster.await_members(6, TIMEOUT);
    let is_spread = |usage: &Value| {
        let nodes = usage["nodes"].as_array().into_iter().flatten();
        nodes
            .filter(|node| node["disk"]["usedBytes"].as_u64() > Some(2 * first_capacity))
            .count()
            == 6
    };
    wait_for("the data on six nodes", TIMEOUT, capacity, is_spread);
    assert_eq!(cluster.status()["capacity"]["volumeSize"], "1536Mi");
    let shown = cluster.plugin(&["capacity", "db"]).ok();
    println!("first capacity: {first_capacity} bytes\n{shown}");
    assert!(shown.contains("db-5") && shown.contains("bulk"), "{shown}");

    namespace.kubectl(&["delete", "pliantdatabase", "bulk"]).ok();
    cluster.await_members(3, TIMEOUT);
    wait_for(
        "three PVCs",
        TIMEOUT,
        || namespace.names("pvc").len(),
        |count| *count == 3,
    );
    println!(
        "{:#?}",
        ["GrowingVolumes", "AddingNodes", "RemovingNodes"].map(|reason| namespace.events(reason))
    );
    assert_eq!(
        (namespace.events("ScalingAbandoned"), generation()),
        (vec![], first_generation)
    );
    ledger.verify(&cluster);
    assert_eq!(ledger.finish(), [""; 0]);
}
