//! Whole reconciliations, with a Kubernetes and nodes that do as they are told: whatever the owner asks for, whatever is lost,
//! and whenever the operator is stopped, the cluster comes to what was asked for last, by so many requests at most.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use pliantdb_core::admin::{Bootstrap, DesiredMode, Failover, Promotion, ReplicationFactor};
use proptest::prelude::*;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;

use super::{CLUSTERS, CORE, SETS, api, turn};
use crate::cluster::build::ADMIN_PORT;
use crate::cluster::context::Context;
use crate::cluster::fingerprint::fingerprint;
use crate::cluster::names;
use crate::cluster::samples::api::{Api, Objects};
use crate::cluster::samples::wishes::{Windows, Wish, wish};
use crate::cluster::samples::world::World;
use crate::cluster::samples::{self, cluster};
use crate::cluster::steering::Step;
use crate::nodes::{Standing, samples as node};

/// More reconciliations than any change may take.
const ROUNDS: usize = 250;
/// So many in which nothing is written are rest: some wait for pods.
const REST: usize = 4;
/// Requests that change something, at most: for what a cluster has once, and for each node that was there or is to come.
const WRITES: (u64, u64) = (30, 10);

/// An operator, and what it works with.
struct Bed {
    api: Api,
    context: Arc<Context>,
    world: Arc<Mutex<World>>,
    /// The pods that were ever there.
    listening: BTreeSet<String>,
}

impl Bed {
    fn new() -> Self {
        let api = api(&cluster());
        Self {
            context: samples::context(&api),
            api,
            world: Arc::new(Mutex::new(World::new())),
            listening: BTreeSet::new(),
        }
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.world
            .lock()
            .expect("the nodes were told nothing that could lose data")
    }

    /// Its owner asks for something.
    fn ask(&self, wish: &Wish) {
        let mut wanted = cluster();
        wish.ask(&mut wanted);
        let path = format!("{CLUSTERS}/shop");
        let spec = serde_json::to_value(&wanted.spec).expect("JSON");
        self.api
            .objects()
            .by_path
            .entry(path)
            .and_modify(|cluster| cluster["spec"] = spec);
    }

    /// Kubernetes and the nodes get on, and then the operator.
    async fn goes_on(&mut self) {
        self.kubernetes_gets_on().await;
        self.world().gets_on();
        turn(&self.context, &cluster()).await;
    }

    /// The operator is stopped after so many changes, and another takes its place.
    async fn stops_after(&mut self, writes: u64) {
        self.kubernetes_gets_on().await;
        self.api.objects().writes_left = Some(writes);
        let turn = super::reconcile(Arc::new(cluster()), Arc::clone(&self.context));
        let _ = turn.await;
        self.api.objects().writes_left = None;
        self.context = samples::context(&self.api);
    }

    /// Goes on until nothing is written any more.
    async fn settles(&mut self) {
        let mut rest = 0;
        for _ in 0..ROUNDS {
            let before = self.api.objects().writes;
            self.goes_on().await;
            rest = if self.api.objects().writes == before {
                rest + 1
            } else {
                0
            };
            if rest == REST {
                return;
            }
        }
        panic!("no rest after {ROUNDS} rounds: {}", self.api.objects().last_write);
    }

    /// Pods come and go as StatefulSets say, and start a round later.
    async fn kubernetes_gets_on(&mut self) {
        let pods: Vec<String> = {
            let (mut objects, mut world) = (self.api.objects(), self.world());
            world.starting.clear();
            let sets = objects.see_sets();
            let wanted = |pod: &String| sets.iter().any(|set| set.has(pod));
            let (pods, path) = (world.pods.keys().cloned(), |pod: &String| {
                format!("{CORE}/pods/{pod}")
            });
            for pod in pods.filter(|pod| !wanted(pod)).collect::<Vec<_>>() {
                objects.by_path.remove(&path(&pod));
                world.pods.remove(&pod);
                world.runs.remove(&pod);
            }
            for set in &sets {
                for ordinal in 0..set.replicas {
                    set.keep_pod(&names::pod(&set.name, ordinal), &mut objects, &mut world);
                }
            }
            world.pods.keys().cloned().collect()
        };
        for pod in pods {
            if self.listening.insert(pod.clone()) {
                self.serve(&pod).await;
            }
        }
    }

    /// Has the admin listener of a pod answer for the world, while the pod is up.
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
        let listener = TcpListener::bind(SocketAddr::from((place(pod), ADMIN_PORT))).await;
        let listener = listener.expect("the port of admin listeners must be free on 127.77.0.0/24");
        let (world, pod) = (Arc::clone(&self.world), pod.to_owned());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let standing = world.lock().expect("no panic").standings().remove(&pod);
                if let Some(standing) = standing.filter(|standing| !matches!(standing, Standing::Silent(_))) {
                    answer(&acceptor, stream, &world, &pod, standing).await;
                }
            }
        });
    }
}

/// Where a pod is: the groups have networks of their own.
fn place(pod: &str) -> Ipv4Addr {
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
    /// All StatefulSets, of which their status says then that they were seen.
    fn see_sets(&mut self) -> Vec<Set> {
        let sets = self.by_path.iter_mut().filter(|(path, _)| path.starts_with(SETS));
        let see = |(_, set): (&String, &mut Value)| {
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
        sets.map(see).collect()
    }
}

impl Set {
    fn has(&self, pod: &str) -> bool {
        names::ordinal(pod, &self.name).is_some_and(|ordinal| ordinal < self.replicas)
    }

    /// Makes a pod and its volume where they are missing, and says how it is.
    fn keep_pod(&self, pod: &str, objects: &mut Objects, world: &mut World) {
        let number = objects.writes;
        let claim = format!("{CORE}/persistentvolumeclaims/{}", names::claim(pod));
        if let Entry::Vacant(missing) = objects.by_path.entry(claim) {
            missing.insert(self.claim(pod, number));
            world.pods.insert(pod.to_owned(), false);
        }
        world.pods.entry(pod.to_owned()).or_insert(false);
        let kept = match objects.by_path.entry(format!("{CORE}/pods/{pod}")) {
            Entry::Occupied(there) => there.into_mut(),
            Entry::Vacant(missing) => {
                let image = self.spec["template"]["spec"]["containers"][0]["image"].as_str();
                world
                    .runs
                    .insert(pod.to_owned(), image.expect("an image").to_owned());
                world.starting.insert(pod.to_owned());
                missing.insert(self.pod(pod, number))
            }
        };
        let (ready, state) = match world.is_up(pod) {
            true => ("True", json!({"running": {}})),
            false if world.starting.contains(pod) => {
                ("False", json!({"waiting": {"reason": "ContainerCreating"}}))
            }
            false => ("False", json!({"waiting": {"reason": "ErrImagePull"}})),
        };
        let container = json!({
            "name": "node", "image": "", "imageID": "", "ready": world.is_up(pod), "restartCount": 0, "state": state
        });
        kept["status"]["conditions"] = json!([{"type": "Ready", "status": ready}]);
        kept["status"]["containerStatuses"] = json!([container]);
    }

    fn claim(&self, pod: &str, number: u64) -> Value {
        let (name, size) = (
            names::claim(pod),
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
            "status": {"podIP": place(pod)}
        })
    }
}

async fn answer(
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    world: &Mutex<World>,
    pod: &str,
    standing: Standing,
) {
    let mut stream = acceptor.accept(stream).await.expect("the operator trusts it");
    let request = node::request(&mut stream).await;
    let (head, body) = request.split_once("\r\n\r\n").expect("a request");
    let mut words = head.split(' ');
    let (method, path) = (words.next().expect("a method"), words.next().expect("a path"));
    let path = path
        .strip_prefix("/admin/v1/cluster")
        .expect("the cluster's path");
    let (status, answer) = match (method, standing) {
        ("GET", Standing::Member(mut status)) => {
            status.node = Some(pod.to_owned());
            (200, serde_json::to_value(status).expect("JSON"))
        }
        ("GET", _) => (
            409,
            json!({"type": "https://pliantdb.dev/problems/awaits-formation", "hasDatabases": false}),
        ),
        _ => {
            let step = step(method, path, body, pod);
            world.lock().expect("no panic").carry_out(step);
            (202, json!({"switch": 7}))
        }
    };
    let answer = node::answer(status, &answer);
    stream.write_all(&answer).await.expect("an operator that listens");
    let _ = stream.shutdown().await;
}

/// What a request asks of a node.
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
        ("POST", "/formation") => match read(body) {
            Bootstrap::Found => Step::Found { node: pod.to_owned() },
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
            assert!(!force, "nobody asks for that");
            Step::Promote {
                node: node.expect("a node"),
                why: "the operator says so",
            }
        }
        ("POST", path) if path.ends_with("/drain") => Step::Drain { node: node() },
        ("POST", path) if path.ends_with("/undrain") => Step::Keep { node: node() },
        ("DELETE", path) if path.ends_with("?lost=true") => Step::Forget { node: node() },
        ("DELETE", _) => Step::Remove { node: node() },
        _ => panic!("no node knows {method} {path}"),
    }
}

/// What happens to a cluster.
#[derive(Debug, Clone)]
enum Happening {
    /// Its owner asks for something else, and it is left alone for so many rounds.
    Wish { wish: Wish, rounds: usize },
    /// The volume of a node is lost that others can do without.
    Loss { node: usize },
    /// The operator stops amid a reconciliation, after so many changes.
    Stop { writes: u64 },
}

fn happening() -> impl Strategy<Value = Happening> {
    prop_oneof![
        3 => (wish(), 0..12_usize).prop_map(|(wish, rounds)| Happening::Wish { wish, rounds }),
        1 => (0..6_usize).prop_map(|node| Happening::Loss { node }),
        2 => (0..8_u64).prop_map(|writes| Happening::Stop { writes }),
    ]
}

async fn come_to(happenings: Vec<Happening>, last: Wish) {
    let mut bed = Bed::new();
    for happening in happenings {
        match happening {
            Happening::Wish { wish, rounds } => {
                bed.ask(&wish);
                for _ in 0..rounds {
                    bed.goes_on().await;
                }
            }
            Happening::Loss { node } => {
                let mut world = bed.world();
                let name = format!("shop-{node}");
                if world.can_lose(&name) {
                    world.lose_volume(&name);
                }
            }
            Happening::Stop { writes } => bed.stops_after(writes).await,
        }
    }
    let last = Wish {
        image: "node:3",
        windows: Windows::Open,
        ..last
    };
    let (before, had) = (bed.api.objects().writes, bed.listening.len());
    bed.ask(&last);
    bed.settles().await;

    let mut wanted = cluster();
    last.ask(&mut wanted);
    let nodes = usize::try_from(wanted.spec.total_nodes()).expect("few");
    let writes = bed.api.objects().writes - before;
    let most = WRITES.0 + WRITES.1 * (had + nodes) as u64;
    println!("{writes} writes of {most}, {had} nodes before and {nodes} after");
    assert!(writes <= most, "{writes} writes");
    let world = bed.world();
    let status = world.status.as_ref().expect("a cluster");
    let told = || bed.api.objects().by_path[&format!("{CLUSTERS}/shop")]["status"]["conditions"].clone();
    assert_eq!((world.foundings, world.names().len()), (1, nodes), "{:#}", told());
    assert!(world.names().iter().eq(world.pods.keys()), "{:?}", world.pods);
    assert!(
        world.runs.values().all(|image| image == "node:3"),
        "{:?}",
        world.runs
    );
    assert_eq!(format!("{:?}", status.mode), format!("{:?}", wanted.spec.mode));
    let objects = bed.api.objects();
    let paths = || objects.by_path.keys();
    assert_eq!(
        paths().filter(|path| path.ends_with("-release")).count(),
        paths().filter(|path| path.starts_with(SETS)).count(),
        "a group that is gone leaves its name to others"
    );
    let cluster = &objects.by_path[&format!("{CLUSTERS}/{}", wanted.name_any())];
    let promotion = &cluster["status"]["promotion"]["phase"];
    assert!(
        last.leader.is_none() || promotion == "Done" || promotion == "Refused",
        "{promotion}"
    );
    let conditions = cluster["status"]["conditions"].as_array().expect("conditions");
    let holds = |name: &str| {
        conditions
            .iter()
            .any(|condition| condition["type"] == name && condition["status"] == "True")
    };
    assert!(
        holds("Ready") && holds("ModeReached") && !holds("Degraded"),
        "{conditions:#?}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn the_cluster_comes_to_what_was_asked_for_last(happenings in proptest::collection::vec(happening(), 0..6), last in wish()) {
        let runtime = Runtime::new().expect("a runtime");
        runtime.block_on(come_to(happenings, last));
    }
}
