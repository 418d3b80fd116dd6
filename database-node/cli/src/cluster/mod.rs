//! The `cluster` commands, which use the admin API of any node.

mod capacity;
pub(crate) mod connection;
mod join;
mod placement;
pub(crate) mod poller;
mod rebalance;
mod scrub;
mod shards;
mod status;

use std::time::Duration;

use clap::Subcommand;
use pliantdb_core::admin::{
    ClusterStatus, DesiredMode, Failover, FailoverPolicy, LostWrite, LostWrites, Mode, Promotion,
    ReplicationFactor, StartedSwitch,
};
use pliantdb_core::units::parse_positive_duration as parse_duration;
use serde_json::json;

use super::failure::{Failure, Kind};
use super::output::Output;
use connection::{AdminArgs, AdminResponse};
use poller::Poller;

/// The arguments of `pliant-node cluster`.
#[derive(Debug, clap::Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show the cluster's nodes, databases and operations in progress
    Status {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Show which nodes hold each shard, with its size and load, or split a shard
    Shards(shards::ShardsArgs),
    /// Show the disk use and the load of the nodes and databases, and their forecast
    Capacity {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Create a single-use join token and print the command to run on the new node
    Join(join::JoinArgs),
    /// Move all replicas off a node; the first step of removing it
    Drain(DrainArgs),
    /// Cancel a drain, so that the node can hold replicas again
    Undrain {
        /// Node name
        name: String,

        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Drain a node, then remove it from the cluster
    Remove(RemoveArgs),
    /// Make another node the leader
    #[command(
        after_help = "Without --force, the promotion waits until the node has caught up, and no writes are lost. With \
             --force, the old leader's unreplicated writes are lost."
    )]
    Promote(PromoteArgs),
    /// Switch between one-leader mode and quorum mode while the cluster keeps serving
    #[command(
        after_help = "To abort a switch in progress, switch to the previous mode. `switch one-leader --leader NAME` \
             also changes the leader. A new cluster switches to quorum mode by itself at three nodes, unless you have \
             run `switch one-leader`."
    )]
    Switch(SwitchArgs),
    /// Set the failover policy for one-leader mode
    Failover {
        /// How a failed leader is replaced
        policy: Policy,

        /// How long the leader must be unreachable before automatic failover, from 3s to 24h
        #[arg(long, value_name = "DURATION", required_if_eq("policy", "automatic"))]
        delay: Option<String>,

        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Print the unreplicated writes that the --admin node lost in forced failovers, as JSON lines
    LostWrites {
        /// Delete the records after printing them
        #[arg(long)]
        forget: bool,

        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Set the number of replicas per database in quorum mode
    ReplicationFactor {
        /// Number of replicas: 3, 5 or 7
        factor: u8,

        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Verify the checksums of all replicas, compare their contents, and repair what is damaged
    #[command(
        after_help = "The cluster does this by itself once a week. A scrub that is running starts again. The command fails if a \
             replica could not be checked or repaired."
    )]
    Scrub(scrub::ScrubArgs),
    /// Show, approve and configure the moves that keep the nodes evenly loaded
    #[command(subcommand)]
    Rebalance(rebalance::RebalanceCommand),
    /// Set and explain which nodes hold a database
    #[command(subcommand)]
    Placement(placement::PlacementCommand),
}

#[derive(Debug, clap::Args)]
pub(crate) struct WaitArgs {
    /// Return without waiting for the operation to complete
    #[arg(long)]
    no_wait: bool,

    /// Stop waiting after this time; the operation continues [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "no_wait")]
    timeout: Option<Duration>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DrainArgs {
    /// Node name
    name: String,

    #[command(flatten)]
    wait: WaitArgs,

    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// Node name
    name: String,

    /// Remove a permanently lost node without draining it. Its replicas are rebuilt elsewhere, and data that only it
    /// held is lost. The node must never rejoin
    #[arg(long)]
    lost: bool,

    /// Stop waiting for the drain after this time; the drain continues [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "lost")]
    timeout: Option<Duration>,

    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PromoteArgs {
    /// Node to promote. In quorum mode, omit it and pass --force to recover the databases that lost a majority of their
    /// voters
    name: Option<String>,

    /// Force a failover without waiting for the old leader; its unreplicated writes are lost
    #[arg(long)]
    force: bool,

    /// With --force: confirm that the old leader's process has exited and cannot restart until the promotion completes
    #[arg(long, requires = "force", conflicts_with = "accept_split_brain")]
    old_leader_is_gone: bool,

    /// With --force: accept that the old leader may keep acknowledging writes, which will be lost
    #[arg(long, requires = "force")]
    accept_split_brain: bool,

    /// With --force: recover from a single node after a majority of the meta group is lost, such as one of two nodes.
    /// --admin must point to the surviving node
    #[arg(long, requires = "force")]
    unsafe_recovery: bool,

    #[command(flatten)]
    wait: WaitArgs,

    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct SwitchArgs {
    /// Mode to switch to
    mode: ModeArg,

    /// Leader for one-leader mode [default: the current leader]
    #[arg(long, value_name = "NAME")]
    leader: Option<String>,

    #[command(flatten)]
    wait: WaitArgs,

    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum ModeArg {
    /// A write is acknowledged once a majority of the voters has it
    Quorum,
    /// A write is acknowledged once the leader has it
    OneLeader,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum Policy {
    /// An administrator promotes a node
    Manual,
    /// The remaining nodes promote one after the delay
    Automatic,
}

/// Runs a `cluster` command.
pub fn run(args: &ClusterArgs, out: Output) -> Result<(), Failure> {
    match &args.command {
        ClusterCommand::Status { admin } => status::show(&admin.connect()?, out),
        ClusterCommand::Capacity { admin } => capacity::run(admin, out),
        ClusterCommand::Shards(args) => shards::run(args, out),
        ClusterCommand::Scrub(args) => scrub::run(args, out),
        ClusterCommand::Join(args) => join::run(args, out),
        ClusterCommand::Rebalance(command) => rebalance::run(command, out),
        ClusterCommand::Placement(command) => placement::run(command, out),
        ClusterCommand::Drain(args) => drain(args, out),
        ClusterCommand::Undrain { name, admin } => {
            admin
                .connect()?
                .send("POST", &format!("/nodes/{}/undrain", path_segment(name)), None)?;
            print_done(out, "undrained", name)
        }
        ClusterCommand::Remove(args) => remove(args, out),
        ClusterCommand::Promote(args) => promote(args, out),
        ClusterCommand::Switch(args) => switch(args, out),
        ClusterCommand::Failover { policy, delay, admin } => {
            let desired = Failover {
                policy: match policy {
                    Policy::Manual => FailoverPolicy::Manual,
                    Policy::Automatic => FailoverPolicy::Automatic,
                },
                delay: delay.clone(),
            };
            admin.connect()?.send("PUT", "/failover", Some(json!(desired)))?;
            let delay = delay
                .as_ref()
                .map(|delay| format!(" after {delay}"))
                .unwrap_or_default();
            out.result(&format!("failover is {policy:?}{delay}"), &desired)
        }
        ClusterCommand::LostWrites { forget, admin } => print_lost_writes(&admin.connect()?, *forget, out),
        ClusterCommand::ReplicationFactor { factor, admin } => {
            let desired = ReplicationFactor {
                replication_factor: *factor,
            };
            admin
                .connect()?
                .send("PUT", "/replication-factor", Some(json!(desired)))?;
            out.result(&format!("the replication factor is {factor}"), &desired)
        }
    }
}

fn print_done(out: Output, done: &str, name: &str) -> Result<(), Failure> {
    out.result(&format!("{done} {name}"), &json!({"done": done, "name": name}))
}

fn drain(args: &DrainArgs, out: Output) -> Result<(), Failure> {
    let admin = args.admin.connect()?;
    admin.send(
        "POST",
        &format!("/nodes/{}/drain", path_segment(&args.name)),
        None,
    )?;
    if args.wait.no_wait {
        return print_done(out, "draining", &args.name);
    }
    Poller::new(&admin, args.wait.timeout, out).until(|status| has_drained(status, &args.name))?;
    print_done(out, "drained", &args.name)
}

/// Returns `Some` once the node holds no replicas and the cluster has settled.
fn has_drained(status: &ClusterStatus, name: &str) -> Result<Option<()>, Failure> {
    let Some(node) = status.nodes.iter().find(|node| node.name == name) else {
        return Ok(Some(()));
    };
    if node.state == pliantdb_core::admin::NodeState::Active {
        let message = format!("the drain of {name} was cancelled by an undrain request");
        return Err(Failure::new(Kind::Failed, message));
    }
    let is_stable = status.supervised && status.switch.is_none() && is_settled(status);
    Ok((node.holds == 0 && is_stable).then_some(()))
}

const MAX_REMOVAL_CONFLICTS: u32 = 10;

fn remove(args: &RemoveArgs, out: Output) -> Result<(), Failure> {
    let admin = args.admin.connect()?;
    let path = format!("/nodes/{}", path_segment(&args.name));
    if args.lost {
        admin.send("DELETE", &format!("{path}?lost=true"), None)?;
        return print_done(out, "removed", &args.name);
    }
    admin.send("POST", &format!("{path}/drain"), None)?;
    let mut poller = Poller::new(&admin, args.timeout, out);
    let mut conflicts = 0;
    loop {
        poller.until(|status| has_drained(status, &args.name))?;
        match admin.try_send("DELETE", &path, None)? {
            AdminResponse::Success(_) => return print_done(out, "removed", &args.name),
            // The node may have been assigned a replica since the last poll. Any other conflict outlasts the retries.
            AdminResponse::Problem { status: 409, .. } if conflicts < MAX_REMOVAL_CONFLICTS => {
                conflicts += 1;
                poller.sleep()?;
            }
            AdminResponse::Problem { status, detail } => return Err(connection::failure(status, detail)),
        }
    }
}

fn promote(args: &PromoteArgs, out: Output) -> Result<(), Failure> {
    let admin = args.admin.connect()?;
    if args.force && !args.old_leader_is_gone && !args.accept_split_brain {
        return Err(Failure::usage(
            "--force loses the old leader's unreplicated writes. Pass --old-leader-is-gone if its process \
             has exited and cannot restart until the promotion completes. Otherwise pass \
             --accept-split-brain: it may keep acknowledging writes, which will be lost",
        ));
    }
    let promotion = Promotion {
        node: args.name.clone(),
        force: args.force,
        old_leader_is_gone: args.old_leader_is_gone,
        accept_split_brain: args.accept_split_brain,
        unsafe_recovery: args.unsafe_recovery,
    };
    // Without a node name, only the forced failover count shows that the promotion happened.
    let before = if args.force && args.name.is_none() {
        forced_failover_count(&admin.status()?)
    } else {
        0
    };
    let mut poller = Poller::new(&admin, args.wait.timeout, out);
    let started = loop {
        match admin.try_send("POST", "/promote", Some(json!(promotion)))? {
            AdminResponse::Success(started) => break started,
            // The request was forwarded to the failed leader. Forcing is idempotent, so retry.
            AdminResponse::Problem { status: 504, .. } if args.force => poller.sleep()?,
            AdminResponse::Problem { status, detail } => return Err(connection::failure(status, detail)),
        }
    };
    let name = args.name.as_deref().unwrap_or("the databases");
    if args.wait.no_wait {
        return print_done(out, "promoting", name);
    }
    let desired = args
        .name
        .as_ref()
        .map(|name| (Mode::OneLeader, Some(name.as_str())));
    let is_complete = |status: &ClusterStatus| {
        if args.force {
            // The groups cannot settle, because the failed node cannot take up its new role.
            is_failover_complete(status) && (args.name.is_some() || forced_failover_count(status) > before)
        } else {
            is_settled(status)
        }
    };
    wait_for_switch(
        &mut poller,
        connection::parse_json(&started)?,
        desired,
        is_complete,
    )?;
    if args.force {
        report_unrecovered(&admin, out)?;
    }
    print_done(out, "promoted", name)
}

/// Names the databases with a shard that was never forced and has not reached its new leader: no survivor may have it.
fn report_unrecovered(admin: &connection::AdminClient, out: Output) -> Result<(), Failure> {
    if admin.status()?.mode != Mode::OneLeader {
        return Ok(());
    }
    let shards = shards::fetch(admin, None)?.shards;
    let pending = shards.iter().filter(|shard| !shard.settled && shard.forced == 0);
    let mut names: Vec<_> = pending.map(|shard| shard.database.to_string()).collect();
    names.dedup();
    if !names.is_empty() {
        out.note(&format!(
            "These databases are not recovered yet: {}. If they stay unavailable, start a node that holds them and \
             force again, or delete them and import them from a backup",
            names.join(", ")
        ));
    }
    Ok(())
}

/// Whether every group has reached its target membership.
fn is_settled(status: &ClusterStatus) -> bool {
    status.settled == status.groups
}

/// Whether all forced failovers have completed.
fn is_failover_complete(status: &ClusterStatus) -> bool {
    !status.databases.iter().any(|database| database.forcing)
}

/// The total number of forced failovers.
fn forced_failover_count(status: &ClusterStatus) -> u32 {
    status.databases.iter().map(|database| database.forced).sum()
}

fn switch(args: &SwitchArgs, out: Output) -> Result<(), Failure> {
    let admin = args.admin.connect()?;
    let mode = match args.mode {
        ModeArg::Quorum => Mode::Quorum,
        ModeArg::OneLeader => Mode::OneLeader,
    };
    let desired = DesiredMode {
        mode,
        leader: args.leader.clone(),
    };
    let started = admin.send("PUT", "/mode", Some(json!(desired)))?;
    if !args.wait.no_wait {
        let mut poller = Poller::new(&admin, args.wait.timeout, out);
        wait_for_switch(
            &mut poller,
            connection::parse_json(&started)?,
            Some((mode, args.leader.as_deref())),
            is_settled,
        )?;
    }
    let status = admin.status()?;
    let leader = status
        .leader
        .as_ref()
        .map(|leader| format!(", leader {leader}"))
        .unwrap_or_default();
    let in_progress = if status.switch.is_some() {
        ", and a switch is in progress"
    } else {
        ""
    };
    out.result(
        &format!("the mode is {:?}{leader}{in_progress}", status.mode),
        &status,
    )
}

/// Prints the lost writes. With `forget`, deletes each page after printing it.
fn print_lost_writes(admin: &connection::AdminClient, forget: bool, out: Output) -> Result<(), Failure> {
    let mut after = None;
    loop {
        let query = after
            .map(|position| format!("?after={position}"))
            .unwrap_or_default();
        let response = admin.send("GET", &format!("/lost-writes{query}"), None)?;
        let LostWrites { writes } = connection::parse_json(&response)?;
        let Some(last) = writes.last().map(|write| write.place.clone()) else {
            return Ok(());
        };
        for write in &writes {
            let line = serde_json::to_string(write).map_err(anyhow::Error::from)?;
            out.result(&line, write)?;
        }
        // A delete covers one incarnation of a shard, which the first 48 characters of the position identify.
        let same_incarnation =
            |one: &LostWrite, next: &LostWrite| one.place.get(..48) == next.place.get(..48);
        for last_write in writes
            .chunk_by(same_incarnation)
            .filter_map(<[_]>::last)
            .filter(|_| forget)
        {
            admin.send(
                "DELETE",
                &format!("/lost-writes?until={}", last_write.place),
                None,
            )?;
        }
        after = Some(last);
    }
}

/// Waits until a mode or leader change completes.
fn wait_for_switch(
    poller: &mut Poller<'_>,
    started: StartedSwitch,
    desired: Option<(Mode, Option<&str>)>,
    is_complete: impl Fn(&ClusterStatus) -> bool,
) -> Result<(), Failure> {
    let mut was_seen = false;
    poller.until(|status| {
        let has_reached_target = desired.is_none_or(|(mode, leader)| {
            status.mode == mode && leader.is_none_or(|leader| status.leader.as_deref() == Some(leader))
        });
        let in_progress = status.switch.as_ref().map(|switch| switch.id);
        let is_ours = started.switch.is_some() && in_progress == started.switch;
        was_seen |= is_ours;
        if has_reached_target && in_progress.is_none() && status.supervised && is_complete(status) {
            return Ok(Some(()));
        }
        if was_seen && !is_ours && !has_reached_target {
            Err(Failure::new(
                Kind::Failed,
                "the switch was aborted or superseded by another",
            ))
        } else {
            Ok(None)
        }
    })
}

/// Percent-encodes a name as a URL path segment.
fn path_segment(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}
