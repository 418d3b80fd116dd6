//! Checks that subscribers receive each message at most once, and exactly once while the cluster is healthy.

use std::collections::{BTreeMap, BTreeSet};

use super::{Failures, healthy_intervals};
use crate::history::{MessageEvent, Period};

/// Returns the violations in the subscribers' deliveries.
#[must_use]
pub fn check(events: &[MessageEvent], periods: &[Period]) -> Vec<String> {
    let mut failures = Failures::default();
    let mut received: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for event in events {
        match event {
            MessageEvent::Subscribed { subscriber } => drop(received.entry(subscriber).or_default()),
            MessageEvent::Received { subscriber, number } => {
                if !received.entry(subscriber).or_default().insert(*number) {
                    failures.add(|| format!("messages: {subscriber} received message {number} twice"));
                }
            }
            MessageEvent::Published { .. } => {}
        }
    }
    let healthy = healthy_intervals(periods);
    for event in events {
        let MessageEvent::Published { number, call, end } = event else {
            continue;
        };
        if !healthy.iter().any(|(from, until)| from <= call && end < until) {
            continue;
        }
        for (subscriber, received) in &received {
            if !received.contains(number) {
                failures.add(|| {
                    format!(
                        "messages: {subscriber} did not receive message {number}, published at {:.3} s while \
                         the cluster was healthy",
                        std::time::Duration::from_nanos(*call).as_secs_f64()
                    )
                });
            }
        }
    }
    failures.into_messages("messages")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::fixtures::period;

    fn published(number: u64, second: u64) -> MessageEvent {
        MessageEvent::Published {
            number,
            call: second * 1_000_000_000,
            end: second * 1_000_000_000 + 1000,
        }
    }

    fn received(number: u64) -> MessageEvent {
        MessageEvent::Received {
            subscriber: "http at n1".to_owned(),
            number,
        }
    }

    fn subscribed() -> MessageEvent {
        MessageEvent::Subscribed {
            subscriber: "http at n1".to_owned(),
        }
    }

    #[test]
    fn messages_must_arrive_while_healthy() {
        let periods = [period(0, 1, 2), period(10, 20, 25)];
        let all = [
            subscribed(),
            published(1, 5),
            received(1),
            published(2, 30),
            received(2),
        ];
        assert!(check(&all, &periods).is_empty());
        let found = check(&[subscribed(), published(1, 5)], &periods).join("\n");
        assert!(
            found.contains("http at n1 did not receive message 1, published at 5.000 s"),
            "{found}"
        );
    }

    #[test]
    fn messages_may_be_missed_during_faults() {
        let periods = [period(0, 1, 2), period(10, 20, 25)];
        assert!(check(&[subscribed(), published(1, 12), published(2, 22)], &periods).is_empty());
    }

    #[test]
    fn detects_duplicate_delivery() {
        let found = check(&[received(1), received(1)], &[period(0, 1, 2)]).join("\n");
        assert!(found.contains("received message 1 twice"), "{found}");
    }
}
