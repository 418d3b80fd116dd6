//! `kubectl pliant shards`: shows which nodes hold each shard, and splits one.
//!
//! Sizes and loads change constantly, so no resource stores them. The command asks a node through `kubectl exec`.

use pliantdb_core::admin::boundaries::Boundary;
use pliantdb_core::admin::display;
use pliantdb_core::admin::shards::ShardStatus;
use serde_json::Value;

use crate::access::Access;
use crate::failure::{Failure, Kind};
use crate::objects;
use crate::output::{Output, table};

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct ShardsArgs {
    #[command(subcommand)]
    command: Option<Command>,

    /// The PliantCluster
    #[arg(required = true)]
    name: Option<String>,

    /// Show only this database, by its name in the cluster
    #[arg(long, value_name = "NAME")]
    database: Option<String>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Split a shard now, even outside a maintenance window, and show the database's shards afterwards
    #[command(
        after_help = "The command waits while the nodes repack the shard, which rewrites its data. If you interrupt it, the \
             split continues. The split raises the database's minimum number of shards, so that no merge undoes it. If a \
             PliantDatabase sets spec.shards, raise that too, because the operator restores it as the minimum."
    )]
    Split {
        /// The PliantCluster
        name: String,

        /// The database, by its name in the cluster
        database: String,

        /// The start of the new shard, such as 4 or 3.25 [default: the middle of the widest shard]
        #[arg(long, value_name = "SLOT")]
        at: Option<Boundary>,
    },
}

pub(crate) async fn run(args: &ShardsArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let mut arguments = vec!["--output".to_owned(), "json".to_owned()];
    let name = if let Some(Command::Split { name, database, at }) = &args.command {
        arguments.insert(0, "split".to_owned());
        arguments.extend(at.map(|at| format!("--at={at}")));
        arguments.extend(["--".to_owned(), database.clone()]);
        name.as_str()
    } else {
        arguments.extend(args.database.iter().map(|name| format!("--database={name}")));
        args.name.as_deref().unwrap_or_default()
    };
    let pod = access.ready_pod(name).await?;
    let mut kubectl = access.kubectl();
    kubectl.args(["exec", &pod, "--container", objects::CONTAINER, "--"]);
    kubectl.args(["pliant-node", "cluster", "shards"]).args(arguments);
    let output = kubectl
        .output()
        .map_err(|error| Failure::usage(format!("cannot run kubectl: {error}")))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(failure(&pod, output.status.code(), &stderr));
    }
    // The notes of a split report its progress, and are outdated by now.
    if let Some(note) = field(&stderr, "note").filter(|_| args.command.is_none()) {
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
