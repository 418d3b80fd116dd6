//! A machine that is cut off from the others.

use std::time::{Duration, Instant};

use e2e::{Bed, CALM, Database, Load, MachineCut, Namespace, OutOfService, wait_for};
use serde_json::{Value, json};

/// For how long: Kubernetes notices it after 12 to 20 s.
const CUT: Duration = Duration::from_secs(25);

/// The machine that a pod runs on.
fn machine(namespace: &Namespace, pod: &str) -> String {
    namespace.get("pod", pod)["spec"]["nodeName"]
        .as_str()
        .expect("a machine")
        .to_string()
}

/// Whether the operator is elsewhere than a pod: it must be there to tell what happens.
fn is_apart(namespace: &Namespace, pod: &str) -> bool {
    let operator = ["-n", Bed::OPERATOR_NAMESPACE, "get", "pods", "-o"];
    let machines = Bed::kubectl(&[&operator[..], &["jsonpath={.items[*].spec.nodeName}"]].concat()).ok();
    !machines.contains(&machine(namespace, pod))
}

/// Has each node of a database on a machine of its own: the operator only prefers that.
pub(super) fn spread(name: &str) -> Value {
    json!({"topologySpreadConstraints": [{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app.kubernetes.io/instance": name}}
    }]})
}

/// Lets a node lead.
fn promote(database: &Database<'_>, node: &str) {
    let promotion = json!({"request": format!("to-{node}"), "node": node});
    database
        .namespace
        .patch(database.name, &json!({"spec": {"promotion": promotion}}))
        .ok();
    await_leader(database, |leader| *leader == node);
    database.await_ready();
    // The others have by then what this one has.
    std::thread::sleep(Duration::from_secs(2));
}

fn await_leader(database: &Database<'_>, is_wanted: impl Fn(&Value) -> bool) -> Value {
    wait_for(
        "another leader",
        Duration::from_secs(60),
        || database.status()["leader"].clone(),
        |leader| leader.is_string() && is_wanted(leader),
    )
}

fn await_write(database: &Database<'_>) {
    // Until then the old leader's pod may still be asked.
    wait_for(
        "a write",
        Duration::from_secs(60),
        || database.curl(&["-X", "PUT", "--json", "{}"], "default/things/after"),
        |answer| answer.success,
    );
}

#[test]
fn when_a_machine_is_cut_off_a_quorum_goes_on_and_a_leader_is_replaced_where_its_owner_wants_that() {
    let calm = CALM.read();
    let namespace = Namespace::new("cutting");
    let failover = json!({"policy": "Automatic", "delay": "5s"});
    let automatic = json!({"nodes": 3, "failover": failover, "podTemplate": spread("led")});
    // Both start at the same time.
    namespace.apply(&Database::manifest("led", &automatic)).ok();
    let quorum = json!({"nodes": 3, "mode": "Quorum", "podTemplate": spread("quorum")});
    let quorum = Database::create(&namespace, "quorum", &quorum);
    namespace.await_condition("quorum", "ModeReached", "True", "AsWanted");
    let led = Database::create(&namespace, "led", &automatic);
    let document = json!({"name": "Ada"});
    led.put("ada", &document);
    drop(calm);

    let alone = Bed::alone();
    // The machine of the quorum's leader, and there the one that leads alone.
    let leader = quorum.leader().expect("a leader");
    let gone = machine(&namespace, &leader);
    if !is_apart(&namespace, &leader) {
        Bed::move_operator_from(&gone);
    }
    let old = ["led-0", "led-1", "led-2"]
        .into_iter()
        .find(|pod| machine(&namespace, pod) == gone)
        .expect("a node on each machine");
    promote(&led, old);
    // A node hands a write on to whoever did its last one. What came of that it could not know behind the cut.
    let put = ["-X", "PUT", "--json", "1"];
    led.curl_at(old, &put, "default/things/before").ok();
    let load = Load::on(&quorum);
    std::thread::sleep(Duration::from_secs(2));

    let (address, token) = (led.node(old), led.token());
    let (cut, began) = (MachineCut::new(&gone), Instant::now());
    let leader = await_leader(&led, |leader| *leader != old);
    std::thread::scope(|scope| {
        // The old leader serves nobody any more, not even clients on its side, and says that it has done nothing.
        for arguments in [&[][..], &put] {
            let mut curl = Database::ask(&address, &token, arguments, "default/things/fenced");
            let cut = &cut;
            scope.spawn(move || {
                let answer = cut.run_there(curl.args(["--max-time", "40"]));
                assert!(answer.failed_with(503), "{answer:?}");
                assert!(answer.stdout.contains("problems/unavailable"), "{answer:?}");
            });
        }
        led.await_document("ada", &document);
        await_write(&led);
    });
    std::thread::sleep(CUT.saturating_sub(began.elapsed()));
    drop(cut);
    led.await_ready();
    assert_eq!(led.status()["leader"], leader, "it stays");
    let fenced = led.curl_at(leader.as_str().expect("a name"), &[], "default/things/fenced");
    assert!(fenced.failed_with(404), "{fenced:?}");
    quorum.await_ready();
    quorum.await_members(3, Duration::from_secs(60));
    drop(alone);
    let came = load.end();
    println!("the machine of a quorum's leader was cut off for 25 s: {came:?}");
    came.without_a_stop();
}

#[test]
fn a_leader_whose_pod_was_deleted_by_force_is_not_gone_while_its_machine_may_run() {
    let calm = CALM.read();
    let namespace = Namespace::new("fencing");
    let database = Database::create(
        &namespace,
        "db",
        &json!({"nodes": 3, "podTemplate": spread("db")}),
    );
    let document = json!({"name": "Ada"});
    database.put("ada", &document);
    drop(calm);

    let _alone = Bed::alone();
    let pods = ["db-0", "db-1", "db-2"];
    let old = pods
        .into_iter()
        .find(|pod| is_apart(&namespace, pod))
        .expect("another machine");
    promote(&database, old);
    let gone = machine(&namespace, old);
    let cut = MachineCut::new(&gone);
    // Its process goes on, and Kubernetes knows nothing of it any more.
    namespace
        .kubectl(&["delete", "pod", old, "--force", "--grace-period=0"])
        .ok();
    let next = pods.into_iter().find(|pod| *pod != old).expect("another node");
    let promotion = json!({"request": "r2", "node": next, "force": "OldLeaderIsGone"});
    namespace
        .patch("db", &json!({"spec": {"promotion": promotion}}))
        .ok();
    let promotion = || database.status()["promotion"].clone();
    let asked = |promotion: &Value| promotion["request"] == "r2";
    let waits = wait_for("an answer", Duration::from_secs(30), promotion, asked);
    assert_eq!(waits["phase"], "Waiting", "{waits}");
    let message = waits["message"].as_str().expect("a message");
    assert!(message.contains(&format!("{old} may still run")), "{message}");
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(database.status()["leader"], old, "nobody takes its place");

    let off = OutOfService::new(&gone);
    wait_for("the promotion", Duration::from_secs(60), promotion, |promotion| {
        promotion["phase"] == "Done"
    });
    assert_eq!(database.status()["leader"], next);
    database.await_document("ada", &document);
    await_write(&database);
    drop((off, cut));
    database.await_ready();
    database.await_members(3, Duration::from_secs(120));
}
