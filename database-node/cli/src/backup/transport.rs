//! Sends recovery requests to the admin listeners of a cluster.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use pliantdb_core::sync::Mutex;
use pliantdb_storage::internal::recovery::protocol;
use pliantdb_storage::internal::recovery::protocol::{CallError, Describe, Description, Request, Transport};

use crate::cluster::connection::{Access, AdminClient, AdminResponse, base_url};
use crate::failure::{Failure, Kind};
use crate::output::Output;

const ROOT: &str = "/admin/v1/recovery/";
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// How long a command waits for the other nodes after the first has responded.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);
/// Keeps the error short enough for a pod's termination message.
const MAX_REPORTED_NODES: usize = 5;

pub(super) struct HttpTransport {
    access: Arc<Access>,
    endpoints: Vec<Arc<Endpoint>>,
}

struct Endpoint {
    url: String,
    state: Mutex<State>,
}

struct State {
    client: Arc<AdminClient>,
    /// From the last description, unless the endpoint has failed since.
    identity: Option<Identity>,
    /// A failed endpoint is tried last, until a probe succeeds.
    has_failed: bool,
    unavailable_at: Option<Instant>,
    probe_ended: Option<Instant>,
    is_probing: bool,
}

#[derive(Clone)]
struct Identity {
    cluster: String,
    node: String,
}

/// A failure that another endpoint may not have. The most informative is the greatest.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Unreachable(String),
    Unsupported(String),
    Denied(String),
}

/// The inner result is the cluster's response.
type Attempt = Result<Result<Vec<u8>, CallError>, Fault>;

fn classify(response: Result<AdminResponse, Failure>) -> Attempt {
    match response {
        Ok(AdminResponse::Success(body)) => Ok(Ok(body)),
        Ok(AdminResponse::Problem { status, detail }) => match status {
            401 | 403 => Err(Fault::Denied(detail)),
            404 | 405 => Err(Fault::Unsupported(format!(
                "{detail}; check that this is its admin listener. A standalone node must become a one-node cluster"
            ))),
            501 => Err(Fault::Unsupported(detail)),
            408 | 429 | 502..=504 => Ok(Err(CallError::Unavailable(detail))),
            410 => Ok(Err(CallError::Gone(detail))),
            _ => Ok(Err(CallError::Refused(detail))),
        },
        Err(failure) => Err(Fault::Unreachable(failure.message)),
    }
}

/// The error when no node responded. The quickest failure can be that of a node that is known to be down, so it is not enough.
fn combine(failures: &[Failure]) -> Option<Failure> {
    let first = failures.first()?;
    if first.kind != Kind::Unreachable {
        return Some(Failure::new(first.kind, &first.message));
    }
    let shown = failures.iter().take(MAX_REPORTED_NODES);
    let mut reasons = Vec::from_iter(shown.map(|failure| failure.message.clone()));
    if failures.len() > reasons.len() {
        reasons.push(format!("none of the {} nodes is reachable", failures.len()));
    }
    Some(Failure::new(Kind::Unreachable, reasons.join("; ")))
}

impl Endpoint {
    fn send(&self, name: &str, body: &[u8]) -> Attempt {
        let client = Arc::clone(&self.state.lock().client);
        let attempt = classify(client.exchange("POST", name, Some(body)));
        let mut state = self.state.lock();
        state.has_failed = attempt.is_err();
        match &attempt {
            Err(_) => state.identity = None,
            Ok(Err(CallError::Unavailable(_))) => state.unavailable_at = Some(Instant::now()),
            Ok(Ok(response)) if name == Describe::NAME => {
                let described = protocol::decode::<Description>(response.clone()).ok();
                state.identity =
                    described.map(|(Description { cluster, node, .. }, _)| Identity { cluster, node });
            }
            Ok(_) => {}
        }
        attempt
    }

    /// Learns the node's name. After a failure, it also picks up a rotated token or CA.
    fn probe(&self, access: &Access) -> Option<Fault> {
        let has_failed = self.state.lock().has_failed;
        if has_failed && let Ok(client) = access.client(self.url.clone(), ROOT) {
            self.state.lock().client = Arc::new(client);
        }
        let body = protocol::encode(&Describe::default(), &[]).unwrap_or_default();
        let fault = self.send(Describe::NAME, &body).err();
        let mut state = self.state.lock();
        state.is_probing = false;
        state.probe_ended = Some(Instant::now());
        fault
    }
}

impl HttpTransport {
    /// Sends no request. `flag` names the origin of the URLs in errors.
    pub(super) fn new(urls: &[String], flag: &str, access: Access) -> Result<Self, Failure> {
        let mut endpoints = Vec::new();
        for url in urls {
            let url = base_url(url, flag)?;
            let state = Mutex::new(State {
                client: Arc::new(access.client(url.clone(), ROOT)?),
                identity: None,
                has_failed: false,
                unavailable_at: None,
                probe_ended: None,
                is_probing: false,
            });
            endpoints.push(Arc::new(Endpoint { url, state }));
        }
        Ok(Self {
            access: Arc::new(access),
            endpoints,
        })
    }

    /// Clients for other routes of the same nodes.
    pub(super) fn clients(&self, root: &'static str) -> Result<Vec<AdminClient>, Failure> {
        self.endpoints
            .iter()
            .map(|endpoint| self.access.client(endpoint.url.clone(), root))
            .collect()
    }

    /// Learns the names of the nodes before the first request. Wrong URLs or credentials fail here, without retries.
    pub(super) fn connect(&self, out: Output) -> Result<(), Failure> {
        let (probes, mut failures) = (self.start_probes(|state| state.identity.is_none()), Vec::new());
        let mut deadline = None::<Instant>;
        while let Some(fault) = match deadline {
            Some(deadline) => probes
                .recv_timeout(deadline.saturating_duration_since(Instant::now()))
                .ok(),
            None => probes.recv().ok(),
        } {
            match fault {
                Some(Fault::Unreachable(reason)) => failures.push(Failure::new(Kind::Unreachable, reason)),
                Some(Fault::Denied(reason)) => failures.insert(0, Failure::new(Kind::Denied, reason)),
                Some(Fault::Unsupported(_)) | None => {
                    deadline = deadline.or(Some(Instant::now() + STRAGGLER_TIMEOUT));
                }
            }
        }
        if deadline.is_none()
            && let Some(failure) = combine(&failures)
        {
            return Err(failure);
        }
        for failure in failures {
            out.warning(&failure.message);
        }
        self.check_cluster().map_err(Failure::usage)
    }

    /// The id of the cluster, once [`Self::connect`] has reached one of its nodes.
    pub(super) fn cluster(&self) -> Option<String> {
        let mut endpoints = self.endpoints.iter();
        endpoints.find_map(|endpoint| Some(endpoint.state.lock().identity.as_ref()?.cluster.clone()))
    }

    /// Probes in the background, so that no request waits for a dead node.
    fn start_probes(&self, is_needed: impl Fn(&State) -> bool) -> mpsc::Receiver<Option<Fault>> {
        let (sender, receiver) = mpsc::channel();
        for endpoint in &self.endpoints {
            let mut state = endpoint.state.lock();
            if is_needed(&state)
                && !state.is_probing
                && state.probe_ended.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL)
            {
                let (endpoint, access, sender) =
                    (Arc::clone(endpoint), Arc::clone(&self.access), sender.clone());
                let probe = move || sender.send(endpoint.probe(&access)).is_ok();
                state.is_probing = thread::Builder::new().spawn(probe).is_ok();
            }
        }
        receiver
    }

    /// Requests name databases by id, so a failover to another cluster would mix their data.
    fn check_cluster(&self) -> Result<(), String> {
        let mut known = self.endpoints.iter().filter_map(|endpoint| {
            let identity = endpoint.state.lock().identity.clone()?;
            Some((&endpoint.url, identity.cluster))
        });
        let Some((url, cluster)) = known.next() else {
            return Ok(());
        };
        match known.find(|(_, other)| *other != cluster) {
            Some((other_url, other)) => Err(format!(
                "{url} belongs to the cluster {cluster}, but {other_url} to {other}; list only the nodes of one cluster"
            )),
            None => Ok(()),
        }
    }
}

impl Transport for HttpTransport {
    fn send(&self, preferred: Option<&str>, name: &str, body: Vec<u8>) -> Result<Vec<u8>, CallError> {
        let checked = self.check_cluster();
        // After a cluster is recreated, some identities are outdated.
        self.start_probes(|state| state.identity.is_none() || checked.is_err());
        checked.map_err(CallError::Refused)?;
        let mut endpoints = Vec::from_iter(&self.endpoints);
        endpoints.sort_by_cached_key(|endpoint| {
            let state = endpoint.state.lock();
            let node = state.identity.as_ref().map(|identity| identity.node.as_str());
            (
                state.has_failed,
                node.is_none(),
                node != preferred,
                state.unavailable_at,
            )
        });
        let mut worst = None::<Fault>;
        for endpoint in endpoints {
            match endpoint.send(name, &body) {
                Ok(response) => return response,
                Err(fault) => worst = worst.max(Some(fault)),
            }
        }
        Err(match worst {
            Some(Fault::Unreachable(reason)) => CallError::Unavailable(reason),
            Some(Fault::Unsupported(reason)) => CallError::Unsupported(reason),
            Some(Fault::Denied(reason)) => CallError::Refused(reason),
            None => CallError::Refused(
                "there is no node to send to; pass the URL of an admin listener".to_owned(),
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::extract::Path;
    use axum::http::StatusCode;
    use axum::routing::post;
    use tokio::sync::oneshot;

    use super::*;
    use crate::Format;
    use crate::cluster::connection::AccessArgs;

    struct Node {
        url: String,
        stop: oneshot::Sender<()>,
        thread: thread::JoinHandle<()>,
    }

    /// Responds with its name, and with the status that the request's name spells.
    fn node(cluster: &'static str, name: &'static str) -> Node {
        let respond = move |Path(request): Path<String>, _body: axum::body::Bytes| async move {
            if let Ok(status) = request.parse::<StatusCode>() {
                return (status, name.as_bytes().to_vec());
            }
            let description = serde_json::json!({"cluster": cluster, "node": name, "now": 1, "last_database": 0, "databases": [], "missing": []});
            (StatusCode::OK, protocol::encode(&description, &[]).unwrap())
        };
        let routes = Router::new().route("/admin/v1/recovery/{request}", post(respond));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let listener = runtime
            .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
            .unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (stop, stopped) = oneshot::channel();
        runtime.spawn(async move { axum::serve(listener, routes).await });
        let thread = thread::spawn(move || runtime.block_on(stopped).unwrap_or_default());
        Node { url, stop, thread }
    }

    fn probed(nodes: &[&Node]) -> HttpTransport {
        let urls = Vec::from_iter(nodes.iter().map(|node| node.url.clone()));
        let transport = HttpTransport::new(&urls, "--pull", AccessArgs::default().load().unwrap()).unwrap();
        assert!(
            transport
                .start_probes(|_| true)
                .iter()
                .all(|fault| fault.is_none())
        );
        transport
    }

    #[test]
    fn prefers_the_named_node_and_fails_over() {
        let (a, b) = (node("one", "a"), node("one", "b"));
        let transport = probed(&[&a, &b]);
        let responder = |preferred: Option<&str>| {
            String::from_utf8(transport.send(preferred, "200", Vec::new()).unwrap()).unwrap()
        };
        assert_eq!([None, Some("b"), Some("unknown")].map(responder), ["a", "b", "a"]);
        assert!(matches!(
            transport.send(None, "503", Vec::new()),
            Err(CallError::Unavailable(_))
        ));
        assert_eq!([None, Some("a")].map(responder), ["b", "a"]);
        drop(b.stop);
        b.thread.join().unwrap();
        assert_eq!([Some("b"), None].map(responder), ["a", "a"]);
    }

    #[test]
    fn reports_several_nodes_if_none_is_reachable() {
        for (count, reported) in [(2, 2), (7, MAX_REPORTED_NODES)] {
            let nodes = Vec::from_iter((0..count).map(|_| node("one", "a")));
            let urls = Vec::from_iter(nodes.iter().map(|node| node.url.replace("http:", "https:")));
            let access = AccessArgs::default().load().unwrap();
            // The TLS handshakes fail.
            let transport = HttpTransport::new(&urls, "--pull", access).unwrap();
            let Failure { kind, message } = transport.connect(Output::new(Format::Text)).unwrap_err();
            let named = urls.iter().filter(|url| message.contains(&format!("{url}:")));
            assert_eq!((kind, named.count()), (Kind::Unreachable, reported), "{message}");
            assert_eq!(message.ends_with("none of the 7 nodes is reachable"), count == 7);
        }
    }

    #[test]
    fn maps_statuses_to_errors() {
        let a = node("one", "a");
        let transport = probed(&[&a]);
        let error = |status: &str| transport.send(None, status, Vec::new()).unwrap_err();
        assert!(matches!(error("429"), CallError::Unavailable(_)));
        assert!(matches!(error("410"), CallError::Gone(_)));
        assert!(matches!(error("404"), CallError::Unsupported(_)));
        assert!(matches!(error("501"), CallError::Unsupported(_)));
        assert!(matches!(error("403"), CallError::Refused(_)));
        assert!(matches!(error("409"), CallError::Refused(_)));
    }

    #[test]
    fn refuses_nodes_of_different_clusters() {
        let (a, b) = (node("one", "a"), node("two", "b"));
        let transport = probed(&[&a, &b]);
        let message = transport.connect(Output::new(Format::Text)).unwrap_err().message;
        assert!(message.contains(&a.url) && message.contains(&b.url), "{message}");
        assert_eq!(
            transport.send(None, "200", Vec::new()),
            Err(CallError::Refused(message))
        );
    }
}
