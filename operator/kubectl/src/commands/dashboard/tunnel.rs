//! An HTTP client for one node, through `kubectl port-forward`.

use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use axum::http::{Request, Response, Uri};
use kube::client::Body;
use kube::{Client, Config, ResourceExt};
use tokio::sync::{Mutex, oneshot};

use crate::access::Access;
use crate::failure::{Failure, Kind, error_chain};

const HTTP_PORT: u16 = 6480;
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a new port-forward after a failure, so that the dashboard survives the restart of a pod.
pub(super) struct Tunnel {
    access: Arc<Access>,
    cluster: String,
    /// The pod that the user chose.
    pod: Option<String>,
    current: Mutex<Option<PortForward>>,
}

struct PortForward {
    kubectl: Kubectl,
    client: Client,
}

/// Stops the process when dropped.
struct Kubectl(Child);

impl Drop for Kubectl {
    fn drop(&mut self) {
        // These fail only if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Tunnel {
    pub(super) fn new(access: Arc<Access>, cluster: String, pod: Option<String>) -> Self {
        Self {
            access,
            cluster,
            pod,
            current: Mutex::default(),
        }
    }

    /// Fails if the node is unreachable or has no dashboard.
    pub(super) async fn check_dashboard(&self) -> Result<(), Failure> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = Uri::from_static("/ui/");
        match self.send(request).await?.status() {
            status if status.is_success() => Ok(()),
            status => Err(Failure::failed(format!(
                "the nodes of {} have no dashboard (GET /ui/ returned {status})",
                self.cluster
            ))),
        }
    }

    /// Does not retry, because the request may be a write.
    pub(super) async fn send(&self, request: Request<Body>) -> Result<Response<Body>, Failure> {
        let (client, process) = self.client().await?;
        match client.send(request).await {
            Ok(response) => Ok(response),
            Err(error) => {
                self.current
                    .lock()
                    .await
                    .take_if(|forward| forward.kubectl.0.id() == process);
                let message = format!(
                    "cannot reach the node through kubectl port-forward: {}",
                    error_chain(&error)
                );
                Err(Failure::new(Kind::Unreachable, message))
            }
        }
    }

    /// The client, and the process id of its kubectl.
    async fn client(&self) -> Result<(Client, u32), Failure> {
        let mut current = self.current.lock().await;
        // After kubectl exits, any process can take its port, and must not receive credentials.
        current.take_if(|forward| !matches!(forward.kubectl.0.try_wait(), Ok(None)));
        let forward = match current.take() {
            Some(forward) => forward,
            None => self.open().await?,
        };
        let forward = current.insert(forward);
        Ok((forward.client.clone(), forward.kubectl.0.id()))
    }

    async fn open(&self) -> Result<PortForward, Failure> {
        let has_tls = self.access.cluster(&self.cluster).await?.spec.tls.is_some();
        let (kubectl, address) = start(&self.access, &self.pod().await?).await?;
        let url = format!("{}://{address}", if has_tls { "https" } else { "http" });
        let mut config = Config::new(url.parse().map_err(Failure::failed)?);
        // The API server has already authenticated the pod, whose certificate need not name a loopback address.
        config.accept_invalid_certs = true;
        config.default_retry = false;
        Ok(PortForward {
            kubectl,
            client: Client::try_from(config)?,
        })
    }

    async fn pod(&self) -> Result<String, Failure> {
        let Some(pod) = &self.pod else {
            return self.access.ready_pod(&self.cluster).await;
        };
        let pods = self.access.pods(&self.cluster).await?;
        let names: Vec<_> = pods.iter().map(ResourceExt::name_any).collect();
        if !names.contains(pod) {
            let (cluster, names) = (&self.cluster, names.join(", "));
            return Err(Failure::usage(format!(
                "{pod} is not a node of {cluster}; choose one of: {names}"
            )));
        }
        Ok(pod.clone())
    }
}

/// Starts `kubectl port-forward`, and waits until it reports its local address.
async fn start(access: &Access, pod: &str) -> Result<(Kubectl, SocketAddr), Failure> {
    let mut command = access.kubectl();
    command.args(["port-forward", "--address=127.0.0.1"]);
    command.arg(format!("pod/{pod}")).arg(format!(":{HTTP_PORT}"));
    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = child.map_err(|error| Failure::usage(format!("cannot run kubectl: {error}")))?;
    let (stdout, stderr, kubectl) = (child.stdout.take(), child.stderr.take(), Kubectl(child));

    // Both pipes are read to their end, because kubectl writes a line for each connection and would block.
    let ((report_address, address), (report_errors, errors)) = (oneshot::channel(), oneshot::channel());
    thread::spawn(move || {
        let mut lines = stdout
            .into_iter()
            .flat_map(|pipe| BufReader::new(pipe).lines().map_while(Result::ok));
        let _ = report_address.send(lines.find_map(|line| parse_address(&line)));
        lines.for_each(drop);
    });
    thread::spawn(move || {
        let _ = report_errors.send(stderr.and_then(|pipe| io::read_to_string(pipe).ok()));
    });
    let started = async {
        match address.await {
            Ok(Some(address)) => Ok(address),
            _ => Err(errors.await.ok().flatten().unwrap_or_default()),
        }
    };
    let started = tokio::time::timeout(START_TIMEOUT, started).await;
    let address = started
        .unwrap_or_else(|_| Err("it timed out".to_owned()))
        .map_err(|cause| {
            let kind = if cause.contains("forbidden") {
                Kind::Denied
            } else {
                Kind::Unreachable
            };
            Failure::new(
                kind,
                format!("kubectl port-forward to {pod} failed: {}", cause.trim()),
            )
        })?;
    Ok((kubectl, address))
}

/// Parses `Forwarding from 127.0.0.1:41234 -> 6480`.
fn parse_address(line: &str) -> Option<SocketAddr> {
    line.strip_prefix("Forwarding from ")?
        .split(' ')
        .next()?
        .parse()
        .ok()
}
