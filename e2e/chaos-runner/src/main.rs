//! `pliant-chaos`, the program behind `e2e/chaos`.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "it is a command")]

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chaos::clients::bank::Bank;
use chaos::clients::recorder::Recorder;
use chaos::clients::writer::Writer;
use chaos::clients::{Shared, final_reads, followers, messages, probe, shards};
use chaos::cluster::{Cluster, ClusterConfig};
use chaos::history::{IncarnationEvent, PROTOCOLS};
use chaos::nemesis::{Interrupted, Nemesis, progress};
use chaos::plan::{Kind, PlanConfig, plan};
use chaos::report::{Run, check_run};
use chaos::shop::Shop;
use chaos::testbed::hosts::enter_namespace;
use chaos::testbed::{PREFIX, cleanup};
use chaos::verify::availability::Guarantees;
use clap::Parser;
use load::Failure;
use pliantdb_core::MIN_APPLY_VERSION;
use pliantdb_core::units::parse_positive_duration;
use pliantdb_testkit::cluster::Mode;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// The longest allowed gap between acknowledged writes while a majority is healthy.
const MAJORITY_MAX_GAP: Duration = Duration::from_secs(15);

/// Runs nodes on isolated hosts, injects faults, and checks the history that clients observed.
#[derive(Debug, Parser)]
#[command(name = "e2e/chaos")]
struct Arguments {
    /// Duration of the run, such as 90s, 10m or 2h.
    #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = parse_positive_duration)]
    duration: Duration,
    /// Seed for the faults and the workload. Defaults to a new seed for each run.
    #[arg(long)]
    seed: Option<u64>,
    /// Replication mode: one-leader or quorum.
    #[arg(long, default_value = "one-leader")]
    mode: Mode,
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Initial number of shards. More than one needs quorum mode, and adds a bank and a shop to the workload.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    shards: u16,
    /// Read replicas per shard. They need quorum mode and more than three nodes.
    #[arg(long, default_value_t = 0)]
    read_replicas: u16,
    /// Number of reading and writing clients, spread over all protocols and nodes.
    #[arg(long, default_value_t = 6)]
    writers: u32,
    /// Faults to inject: kill, stop, cut, slow, lossy, disk, clock, wipe, restart, corrupt, and the admin operations promote,
    /// switch, drain, split and merge. Defaults to all that a cluster of this size survives, except corrupt.
    #[arg(long, value_delimiter = ',', value_name = "KIND,…")]
    faults: Option<Vec<Kind>>,
    /// Perform rolling restarts instead of injecting faults. No operation may fail.
    #[arg(long, conflicts_with = "faults")]
    rolling: bool,
    /// A second pliant-node binary. Every second node (with --rolling, every node) runs it until upgraded.
    #[arg(long, value_name = "PATH")]
    other_binary: Option<PathBuf>,
    /// The highest apply version that the second binary supports. --other-commit sets it.
    #[arg(long, value_name = "VERSION", default_value_t = MIN_APPLY_VERSION)]
    other_apply_version: u16,
    /// Choose one of the two binaries at random on every node start, instead of upgrading.
    #[arg(long, requires = "other_binary", conflicts_with = "rolling")]
    mixed: bool,
    /// Failover policy in one-leader mode. With automatic, replicas replace a lost leader and may lose unreplicated
    /// writes.
    #[arg(long, default_value = "manual")]
    failover: Failover,
    /// Time limit for every node to serve again after a fault.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_positive_duration)]
    recovery: Duration,
    /// Size of each node's disk in MiB. Disks are tmpfs mounts and consume only the memory in use.
    #[arg(long, value_name = "MIB", default_value_t = 4096)]
    disk: u64,
    /// Keep the history even if the run passes.
    #[arg(long)]
    keep: bool,
    /// Stop, as on an interrupt, when the process with this PID exits.
    #[arg(long, value_name = "PID")]
    parent_pid: Option<u32>,
    /// Print the fault schedule and exit.
    #[arg(long)]
    plan: bool,
    /// Check the history that an earlier run kept in this folder, and exit.
    #[arg(long, value_name = "FOLDER")]
    check: Option<PathBuf>,
    /// The pliant-node binary.
    #[arg(long, env = "PLIANT_CHAOS_PROGRAM", value_name = "PATH", hide_env = true)]
    program: PathBuf,
    /// The linearizability checker binary.
    #[arg(long, env = "PLIANT_CHAOS_CHECKER", value_name = "PATH", hide_env = true)]
    checker: PathBuf,
    /// The network emulator binary.
    #[arg(long, env = "PLIANT_CHAOS_NETWORK", value_name = "PATH", hide_env = true)]
    network: PathBuf,
    /// The preload library that skews clocks.
    #[arg(
        long,
        env = "PLIANT_CHAOS_CLOCK_LIBRARY",
        value_name = "PATH",
        hide_env = true
    )]
    clock: PathBuf,
}

/// The automatic failover delay in seconds. Most faults last longer.
const FAILOVER_DELAY_SECONDS: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Failover {
    Manual,
    Automatic,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match &arguments.check {
        Some(folder) => check_history(folder, &arguments.checker),
        None => run(&arguments),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(failure) => {
            eprintln!("e2e/chaos: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Checks the history in `folder` and prints the summary. Returns whether all checks passed.
fn check_history(folder: &Path, checker: &Path) -> Result<bool, Failure> {
    let (summary, failures) = check_run(folder, checker)?;
    for failure in &failures {
        progress(&format!("FAILURE {failure}"));
    }
    println!("{}", serde_json::to_string(&summary)?);
    Ok(failures.is_empty())
}

fn plan_config(arguments: &Arguments, seed: u64) -> PlanConfig {
    let nodes = 0..arguments.nodes;
    let all = || {
        let kinds = Kind::ALL.iter().map(|(_, kind)| *kind);
        // A wipe could destroy the last intact replica.
        let kinds = kinds.filter(|kind| *kind != Kind::Corrupt);
        let kinds = kinds.filter(|kind| arguments.nodes >= kind.min_nodes());
        // Quorum mode has no single leader to promote.
        let kinds = kinds.filter(|kind| arguments.mode == Mode::OneLeader || *kind != Kind::Promote);
        let kinds = kinds.filter(|kind| arguments.shards > 1 || !kind.needs_shards());
        kinds.collect()
    };
    let other = arguments.other_binary.as_ref().filter(|_| !arguments.mixed);
    let to_upgrade = match (other, arguments.rolling) {
        (None, _) => Vec::new(),
        (Some(_), true) => nodes.collect(),
        (Some(_), false) if arguments.nodes == 1 => vec![0],
        (Some(_), false) => nodes.skip(1).step_by(2).collect(),
    };
    PlanConfig {
        seed,
        duration: arguments.duration,
        nodes: arguments.nodes,
        kinds: arguments.faults.clone().unwrap_or_else(all),
        is_rolling: arguments.rolling,
        to_upgrade,
        auto_failover: arguments.failover == Failover::Automatic,
    }
}

/// Returns whether all checks passed.
fn run(arguments: &Arguments) -> Result<bool, Failure> {
    if !(1..=9).contains(&arguments.nodes) {
        return Err(format!("--nodes {} must be from 1 to 9", arguments.nodes).into());
    }
    if arguments.mode == Mode::Quorum && arguments.nodes < 3 {
        return Err("--mode quorum needs at least --nodes 3".into());
    }
    if arguments.shards > 1 && arguments.mode != Mode::Quorum {
        return Err(format!("--shards {} needs --mode quorum", arguments.shards).into());
    }
    if arguments.read_replicas > 0 && (arguments.mode != Mode::Quorum || arguments.nodes < 4) {
        return Err("--read-replicas needs --mode quorum and at least --nodes 4".into());
    }
    if arguments.other_apply_version < MIN_APPLY_VERSION {
        return Err(format!(
            "the second binary has apply version {}, but nodes of two releases serve together only from {MIN_APPLY_VERSION}: \
             use a later --other-commit",
            arguments.other_apply_version
        )
        .into());
    }
    if arguments.shards == 1 && arguments.faults.iter().flatten().any(|kind| kind.needs_shards()) {
        return Err("the faults split and merge need --shards 2 or more".into());
    }
    let auto_failover = arguments.failover == Failover::Automatic;
    if auto_failover && (arguments.mode != Mode::OneLeader || arguments.nodes < 3) {
        return Err("--failover automatic needs --mode one-leader and at least --nodes 3".into());
    }
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    let seed = arguments.seed.unwrap_or(now.as_millis() as u64 % 1_000_000_000);
    let plan_config = plan_config(arguments, seed);
    let rounds = plan(&plan_config);
    progress(&format!(
        "seed {seed}, {} nodes, {}, {} rounds:",
        arguments.nodes,
        arguments.mode.name(),
        rounds.len()
    ));
    rounds.iter().for_each(|round| progress(&round.to_string()));
    if arguments.plan {
        return Ok(true);
    }
    // Install the signal handlers before creating anything, so that an interrupt always cleans up.
    let signal_runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let interrupted = {
        let _entered = signal_runtime.enter();
        interrupted(arguments.parent_pid)?
    };
    cleanup::remove_leftovers()?;
    let folder = std::env::temp_dir().join(format!("{PREFIX}{}", std::process::id()));
    std::fs::create_dir_all(&folder)?;
    let cluster_config = ClusterConfig {
        nodes: arguments.nodes,
        mode: arguments.mode,
        program: arguments.program.clone(),
        other_program: arguments.other_binary.clone(),
        other_apply_version: arguments.other_apply_version,
        others: plan_config.to_upgrade.clone(),
        mixed: arguments.mixed,
        network: arguments.network.clone(),
        clock: arguments.clock.clone(),
        disk_size: arguments.disk << 20,
        seed,
        folder: folder.clone(),
    };
    let task = Task {
        arguments,
        plan_config: &plan_config,
        rounds: &rounds,
        interrupted,
    };
    let result = record_history(&task, &cluster_config);
    let passed = match result {
        Ok(()) => check_history(&folder, &arguments.checker),
        Err(failure) => Err(failure),
    };
    match passed {
        Ok(true) if !arguments.keep => std::fs::remove_dir_all(&folder)?,
        _ => progress(&format!("the history and logs are in {}", folder.display())),
    }
    passed
}

/// The inputs of a run.
struct Task<'r> {
    arguments: &'r Arguments,
    plan_config: &'r PlanConfig,
    rounds: &'r [chaos::plan::Round],
    interrupted: watch::Receiver<bool>,
}

/// Runs the cluster, the workload and the nemesis, and writes the history.
fn record_history(task: &Task<'_>, cluster_config: &ClusterConfig) -> Result<(), Failure> {
    let (arguments, plan_config) = (task.arguments, task.plan_config);
    let mut cluster = Cluster::new(cluster_config)?;
    let host = cluster.clients()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .on_thread_start(move || {
            // Logging is enough: a client in the wrong namespace reaches no node, which fails the run.
            if let Err(error) = enter_namespace(&host) {
                progress(&format!(
                    "cannot move a thread to the clients' network namespace: {error}"
                ));
            }
        })
        .build()?;
    let auto_failover = arguments.failover == Failover::Automatic;
    let guarantees = Guarantees {
        recovery: arguments.recovery,
        delivery: arguments.recovery + Duration::from_secs(30),
        majority_gap: (arguments.mode == Mode::Quorum && arguments.nodes > 2).then_some(MAJORITY_MAX_GAP),
        always_available: arguments.rolling,
    };
    let (state, _) = watch::channel(chaos::clients::State::default());
    let shared = Arc::new(Shared {
        endpoints: cluster.endpoints(),
        token: cluster.token.clone(),
        operation_timeout: Duration::from_secs(if arguments.rolling { 30 } else { 10 }),
        recorder: Recorder::new(&cluster_config.folder)?,
        keys: chaos::clients::keys::Keys::default(),
        last_contact: probe::LastContact::default(),
        state,
    });
    let result = run_workload(&runtime, &mut cluster, &shared, task, guarantees);
    runtime.shutdown_timeout(Duration::from_secs(3));
    let (load, faults, is_complete) = match result {
        Ok((load, faults)) => (load, faults, true),
        Err(failure) if failure.is::<Interrupted>() => return Err(failure),
        // The partial history is still checked.
        Err(failure) => {
            shared
                .recorder
                .failure(&format!("the run was aborted: {failure}"));
            ((0, shared.recorder.now()), 0, false)
        }
    };
    for problem in cluster.shut_down() {
        shared.recorder.failure(&problem);
    }
    for endpoint in &shared.endpoints {
        for (instant, transition, incarnation) in endpoint.transitions() {
            shared.recorder.incarnation_event(&IncarnationEvent {
                at: shared.recorder.at(instant),
                node: endpoint.name.clone(),
                transition,
                incarnation,
            });
        }
    }
    shared.recorder.flush()?;
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let run = Run {
        seed: plan_config.seed,
        nodes: shared
            .endpoints
            .iter()
            .map(|endpoint| endpoint.name.clone())
            .collect(),
        mode: arguments.mode.name().to_owned(),
        load,
        faults,
        is_complete,
        recovery_ms: millis(guarantees.recovery),
        delivery_ms: millis(guarantees.delivery),
        majority_gap_ms: guarantees.majority_gap.map(millis),
        always: guarantees.always_available,
        fails_over: auto_failover,
        has_shop: arguments.shards > 1,
        followers: followers::names(&PROTOCOLS),
    };
    run.save(&cluster_config.folder)
}

/// Returns the start and end times of the workload, and the number of faults injected.
fn run_workload(
    runtime: &Runtime,
    cluster: &mut Cluster,
    shared: &Arc<Shared>,
    task: &Task<'_>,
    guarantees: Guarantees,
) -> Result<((u64, u64), usize), Failure> {
    runtime.block_on(async {
        for node in 0..cluster.len() {
            cluster.start(node)?;
            wait_until_serving(shared, node, guarantees.recovery, &task.interrupted).await?;
        }
        cluster.switch()?;
        if task.arguments.failover == Failover::Automatic {
            cluster.enable_auto_failover(FAILOVER_DELAY_SECONDS)?;
        }
        let sharded = match task.arguments.shards {
            1 => None,
            // Only runtime threads are in the clients' network namespace.
            count => {
                let seed = task.plan_config.seed;
                // A second binary may hold the cluster below the apply version of `shardBy`.
                let shard_by =
                    seed % 2 == 1 && task.arguments.other_binary.is_none() && !task.arguments.rolling;
                Some(tokio::spawn(start_sharded(Arc::clone(shared), count, seed, shard_by)).await??)
            }
        };
        if task.arguments.read_replicas > 0 {
            cluster
                .resharding
                .add_read_replicas(task.arguments.read_replicas)?;
        }
        let mut nemesis = Nemesis {
            cluster,
            shared: Arc::clone(shared),
            guarantees,
            interrupted: task.interrupted.clone(),
            began: Instant::now(),
            duration: task.plan_config.duration,
        };
        let begin = shared.recorder.now();
        let subscribers = messages::subscribe(shared);
        let follower_tasks = followers::start(shared, &PROTOCOLS);
        let publisher = tokio::spawn(messages::publish(Arc::clone(shared)));
        let writers: Vec<_> = (0..task.arguments.writers)
            .map(|number| {
                let index = number as usize;
                let protocol = PROTOCOLS
                    .get(index % PROTOCOLS.len())
                    .copied()
                    .unwrap_or(PROTOCOLS[0]);
                let node = index / PROTOCOLS.len();
                tokio::spawn(Writer::new(shared, number, protocol, node, task.plan_config.seed).run())
            })
            .collect();
        nemesis.begin().await?;
        let faults = nemesis.run(task.rounds).await?;
        let end = shared.recorder.now();
        shared.state.send_modify(|state| state.is_ending = true);
        for task in writers.into_iter().chain([publisher]) {
            task.await?;
        }
        progress("reading everything from every node");
        let mut interrupted = task.interrupted.clone();
        tokio::select! {
            read = read_all(shared, sharded) => read?,
            _ = interrupted.wait_for(|is| *is) => return Err(Interrupted.into()),
        }
        // Let the last published messages arrive.
        tokio::time::sleep(Duration::from_secs(2)).await;
        shared.state.send_modify(|state| state.is_over = true);
        for task in subscribers.into_iter().chain(follower_tasks) {
            task.await?;
        }
        Ok(((begin, end), faults))
    })
}

/// Gives the database `count` shards, and starts the workloads that span them.
async fn start_sharded(
    shared: Arc<Shared>,
    count: u16,
    seed: u64,
    shard_by: bool,
) -> Result<(Bank, Shop), Failure> {
    shards::recreate(&shared, count).await?;
    if shard_by {
        progress("the shop's orders have shardBy: customer");
    }
    let shop = Shop::start(Arc::clone(&shared), seed, shard_by).await?;
    Ok((Bank::start(shared, seed).await?, shop))
}

/// Reads the final state from every node.
async fn read_all(shared: &Arc<Shared>, sharded: Option<(Bank, Shop)>) -> Result<(), Failure> {
    if let Some((bank, shop)) = sharded {
        // The shop is first, because its clients run until it finishes.
        tokio::spawn(shop.finish()).await??;
        tokio::spawn(bank.finish()).await??;
    }
    final_reads::objects(shared).await?;
    let reading = Arc::clone(shared);
    tokio::spawn(async move { final_reads::ledger(&reading).await }).await?
}

/// Waits until a node serves for the first time.
async fn wait_until_serving(
    shared: &Arc<Shared>,
    node: usize,
    limit: Duration,
    interrupted: &watch::Receiver<bool>,
) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let probing = Arc::clone(shared);
        let Err(reason) = tokio::spawn(async move { probe::serves(&probing, node).await }).await? else {
            return Ok(());
        };
        if began.elapsed() > limit {
            return Err(format!("a node did not start: {reason}; see its log in the run's folder").into());
        }
        if *interrupted.borrow() {
            return Err(Interrupted.into());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns a flag that is set on SIGINT, on SIGTERM, or when the process `parent_pid` exits.
fn interrupted(parent_pid: Option<u32>) -> Result<watch::Receiver<bool>, Failure> {
    let (sender, interrupted) = watch::channel(false);
    let (mut int, mut term) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::spawn(async move {
        tokio::select! {
            _ = int.recv() => {}
            _ = term.recv() => {}
            () = wait_for_exit(parent_pid) => {}
        }
        sender.send_replace(true);
        // Keep the sender alive while there are receivers.
        sender.closed().await;
    });
    Ok(interrupted)
}

/// Waits until the process exits, or forever for `None`.
async fn wait_for_exit(process: Option<u32>) {
    let Some(process) = process else {
        return std::future::pending().await;
    };
    let path = Path::new("/proc").join(process.to_string());
    while path.exists() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
