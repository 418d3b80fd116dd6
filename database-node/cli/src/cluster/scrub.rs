//! `pliant-node cluster scrub`.

use pliantdb_core::admin::ClusterStatus;
use pliantdb_core::admin::integrity::StartedScrub;

use super::WaitArgs;
use super::connection::{AdminArgs, AdminClient, parse_json};
use super::poller::Poller;
use crate::failure::{Failure, Kind};
use crate::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct ScrubArgs {
    #[command(flatten)]
    wait: WaitArgs,

    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn run(args: &ScrubArgs, out: Output) -> Result<(), Failure> {
    let admin = args.admin.connect()?;
    let started: StartedScrub = parse_json(&admin.send("POST", "/scrub", None)?)?;
    if args.wait.no_wait {
        return out.result(&format!("started scrub {}", started.scrub), &started);
    }
    let describe = |status: &ClusterStatus| match &status.integrity.running_scrub {
        Some(scrub) => scrub.to_string(),
        None => "waiting for the scrub to start".to_owned(),
    };
    // A later scrub that has replaced this one counts too.
    let scrub =
        Poller::new(&admin, args.wait.timeout, out).poll(AdminClient::status, describe, |status| {
            let last = status.integrity.last_scrub.as_ref();
            Ok(last.filter(|last| last.number >= started.scrub).cloned())
        })?;
    out.result(&format!("scrub {} {scrub}", scrub.number), &scrub)?;
    let problem = if scrub.unrepaired() > 0 {
        "some replicas are not repaired; `pliant-node cluster status` and docs/runbooks/storage-errors.md have the next step"
    } else if scrub.unchecked_replicas > 0 {
        "some replicas were not checked; run the scrub again when all nodes are up and have caught up"
    } else {
        return Ok(());
    };
    Err(Failure::new(Kind::Failed, problem))
}
