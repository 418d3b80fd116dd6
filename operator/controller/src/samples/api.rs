//! A fake API server that stores objects of any kind.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use hyper::{Method, Request, Response, Uri};
use kube::Client;
use kube::client::Body;
use percent_encoding::percent_decode_str;
use pliantdb_core::sync::{Mutex, MutexGuard};
use serde_json::{Value, json};

/// An API server in memory. Clones share it.
#[derive(Clone, Default)]
pub struct Api(Arc<Mutex<Objects>>);

#[derive(Default)]
pub struct Objects {
    /// The objects by URL path.
    pub by_path: BTreeMap<String, Value>,
    /// The paths that were read, with the label selector for lists.
    pub reads: Vec<String>,
    pub writes: u64,
    /// The writes that opened or closed a PodDisruptionBudget.
    pub pdb_changes: u64,
    pub last_write: String,
    /// The number of writes that succeed before all further ones fail.
    pub writes_left: Option<u64>,
    /// The path prefix of an API that is not installed.
    pub unknown: Option<&'static str>,
    /// The message with which admission refuses dry runs.
    pub refusal: Option<String>,
    /// A status field that the installed CRDs lack.
    pub undeclared: Option<&'static str>,
}

impl Api {
    pub fn client(&self) -> Client {
        let api = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let api = api.clone();
            async move {
                let (head, body) = request.into_parts();
                // Other patch types cannot create objects.
                let is_apply = head
                    .headers
                    .get("content-type")
                    .is_some_and(|kind| kind == "application/apply-patch+yaml");
                let body = body.collect_bytes().await.unwrap_or_default();
                let body = serde_json::from_slice(&body).unwrap_or_default();
                let (status, reply) = api.objects().handle(&head.method, &head.uri, body, is_apply);
                let mut response = Response::new(Body::from(reply.to_string().into_bytes()));
                *response.status_mut() = status.try_into().expect("a status");
                Ok::<_, Infallible>(response)
            }
        });
        Client::new(service, "store")
    }

    pub fn objects(&self) -> MutexGuard<'_, Objects> {
        self.0.lock()
    }
}

impl Objects {
    fn handle(&mut self, method: &Method, uri: &Uri, body: Value, is_apply: bool) -> (u16, Value) {
        let path = uri.path();
        if self.unknown.is_some_and(|unknown| path.starts_with(unknown)) {
            return (404, json!("404 page not found"));
        }
        if *method == Method::GET {
            if is_collection(path) {
                return (200, self.list(path, uri.query().unwrap_or_default()));
            }
            self.reads.push(path.to_owned());
            let found = self.by_path.get(path);
            return found.map_or_else(|| failure(404, "NotFound"), |object| (200, object.clone()));
        }
        if uri.query().is_some_and(|query| query.contains("dryRun=All")) {
            return self.dry_run(path, body);
        }
        if self
            .undeclared
            .is_some_and(|field| !body["status"][field].is_null())
        {
            return failure(500, "field not declared in schema");
        }
        match &mut self.writes_left {
            Some(0) => return failure(500, "InternalError"),
            Some(left) => *left -= 1,
            None => {}
        }
        if *method == Method::DELETE {
            self.writes += 1;
            let removed = self.by_path.remove(path);
            return removed.map_or_else(|| failure(404, "NotFound"), |object| (200, object));
        }
        self.last_write = format!("{method} {path} {body}");
        let path = match (method, body["metadata"]["name"].as_str()) {
            (&Method::POST, Some(name)) if !self.by_path.contains_key(&format!("{path}/{name}")) => {
                format!("{path}/{name}")
            }
            (&Method::POST, _) => return failure(409, "AlreadyExists"),
            _ => path.strip_suffix("/status").unwrap_or(path).to_owned(),
        };
        if *method == Method::PATCH && !is_apply && !self.by_path.contains_key(&path) {
            return failure(404, "NotFound");
        }
        let object = self.by_path.entry(path).or_default();
        let spec = object["spec"].clone();
        let expected = &body["metadata"]["resourceVersion"];
        if !expected.is_null() && *expected != object["metadata"]["resourceVersion"] {
            return failure(409, "Conflict");
        }
        if let (true, Value::Object(applied)) = (is_apply, &body) {
            // Fields that are no longer applied are removed. Only metadata has several field managers.
            let all = applied.keys().filter(|key| *key != "metadata");
            all.for_each(|key| object[key] = Value::Null);
        }
        merge(object, body);
        self.writes += 1;
        let metadata = &mut object["metadata"];
        metadata["resourceVersion"] = self.writes.to_string().into();
        if metadata["uid"].is_null() {
            metadata["uid"] = format!("u-{}", self.writes).into();
        }
        if !spec.is_null() && object["spec"]["maxUnavailable"] != spec["maxUnavailable"] {
            self.pdb_changes += 1;
        }
        if object["spec"] != spec {
            let generation = object["metadata"]["generation"].as_i64().unwrap_or_default();
            object["metadata"]["generation"] = (generation + 1).into();
        }
        (200, object.clone())
    }

    /// As in Kubernetes, admission comes before the check of the name.
    fn dry_run(&self, collection: &str, object: Value) -> (u16, Value) {
        if let Some(message) = &self.refusal {
            let (code, mut status) = failure(403, "Forbidden");
            status["message"] = message.as_str().into();
            return (code, status);
        }
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        if self.by_path.contains_key(&format!("{collection}/{name}")) {
            failure(409, "AlreadyExists")
        } else {
            (201, object)
        }
    }

    /// The objects of a collection that match the label selector.
    fn list(&mut self, path: &str, query: &str) -> Value {
        let selector = query
            .split('&')
            .find_map(|part| part.strip_prefix("labelSelector="));
        let selector = percent_decode_str(selector.unwrap_or_default()).decode_utf8_lossy();
        let is_selected = |object: &Value| {
            let found = &object["metadata"]["labels"];
            let mut terms = selector.split(',').filter(|term| !term.is_empty());
            terms.all(|term| {
                match (
                    term.split_once("!="),
                    term.split_once('='),
                    term.strip_prefix('!'),
                ) {
                    (Some((key, value)), ..) => found[key] != *value,
                    (_, Some((key, value)), _) => found[key] == *value,
                    (.., Some(key)) => found[key].is_null(),
                    _ => !found[term].is_null(),
                }
            })
        };
        let is_in_collection =
            |found: &str| found.strip_prefix(path).is_some_and(|name| name.starts_with('/'));
        let objects = self.by_path.iter();
        let items = objects.filter(|(path, object)| is_in_collection(path) && is_selected(object));
        let items: Vec<_> = items.map(|(_, object)| object.clone()).collect();
        self.reads.push(format!("{path}?{selector}"));
        json!({"kind": "List", "apiVersion": "v1", "metadata": {}, "items": items})
    }
}

/// Whether a path names a namespaced collection.
fn is_collection(path: &str) -> bool {
    let namespaced = path.split_once("/namespaces/");
    namespaced.is_some_and(|(_, rest)| rest.split('/').count() == 2)
}

/// RFC 7386.
pub fn merge(object: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else {
        *object = patch;
        return;
    };
    if !object.is_object() {
        *object = json!({});
    }
    for (key, value) in patch {
        match value {
            Value::Null => drop(object.as_object_mut().and_then(|object| object.remove(&key))),
            value => merge(&mut object[key], value),
        }
    }
}

fn failure(code: u16, reason: &str) -> (u16, Value) {
    (
        code,
        json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": reason}),
    )
}
