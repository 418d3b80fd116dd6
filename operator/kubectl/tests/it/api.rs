//! A fake Kubernetes API server that stores objects, applies merge patches and serves watches.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use futures::stream::unfold;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::sync::watch;

/// The collection of PliantClusters in the namespace of the tests.
const CLUSTERS: &str = "/apis/pliantdb.dev/v1alpha1/namespaces/sales/pliantclusters";

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// An API server with objects in the namespace `sales`.
pub struct Api {
    pub address: String,
    store: Arc<Store>,
    _runtime: Runtime,
}

struct Store {
    contents: Mutex<Contents>,
    /// The latest revision.
    changes: watch::Sender<u64>,
}

#[derive(Default)]
struct Contents {
    /// By URL path. A string value is a pod's log.
    objects: BTreeMap<String, Value>,
    /// Every change, with its revision.
    history: Vec<(u64, String, Value)>,
    /// The number of upcoming patches that fail with a conflict.
    conflicts: usize,
    /// Requests below this path are forbidden.
    denied: Option<String>,
}

impl Store {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap()
    }

    /// Stores an object under a new revision.
    fn put(&self, contents: &mut Contents, path: &str, mut object: Value) -> Value {
        let revision = *self.changes.borrow() + 1;
        object["metadata"]["resourceVersion"] = revision.to_string().into();
        contents.objects.insert(path.to_owned(), object.clone());
        contents.history.push((revision, path.to_owned(), object.clone()));
        self.changes.send_replace(revision);
        object
    }

    fn patch(&self, path: &str, patch: &Value) -> Response {
        let mut contents = self.contents();
        let Some(mut object) = contents.objects.get(path).cloned() else {
            return error_response(404, "NotFound");
        };
        if contents.conflicts > 0 {
            contents.conflicts -= 1;
            self.put(&mut contents, path, object.clone());
        }
        let latest = &contents.objects[path]["metadata"]["resourceVersion"];
        if patch["metadata"]["resourceVersion"] != *latest {
            return error_response(409, "Conflict");
        }
        let before = object["spec"].clone();
        merge(&mut object, patch);
        if object["spec"] != before {
            let generation = object["metadata"]["generation"].as_i64().unwrap_or_default();
            object["metadata"]["generation"] = (generation + 1).into();
        }
        axum::Json(self.put(&mut contents, path, object)).into_response()
    }

    /// Streams the changes of a collection after a revision.
    fn watch(self: Arc<Self>, collection: String, since: u64) -> Response {
        let latest = self.changes.subscribe();
        let next = move |(since, mut latest): (u64, watch::Receiver<u64>)| {
            let (store, collection) = (Arc::clone(&self), format!("{collection}/"));
            async move {
                loop {
                    let change = store
                        .contents()
                        .history
                        .iter()
                        .find_map(|(revision, path, object)| {
                            let is_next = *revision > since && path.starts_with(&collection);
                            is_next.then(|| (*revision, json!({"type": "MODIFIED", "object": object})))
                        });
                    if let Some((revision, event)) = change {
                        return Some((Ok::<_, Infallible>(format!("{event}\n")), (revision, latest)));
                    }
                    latest.changed().await.ok()?;
                }
            }
        };
        Body::from_stream(unfold((since, latest), next)).into_response()
    }
}

/// RFC 7396.
fn merge(target: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (name, value) in fields {
        match value {
            Value::Null => drop(target.as_object_mut().unwrap().remove(name)),
            value => merge(&mut target[name], value),
        }
    }
}

fn error_response(code: u16, reason: &str) -> Response {
    let status =
        json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": reason});
    (StatusCode::from_u16(code).unwrap(), axum::Json(status)).into_response()
}

async fn handle(State(store): State<Arc<Store>>, method: Method, uri: Uri, body: Bytes) -> Response {
    let (path, query) = (uri.path().to_owned(), uri.query().unwrap_or_default());
    if store
        .contents()
        .denied
        .as_ref()
        .is_some_and(|denied| path.starts_with(denied))
    {
        return error_response(403, "Forbidden");
    }
    if method == Method::PATCH {
        assert!(!query.contains("fieldManager=kubectl"), "Flux would undo this");
        return store.patch(&path, &serde_json::from_slice(&body).unwrap());
    }
    if query.contains("watch=true") {
        let since = query
            .split('&')
            .find_map(|pair| pair.strip_prefix("resourceVersion="));
        return store.watch(path, since.unwrap().parse().unwrap());
    }
    let contents = store.contents();
    match contents.objects.get(&path) {
        Some(Value::String(text)) => return text.clone().into_response(),
        Some(object) => return axum::Json(object).into_response(),
        None => {}
    }
    // The namespace is followed by the kind and then the name.
    let is_collection = path.split('/').skip_while(|part| *part != "namespaces").count() <= 3;
    if !is_collection {
        return error_response(404, "NotFound");
    }
    let within = format!("{path}/");
    let items = contents
        .objects
        .iter()
        .filter(|(path, object)| path.starts_with(&within) && object.is_object());
    let items: Vec<_> = items.map(|(_, object)| object).collect();
    let revision = store.changes.borrow().to_string();
    axum::Json(json!({"metadata": {"resourceVersion": revision}, "items": items})).into_response()
}

impl Api {
    /// Starts a server with the PliantCluster `shop`, which has this status and these additional spec fields.
    pub fn with(spec: &Value, status: Value) -> Self {
        let runtime = Runtime::new().unwrap();
        let listener = runtime
            .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
            .unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let store = Arc::new(Store {
            contents: Mutex::default(),
            changes: watch::Sender::new(1),
        });
        let router = Router::new().fallback(handle).with_state(Arc::clone(&store));
        runtime.spawn(async move { axum::serve(listener, router).await });
        let api = Self {
            address,
            store,
            _runtime: runtime,
        };
        let mut cluster = json!({
            "apiVersion": "pliantdb.dev/v1alpha1", "kind": "PliantCluster",
            "metadata": {"name": "shop", "namespace": "sales", "generation": 1},
            "spec": {"storage": {"size": "1Gi"}}, "status": status,
        });
        merge(&mut cluster["spec"], spec);
        api.put(&format!("{CLUSTERS}/shop"), cluster);
        api
    }

    /// Stores an object or a pod's log.
    pub fn put(&self, path: &str, object: Value) {
        let mut contents = self.store.contents();
        if object.is_string() {
            drop(contents.objects.insert(path.to_owned(), object));
        } else {
            drop(self.store.put(&mut contents, path, object));
        }
    }

    /// Stores a node's pod and its log.
    pub fn put_node(&self, name: &str, is_ready: bool, log: &str) {
        let ready = if is_ready { "True" } else { "False" };
        let path = format!("/api/v1/namespaces/sales/pods/{name}");
        let pod = json!({
            "metadata": {"name": name, "namespace": "sales"},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        });
        self.put(&path, pod);
        self.put(&format!("{path}/log"), log.into());
    }

    pub fn cluster(&self) -> Value {
        self.store.contents().objects[&format!("{CLUSTERS}/shop")].clone()
    }

    /// Modifies the PliantCluster, as the operator would.
    pub fn change(&self, change: impl FnOnce(&mut Value)) {
        let mut cluster = self.cluster();
        change(&mut cluster);
        self.put(&format!("{CLUSTERS}/shop"), cluster);
    }

    /// Waits until the PliantCluster has a value at this JSON pointer.
    pub fn wait_for(&self, pointer: &str) -> Value {
        let started = Instant::now();
        while started.elapsed() < WAIT_TIMEOUT {
            match self.cluster().pointer(pointer) {
                Some(found) => return found.clone(),
                None => std::thread::sleep(Duration::from_millis(10)),
            }
        }
        panic!("timed out waiting for {pointer}: {:#}", self.cluster());
    }

    /// Makes the next `patches` patches fail with a conflict.
    pub fn inject_conflicts(&self, patches: usize) {
        self.store.contents().conflicts = patches;
    }

    /// Forbids all requests below a path.
    pub fn deny(&self, path: &str) {
        self.store.contents().denied = Some(path.to_owned());
    }
}
