//! `kubectl pliant shards`: shows which nodes hold each shard.
//!
//! Sizes and loads change constantly, so no resource stores them. The command asks a node through `kubectl exec`.

use pliantdb_core::admin::display;
use pliantdb_core::admin::shards::ShardStatus;
use serde_json::Value;

use crate::access::Access;
use crate::failure::{Failure, Kind};
use crate::objects;
use crate::output::{Output, table};

#[derive(Debug, clap::Args)]
pub(crate) struct ShardsArgs {
    /// The PliantCluster
    name: String,

    /// Show only this database, by its name in the cluster
    #[arg(long, value_name = "NAME")]
    database: Option<String>,
}

pub(crate) async fn run(args: &ShardsArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let pod = access.ready_pod(&args.name).await?;
    let mut kubectl = access.kubectl();
    kubectl.args(["exec", &pod, "--container", objects::CONTAINER, "--"]);
    kubectl.args(["pliant-node", "cluster", "shards", "--output", "json"]);
    kubectl.args(args.database.iter().map(|name| format!("--database={name}")));
    let output = kubectl
        .output()
        .map_err(|error| Failure::usage(format!("cannot run kubectl: {error}")))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(failure(&pod, output.status.code(), &stderr));
    }
    if let Some(note) = field(&stderr, "note") {
        out.note(&note);
    }
    let shards = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    let shards: Vec<ShardStatus> = shards
        .collect::<Result<_, _>>()
        .map_err(|error| Failure::failed(format!("cannot parse the response of {pod}: {error}")))?;
    out.results(
        &table(display::SHARD_HEADINGS, shards.iter().map(display::shard_row)),
        &shards,
    )
}

/// A field of the JSON lines that `pliant-node` wrote to standard error, among those of `kubectl`.
fn field(stderr: &str, name: &str) -> Option<String> {
    let mut lines = stderr
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.find_map(|line| Some(line.get(name)?.as_str()?.to_owned()))
}

fn failure(pod: &str, code: Option<i32>, stderr: &str) -> Failure {
    if stderr.contains("unrecognized subcommand") {
        return Failure::failed(format!(
            "{pod} runs a version of PliantDB without shards; upgrade the cluster"
        ));
    }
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
