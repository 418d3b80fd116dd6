//! `pliant-node repack`.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

use pliantdb_core::admin::display;
use pliantdb_core::admin::repack::{DatabaseRepack, PATH, RepackReport, RepackState};
use pliantdb_core::{DatabaseName, Error};

use crate::cluster::connection::{AdminArgs, AdminClient, parse_json};
use crate::cluster::poller::Poller;
use crate::directory::{self, DataArgs};
use crate::failure::{Failure, Kind};
use crate::output::Output;

pub(crate) const HELP: &str = "Only databases from older releases or from a sharded cluster need this. Releases up to \
    0.1.1 cannot open the data directory afterwards. \
    It needs free space for a second copy of the largest database. A running node keeps serving \
    requests, and continues if this command is interrupted. After a crash or a restart, run it again to resume. A cluster \
    repacks its shards in its plans instead.";

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
#[command(mut_arg("admin", |arg| arg.help("The node's admin listener: http://HOST[:6483], or https:// if it uses TLS")))]
pub struct RepackArgs {
    /// Repack only this database [default: all]
    #[arg(long, value_name = "NAME")]
    database: Option<DatabaseName>,

    /// Open a stopped node's data directory instead of connecting to --admin
    // Not from PLIANT_DATA, which is set in the container of a running node.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,

    /// With --data: file containing the master key of an encrypted directory; alternatively set PLIANT_MASTER_KEY
    #[arg(long, env = "PLIANT_MASTER_KEY_FILE", value_name = "FILE")]
    master_key_file: Option<PathBuf>,

    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) fn run(args: RepackArgs, out: Output) -> Result<(), Failure> {
    let RepackArgs {
        database,
        data,
        master_key_file,
        admin,
    } = args;
    match data {
        Some(data) => repack_directory(
            &DataArgs {
                data,
                master_key_file,
            },
            database,
            out,
        ),
        None => repack_node(&admin.connect_under(PATH)?, database, out),
    }
}

fn repack_directory(args: &DataArgs, database: Option<DatabaseName>, out: Output) -> Result<(), Failure> {
    let storage = directory::open(args, true)?;
    for name in database.map_or_else(|| storage.names(), |name| vec![name]) {
        let database = storage.get(&name).map_err(Error::from)?;
        let bar = out.progress(None);
        let result = database.repack_with(|bytes| {
            bar.set_position(bytes);
            ControlFlow::Continue(())
        });
        bar.finish_and_clear();
        let repack = DatabaseRepack {
            database: name,
            state: if result.is_ok() {
                RepackState::Done
            } else {
                RepackState::Failed
            },
            bytes_repacked: result.as_ref().map_or(0, |report| report.bytes),
            message: result.err().map(|error| error.to_string()),
        };
        show(&repack, out)?;
    }
    Ok(storage.close().map_err(Error::from)?)
}

fn repack_node(admin: &AdminClient, database: Option<DatabaseName>, out: Output) -> Result<(), Failure> {
    let query = database
        .map(|name| format!("?database={name}"))
        .unwrap_or_default();
    let started: RepackReport = parse_json(&admin.send("POST", &query, None)?)?;
    for DatabaseRepack { database, .. } in started.databases {
        let ended = Poller::new(admin, None, out).with_interval(POLL_INTERVAL).poll(
            |admin| fetch(admin, &database),
            describe,
            |repack| Ok(repack.state.has_ended().then(|| repack.clone())),
        )?;
        show(&ended, out)?;
    }
    Ok(())
}

fn fetch(admin: &AdminClient, database: &DatabaseName) -> Result<DatabaseRepack, Failure> {
    let mut report: RepackReport = parse_json(&admin.send("GET", &format!("?database={database}"), None)?)?;
    report.databases.pop().ok_or_else(|| {
        let message = format!(
            "the node restarted during the repack of database {database}; run this command again to resume"
        );
        Failure::new(Kind::Failed, message)
    })
}

fn show(repack: &DatabaseRepack, out: Output) -> Result<(), Failure> {
    match repack.state {
        RepackState::Failed => Err(Failure::new(Kind::Failed, describe(repack))),
        _ => out.result(&describe(repack), repack),
    }
}

fn describe(repack: &DatabaseRepack) -> String {
    let (database, bytes) = (&repack.database, display::bytes(repack.bytes_repacked));
    match repack.state {
        RepackState::Pending => format!("waiting to repack database {database}"),
        RepackState::Running => format!("repacking database {database} ({bytes} rewritten)"),
        RepackState::Done if repack.bytes_repacked == 0 => {
            format!("database {database} is packed (no records to rewrite)")
        }
        RepackState::Done => format!("repacked database {database} ({bytes} rewritten)"),
        RepackState::Failed => {
            let reason = repack.message.as_deref().unwrap_or_default();
            format!("cannot repack database {database}: {reason}")
        }
    }
}
