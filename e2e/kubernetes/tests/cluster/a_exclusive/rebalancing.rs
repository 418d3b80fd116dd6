//! Faults during a move, and the loss of a zone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use e2e::{
    AdminApi, Database, Load, Namespace, NodePartition, OperatorRestored, SampleData, TESTBED_LOCK, Testbed,
    wait_for,
};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::network_partition::spread;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Three nodes with sample data, scaled out to `nodes`. The plan waits for approval.
fn scaled_out(namespace: &Namespace, nodes: usize) -> (Database<'_>, SampleData) {
    let spec = json!({"nodes": 3, "mode": "Quorum", "rebalance": {"approval": "Manual"}, "podTemplate": spread("db")});
    let cluster = Database::create(namespace, "db", &spec);
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let data = SampleData::create(&cluster, 6);
    cluster.change(&json!({"nodes": nodes}));
    cluster.await_members(nodes, Duration::from_secs(180));
    cluster.await_ready();
    (cluster, data)
}

fn copying(plan: &Value) -> Option<Value> {
    let mut moves = plan["moves"].as_array().into_iter().flatten();
    moves.find(|planned| planned["state"] == "Copying").cloned()
}

/// Waits until the nodes copy a replica, and returns that move.
#[track_caller]
fn await_copying(admin: &AdminApi) -> Value {
    let plan = wait_for("a move", TIMEOUT, || admin.plan(), |plan| copying(plan).is_some());
    copying(&plan).expect("a move")
}

/// Closes the window `seconds` from now, and waits until the nodes know that.
fn close_window_in(cluster: &Database<'_>, admin: &AdminApi, seconds: i64) -> Timestamp {
    let closes = Timestamp::from_second(Timestamp::now().as_second() + seconds).expect("a time");
    let exclusion =
        json!({"from": closes.to_string(), "to": (closes + SignedDuration::from_hours(1)).to_string()});
    cluster.change(&json!({"maintenance": {"exclusions": [exclusion]}}));
    // After the close, the permit is the one for the end of the exclusion.
    wait_for(
        "the new permit",
        TIMEOUT,
        || admin.plan()["permit"].clone(),
        |permit| {
            let time = |field: &str| permit[field].as_str()?.parse::<Timestamp>().ok();
            time("closes") == Some(closes) || time("notBefore") > Some(closes)
        },
    );
    closes
}

/// Kills a node, and waits until it has restarted and is ready.
fn crash(cluster: &Database<'_>, pod: &str) {
    let restarts = cluster.restarts(pod);
    cluster.kill(pod);
    wait_for(
        &format!("the restart of {pod}"),
        TIMEOUT,
        || cluster.namespace.get("pod", pod)["status"]["containerStatuses"][0].clone(),
        |container| container["ready"] == true && container["restartCount"].as_i64() > Some(restarts),
    );
}

#[test]
fn move_pauses_at_window_close_and_survives_crashes_of_every_party() {
    let shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("moving");
    let (cluster, data) = scaled_out(&namespace, 4);
    drop(shared);

    let _exclusive = Testbed::exclusive();
    let admin = AdminApi::of(&cluster);
    let load = Load::on(&cluster);
    // At this bandwidth no sample database finishes its move during the faults.
    cluster.change(&json!({
        "rebalance": {"approval": "Automatic", "bandwidth": "1Ki", "maxConcurrentMoves": 1},
        "maintenance": {"windows": [{"name": "always", "start": "0 0 * * *", "duration": "24h"}]},
    }));
    let reopen = || cluster.change(&json!({"maintenance": {"exclusions": null}}));
    await_copying(&admin);
    cluster.await_plan("copied bytes", |plan| plan["bytesMoved"].as_u64() > Some(0));
    close_window_in(&cluster, &admin, 5);
    let paused = cluster.await_plan("a pause", |plan| {
        plan["phase"] == "Paused" && copying(plan).is_none()
    });
    assert!(
        paused["notBefore"].is_string(),
        "the next window is announced: {paused:#}"
    );
    assert!(
        paused["bytesMoved"].as_u64() > Some(0),
        "the move keeps its progress: {paused:#}"
    );
    assert_eq!(paused["windowsNeeded"], 1, "{paused:#}");
    namespace.await_event("RebalancePaused");
    cluster.await_ready();
    reopen();
    await_copying(&admin);
    namespace.await_event("RebalanceResumed");

    let closes = close_window_in(&cluster, &admin, 20);
    let restored = OperatorRestored;
    Testbed::scale_operator("0");
    Testbed::await_no_operator();
    wait_for(
        "a pause without the operator",
        TIMEOUT,
        || admin.plan(),
        |plan| plan["phase"] == "Paused" && copying(plan).is_none(),
    );
    assert!(Timestamp::now() >= closes, "the move ran until the close");
    reopen();
    drop(restored);

    await_copying(&admin);
    Testbed::kill_operator();
    for victim in ["meta leader", "from", "to"] {
        let planned = await_copying(&admin);
        let pod = match planned[victim].as_str() {
            Some(pod) => pod.to_owned(),
            None => admin.meta_leader(),
        };
        crash(&cluster, &pod);
    }
    await_copying(&admin);
    cluster.change(&json!({"rebalance": {"bandwidth": null}}));
    cluster.await_phase("Completed");
    cluster.await_ready();
    println!("a rebalance survived two closes and four kills: {:?}", load.end());
    data.verify(&cluster);
    let voters: Vec<_> = data.names.iter().map(|name| cluster.voters(name)).collect();
    assert!(voters.iter().all(|voters| voters.len() == 3), "{voters:?}");
    assert!(voters.concat().contains(&"db-3".to_owned()), "{voters:?}");
}

#[test]
fn every_database_survives_the_loss_of_a_zone_after_spreading() {
    let shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("zones");
    let (cluster, data) = scaled_out(&namespace, 5);
    // As before Kubernetes 1.35, this node restarts without the labels of its Kubernetes node.
    let unlabel = [
        "label",
        "pod",
        "db-4",
        "topology.kubernetes.io/zone-",
        "topology.kubernetes.io/region-",
    ];
    namespace.kubectl(&unlabel).ok();
    // A pod sync that the kubelet began before this change restarts the container with the old labels.
    let restarts_without_zone = || {
        crash(&cluster, "db-4");
        let environment =
            fs::read_to_string(cluster.path("db-4", "/proc/1/environ")).expect("an environment");
        environment.split('\0').any(|entry| entry == "PLIANT_ZONE=")
    };
    wait_for(
        "a restart without a zone",
        TIMEOUT,
        restarts_without_zone,
        |done| *done,
    );
    namespace.await_event("SettingTopology");
    cluster.change(&json!({"rebalance": {"approval": "Automatic"}}));
    cluster.await_phase("Completed");
    cluster.await_balanced(5);
    drop(shared);

    let _exclusive = Testbed::exclusive();
    cluster.await_members(5, TIMEOUT);
    // Each Kubernetes node of the testbed is a zone.
    let zone_of = |pod: &String| {
        namespace.get("pod", pod)["spec"]["nodeName"]
            .as_str()
            .expect("a node")
            .to_owned()
    };
    let zone_by_pod: BTreeMap<_, _> = cluster
        .members("Active")
        .into_iter()
        .map(|pod| (pod.clone(), zone_of(&pod)))
        .collect();
    for name in &data.names {
        let zones: BTreeSet<_> = cluster
            .voters(name)
            .iter()
            .map(|voter| &zone_by_pod[voter])
            .collect();
        assert_eq!(zones.len(), 3, "{name} in {zone_by_pod:?}");
    }
    let pods_on = |zone: &&String| zone_by_pod.values().filter(|other| other == zone).count();
    let fullest = zone_by_pod.values().max_by_key(pods_on).expect("a node");
    let (survivor, _) = zone_by_pod
        .iter()
        .find(|(_, zone)| *zone != fullest)
        .expect("a pod");
    let (address, token) = (cluster.pod_ip(survivor), cluster.token());
    let load = Load::on(&cluster);
    let partition = NodePartition::new(fullest);
    for name in &data.names {
        let mut put = Database::curl_command(
            &address,
            &token,
            &["-X", "PUT", "--json", "1"],
            &format!("{name}/things/after"),
        );
        wait_for(
            &format!("a write to {name}"),
            TIMEOUT,
            || e2e::run(&mut put),
            |response| response.success,
        );
    }
    drop(partition);
    cluster.await_ready();
    cluster.await_members(5, TIMEOUT);
    println!("a zone was lost: {:?}", load.end());
    data.verify(&cluster);
}
