//! The child process. It writes from several threads, and reports each attempt before submitting it and each response
//! afterwards.

use std::sync::mpsc::channel;
use std::time::Duration;

use pliantdb_core::{DatabaseName, Outcome, RequestId};
use pliantdb_storage::{Database, Options, Storage, StorageError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::report::{
    Attempt, Change, Condition, KEYS, Lifetime, Load, Report, Text, Value, WriteResult, collection, counter,
    document, shared,
};
use super::{options, views};

/// Documents per thread.
const DOCUMENTS: u8 = 40;
/// The maximum number of databases that a thread creates in one run.
const DATABASES: u64 = 3;

pub(super) fn run(load: &Load) {
    let options = Options {
        memory_limit: load.memory_limit,
        ..options(load.key.as_deref())
    };
    let storage = Storage::open_with(&load.path, options).unwrap();
    Report::Opened.send();
    std::thread::scope(|scope| {
        for writer in 0..load.writers {
            let storage = &storage;
            scope.spawn(move || Writer::new(load, storage, writer).write());
        }
        for thread in load.writers..load.writers + load.counters {
            let storage = &storage;
            let database = storage.get(&DatabaseName::default_database()).unwrap();
            scope.spawn(move || count(thread, storage, &database));
        }
        if load.views {
            let rng = StdRng::seed_from_u64(load.seed);
            scope.spawn(|| views::write(&storage, rng));
        }
        if let Some(after) = load.close_after {
            std::thread::sleep(Duration::from_millis(after));
            Report::Closing.send();
            storage.close().unwrap();
        }
    });
    drop(storage);
    Report::Closed.send();
}

struct Writer<'a> {
    load: &'a Load,
    storage: &'a Storage,
    database: Database,
    number: usize,
    rng: StdRng,
    tokens: u64,
    databases: u64,
}

impl<'a> Writer<'a> {
    fn new(load: &'a Load, storage: &'a Storage, number: usize) -> Self {
        Self {
            load,
            storage,
            database: storage.get(&DatabaseName::default_database()).unwrap(),
            number,
            rng: StdRng::seed_from_u64(load.seed ^ (number as u64) << 32),
            tokens: 0,
            databases: 0,
        }
    }

    /// Submits pipelined writes, which commit in order, until the storage is closed.
    fn write(mut self) {
        loop {
            let (responses_tx, responses_rx) = channel();
            let pipeline_depth = if self.rng.random_bool(0.5) { 1 } else { 16 };
            // Generate all attempts first, so that none depends on a revision that has not been reported.
            let attempts = (0..pipeline_depth).map(|_| self.roll()).collect::<Vec<_>>();
            let mut refused = None;
            for attempt in attempts {
                Report::Try(self.number, attempt.clone()).send();
                let operation = attempt.operation(self.number);
                let done = responses_tx.clone();
                let submitted = self
                    .storage
                    .submit(operation, move |result| done.send(to_response(result)).unwrap());
                if let Err(error) = submitted {
                    refused = Some(to_response(Err(error)));
                    break;
                }
            }
            drop(responses_tx);
            for response in responses_rx.into_iter().chain(refused.clone()) {
                Report::WriteResult(self.number, response).send();
            }
            if refused.is_some() {
                return;
            }
        }
    }

    fn roll(&mut self) -> Attempt {
        let id = self.rng.random_range(0..DOCUMENTS);
        match self.rng.random_range(0..100) {
            0 if self.databases < DATABASES => {
                self.databases += 1;
                Attempt::Create(self.load.number * DATABASES + self.databases)
            }
            1..15 => {
                let token = self.load.number << 32 | self.tokens;
                let lifetime = match self.rng.random_range(0..4) {
                    0 => Lifetime::Forever,
                    1 => Lifetime::Long,
                    _ => Lifetime::Short(self.rng.random_range(0..300)),
                };
                self.tokens += 1;
                let is_kept = self.rng.random_bool(0.8);
                let value = is_kept.then_some(Value { token, lifetime });
                Attempt::Key(self.rng.random_range(0..KEYS), value)
            }
            15 => Attempt::Expire,
            roll => {
                // The changes touch different documents, so their order does not matter.
                let count = if roll < 40 { 5 } else { 1 };
                let changes = (0..count).map(|n| self.change((id + n * 7) % DOCUMENTS));
                Attempt::Transact(changes.collect())
            }
        }
    }

    fn change(&mut self, id: u8) -> Change {
        Change {
            id,
            text: self.rng.random_bool(0.75).then(|| self.text()),
            condition: self.condition(id),
        }
    }

    fn condition(&mut self, id: u8) -> Condition {
        match self.rng.random_range(0..16) {
            0 => Condition::Absent,
            1 => Condition::Exists,
            // The current revision, unless an in-flight attempt changes it.
            2..5 => {
                let found = self
                    .database
                    .get(&collection(self.number), &document(id))
                    .unwrap();
                found.map_or(Condition::Absent, |found| Condition::Revision(found.revision))
            }
            _ => Condition::Nothing,
        }
    }

    /// Mostly small bodies. Some span WAL blocks, and some become blobs.
    fn text(&mut self) -> Text {
        self.tokens += 1;
        let size = match self.rng.random_range(0..100) {
            0 => 100_000,
            1..6 => self.rng.random_range(1_000..60_000),
            _ => self.rng.random_range(20..600),
        };
        Text {
            token: format!("{}-{}-{}", self.load.number, self.number, self.tokens),
            size,
        }
    }
}

/// Increments a shared document or key, racing other threads, until the storage is closed.
fn count(thread: usize, storage: &Storage, database: &Database) {
    let keys = thread.is_multiple_of(2);
    loop {
        let found = database.get(&shared(), &counter()).unwrap();
        let attempt = match found {
            _ if keys => Attempt::Increment(RequestId::new(storage.now_ms(), rand::random())),
            None => Attempt::Count(1, Condition::Absent),
            Some(found) => {
                let number = found.body.as_str().parse().unwrap();
                Report::Counted(number).send();
                Attempt::Count(number + 1, Condition::Revision(found.revision))
            }
        };
        Report::Try(thread, attempt.clone()).send();
        let response = to_response(storage.execute(attempt.operation(thread)));
        let is_closed = response == WriteResult::Closed;
        Report::WriteResult(thread, response).send();
        if is_closed {
            return;
        }
    }
}

fn to_response(result: Result<Outcome, StorageError>) -> WriteResult {
    match result {
        Ok(outcome) => WriteResult::Done(outcome),
        Err(StorageError::Rejected(rejection)) => WriteResult::Rejected(rejection),
        Err(StorageError::Closed) => WriteResult::Closed,
        Err(error) => panic!("{error}"),
    }
}
