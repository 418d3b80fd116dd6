//! Checks the shop's history. No acknowledged write may be lost, so a run must not force a failover.

use std::collections::BTreeMap;
use std::time::Duration;

use super::history::Call;
use super::invariants;
use super::visibility::Writes;
use crate::Outcome;

/// The number of violations that a check lists. The rest are only counted.
const MAX_LISTED: usize = 10;

/// The actions that must succeed at least once while the faults run.
const REQUIRED: [&str; 10] = [
    "buy",
    "sign_up",
    "change_email",
    "put_order",
    "delete_customer",
    "by_email",
    "history",
    "inventory",
    "review",
    "reviews",
];

/// Returns the violations in all responses.
#[must_use]
pub fn check(calls: &[Call]) -> Vec<String> {
    check_each(calls, |call, writes| match call.items {
        Some(_) => [invariants::check(call), writes.check(call)].concat(),
        None if call.outcome == Outcome::Ok && !call.reason.is_empty() => vec![call.reason.clone()],
        None => Vec::new(),
    })
}

/// Returns the calls that failed, or that were refused although the data allowed them.
#[must_use]
pub fn check_availability(calls: &[Call]) -> Vec<String> {
    check_each(calls, |call, writes| match call.outcome {
        Outcome::Ok => Vec::new(),
        Outcome::Conflict if writes.explain_refusal(call) => Vec::new(),
        _ => vec![format!("unexpected error: {}", call.reason)],
    })
}

fn check_each(calls: &[Call], violations: impl Fn(&Call, &Writes<'_>) -> Vec<String>) -> Vec<String> {
    let mut generations: BTreeMap<u64, Writes<'_>> = BTreeMap::new();
    for call in calls {
        generations.entry(call.generation).or_default().add(call);
    }
    let mut failures = Vec::new();
    for call in calls {
        let Call { action, node, .. } = call;
        let seconds = Duration::from_nanos(call.begin).as_secs_f64();
        for violation in violations(call, &generations[&call.generation]) {
            failures.push(format!(
                "shop: {action:?} on backend {node} at {seconds:.3} s: {violation}"
            ));
        }
    }
    if failures.len() > MAX_LISTED {
        let omitted = failures.split_off(MAX_LISTED).len();
        failures.push(format!("shop: {omitted} more failures like these"));
    }
    failures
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
