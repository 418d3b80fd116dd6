//! Checks the shop's history. No loss is allowed: sharded runs use quorum mode and never force a failover.

use std::collections::BTreeMap;
use std::time::Duration;

use super::history::Call;
use super::invariants;
use super::visibility::Writes;
use crate::history::Outcome;
use crate::verify::Failures;

/// The actions that must succeed at least once while the faults run.
const REQUIRED: [&str; 8] = [
    "buy",
    "sign_up",
    "change_email",
    "put_order",
    "delete_customer",
    "by_email",
    "history",
    "inventory",
];

/// Returns the violations in all responses.
#[must_use]
pub fn check(calls: &[Call]) -> Vec<String> {
    let mut generations: BTreeMap<u64, Writes<'_>> = BTreeMap::new();
    for call in calls {
        generations.entry(call.generation).or_default().add(call);
    }
    let mut failures = Failures::default();
    for read in calls.iter().filter(|call| call.items.is_some()) {
        let writes = generations.entry(read.generation).or_default();
        let Call { action, node, .. } = read;
        let seconds = Duration::from_nanos(read.begin).as_secs_f64();
        for violation in invariants::check(read).into_iter().chain(writes.check(read)) {
            failures.add(|| format!("shop: {action:?} on {node} at {seconds:.3} s: {violation}"));
        }
    }
    failures.into_messages("shop")
}

/// Counts the successful calls of each action in a time span, which excludes the first setup and the final reads.
#[must_use]
pub fn successes(calls: &[Call], (begin, end): (u64, u64)) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::new();
    for call in calls {
        if call.outcome == Outcome::Ok && (begin..end).contains(&call.begin) {
            *counts.entry(call.action.name()).or_default() += 1;
        }
    }
    counts
}

/// Returns a failure if a required action never succeeded, because the other checks then prove nothing.
#[must_use]
pub fn check_progress(successes: &BTreeMap<&str, usize>) -> Option<String> {
    let missing: Vec<_> = REQUIRED
        .into_iter()
        .filter(|name| !successes.contains_key(name))
        .collect();
    (!missing.is_empty()).then(|| format!("shop: no progress: no call of {} succeeded", missing.join(", ")))
}
