//! Checks that acknowledged writes are durable and that transactions are atomic.
//!
//! Each ledger document is written once, one or two per transaction. At the end, the ledger is read from every node.

use std::collections::{BTreeMap, BTreeSet};

use super::Failures;
use super::incarnations::Losses;
use crate::history::{Entry, Kind, Operation, Outcome};

/// Returns the violations in the nodes' final ledgers, ignoring the allowed `losses`.
#[must_use]
pub fn check(
    operations: &[Operation],
    entries: &[Entry],
    nodes: &[String],
    losses: &Losses<'_>,
) -> Vec<String> {
    let mut failures = Failures::default();
    let mut by_node: BTreeMap<&str, BTreeMap<&str, &Entry>> = BTreeMap::new();
    for entry in entries {
        by_node.entry(&entry.node).or_default().insert(&entry.id, entry);
    }
    let none = BTreeMap::new();
    let appends = || {
        operations
            .iter()
            .filter(|operation| operation.kind == Kind::Append)
    };
    let attempted: BTreeSet<&str> = appends()
        .flat_map(|append| &append.ids)
        .map(String::as_str)
        .collect();
    for node in nodes {
        let present = by_node.get(node.as_str()).unwrap_or(&none);
        for append in appends().filter(|append| !losses.may_be_lost(append)) {
            if let Some(violation) = violation(append, present) {
                failures.add(|| format!("ledger: on {node}: {violation}"));
            }
        }
        for id in present.keys().filter(|id| !attempted.contains(*id)) {
            failures.add(|| format!("ledger: {node} has {id}, which no client wrote"));
        }
    }
    // All nodes must agree, even on writes with an unknown outcome.
    if let Some((first, others)) = nodes.split_first() {
        let ids = |node: &String| -> BTreeSet<&str> {
            by_node
                .get(node.as_str())
                .unwrap_or(&none)
                .keys()
                .copied()
                .collect()
        };
        let expected = ids(first);
        for node in others {
            for id in expected.symmetric_difference(&ids(node)) {
                failures.add(|| format!("ledger: {id} exists on only one of {first} and {node}"));
            }
        }
    }
    failures.into_messages("ledger")
}

fn violation(append: &Operation, present: &BTreeMap<&str, &Entry>) -> Option<String> {
    let found: Vec<&Entry> = append
        .ids
        .iter()
        .filter_map(|id| present.get(id.as_str()).copied())
        .collect();
    let ids = append.ids.join(" and ");
    if let Some(other) = found.iter().find(|entry| entry.value != append.value) {
        return Some(format!(
            "{} has the value {}, not {}",
            other.id, other.value, append.value
        ));
    }
    if append.result == Outcome::Ok {
        if found.len() < append.ids.len() {
            return Some(format!(
                "{} of {ids} exist, but client {} wrote them at {} and got an acknowledgement at {} s: a lost write",
                found.len(),
                append.client,
                append.revision,
                append.end.unwrap_or_default() / 1_000_000_000,
            ));
        }
        let other = found.iter().find(|entry| entry.revision != append.revision)?;
        return Some(format!(
            "{} is at {}, not at {}",
            other.id, other.revision, append.revision
        ));
    }
    match (found.as_slice(), append.result) {
        ([], _) => None,
        (_, Outcome::Unknown) if found.len() == append.ids.len() => None,
        (_, Outcome::Unknown) => Some(format!("{} of {ids} exist: half a transaction", found.len())),
        _ => Some(format!(
            "{ids} exist, but were reported to the client as not written"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::fixtures::operation;

    fn append(ids: &[&str], result: Outcome) -> Operation {
        let mut append = operation(Kind::Append, "ledger/1", (1, 2), result);
        append.ids = ids.iter().map(|id| (*id).to_owned()).collect();
        (append.value, append.revision) = (7, "r7".to_owned());
        append
    }

    fn entries(node: &str, ids: &[&str]) -> Vec<Entry> {
        let entry = |id: &&str| Entry {
            node: node.to_owned(),
            id: (*id).to_owned(),
            revision: "r7".to_owned(),
            value: 7,
        };
        ids.iter().map(entry).collect()
    }

    fn check_single_node(append: Operation, present: &[&str]) -> String {
        check(
            &[append],
            &entries("n1", present),
            &["n1".to_owned()],
            &Losses::default(),
        )
        .join("\n")
    }

    #[test]
    fn detects_lost_write() {
        assert_eq!(
            check_single_node(append(&["a", "b"], Outcome::Ok), &["a", "b"]),
            ""
        );
        let found = check_single_node(append(&["a", "b"], Outcome::Ok), &["a"]);
        assert!(
            found.contains("1 of a and b") && found.contains("a lost write"),
            "{found}"
        );
    }

    #[test]
    fn unknown_outcome_must_be_atomic() {
        assert_eq!(
            check_single_node(append(&["a", "b"], Outcome::Unknown), &["a", "b"]),
            ""
        );
        assert_eq!(check_single_node(append(&["a", "b"], Outcome::Unknown), &[]), "");
        assert!(
            check_single_node(append(&["a", "b"], Outcome::Unknown), &["b"]).contains("half a transaction")
        );
    }

    #[test]
    fn detects_failed_or_phantom_write() {
        assert_eq!(check_single_node(append(&["a"], Outcome::Failed), &[]), "");
        assert!(check_single_node(append(&["a"], Outcome::Failed), &["a"]).contains("not written"));
        assert!(
            check_single_node(append(&["a"], Outcome::Ok), &["a", "z"]).contains("z, which no client wrote")
        );
    }

    #[test]
    fn detects_diverged_nodes() {
        let nodes = ["n1".to_owned(), "n2".to_owned()];
        let entries = [entries("n1", &["a"]), entries("n2", &[])].concat();
        let found = check(
            &[append(&["a"], Outcome::Unknown)],
            &entries,
            &nodes,
            &Losses::default(),
        )
        .join("\n");
        assert!(found.contains("a exists on only one of n1 and n2"), "{found}");
    }

    #[test]
    fn detects_changed_document() {
        let mut entries = entries("n1", &["a"]);
        entries
            .iter_mut()
            .for_each(|entry| entry.revision = "r8".to_owned());
        let found = check(
            &[append(&["a"], Outcome::Ok)],
            &entries,
            &["n1".to_owned()],
            &Losses::default(),
        )
        .join("\n");
        assert!(found.contains("a is at r8, not at r7"), "{found}");
    }
}
