//! The fault schedule, generated from a seed before the run starts.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use load::rng::Rng;

/// A host on the emulated network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// The node with this zero-based index.
    Node(usize),
    /// The host that all clients share.
    Clients,
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(index) => write!(f, "n{}", index + 1),
            Self::Clients => f.write_str("clients"),
        }
    }
}

/// A directed link between two hosts.
pub type Link = (Host, Host);

/// The kinds of faults that can be chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Kills and restarts a process.
    Kill,
    /// Pauses a process.
    Stop,
    /// Drops all packets on some links.
    Cut,
    /// Adds latency on some links.
    Slow,
    /// Drops and duplicates packets on some links.
    Lossy,
    /// Fills a disk, nearly or completely.
    Disk,
    /// Steps a wall clock.
    Clock,
    /// Wipes a node's disk. The node rejoins as a new member.
    Wipe,
    /// Restarts a process gracefully.
    Restart,
    /// Promotes another node to leader.
    Promote,
    /// Switches the replication mode, and back.
    Switch,
    /// Drains a node, then undrains it.
    Drain,
    /// Splits a shard.
    Split,
    /// Lets the planner merge shards.
    Merge,
    /// Flips a bit in a table file.
    Corrupt,
}

impl Kind {
    /// All kinds, with their command-line names.
    pub const ALL: [(&'static str, Self); 15] = [
        ("kill", Self::Kill),
        ("stop", Self::Stop),
        ("cut", Self::Cut),
        ("slow", Self::Slow),
        ("lossy", Self::Lossy),
        ("disk", Self::Disk),
        ("clock", Self::Clock),
        ("wipe", Self::Wipe),
        ("restart", Self::Restart),
        ("promote", Self::Promote),
        ("switch", Self::Switch),
        ("drain", Self::Drain),
        ("split", Self::Split),
        ("merge", Self::Merge),
        ("corrupt", Self::Corrupt),
    ];

    /// The smallest cluster that supports this kind.
    #[must_use]
    pub fn min_nodes(self) -> usize {
        match self {
            Self::Wipe | Self::Promote => 2,
            Self::Switch | Self::Drain | Self::Split | Self::Merge | Self::Corrupt => 3,
            _ => 1,
        }
    }

    /// Whether this kind needs a database with several shards.
    #[must_use]
    pub fn needs_shards(self) -> bool {
        matches!(self, Self::Split | Self::Merge)
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().find(|(name, _)| *name == text);
        found.map(|(_, kind)| *kind).ok_or_else(|| {
            let names: Vec<_> = Self::ALL.iter().map(|(name, _)| *name).collect();
            format!("unknown fault {text:?}: expected one of {}", names.join(", "))
        })
    }
}

/// A fault, which is healed after its duration.
#[derive(Debug, Clone, PartialEq)]
pub enum Fault {
    /// SIGKILL, then a restart.
    Kill(usize),
    /// SIGSTOP, then SIGCONT.
    Stop(usize),
    /// Drops all packets on these links.
    Cut(Vec<Link>),
    /// Delays packets and optionally limits bandwidth.
    Slow {
        /// The affected links.
        links: Vec<Link>,
        /// The base delay.
        delay_ms: u64,
        /// The maximum additional delay.
        jitter_ms: u64,
        /// The bandwidth limit, or 0 for none.
        bytes_per_second: u64,
    },
    /// Drops and duplicates packets.
    Lossy {
        /// The affected links.
        links: Vec<Link>,
        /// The percentage of packets dropped.
        loss: u64,
        /// The percentage of packets duplicated.
        duplicate: u64,
    },
    /// Limits free disk space. With almost none, writes fail midway. With a little, the node must reject them.
    Disk {
        /// The node's index.
        node: usize,
        /// The remaining free space.
        free_bytes: u64,
    },
    /// Skews a wall clock.
    Clock {
        /// The node's index.
        node: usize,
        /// The offset, which may be negative.
        step_ms: i64,
    },
    /// SIGKILL and removal of the data directory. The node then joins as a new member.
    Wipe(usize),
    /// SIGTERM, then an immediate restart.
    Restart {
        /// The node's index.
        node: usize,
        /// Whether the node restarts with the newer binary.
        upgrades: bool,
    },
    /// Makes this node the leader. Applies to one-leader mode only.
    Promote(usize),
    /// Switches to the other mode, then back.
    Switch,
    /// Drains this node, then undrains it.
    Drain(usize),
    /// Splits the widest shard. It is not undone.
    Split,
    /// Lowers the minimum number of shards. The merges follow, and may overlap later rounds.
    Merge,
    /// SIGTERM, which flushes the state store, a flipped bit in one of its tables, and a restart.
    Corrupt {
        /// The node's index.
        node: usize,
        /// A random number that selects the bit.
        bit: u64,
    },
}

impl Fault {
    /// The affected links.
    #[must_use]
    pub fn links(&self) -> &[Link] {
        match self {
            Self::Cut(links) | Self::Slow { links, .. } | Self::Lossy { links, .. } => links,
            _ => &[],
        }
    }

    /// The affected node.
    #[must_use]
    pub fn node(&self) -> Option<usize> {
        match self {
            Self::Kill(node) | Self::Stop(node) | Self::Wipe(node) => Some(*node),
            Self::Promote(node) | Self::Drain(node) | Self::Corrupt { node, .. } => Some(*node),
            Self::Disk { node, .. } | Self::Clock { node, .. } | Self::Restart { node, .. } => Some(*node),
            Self::Cut(_)
            | Self::Slow { .. }
            | Self::Lossy { .. }
            | Self::Switch
            | Self::Split
            | Self::Merge => None,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = Host::Node(self.node().unwrap_or_default());
        match self {
            Self::Kill(_) => write!(f, "kill {node}"),
            Self::Stop(_) => write!(f, "stop {node}"),
            Self::Cut(links) => write!(f, "cut {}", format_links(links)),
            Self::Slow {
                links,
                delay_ms,
                jitter_ms,
                bytes_per_second,
            } => {
                write!(
                    f,
                    "slow {}: {delay_ms} to {} ms",
                    format_links(links),
                    delay_ms + jitter_ms
                )?;
                match bytes_per_second {
                    0 => Ok(()),
                    bytes => write!(f, ", {} KiB/s", bytes / 1024),
                }
            }
            Self::Lossy {
                links,
                loss,
                duplicate,
            } => {
                write!(
                    f,
                    "lossy {}: {loss} % lost, {duplicate} % duplicated",
                    format_links(links)
                )
            }
            Self::Disk { free_bytes, .. } => write!(f, "disk of {node}: {} KiB left", free_bytes / 1024),
            Self::Clock { step_ms, .. } => write!(f, "clock of {node}: {step_ms:+} ms"),
            Self::Wipe(_) => write!(f, "wipe {node}"),
            Self::Restart { upgrades: false, .. } => write!(f, "restart {node}"),
            Self::Restart { upgrades: true, .. } => write!(f, "upgrade {node}"),
            Self::Promote(_) => write!(f, "promote {node}"),
            Self::Switch => f.write_str("switch"),
            Self::Drain(_) => write!(f, "drain {node}"),
            Self::Split => f.write_str("split"),
            Self::Merge => f.write_str("merge"),
            Self::Corrupt { .. } => write!(f, "corrupt {node}"),
        }
    }
}

fn format_links(links: &[Link]) -> String {
    let links: Vec<_> = links.iter().map(|(from, to)| format!("{from}>{to}")).collect();
    links.join(" ")
}

/// A fault scheduled within a round.
#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    /// The offset from the start of the round.
    pub after: Duration,
    /// How long the fault is active.
    pub duration: Duration,
    pub fault: Fault,
}

/// Overlapping faults. The cluster must recover before the next round.
#[derive(Debug, Clone, PartialEq)]
pub struct Round {
    /// The earliest start, relative to the start of the run.
    pub at: Duration,
    /// The faults.
    pub steps: Vec<Step>,
}

impl Round {
    /// How long its faults last.
    #[must_use]
    pub fn duration(&self) -> Duration {
        self.steps
            .iter()
            .map(|step| step.after + step.duration)
            .max()
            .unwrap_or_default()
    }

    /// Whether a majority of the nodes is unaffected and connected to each other and to the clients.
    #[must_use]
    pub fn spares_a_majority(&self, nodes: usize) -> bool {
        let faults = || self.steps.iter().map(|step| &step.fault);
        let links: BTreeSet<Link> = faults().flat_map(Fault::links).copied().collect();
        let hit: BTreeSet<usize> = faults().filter_map(Fault::node).collect();
        let is_open = |a: Host, b: Host| !links.contains(&(a, b)) && !links.contains(&(b, a));
        let is_spared = |set: u32| {
            let members: Vec<usize> = (0..nodes).filter(|node| set & (1 << node) != 0).collect();
            members.len() * 2 > nodes
                && members.iter().all(|node| !hit.contains(node))
                && members.iter().all(|a| {
                    is_open(Host::Node(*a), Host::Clients)
                        && members.iter().all(|b| is_open(Host::Node(*a), Host::Node(*b)))
                })
        };
        (0..1_u32 << nodes.min(16)).any(is_spared)
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:6.1} s", self.at.as_secs_f64())?;
        for step in &self.steps {
            let (after, duration) = (step.after.as_secs_f64(), step.duration.as_secs_f64());
            write!(f, "  [+{after:.1} s for {duration:.1} s] {}", step.fault)?;
        }
        Ok(())
    }
}

/// The parameters for generating a schedule.
#[derive(Debug, Clone)]
pub struct PlanConfig {
    pub seed: u64,
    /// The duration of the run.
    pub duration: Duration,
    pub nodes: usize,
    /// The enabled kinds of faults.
    pub kinds: Vec<Kind>,
    /// Whether the schedule consists of rolling restarts only.
    pub is_rolling: bool,
    /// Nodes that run another binary at first, and are upgraded one by one.
    pub to_upgrade: Vec<usize>,
    /// Whether automatic failover is on. If so, some faults last long enough to trigger it.
    pub auto_failover: bool,
}

/// The delay before the first round.
const WARM_UP: Duration = Duration::from_secs(5);
/// The gap between rounds, for recovery and a stretch of healthy operation.
const COOLDOWN: Duration = Duration::from_secs(6);

/// Generates as many rounds as fit into the run.
#[must_use]
pub fn plan(config: &PlanConfig) -> Vec<Round> {
    let mut rng = Rng::new(config.seed, 1);
    let mut rounds: Vec<Round> = Vec::new();
    let mut at = WARM_UP;
    loop {
        let steps = if config.is_rolling {
            vec![restart(rounds.len(), config)]
        } else {
            steps(&mut rng, config, rounds.is_empty())
        };
        let round = Round { at, steps };
        at += round.duration() + COOLDOWN;
        if round.steps.is_empty() || at > config.duration {
            break;
        }
        rounds.push(round);
    }
    if !config.is_rolling {
        upgrade(&mut rounds, &config.to_upgrade);
    }
    rounds
}

/// The time budgeted for a restart. The real duration may differ.
const RESTART_DURATION: Duration = Duration::from_secs(3);

fn restart(number: usize, config: &PlanConfig) -> Step {
    let node = number % config.nodes.max(1);
    let upgrades = number < config.nodes && config.to_upgrade.contains(&node);
    Step {
        after: Duration::ZERO,
        duration: RESTART_DURATION,
        fault: Fault::Restart { node, upgrades },
    }
}

/// Replaces evenly spaced rounds with upgrades.
fn upgrade(rounds: &mut [Round], nodes: &[usize]) {
    let count = rounds.len();
    for (number, node) in nodes.iter().enumerate() {
        let index = count * (2 * number + 1) / (2 * nodes.len());
        if let Some(round) = rounds.get_mut(index) {
            let fault = Fault::Restart {
                node: *node,
                upgrades: true,
            };
            round.steps = vec![Step {
                after: Duration::ZERO,
                duration: RESTART_DURATION,
                fault,
            }];
        }
    }
}

fn steps(rng: &mut Rng, config: &PlanConfig, is_first: bool) -> Vec<Step> {
    // Every run that may split does so at least once.
    let split = (is_first && config.kinds.contains(&Kind::Split)).then_some(Kind::Split);
    let Some(kind) = split.or_else(|| rng.pick(&config.kinds)) else {
        return Vec::new();
    };
    let mut steps = vec![first_step(rng, kind, config)];
    // A wipe never overlaps another fault: together they could take out a majority of the replicas.
    let others: Vec<_> = config
        .kinds
        .iter()
        .copied()
        .filter(|kind| *kind != Kind::Wipe)
        .collect();
    if kind != Kind::Wipe
        && rng.percent(if kind.needs_shards() { 80 } else { 30 })
        && let Some(other) = rng.pick(&others)
    {
        let mut second = step(rng, other, config.nodes);
        // A split takes only a few ticks.
        second.after = rng.millis(0, if kind == Kind::Split { 500 } else { 3000 });
        // Two faults on one process or link would undo each other.
        let is_independent = steps.iter().all(|first| {
            let same_node = first.fault.node().is_some() && first.fault.node() == second.fault.node();
            let both_switch = first.fault == Fault::Switch && second.fault == Fault::Switch;
            let same_link = first
                .fault
                .links()
                .iter()
                .any(|link| second.fault.links().contains(link));
            !same_node && !same_link && !both_switch
        });
        if is_independent {
            steps.push(second);
        }
    }
    // A switch to quorum mode cannot start with a full disk, so switch back after the disk is freed.
    let full = steps.iter().find(|step| matches!(step.fault, Fault::Disk { .. }));
    if let Some(freed) = full.map(|full| full.after + full.duration + Duration::from_millis(100))
        && let Some(switch) = steps.iter_mut().find(|step| step.fault == Fault::Switch)
    {
        switch.duration = switch.duration.max(freed.saturating_sub(switch.after));
    }
    steps
}

/// The range of outage durations, in milliseconds, that trigger automatic failover.
const FAILOVER_OUTAGE_MS: (u64, u64) = (8000, 15_000);

/// Generates a round's first step, which may last long enough to trigger a failover. The key case is a leader that only
/// clients can reach: it acknowledges unreplicated writes until its lease expires.
fn first_step(rng: &mut Rng, kind: Kind, config: &PlanConfig) -> Step {
    let mut step = step(rng, kind, config.nodes);
    let causes_outage = matches!(kind, Kind::Kill | Kind::Stop | Kind::Cut);
    if config.auto_failover && causes_outage && rng.percent(60) {
        step.duration = rng.millis(FAILOVER_OUTAGE_MS.0, FAILOVER_OUTAGE_MS.1);
        if kind == Kind::Cut {
            step.fault = Fault::Cut(isolate_node(rng, config.nodes));
        }
    }
    step
}

/// The links between one random node and all other nodes, in one direction or both.
fn isolate_node(rng: &mut Rng, nodes: usize) -> Vec<Link> {
    let node = rng.below(nodes);
    let (outbound, inbound) = match rng.below(4) {
        0 => (true, false),
        1 => (false, true),
        _ => (true, true),
    };
    let others = (0..nodes).filter(|other| *other != node).map(Host::Node);
    let links = others.flat_map(|other| {
        let outgoing = outbound.then_some((Host::Node(node), other));
        outgoing
            .into_iter()
            .chain(inbound.then_some((other, Host::Node(node))))
    });
    let mut links: Vec<_> = links.collect();
    links.sort_unstable();
    links
}

fn step(rng: &mut Rng, kind: Kind, nodes: usize) -> Step {
    let node = rng.below(nodes);
    let fault = match kind {
        Kind::Kill => Fault::Kill(node),
        Kind::Stop => Fault::Stop(node),
        Kind::Cut => Fault::Cut(links(rng, nodes)),
        Kind::Slow => Fault::Slow {
            links: links(rng, nodes),
            delay_ms: 20 + rng.next_u64() % 280,
            jitter_ms: rng.next_u64() % 100,
            bytes_per_second: if rng.percent(40) {
                1024 * (32 + rng.next_u64() % 480)
            } else {
                0
            },
        },
        Kind::Lossy => Fault::Lossy {
            links: links(rng, nodes),
            loss: 2 + rng.next_u64() % 24,
            duplicate: rng.next_u64() % 6,
        },
        Kind::Disk => Fault::Disk {
            node,
            free_bytes: if rng.percent(70) { 24 << 20 } else { 64 << 10 },
        },
        Kind::Clock => {
            let step = i64::try_from(rng.next_u64() % 60_000).unwrap_or_default() + 1;
            Fault::Clock {
                node,
                step_ms: if rng.percent(50) { step } else { -step },
            }
        }
        Kind::Wipe => Fault::Wipe(node),
        Kind::Restart => Fault::Restart {
            node,
            upgrades: false,
        },
        Kind::Promote => Fault::Promote(node),
        Kind::Switch => Fault::Switch,
        Kind::Drain => Fault::Drain(node),
        Kind::Split => Fault::Split,
        Kind::Merge => Fault::Merge,
        // Damage can stay unnoticed. If only two nodes get it, every shard keeps an intact replica.
        Kind::Corrupt => Fault::Corrupt {
            node: node % 2,
            bit: rng.next_u64(),
        },
    };
    // Mix durations below and above the system's timeouts.
    let duration = match kind {
        Kind::Restart | Kind::Corrupt => RESTART_DURATION,
        Kind::Split | Kind::Merge => Duration::ZERO,
        Kind::Kill if rng.percent(40) => rng.millis(0, 300),
        _ if rng.percent(30) => rng.millis(300, 2000),
        _ => rng.millis(2000, 12_000),
    };
    Step {
        after: Duration::ZERO,
        duration,
        fault,
    }
}

/// Random links, in one direction or both: between two hosts, around one host, or between two halves.
fn links(rng: &mut Rng, nodes: usize) -> Vec<Link> {
    let mut hosts: Vec<Host> = (0..nodes).map(Host::Node).collect();
    hosts.push(Host::Clients);
    for end in (1..hosts.len()).rev() {
        hosts.swap(end, rng.below(end + 1));
    }
    // Split the hosts into two sides. With few hosts, every shape is a single pair.
    let (side, other) = match (rng.below(4), hosts.len()) {
        (2, count) if count > 3 => {
            let (side, other) = hosts.split_at(1);
            (side.to_vec(), other.to_vec())
        }
        (3, count) if count > 3 => {
            let (side, other) = hosts.split_at(count / 2);
            (side.to_vec(), other.to_vec())
        }
        _ => (
            hosts.iter().copied().take(1).collect(),
            hosts.iter().copied().skip(1).take(1).collect(),
        ),
    };
    let is_one_way = rng.percent(40);
    let mut links = Vec::new();
    for a in &side {
        for b in &other {
            links.push((*a, *b));
            if !is_one_way {
                links.push((*b, *a));
            }
        }
    }
    links.sort_unstable();
    links
}

#[cfg(test)]
#[allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests"
)]
mod tests {
    use super::*;

    fn config(nodes: usize, seed: u64) -> PlanConfig {
        PlanConfig {
            seed,
            duration: Duration::from_secs(600),
            nodes,
            kinds: Kind::ALL.iter().map(|(_, kind)| *kind).collect(),
            is_rolling: false,
            to_upgrade: Vec::new(),
            auto_failover: false,
        }
    }

    #[test]
    fn seed_determines_plan() {
        assert_eq!(plan(&config(3, 7)), plan(&config(3, 7)));
        assert_ne!(plan(&config(3, 7)), plan(&config(3, 8)));
    }

    #[test]
    fn rounds_have_cooldowns_and_fit_the_run() {
        for seed in 0..200 {
            let rounds = plan(&config(3, seed));
            assert!(rounds.len() > 20, "{}", rounds.len());
            for pair in rounds.windows(2) {
                assert!(pair[0].at + pair[0].duration() + COOLDOWN <= pair[1].at);
            }
            let last = rounds.last().unwrap();
            assert!(last.at + last.duration() + COOLDOWN <= Duration::from_secs(600));
        }
    }

    #[test]
    fn every_kind_hits_every_node_and_link() {
        let (mut seen, mut links) = (BTreeSet::new(), BTreeSet::new());
        for seed in 0..50 {
            for step in plan(&config(3, seed)).into_iter().flat_map(|round| round.steps) {
                links.extend(step.fault.links().iter().copied());
                let name = step.fault.to_string();
                let name = name.split_whitespace().next().unwrap().to_owned();
                seen.insert((name, step.fault.node()));
            }
        }
        assert_eq!(links.len(), 12, "{links:?}");
        // Eight kinds on each of three nodes, corruption on two, three kinds on links, the switch, the split and the merge.
        assert_eq!(seen.len(), 8 * 3 + 2 + 6, "{seen:?}");
    }

    #[test]
    fn faults_of_a_round_do_not_undo_each_other() {
        for seed in 0..300 {
            for round in plan(&config(2, seed)) {
                let faults: Vec<_> = round.steps.iter().map(|step| &step.fault).collect();
                if let [first, second] = faults.as_slice() {
                    assert!(!matches!(first, Fault::Wipe(_)) && !matches!(second, Fault::Wipe(_)));
                    assert!(first.node().is_none() || first.node() != second.node());
                    assert!(first.links().iter().all(|link| !second.links().contains(link)));
                }
            }
        }
    }

    #[test]
    fn one_node_has_one_link() {
        for seed in 0..50 {
            for round in plan(&config(1, seed)) {
                for (from, to) in round.steps.iter().flat_map(|step| step.fault.links()) {
                    assert!(from != to && [*from, *to].contains(&Host::Clients));
                }
            }
        }
    }

    #[test]
    fn each_node_is_upgraded_once() {
        let mut config = config(5, 3);
        config.to_upgrade = vec![1, 3];
        let upgraded: Vec<_> = plan(&config)
            .into_iter()
            .flat_map(|round| round.steps)
            .filter_map(|step| match step.fault {
                Fault::Restart { node, upgrades: true } => Some(node),
                _ => None,
            })
            .collect();
        assert_eq!(upgraded, [1, 3]);
    }

    #[test]
    fn auto_failover_plans_include_long_outages() {
        let (mut long, mut isolated) = (0, 0);
        for seed in 0..50 {
            let config = PlanConfig {
                auto_failover: true,
                ..config(3, seed)
            };
            for step in plan(&config).into_iter().flat_map(|round| round.steps) {
                let is_long = step.duration >= Duration::from_millis(FAILOVER_OUTAGE_MS.0);
                long += usize::from(is_long && matches!(step.fault, Fault::Kill(_) | Fault::Stop(_)));
                let is_between_nodes =
                    |link: &Link| matches!(link, (Host::Node(_), Host::Node(_))) && link.0 != link.1;
                let links = step.fault.links();
                isolated += usize::from(is_long && links.len() == 4 && links.iter().all(is_between_nodes));
            }
        }
        assert!(long > 50 && isolated > 25, "{long}, {isolated}");
    }

    #[test]
    fn rolling_takes_each_node_in_turn() {
        let mut config = config(3, 3);
        (config.is_rolling, config.to_upgrade) = (true, vec![0, 1, 2]);
        let rounds = plan(&config);
        assert!(rounds.len() > 10);
        for (number, round) in rounds.iter().enumerate() {
            let expected = Fault::Restart {
                node: number % 3,
                upgrades: number < 3,
            };
            assert_eq!(round.steps.len(), 1);
            assert_eq!(round.steps[0].fault, expected);
        }
    }

    #[test]
    fn detects_unaffected_majority() {
        let round = |faults: Vec<Fault>| Round {
            at: Duration::ZERO,
            steps: faults
                .into_iter()
                .map(|fault| Step {
                    after: Duration::ZERO,
                    duration: Duration::from_secs(1),
                    fault,
                })
                .collect(),
        };
        let (n1, n2) = (Host::Node(0), Host::Node(1));
        assert!(round(vec![Fault::Kill(0)]).spares_a_majority(3));
        assert!(!round(vec![Fault::Kill(0)]).spares_a_majority(2));
        assert!(!round(vec![Fault::Kill(0), Fault::Stop(1)]).spares_a_majority(3));
        assert!(round(vec![Fault::Kill(0), Fault::Stop(1)]).spares_a_majority(5));
        assert!(round(vec![Fault::Cut(vec![(n1, n2)])]).spares_a_majority(3));
        assert!(!round(vec![Fault::Cut(vec![(n1, n2)]), Fault::Kill(2)]).spares_a_majority(3));
        let all = vec![(Host::Clients, n1), (Host::Clients, n2)];
        assert!(!round(vec![Fault::Cut(all)]).spares_a_majority(3));
    }

    #[test]
    fn unknown_kind_error_lists_valid_kinds() {
        let error = "flood".parse::<Kind>().unwrap_err();
        assert!(
            error.contains("\"flood\"") && error.contains("kill, stop, cut"),
            "{error}"
        );
    }
}
