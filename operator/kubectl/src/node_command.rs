//! Runs `pliant-node cluster` in a pod, for values that change too often for a resource to store them.

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::access::Access;
use crate::failure::{Failure, Kind};
use crate::objects;

pub(crate) struct Reply<T> {
    pub(crate) results: Vec<T>,
    pub(crate) note: Option<String>,
}

/// `arguments` must select JSON output.
pub(crate) async fn run<T: DeserializeOwned>(
    access: &Access,
    cluster: &str,
    arguments: &[String],
) -> Result<Reply<T>, Failure> {
    let pod = access.ready_pod(cluster).await?;
    let mut kubectl = access.kubectl();
    kubectl.args(["exec", &pod, "--container", objects::CONTAINER, "--"]);
    kubectl.args(["pliant-node", "cluster"]).args(arguments);
    let output = kubectl
        .output()
        .map_err(|error| Failure::usage(format!("cannot run kubectl: {error}")))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(failure(&pod, output.status.code(), &stderr));
    }
    let results = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    Ok(Reply {
        results: results
            .collect::<Result<_, _>>()
            .map_err(|error| Failure::failed(format!("cannot parse the response of {pod}: {error}")))?,
        note: field(&stderr, "note"),
    })
}

/// A field of the JSON lines that `pliant-node` wrote to standard error, among those of `kubectl`.
fn field(stderr: &str, name: &str) -> Option<String> {
    let mut lines = stderr
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.find_map(|line| Some(line.get(name)?.as_str()?.to_owned()))
}

fn failure(pod: &str, code: Option<i32>, stderr: &str) -> Failure {
    let kinds = [Kind::Usage, Kind::Unreachable, Kind::Denied];
    let kind = match kinds.into_iter().find(|kind| code == Some(kind.code().into())) {
        Some(kind) => kind,
        None if stderr.contains("(Forbidden)") => Kind::Denied,
        None => Kind::Failed,
    };
    let message = field(stderr, "message");
    Failure::new(
        kind,
        message.unwrap_or_else(|| format!("cannot run pliant-node in {pod}: {}", stderr.trim())),
    )
}
