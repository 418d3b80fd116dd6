//! `kubectl pliant shards`: shows which nodes hold each shard, and splits one.

use pliantdb_core::admin::boundaries::Boundary;
use pliantdb_core::admin::display;
use pliantdb_core::admin::shards::ShardStatus;

use crate::access::Access;
use crate::failure::Failure;
use crate::node_command::{self, Reply};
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
    let mut arguments = ["shards", "--output", "json"].map(str::to_owned).to_vec();
    let name = if let Some(Command::Split { name, database, at }) = &args.command {
        arguments.insert(1, "split".to_owned());
        arguments.extend(at.map(|at| format!("--at={at}")));
        arguments.extend(["--".to_owned(), database.clone()]);
        name.as_str()
    } else {
        arguments.extend(args.database.iter().map(|name| format!("--database={name}")));
        args.name.as_deref().unwrap_or_default()
    };
    let Reply {
        results: shards,
        note,
    } = node_command::run::<ShardStatus>(access, name, &arguments).await?;
    // The notes of a split report its progress, and are outdated by now.
    if let Some(note) = note.filter(|_| args.command.is_none()) {
        out.note(&note);
    }
    out.results(
        &table(display::SHARD_HEADINGS, shards.iter().map(display::shard_row)),
        &shards,
    )
}
