//! `kubectl pliant rebalance`: shows or follows the rebalancing plan.

mod view;

use std::time::Duration;

use kube::ResourceExt;
use kube::api::ListParams;
use pliant_crds::{PliantRebalance, RebalancePhase};
use pliantdb_core::units::parse_positive_duration;

use crate::access::Access;
use crate::failure::{Failure, Kind};
use crate::objects;
use crate::output::Output;
use view::View;
pub(crate) use view::unplanned;

/// The operator writes progress every two seconds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show the latest plan: its moves, bytes and duration, and each node's bytes before and after
    Show {
        /// The PliantCluster
        name: String,
    },
    /// Follow the current or next plan until it ends; fails unless it completes
    Watch {
        /// The PliantCluster
        name: String,

        /// Stop watching after this long, as in 10m; the plan continues
        #[arg(long, value_name = "DURATION", value_parser = parse_positive_duration)]
        timeout: Option<Duration>,
    },
}

/// Runs a subcommand.
///
/// # Errors
/// When the cluster cannot be read, or the watched plan does not complete.
pub(crate) async fn run(command: &Command, access: &Access, out: Output) -> Result<(), Failure> {
    match command {
        Command::Show { name } => {
            let view = read(access, name).await?;
            out.result(&view.text(true), &view)
        }
        Command::Watch { name, timeout } => {
            let watched = tokio::time::timeout(timeout.unwrap_or(Duration::MAX), watch(access, name, out));
            watched
                .await
                .unwrap_or_else(|_| Err(Failure::failed("timed out; the rebalance continues")))
        }
    }
}

async fn watch(access: &Access, name: &str, out: Output) -> Result<(), Failure> {
    let mut view = read(access, name).await?;
    // A plan that had ended before the watch began says nothing about the one that the planner is about to make.
    let ended_before = view
        .plan
        .as_ref()
        .filter(|plan| plan.status.phase.is_final())
        .map(|plan| plan.name.clone());
    let mut printed = None;
    loop {
        if printed.as_ref() != Some(&view) {
            out.refresh(&view.text(false), &view)?;
            printed = Some(view.clone());
        }
        let plan = view
            .plan
            .as_ref()
            .filter(|plan| Some(&plan.name) != ended_before.as_ref());
        match plan.map(|plan| (&plan.name, plan.status.phase)) {
            Some((_, RebalancePhase::Completed)) => return Ok(()),
            Some((plan, phase @ (RebalancePhase::Cancelled | RebalancePhase::Failed))) => {
                return Err(Failure::failed(format!(
                    "{plan} did not complete: its phase is {phase:?}"
                )));
            }
            None | Some((_, RebalancePhase::Superseded)) if view.is_idle() => {
                return view
                    .blocked()
                    .map_or(Ok(()), |message| Err(Failure::failed(message)));
            }
            _ => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match read(access, name).await {
            Ok(now) => view = now,
            Err(failure) if failure.kind == Kind::Unreachable => out.note(&failure.message),
            Err(failure) => return Err(failure),
        }
    }
}

async fn read(access: &Access, name: &str) -> Result<View, Failure> {
    let cluster = access.cluster(name).await?;
    let selector = ListParams::default().labels(&objects::selector(name));
    let records = access.api::<PliantRebalance>().list(&selector).await?.items;
    let records = records
        .into_iter()
        .filter(|record| record.spec.cluster == cluster.name_any() && record.status.is_some());
    let latest = records.max_by_key(|record| record.spec.plan);
    Ok(View::new(cluster, latest))
}
