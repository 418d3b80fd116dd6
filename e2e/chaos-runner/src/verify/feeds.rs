//! Checks that followers receive every change exactly once, even when they move between nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::incarnations::Losses;
use super::{Failures, split_key};
use crate::history::{FeedRead, Kind, Operation, Outcome};

/// The collections that recorded operations write to.
const COLLECTIONS: [&str; 2] = ["documents", "ledger"];

/// Returns the violations in the followers' feeds. Writes that a failover may have lost are allowed to be missing.
#[must_use]
pub fn check(
    operations: &[Operation],
    reads: &[FeedRead],
    followers: &[String],
    losses: &Losses<'_>,
) -> Vec<String> {
    let mut failures = Failures::default();
    let mut received: BTreeMap<&str, Vec<&FeedRead>> = BTreeMap::new();
    for read in reads {
        received.entry(&read.follower).or_default().push(read);
    }
    for follower in followers {
        let reads = received
            .get(follower.as_str())
            .map(Vec::as_slice)
            .unwrap_or_default();
        for pair in reads.windows(2) {
            if let [before, next] = pair
                && next.revision <= before.revision
            {
                failures.add(|| {
                    format!(
                        "feed: {follower} received {} from {} after {} from {}",
                        next.revision, next.node, before.revision, before.node
                    )
                });
            }
        }
        check_gaps(operations, reads, follower, losses, &mut failures);
        check_phantoms(operations, reads, follower, losses, &mut failures);
    }
    failures.into_messages("feed")
}

/// The documents that a write changes.
fn changed(operation: &Operation) -> Vec<(&str, &str)> {
    match operation.kind {
        Kind::Append => operation.ids.iter().map(|id| ("ledger", id.as_str())).collect(),
        Kind::Put | Kind::Delete => vec![split_key(operation)],
        _ => Vec::new(),
    }
}

/// Reports acknowledged writes that the follower did not receive in full within one transaction.
fn check_gaps(
    operations: &[Operation],
    reads: &[&FeedRead],
    follower: &str,
    losses: &Losses<'_>,
    failures: &mut Failures,
) {
    let mut transactions: BTreeMap<&str, BTreeSet<(&str, &str)>> = BTreeMap::new();
    for read in reads {
        let changes = read
            .changes
            .iter()
            .map(|(collection, id)| (collection.as_str(), id.as_str()));
        transactions.entry(&read.revision).or_default().extend(changes);
    }
    let acknowledged = operations
        .iter()
        .filter(|operation| operation.result == Outcome::Ok && !operation.revision.is_empty());
    let durable =
        acknowledged.filter(|operation| operation.kind.is_write() && !losses.may_be_lost(operation));
    for write in durable {
        let received = transactions.get(write.revision.as_str());
        for (collection, id) in changed(write) {
            if !received.is_some_and(|received| received.contains(&(collection, id))) {
                failures.add(|| {
                    format!(
                        "feed: {follower} did not receive {collection}/{id} at {}: a gap",
                        write.revision
                    )
                });
            }
        }
    }
}

/// Reports documents for which the follower received more changes than clients can have made.
fn check_phantoms(
    operations: &[Operation],
    reads: &[&FeedRead],
    follower: &str,
    losses: &Losses<'_>,
    failures: &mut Failures,
) {
    let mut applied: BTreeMap<(&str, &str), i64> = BTreeMap::new();
    let may_be_applied = |operation: &&Operation| matches!(operation.result, Outcome::Ok | Outcome::Unknown);
    for write in operations.iter().filter(may_be_applied) {
        // A failover can lose a write together with its idempotency record, so a retry applies it again.
        let times = if losses.overlaps(write) { 2 } else { 1 };
        for document in changed(write) {
            *applied.entry(document).or_default() += times;
        }
    }
    for (collection, id) in reads.iter().flat_map(|read| &read.changes) {
        if !COLLECTIONS.contains(&collection.as_str()) {
            continue;
        }
        let remaining = applied.entry((collection, id)).or_default();
        *remaining -= 1;
        if *remaining == -1 {
            failures.add(|| {
                format!("feed: {follower} received more changes of {collection}/{id} than were made")
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::fixtures::operation;

    fn put(id: &str, revision: &str, result: Outcome) -> Operation {
        let mut put = operation(Kind::Put, &format!("documents/{id}"), (1, 2), result);
        put.revision = revision.to_owned();
        put
    }

    fn read(revision: &str, ids: &[&str]) -> FeedRead {
        let change = |id: &&str| ("documents".to_owned(), (*id).to_owned());
        FeedRead {
            follower: "http".to_owned(),
            node: "n1".to_owned(),
            revision: revision.to_owned(),
            changes: ids.iter().map(change).collect(),
        }
    }

    fn violations(operations: &[Operation], reads: &[FeedRead]) -> String {
        check(operations, reads, &["http".to_owned()], &Losses::default()).join("\n")
    }

    #[test]
    fn accepts_each_write_once() {
        let writes = [
            put("a", "1", Outcome::Ok),
            put("a", "2", Outcome::Ok),
            put("b", "", Outcome::Unknown),
        ];
        assert_eq!(violations(&writes, &[read("1", &["a"]), read("2", &["a"])]), "");
        assert_eq!(
            violations(
                &writes,
                &[read("1", &["a"]), read("2", &["a"]), read("3", &["b"])]
            ),
            ""
        );
    }

    #[test]
    fn detects_gap() {
        let writes = [put("a", "1", Outcome::Ok), put("a", "2", Outcome::Ok)];
        assert!(violations(&writes, &[read("1", &["a"])]).contains("documents/a at 2: a gap"));
        assert!(violations(&writes, &[]).contains("documents/a at 1: a gap"));
    }

    #[test]
    fn detects_duplicate_and_reordering() {
        let writes = [put("a", "1", Outcome::Ok), put("b", "2", Outcome::Ok)];
        let twice = [read("1", &["a"]), read("1", &["a"]), read("2", &["b"])];
        assert!(violations(&writes, &twice).contains("received 1 from n1 after 1"));
        let back = [read("2", &["b"]), read("1", &["a"])];
        assert!(violations(&writes, &back).contains("received 1 from n1 after 2"));
    }

    #[test]
    fn detects_phantom_change() {
        let writes = [put("a", "1", Outcome::Ok), put("b", "", Outcome::Failed)];
        let reads = [read("1", &["a"]), read("2", &["b"])];
        assert!(violations(&writes, &reads).contains("more changes of documents/b than were made"));
    }

    #[test]
    fn partial_transaction_is_a_gap() {
        let mut append = operation(Kind::Append, "ledger/1", (1, 2), Outcome::Ok);
        (append.ids, append.revision) = (vec!["x".to_owned(), "y".to_owned()], "1".to_owned());
        let half = FeedRead {
            changes: vec![("ledger".to_owned(), "x".to_owned())],
            ..read("1", &[])
        };
        assert!(violations(&[append], &[half]).contains("ledger/y at 1: a gap"));
    }
}
