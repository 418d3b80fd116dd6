//! Full reconciliations against a fake Kubernetes and fake nodes. Despite spec changes, lost volumes and operator
//! crashes, the cluster must converge to the last spec within a bounded number of writes.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use pliantdb_core::admin::{Bootstrap, DesiredMode, Failover, Promotion, ReplicationFactor};
use pliantdb_core::sync::{Mutex, MutexGuard};
use proptest::prelude::*;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;

use super::{CLUSTERS, CORE, SETS, api, run_reconcile};
use crate::controllers::cluster::build::ADMIN_PORT;
use crate::controllers::cluster::plan::Step;
use crate::nodes::{NodeReport, samples as node};
use crate::runtime::context::Context;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::names;
use crate::samples::api::{Api, Objects};
use crate::samples::desired_state::{DesiredState, Windows, desired_state};
use crate::samples::model::Model;
use crate::samples::{self, cluster};

/// An upper bound on the reconciliations of any change.
const MAX_ROUNDS: usize = 250;
/// The cluster is idle after this many rounds without a write. Some rounds only wait for pods.
const IDLE_ROUNDS: usize = 4;
/// The write budget: a fixed part per cluster, and a part per past or desired node, which may both join and restart.
const WRITE_BUDGET: (u64, u64) = (30, 13);

/// An operator with its fake API server and nodes.
struct Testbed {
    api: Api,
    context: Arc<Context>,
    model: Arc<Mutex<Model>>,
    /// The pods that have ever existed, each with a listener.
    listening: BTreeSet<String>,
}

impl Testbed {
    fn new() -> Self {
        let api = api(&cluster());
        Self {
            context: samples::context(&api),
            api,
            model: Arc::new(Mutex::new(Model::new())),
            listening: BTreeSet::new(),
        }
    }

    fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock()
    }

    /// Updates the spec.
    fn set_spec(&self, desired: &DesiredState) {
        let mut updated = cluster();
        desired.apply_to(&mut updated);
        let path = format!("{CLUSTERS}/shop");
        let spec = serde_json::to_value(&updated.spec).expect("JSON");
        self.api
            .objects()
            .by_path
            .entry(path)
            .and_modify(|cluster| cluster["spec"] = spec);
    }

    /// Advances Kubernetes and the nodes, then reconciles once.
    async fn run_round(&mut self) {
        self.advance_kubernetes().await;
        self.model().advance_nodes();
        run_reconcile(&self.context, &cluster()).await;
    }

    /// Crashes the operator after this many writes, and starts a new one.
    async fn crash_after(&mut self, writes: u64) {
        self.advance_kubernetes().await;
        self.api.objects().writes_left = Some(writes);
        let result = super::reconcile(Arc::new(cluster()), Arc::clone(&self.context));
        let _ = result.await;
        self.api.objects().writes_left = None;
        self.context = samples::context(&self.api);
    }

    /// Runs rounds until the writes stop.
    async fn settle(&mut self) {
        let mut idle_rounds = 0;
        for _ in 0..MAX_ROUNDS {
            let before = self.api.objects().writes;
            self.run_round().await;
            idle_rounds = if self.api.objects().writes == before {
                idle_rounds + 1
            } else {
                0
            };
            if idle_rounds == IDLE_ROUNDS {
                return;
            }
        }
        panic!(
            "not idle after {MAX_ROUNDS} rounds: {}",
            self.api.objects().last_write
        );
    }

    /// Creates and deletes pods as the StatefulSets specify. A new pod becomes ready one round later.
    async fn advance_kubernetes(&mut self) {
        let pods: Vec<String> = {
            let (mut objects, mut model) = (self.api.objects(), self.model());
            model.starting.clear();
            let sets = objects.observe_sets();
            let wanted = |pod: &String| sets.iter().any(|set| set.has(pod));
            let (pods, path) = (model.pods.keys().cloned(), |pod: &String| {
                format!("{CORE}/pods/{pod}")
            });
            for pod in pods.filter(|pod| !wanted(pod)).collect::<Vec<_>>() {
                objects.by_path.remove(&path(&pod));
                model.pods.remove(&pod);
                model.running_images.remove(&pod);
            }
            for set in &sets {
                for ordinal in 0..set.replicas {
                    set.ensure_pod(&names::pod(&set.name, ordinal), &mut objects, &mut model);
                }
            }
            model.pods.keys().cloned().collect()
        };
        for pod in pods {
            if self.listening.insert(pod.clone()) {
                self.serve(&pod).await;
            }
        }
    }

    /// Serves a pod's admin API from the model while the pod is up.
    async fn serve(&self, pod: &str) {
        let secret = self.api.objects().by_path[&format!("{CORE}/secrets/shop-nodes-tls")].clone();
        let secret: Secret = serde_json::from_value(secret).expect("a Secret");
        let value = |key: &str| {
            let ByteString(value) = &secret.data.as_ref().expect("data")[key];
            value.clone()
        };
        let chain = CertificateDer::pem_slice_iter(&value("tls.crt"))
            .map(|found| found.expect("a certificate"))
            .collect();
        let key = PrivateKeyDer::from_pem_slice(&value("tls.key")).expect("a key");
        let acceptor = node::acceptor(chain, key);
        let listener = TcpListener::bind(SocketAddr::from((pod_ip(pod), ADMIN_PORT))).await;
        let listener = listener.expect("the port of admin listeners must be free on 127.77.0.0/24");
        let (model, pod) = (Arc::clone(&self.model), pod.to_owned());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let report = model.lock().reports().remove(&pod);
                if let Some(report) = report.filter(|report| !matches!(report, NodeReport::Unreachable(_))) {
                    handle_request(&acceptor, stream, &model, &pod, report).await;
                }
            }
        });
    }
}

/// A pod's loopback address. Each group has its own subnet.
fn pod_ip(pod: &str) -> Ipv4Addr {
    let (set, ordinal) = pod.rsplit_once('-').expect("a pod");
    let network = ["shop", "shop-east", "shop-config"]
        .iter()
        .position(|name| *name == set);
    let ordinal: u8 = ordinal.parse().expect("a number");
    Ipv4Addr::new(
        127,
        77,
        u8::try_from(network.expect("a known set")).expect("few"),
        ordinal + 1,
    )
}

/// A StatefulSet, as its controller sees it.
struct Set {
    name: String,
    uid: Value,
    replicas: i32,
    revision: String,
    spec: Value,
}

impl Objects {
    /// Marks all StatefulSets as observed, and returns them.
    fn observe_sets(&mut self) -> Vec<Set> {
        let sets = self.by_path.iter_mut().filter(|(path, _)| path.starts_with(SETS));
        let observe = |(_, set): (&String, &mut Value)| {
            let (metadata, spec) = (&set["metadata"], set["spec"].clone());
            let (name, uid, generation) = (
                metadata["name"].as_str(),
                metadata["uid"].clone(),
                metadata["generation"].clone(),
            );
            let (name, revision) = (name.expect("a name").to_owned(), fingerprint(&spec["template"]));
            let replicas = i32::try_from(spec["replicas"].as_i64().expect("a number")).expect("few");
            set["status"] =
                json!({"observedGeneration": generation, "updateRevision": revision, "replicas": replicas});
            Set {
                name,
                uid,
                replicas,
                revision,
                spec,
            }
        };
        sets.map(observe).collect()
    }
}

impl Set {
    fn has(&self, pod: &str) -> bool {
        names::ordinal(pod, &self.name).is_some_and(|ordinal| ordinal < self.replicas)
    }

    /// Creates a missing pod and its PVC, and updates the pod's status.
    fn ensure_pod(&self, pod: &str, objects: &mut Objects, model: &mut Model) {
        let number = objects.writes;
        let pvc = format!("{CORE}/persistentvolumeclaims/{}", names::pvc(pod));
        if let Entry::Vacant(missing) = objects.by_path.entry(pvc) {
            missing.insert(self.pvc(pod, number));
            model.pods.insert(pod.to_owned(), false);
        }
        model.pods.entry(pod.to_owned()).or_insert(false);
        let kept = match objects.by_path.entry(format!("{CORE}/pods/{pod}")) {
            Entry::Occupied(existing) => existing.into_mut(),
            Entry::Vacant(missing) => {
                let image = self.spec["template"]["spec"]["containers"][0]["image"].as_str();
                model
                    .running_images
                    .insert(pod.to_owned(), image.expect("an image").to_owned());
                model.starting.insert(pod.to_owned());
                missing.insert(self.pod(pod, number))
            }
        };
        let (ready, state) = match model.is_up(pod) {
            true => ("True", json!({"running": {}})),
            false if model.starting.contains(pod) => {
                ("False", json!({"waiting": {"reason": "ContainerCreating"}}))
            }
            false => ("False", json!({"waiting": {"reason": "ErrImagePull"}})),
        };
        let container = json!({
            "name": "node", "image": "", "imageID": "", "ready": model.is_up(pod), "restartCount": 0, "state": state
        });
        kept["status"]["conditions"] = json!([{"type": "Ready", "status": ready}]);
        kept["status"]["containerStatuses"] = json!([container]);
    }

    fn pvc(&self, pod: &str, number: u64) -> Value {
        let (name, size) = (
            names::pvc(pod),
            &self.spec["volumeClaimTemplates"][0]["spec"]["resources"],
        );
        json!({
            "metadata": {
                "name": name, "namespace": "store", "uid": format!("{name}-{number}"),
                "labels": self.spec["selector"]["matchLabels"]
            },
            "spec": {"resources": size},
            "status": {"phase": "Bound", "capacity": size["requests"]}
        })
    }

    fn pod(&self, pod: &str, number: u64) -> Value {
        let mut labels = self.spec["template"]["metadata"]["labels"].clone();
        labels["controller-revision-hash"] = self.revision.as_str().into();
        let owner = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "name": self.name, "uid": self.uid, "controller": true
        });
        json!({
            "metadata": {
                "name": pod, "namespace": "store", "uid": format!("{pod}-{number}"), "labels": labels,
                "ownerReferences": [owner]
            },
            "status": {"podIP": pod_ip(pod)}
        })
    }
}

async fn handle_request(
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    model: &Mutex<Model>,
    pod: &str,
    report: NodeReport,
) {
    let mut stream = acceptor.accept(stream).await.expect("the operator trusts it");
    let request = node::request(&mut stream).await;
    let (head, body) = request.split_once("\r\n\r\n").expect("a request");
    let mut words = head.split(' ');
    let (method, path) = (words.next().expect("a method"), words.next().expect("a path"));
    let path = path
        .strip_prefix("/admin/v1/cluster")
        .expect("the cluster's path");
    let (status, response) = match (method, report) {
        ("GET", NodeReport::Member(mut status)) => {
            status.node = Some(pod.to_owned());
            (200, serde_json::to_value(status).expect("JSON"))
        }
        ("GET", _) => (
            409,
            json!({"type": "https://pliantdb.dev/problems/awaits-formation", "hasDatabases": false}),
        ),
        _ => {
            let step = step(method, path, body, pod);
            model.lock().execute(step);
            (202, json!({"switch": 7}))
        }
    };
    let response = node::response(status, &response);
    stream
        .write_all(&response)
        .await
        .expect("an operator that listens");
    let _ = stream.shutdown().await;
}

/// Decodes an admin request into a step.
fn step(method: &str, path: &str, body: &str, pod: &str) -> Step {
    fn read<T: DeserializeOwned>(body: &str) -> T {
        serde_json::from_str(body).expect("a body that nodes understand")
    }
    let node = || {
        let name = path
            .strip_prefix("/nodes/")
            .expect("a node")
            .split(['/', '?'])
            .next();
        name.expect("a name").replace("%2D", "-")
    };
    match (method, path) {
        ("POST", "/bootstrap") => match read(body) {
            Bootstrap::NewCluster => Step::Bootstrap { node: pod.to_owned() },
            Bootstrap::Join(seeds) => Step::Join {
                node: pod.to_owned(),
                seeds,
            },
        },
        ("PUT", "/mode") => Step::Mode(read::<DesiredMode>(body)),
        ("PUT", "/failover") => Step::Failover(read::<Failover>(body)),
        ("PUT", "/replication-factor") => {
            Step::ReplicationFactor(read::<ReplicationFactor>(body).replication_factor)
        }
        ("POST", "/promote") => {
            let Promotion { node, force, .. } = read(body);
            assert!(!force, "the test never forces a promotion");
            Step::Promote {
                node: node.expect("a node"),
                reason: "the operator requested it",
            }
        }
        ("POST", path) if path.ends_with("/drain") => Step::Drain { node: node() },
        ("POST", path) if path.ends_with("/undrain") => Step::Undrain { node: node() },
        ("DELETE", path) if path.ends_with("?lost=true") => Step::RemoveLost { node: node() },
        ("DELETE", _) => Step::Remove { node: node() },
        _ => panic!("unexpected request {method} {path}"),
    }
}

#[derive(Debug, Clone)]
enum Event {
    /// The spec changes, and the operator runs for this many rounds.
    SpecChange { desired: DesiredState, rounds: usize },
    /// A node whose data is replicated loses its volume.
    VolumeLoss { node: usize },
    /// The operator crashes during a reconciliation, after this many writes.
    Crash { writes: u64 },
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        3 => (desired_state(), 0..12_usize).prop_map(|(desired, rounds)| Event::SpecChange { desired, rounds }),
        1 => (0..6_usize).prop_map(|node| Event::VolumeLoss { node }),
        2 => (0..8_u64).prop_map(|writes| Event::Crash { writes }),
    ]
}

async fn assert_converges(events: Vec<Event>, last: DesiredState) {
    let mut testbed = Testbed::new();
    for event in events {
        match event {
            Event::SpecChange { desired, rounds } => {
                testbed.set_spec(&desired);
                for _ in 0..rounds {
                    testbed.run_round().await;
                }
            }
            Event::VolumeLoss { node } => {
                let mut model = testbed.model();
                let name = format!("shop-{node}");
                if model.can_lose(&name) {
                    model.lose_volume(&name);
                }
            }
            Event::Crash { writes } => testbed.crash_after(writes).await,
        }
    }
    let last = DesiredState {
        image: "node:3",
        windows: Windows::Open,
        ..last
    };
    let (before, previous_nodes) = (testbed.api.objects().writes, testbed.listening.len());
    testbed.api.objects().pdb_changes = 0;
    testbed.set_spec(&last);
    testbed.settle().await;

    let mut expected = cluster();
    last.apply_to(&mut expected);
    let nodes = usize::try_from(expected.spec.total_nodes()).expect("few");
    // The PodDisruptionBudget closes and opens once per node, and for a mode switch and a promotion.
    let pdb_changes = testbed.api.objects().pdb_changes;
    assert!(
        pdb_changes <= 2 * (previous_nodes + nodes + 2) as u64,
        "{pdb_changes} changes of the PodDisruptionBudget"
    );
    let writes = testbed.api.objects().writes - before - pdb_changes;
    let budget = WRITE_BUDGET.0 + WRITE_BUDGET.1 * (previous_nodes + nodes) as u64;
    println!("{writes} writes of {budget}, {previous_nodes} nodes before and {nodes} after");
    assert!(writes <= budget, "{writes} writes");
    let model = testbed.model();
    let status = model.status.as_ref().expect("a cluster");
    let current_conditions =
        || testbed.api.objects().by_path[&format!("{CLUSTERS}/shop")]["status"]["conditions"].clone();
    assert_eq!(
        (model.bootstraps, model.names().len()),
        (1, nodes),
        "{:#}",
        current_conditions()
    );
    assert!(nodes == 1 || model.has_chosen_mode);
    assert!(model.names().iter().eq(model.pods.keys()), "{:?}", model.pods);
    assert!(
        model.running_images.values().all(|image| image == "node:3"),
        "{:?}",
        model.running_images
    );
    assert_eq!(
        format!("{:?}", status.mode),
        format!("{:?}", expected.spec.desired_mode())
    );
    let objects = testbed.api.objects();
    let paths = || objects.by_path.keys();
    assert_eq!(
        paths().filter(|path| path.ends_with("-release")).count(),
        paths().filter(|path| path.starts_with(SETS)).count(),
        "a removed group must not leave its release record behind"
    );
    let cluster = &objects.by_path[&format!("{CLUSTERS}/{}", expected.name_any())];
    let promotion = &cluster["status"]["promotion"]["phase"];
    assert!(
        last.leader.is_none() || promotion == "Done" || promotion == "Refused",
        "{promotion}"
    );
    let conditions = cluster["status"]["conditions"].as_array().expect("conditions");
    let is_true = |name: &str| {
        conditions
            .iter()
            .any(|condition| condition["type"] == name && condition["status"] == "True")
    };
    assert!(
        is_true("Ready") && is_true("ModeReached") && !is_true("Degraded"),
        "{conditions:#?}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn converges_to_the_last_spec(events in proptest::collection::vec(event(), 0..6), last in desired_state()) {
        let runtime = Runtime::new().expect("a runtime");
        runtime.block_on(assert_converges(events, last));
    }
}
