//! Checks a recorded run and summarizes it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use load::Failure;
use pliantdb_testkit::shop;
use serde::{Deserialize, Serialize};

use crate::history::{
    ENTRIES, Entry, FAILURES, FEEDS, FeedRead, INCARNATIONS, IncarnationEvent, MESSAGES, MessageEvent,
    OPERATIONS, Operation, Outcome, PERIODS, Period, SHOP, read,
};
use crate::testbed::node::Endpoint;
use crate::verify::availability::Guarantees;
use crate::verify::incarnations::{Losses, windows};
use crate::verify::{availability, feeds, ledger, linearizability, messages};

/// The file of [`Run`].
const RUN: &str = "run.json";

/// The metadata of a run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Run {
    pub seed: u64,
    /// The nodes' names.
    pub nodes: Vec<String>,
    /// The mode's name.
    pub mode: String,
    /// The start and end of the workload, in nanoseconds since the start of the run.
    pub load: (u64, u64),
    /// The number of faults injected.
    pub faults: usize,
    /// Whether the run finished. An aborted run has no final reads.
    #[serde(rename = "is_whole")]
    pub is_complete: bool,
    /// See [`Guarantees::recovery`].
    pub recovery_ms: u64,
    /// See [`Guarantees::delivery`].
    #[serde(rename = "hearing_ms")]
    pub delivery_ms: u64,
    /// See [`Guarantees::majority_gap`].
    #[serde(rename = "with_a_majority_ms")]
    pub majority_gap_ms: Option<u64>,
    /// See [`Guarantees::always_available`].
    pub always: bool,
    /// Whether automatic failover was on, so that a leader's last acknowledged writes may be lost.
    #[serde(default)]
    pub fails_over: bool,
    /// Whether the workload included the shop.
    #[serde(default)]
    pub has_shop: bool,
    /// The names of the feed followers.
    pub followers: Vec<String>,
}

impl Run {
    fn guarantees(&self) -> Guarantees {
        Guarantees {
            recovery: Duration::from_millis(self.recovery_ms),
            delivery: Duration::from_millis(self.delivery_ms),
            majority_gap: self.majority_gap_ms.map(Duration::from_millis),
            always_available: self.always,
        }
    }

    /// The metadata for an externally managed cluster, whose faults are unknown.
    #[must_use]
    pub fn external(endpoints: &[Arc<Endpoint>], load: (u64, u64), followers: Vec<String>) -> Self {
        Self {
            seed: 0,
            nodes: endpoints.iter().map(|endpoint| endpoint.name.clone()).collect(),
            mode: "elsewhere".to_owned(),
            load,
            faults: 0,
            is_complete: true,
            recovery_ms: 0,
            delivery_ms: 0,
            majority_gap_ms: None,
            always: false,
            fails_over: false,
            has_shop: false,
            followers,
        }
    }

    /// Saves the metadata next to the history.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, folder: &Path) -> Result<(), Failure> {
        Ok(std::fs::write(
            folder.join(RUN),
            serde_json::to_vec_pretty(self)?,
        )?)
    }

    /// Loads the metadata from a run's folder.
    ///
    /// # Errors
    /// If the file is missing or invalid.
    pub fn load(folder: &Path) -> Result<Self, Failure> {
        let path = folder.join(RUN);
        let bytes = std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(serde_json::from_slice(&bytes)?)
    }
}

/// The summary, printed as the last line of output.
#[derive(Debug, Clone, Serialize)]
pub struct Summary {
    seed: u64,
    nodes: usize,
    mode: String,
    seconds: u64,
    pub operations: usize,
    answered: usize,
    failed: usize,
    unknown: usize,
    faults: usize,
    failures: usize,
    /// The longest interval without an acknowledged write.
    pub longest_unavailable_ms: u128,
    longest_recovery_ms: u64,
    objects: usize,
    largest_object: usize,
    ledger: usize,
    messages: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    failovers: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lost: Option<usize>,
    transactions: BTreeMap<String, usize>,
    /// The successful calls of each action.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    shop: BTreeMap<&'static str, usize>,
}

/// Checks the history in `folder`. Returns the summary and the failures.
///
/// # Errors
/// If the history cannot be read.
pub fn check_run(folder: &Path, checker: &Path) -> Result<(Summary, Vec<String>), Failure> {
    let run = Run::load(folder)?;
    let operations: Vec<Operation> = read(folder, OPERATIONS)?;
    let periods: Vec<Period> = read(folder, PERIODS)?;
    let reads: Vec<FeedRead> = read(folder, FEEDS)?;
    let events: Vec<MessageEvent> = read(folder, MESSAGES)?;
    let entries: Vec<Entry> = read(folder, ENTRIES)?;
    let mut failures: Vec<String> = read(folder, FAILURES)?;
    let windows = if run.fails_over {
        windows(&read::<IncarnationEvent>(folder, INCARNATIONS)?, &periods)
    } else {
        Vec::new()
    };
    let failovers = windows.len();
    let (losses, violations) = Losses::compute(&operations, &entries, windows);
    if run.is_complete {
        failures.extend(violations);
        failures.extend(ledger::check(&operations, &entries, &run.nodes, &losses));
        failures.extend(feeds::check(&operations, &reads, &run.followers, &losses));
    }
    failures.extend(messages::check(&events, &periods));
    failures.extend(availability::check(&operations, &periods, &run.guarantees()));
    let (order, illegal) = linearizability::check(checker, folder, &losses.windows)?;
    failures.extend(illegal);
    let calls = if run.has_shop {
        read(folder, SHOP)?
    } else {
        Vec::new()
    };
    failures.extend(shop::verify::check(&calls));
    let successes = shop::verify::successes(&calls, run.load);
    if run.has_shop && run.is_complete {
        failures.extend(shop::verify::check_progress(&successes));
    }
    let count = |wanted: &[Outcome]| {
        let matching = operations
            .iter()
            .filter(|operation| wanted.contains(&operation.result));
        matching.count()
    };
    let mut transactions = BTreeMap::new();
    for read in &reads {
        *transactions.entry(read.follower.clone()).or_default() += 1;
    }
    let recoveries = periods
        .iter()
        .filter_map(|period| Some(period.served?.saturating_sub(period.end)));
    let (begin, end) = if run.is_complete {
        run.load
    } else {
        // An aborted run did not record the workload's time span.
        (
            operations
                .iter()
                .map(|operation| operation.call)
                .min()
                .unwrap_or_default(),
            operations
                .iter()
                .filter_map(|operation| operation.end)
                .max()
                .unwrap_or_default(),
        )
    };
    let summary = Summary {
        seed: run.seed,
        nodes: run.nodes.len(),
        mode: run.mode.clone(),
        seconds: Duration::from_nanos(end.saturating_sub(begin)).as_secs(),
        operations: operations.len(),
        answered: count(&[Outcome::Ok, Outcome::Conflict, Outcome::Missing]),
        failed: count(&[Outcome::Failed]),
        unknown: count(&[Outcome::Unknown]),
        faults: run.faults,
        failures: failures.len(),
        longest_unavailable_ms: availability::longest_unavailable(&operations, begin, end)
            .0
            .as_millis(),
        longest_recovery_ms: recoveries.max().unwrap_or_default() / 1_000_000,
        objects: order.objects,
        largest_object: order.largest,
        ledger: entries.len(),
        messages: events
            .iter()
            .filter(|event| matches!(event, MessageEvent::Published { .. }))
            .count(),
        failovers: run.fails_over.then_some(failovers),
        lost: run.fails_over.then_some(losses.ids.len()),
        transactions,
        shop: successes,
    };
    Ok((summary, failures))
}
