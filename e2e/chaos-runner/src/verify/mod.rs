//! The checks on a finished run. They use only the recorded history, so they can be repeated.
//!
//! - [`incarnations`]: which writes a forced failover may lose
//! - [`ledger`]: acknowledged writes are durable, and transactions are atomic
//! - [`feeds`]: followers receive every change exactly once
//! - [`messages`]: subscribers receive every message that is published while the cluster is healthy
//! - [`availability`]: the cluster recovers in time, and serves while it is healthy
//! - [`linearizability`]: each object behaves like a single copy

pub mod availability;
pub mod feeds;
pub mod incarnations;
pub mod ledger;
pub mod linearizability;
pub mod messages;

use crate::history::{Operation, Period};

/// The number of failures listed per check. The rest are only counted.
const MAX_LISTED: usize = 10;

/// Failures of one kind.
#[derive(Debug, Default)]
pub struct Failures {
    listed: Vec<String>,
    omitted: usize,
}

impl Failures {
    pub(crate) fn add(&mut self, failure: impl FnOnce() -> String) {
        if self.listed.len() < MAX_LISTED {
            self.listed.push(failure());
        } else {
            self.omitted += 1;
        }
    }

    /// The listed failures, followed by the number of omitted ones.
    #[must_use]
    pub fn into_messages(mut self, kind: &str) -> Vec<String> {
        if self.omitted > 0 {
            self.listed
                .push(format!("{kind}: {} more failures like these", self.omitted));
        }
        self.listed
    }
}

/// The intervals from each recovery to the start of the next round.
fn healthy_intervals(periods: &[Period]) -> Vec<(u64, u64)> {
    let ends = periods
        .iter()
        .skip(1)
        .map(|period| period.begin)
        .chain([u64::MAX]);
    let healthy_intervals = periods.iter().zip(ends);
    healthy_intervals
        .filter_map(|(period, end)| Some((period.delivered?, end)))
        .collect()
}

/// The collection and id of a key.
fn split_key(operation: &Operation) -> (&str, &str) {
    operation.key.split_once('/').unwrap_or(("", &operation.key))
}

#[cfg(test)]
mod fixtures {
    use crate::history::{Kind, Operation, Outcome, Period, Protocol};

    /// An operation that spans `seconds`.
    pub fn operation(kind: Kind, key: &str, seconds: (u64, u64), result: Outcome) -> Operation {
        Operation {
            client: 1,
            protocol: Protocol::Http,
            node: "n1".to_owned(),
            key: key.to_owned(),
            call: seconds.0 * 1_000_000_000,
            end: Some(seconds.1 * 1_000_000_000),
            kind,
            value: 0,
            when: String::new(),
            result,
            revision: String::new(),
            found: None,
            ids: Vec::new(),
            reason: String::new(),
        }
    }

    /// A round of faults. All times are in seconds.
    pub fn period(begin: u64, end: u64, recovered: u64) -> Period {
        let second = 1_000_000_000;
        Period {
            description: "kill n1".to_owned(),
            faults: 1,
            begin: begin * second,
            end: end * second,
            served: Some(recovered * second),
            delivered: Some(recovered * second),
            spares_a_majority: true,
        }
    }
}
