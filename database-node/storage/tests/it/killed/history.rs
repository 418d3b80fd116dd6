//! The oracle: derives the expected stored state from the reported attempts and responses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use pliantdb_core::{
    Body, ChangeKind, ChangeOutcome, CollectionName, Connection, DatabaseName, DocumentId, FeedCursor,
    FeedStart, Outcome, Precondition, Rejection, Request, Response, Revision, Timestamp,
};
use pliantdb_storage::{Database, Listing, Storage, TakeSnapshot};

use super::report::{
    Attempt, Change, Condition, Lifetime, Report, Text, Value, WriteResult, collection, counter,
    database_name, key, namespace, namespace_of, shared,
};

/// Everything reported about one directory.
#[derive(Default)]
pub(super) struct History {
    writers: BTreeMap<usize, Writer>,
    /// The shared counters: one document and one key.
    document: Counter,
    key: Counter,
    feed: Feed,
    /// The timestamp of the last write before the current run.
    before: Timestamp,
    /// The timestamp of the latest write.
    last: Timestamp,
    pub(super) tally: Tally,
}

/// Coverage counts, which show that the test did not pass vacuously.
#[derive(Debug, Default)]
pub(super) struct Tally {
    acknowledged: u64,
    rejected: u64,
    refused: u64,
    pending_and_stored: u64,
    pending_and_lost: u64,
    retried: u64,
}

/// A thread that writes only its own documents and databases, so that each attempt's outcome is predictable.
#[derive(Default)]
struct Writer {
    state: State,
    /// Attempts without a response, in commit order.
    pending: VecDeque<Attempt>,
    last: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct State {
    documents: BTreeMap<u8, Stored>,
    databases: BTreeSet<u64>,
    keys: BTreeMap<u8, Value>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Stored {
    /// `None` if the write was never acknowledged.
    revision: Option<Revision>,
    text: Text,
}

/// A value that several threads increment.
#[derive(Default)]
struct Counter {
    /// The in-flight attempt of each thread.
    pending: BTreeMap<usize, Attempt>,
    stored: u64,
    /// Increments acknowledged since `stored` was read.
    acknowledged: u64,
    /// The highest value that any thread has read.
    read: u64,
}

/// The predicted outcome of an attempt.
#[derive(Debug, PartialEq, Eq)]
enum Expected {
    Done,
    /// Per change: `Some(true)` if it created the document, `Some(false)` if it overwrote it, `None` if it deleted it.
    Transacted(Vec<Option<bool>>),
    Rejected {
        current: Option<Revision>,
    },
}

impl History {
    pub(super) fn record(&mut self, report: Report) {
        match report {
            Report::Try(thread, attempt @ (Attempt::Count(..) | Attempt::Increment(_))) => {
                let counter = match attempt {
                    Attempt::Count(..) => &mut self.document,
                    _ => &mut self.key,
                };
                assert!(counter.pending.insert(thread, attempt).is_none());
            }
            Report::Try(thread, attempt) => {
                self.writers.entry(thread).or_default().pending.push_back(attempt);
            }
            Report::WriteResult(thread, response) => self.response(thread, &response),
            Report::Counted(number) => self.document.read = self.document.read.max(number),
            Report::Opened | Report::Closing | Report::Closed => {}
        }
    }

    fn response(&mut self, thread: usize, response: &WriteResult) {
        let revision = response.revision();
        if let Some(at) = revision.map(Revision::timestamp) {
            assert!(
                at > self.before,
                "{at:?} is not later than the last write before the restart, {:?}",
                self.before
            );
            self.last = self.last.max(at);
        }
        match response {
            WriteResult::Done(_) => self.tally.acknowledged += 1,
            WriteResult::Rejected(_) => self.tally.rejected += 1,
            WriteResult::Closed => self.tally.refused += 1,
        }
        for counter in [&mut self.document, &mut self.key] {
            if counter.pending.remove(&thread).is_some() {
                counter.acknowledged += u64::from(matches!(response, WriteResult::Done(_)));
                return;
            }
        }
        let writer = self.writers.get_mut(&thread).unwrap();
        let attempt = writer.pending.pop_front().unwrap();
        if let Some(at) = revision.map(Revision::timestamp) {
            assert!(at > writer.last, "the timestamps of one thread's writes increase");
            writer.last = at;
        }
        let found = match response {
            WriteResult::Closed => return,
            WriteResult::Done(Outcome::Transacted(outcomes)) => Expected::Transacted(
                outcomes
                    .iter()
                    .map(|outcome| match outcome {
                        ChangeOutcome::Written { created, .. } => Some(*created),
                        _ => None,
                    })
                    .collect(),
            ),
            WriteResult::Done(_) => Expected::Done,
            WriteResult::Rejected(Rejection::PreconditionFailed { current, .. }) => {
                Expected::Rejected { current: *current }
            }
            WriteResult::Rejected(_) => Expected::Rejected { current: None },
        };
        let expected = writer.state.apply(&attempt, revision);
        assert_eq!(found, expected, "thread {thread} tried {attempt:?}");
    }

    /// Checks the recovered state against the history, and adopts it as the new baseline.
    pub(super) fn check(&mut self, storage: &Storage) {
        for (number, writer) in &mut self.writers {
            let stored = State::read(storage, *number);
            while !writer.state.matches(&stored) {
                let Some(attempt) = writer.pending.pop_front() else {
                    panic!(
                        "thread {number}: even with all in-flight attempts applied, expected {:#?}\nbut \
                         found {stored:#?}",
                        writer.state
                    );
                };
                writer.state.apply(&attempt, None);
                self.tally.pending_and_stored += 1;
            }
            self.tally.pending_and_lost += writer.pending.len() as u64;
            writer.pending.clear();
            let revisions = stored.documents.values().filter_map(|stored| stored.revision);
            self.last = revisions.map(Revision::timestamp).fold(self.last, Ord::max);
            writer.state = stored;
        }
        let database = storage.get(&DatabaseName::default_database()).unwrap();
        let found = database.get(&shared(), &counter()).unwrap();
        self.document.check(found.map(|found| found.body));
        // Retry in-flight increments. Whether or not they were applied before, each must now count exactly once.
        for (thread, attempt) in std::mem::take(&mut self.key.pending) {
            for _ in 0..2 {
                storage.execute(attempt.operation(thread)).unwrap();
            }
            self.key.acknowledged += 1;
            self.tally.retried += 1;
        }
        let (namespace, key) = (namespace(), key());
        match database.execute(Request::GetKey { namespace, key }).unwrap() {
            Response::Value(found) => self.key.check(found),
            other => panic!("{other:?}"),
        }
        self.feed.check(&database);
        // A write after recovery is later than everything before it.
        let (collection, id) = ("shared".parse().unwrap(), "checked".parse().unwrap());
        let body = Body::parse(b"true".to_vec()).unwrap();
        let (revision, _) = database.put(&collection, &id, body, Precondition::None).unwrap();
        let at = revision.timestamp();
        assert!(at > self.last, "{at:?} is not after {:?}", self.last);
        (self.before, self.last) = (at, at);
    }
}

impl State {
    /// Applies an attempt to the model and returns its predicted outcome.
    fn apply(&mut self, attempt: &Attempt, revision: Option<Revision>) -> Expected {
        match attempt {
            Attempt::Create(number) => {
                assert!(self.databases.insert(*number), "database numbers are unique");
                Expected::Done
            }
            Attempt::Transact(changes) => {
                if let Some(failing) = changes.iter().find(|change| !self.holds(change)) {
                    let current = self.documents.get(&failing.id);
                    return Expected::Rejected {
                        current: current.and_then(|found| found.revision),
                    };
                }
                let change = |Change { id, text, .. }: &Change| match text.clone() {
                    Some(text) => Some(self.documents.insert(*id, Stored { revision, text }).is_none()),
                    None => self.documents.remove(id).and(None),
                };
                Expected::Transacted(changes.iter().map(change).collect())
            }
            Attempt::Key(id, value) => {
                match value {
                    Some(value) => self.keys.insert(*id, *value),
                    None => self.keys.remove(id),
                };
                Expected::Done
            }
            Attempt::Expire => Expected::Done,
            Attempt::Count(..) | Attempt::Increment(_) => {
                unreachable!("counter attempts are tracked separately")
            }
        }
    }

    fn holds(&self, change: &Change) -> bool {
        let current = self.documents.get(&change.id);
        let holds = match change.condition {
            Condition::Nothing => true,
            Condition::Absent => current.is_none(),
            Condition::Exists => current.is_some(),
            Condition::Revision(expected) => current.is_some_and(|found| found.revision == Some(expected)),
        };
        // Deleting a missing document is rejected.
        holds && (change.text.is_some() || current.is_some())
    }

    /// Whether `stored` matches this state, ignoring unknown revisions.
    fn matches(&self, stored: &Self) -> bool {
        self.databases == stored.databases
            && self.has_keys(stored)
            && self.documents.keys().eq(stored.documents.keys())
            && self
                .documents
                .values()
                .zip(stored.documents.values())
                .all(|(known, stored)| {
                    known.text == stored.text
                        && (known.revision.is_none() || known.revision == stored.revision)
                })
    }

    /// Whether the stored keys match, allowing short-lived ones to have expired.
    fn has_keys(&self, stored: &Self) -> bool {
        let is_short_lived = |value: &Value| matches!(value.lifetime, Lifetime::Short(_));
        let mut kept = self.keys.iter().filter(|(_, value)| !is_short_lived(value));
        kept.all(|(id, value)| stored.keys.get(id) == Some(value))
            && stored
                .keys
                .iter()
                .all(|(id, value)| self.keys.get(id) == Some(value))
    }

    /// Reads the stored state. Each document is read both in a listing and by id.
    fn read(storage: &Storage, writer: usize) -> Self {
        let database = storage.get(&DatabaseName::default_database()).unwrap();
        let page = database
            .list(
                &collection(writer),
                &Listing {
                    limit: usize::MAX,
                    max_bytes: usize::MAX,
                    ..Listing::default()
                },
            )
            .unwrap();
        let mut state = Self::default();
        for document in page.documents {
            let id = document.id.as_str().parse().unwrap();
            let got = database.get(&collection(writer), &document.id).unwrap();
            assert_eq!(got.as_ref(), Some(&document), "list and get agree");
            let text = Text::of(&document.body).filter(|text| text.body() == document.body);
            let text = text.unwrap_or_else(|| panic!("the document {id} of {writer} is damaged"));
            let revision = Some(document.revision);
            state.documents.insert(id, Stored { revision, text });
        }
        // Use a snapshot, or a value could expire between the two reads.
        let snapshot = database.snapshot().unwrap();
        let keys = snapshot.key_value(namespace_of(writer).as_str());
        for (key, value) in keys.list().all::<Value>().unwrap() {
            assert_eq!(keys.get(key.as_str()).unwrap(), Some(value), "list and get agree");
            state.keys.insert(key.as_str().parse().unwrap(), value);
        }
        for name in storage.names() {
            let of = name.as_str().rsplit_once('-');
            if let Some((_, number)) = of
                && name == database_name(writer, number.parse().unwrap())
            {
                storage.get(&name).unwrap();
                state.databases.insert(number.parse().unwrap());
            }
        }
        state
    }
}

impl Counter {
    fn check(&mut self, found: Option<Body>) {
        let found = found.map_or(0, |found| found.as_str().parse().unwrap());
        let (least, most) = (
            self.stored + self.acknowledged,
            self.stored + self.acknowledged + self.pending.len() as u64,
        );
        assert!(
            (least..=most).contains(&found),
            "the counter is {found}, not {least} to {most}"
        );
        assert!(
            found >= self.read,
            "the counter is {found}, but a thread read {}",
            self.read
        );
        *self = Self {
            stored: found,
            ..Self::default()
        };
    }
}

/// Follows the change feed, resuming after each restart from the previous check's cursor.
#[derive(Default)]
struct Feed {
    cursor: Option<FeedCursor>,
    /// Per document: the timestamp of its last change, and whether it exists afterwards.
    last: BTreeMap<(CollectionName, DocumentId), (Timestamp, bool)>,
}

impl Feed {
    /// Checks that the feed agrees with the stored documents.
    fn check(&mut self, database: &Database) {
        loop {
            let from = self.cursor.map_or(FeedStart::Oldest, FeedStart::After);
            let (limit, wait) = (10_000, Duration::ZERO);
            let Response::Changes(page) = database.execute(Request::Changes { from, limit, wait }).unwrap()
            else {
                panic!("not a page of changes");
            };
            self.cursor = Some(page.next);
            if page.transactions.is_empty() {
                break;
            }
            for transaction in page.transactions {
                for change in transaction.changes {
                    let exists = change.kind != ChangeKind::Deleted;
                    let document = (change.collection, change.id);
                    let before = self.last.insert(document, (transaction.timestamp, exists));
                    assert!(
                        before.is_none_or(|(before, _)| before < transaction.timestamp),
                        "changes are in timestamp order"
                    );
                    assert_eq!(
                        before.is_some_and(|(_, existed)| existed),
                        change.kind != ChangeKind::Inserted,
                        "no change is missing"
                    );
                }
            }
        }
        for ((collection, id), (at, exists)) in &self.last {
            let found = database
                .get(collection, id)
                .unwrap()
                .map(|found| found.revision.timestamp());
            assert_eq!(found, exists.then_some(*at), "{collection} {id}");
        }
    }
}
