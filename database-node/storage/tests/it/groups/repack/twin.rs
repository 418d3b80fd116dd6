//! Compares a shard that is repacked again and again with one that never is.

use std::collections::BTreeSet;
use std::mem;

use pliantdb_core::{APPLY_VERSION, Command, Operation, Request, RequestId, Timestamp};
use pliantdb_storage::internal::group::{install, stage};
use pliantdb_storage::internal::shard::{
    Decision, Entry, EntryResult, RepackOperation, ShardOperation, ShardOutcome, TransactionId,
};
use pliantdb_storage::internal::store::{EncryptedStore, MemoryStore, OrderedStore};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use rand::prelude::*;

use super::{Replica, begin, is_schema_record, part, schema_change, subslot};
use crate::groups::script::script;
use crate::groups::transfer::chunks;
use crate::groups::{GROUP, data, read_all, replicated, shard};
use crate::store::{Entries, encrypted};

const SEEDS: u8 = 10;

/// The records of a shard that is not repacking, in a form that does not depend on its segments.
pub(super) fn contents(store: &impl OrderedStore) -> Entries {
    let (mut owned, mut shared) = (Vec::new(), BTreeSet::new());
    for (key, value) in data(store, &shard(0, 8)) {
        match key[6] {
            // Descriptors and intents.
            0 | 12 => {}
            // Request outcomes and decisions.
            11 | 13 => drop(shared.insert((key[6..].to_vec(), value))),
            _ if is_schema_record(&key) => drop(shared.insert((Vec::new(), value))),
            _ => owned.push((key[6..].to_vec(), value)),
        }
    }
    owned.sort();
    owned.extend(shared);
    owned
}

struct Run<S> {
    rng: StdRng,
    twin: Replica,
    /// Crashes during every repack entry.
    subject: Replica<S>,
    crash: fn(&S),
    /// Applies the subject's log in large batches, or installs its snapshots.
    follower: Replica,
    backlog: Vec<Entry>,
    requests: Vec<Operation>,
    prepared: Vec<TransactionId>,
    decided: Vec<TransactionId>,
    commits: usize,
}

impl<S: OrderedStore> Run<S> {
    fn apply(&mut self, entry: Entry) {
        assert_eq!(self.subject.apply(&entry), self.twin.apply(&entry), "{entry:?}");
        self.backlog.push(entry);
    }

    fn command(&mut self, operation: Operation) {
        self.apply(
            self.twin
                .entry(Some(Command::new(self.twin.next_time(), operation)))
                .into(),
        );
    }

    fn propose(&mut self, operation: ShardOperation) {
        self.apply(self.twin.shard_entry(operation));
    }

    fn scripted(&mut self, mut command: Command) {
        // The script reuses ids for different writes, which are told apart only if they are in different segments.
        if let Operation::Once { id, .. } = &mut command.operation {
            *id = RequestId::new(command.timestamp.millis(), 1);
            self.requests.push(command.operation.clone());
        }
        self.apply(self.twin.entry(Some(command)).into());
    }

    fn unscripted(&mut self) {
        let (now, [home, other]) = (
            self.twin.next_time(),
            [(); 2].map(|()| self.rng.random_range(0..128)),
        );
        let transaction = TransactionId {
            home: subslot(home),
            id: RequestId::new(now.millis(), 2),
        };
        match self.rng.random_range(0..12) {
            0 | 1 => {
                self.prepared.push(transaction);
                self.propose(ShardOperation::Prepare {
                    transaction,
                    part: part(&[home, home + 9, home + 10 + other / 2]),
                });
            }
            2 => self.resolve(),
            3 => {
                self.decided.push(transaction);
                let prepared = Some(pliantdb_storage::internal::shard::Prepared::default());
                self.propose(ShardOperation::Commit {
                    transaction,
                    part: part(&[home]),
                    request: None,
                    prepared,
                });
            }
            4 => self.propose(ShardOperation::Forget { before: u64::MAX }),
            // The script's own views need the first ids.
            5 if self.twin.state.position().index > 60 => {
                for operation in schema_change(&self.twin.state, Vec::new()) {
                    self.command(operation);
                }
            }
            6 => self.catch_up(),
            7 => self.send_snapshot(),
            _ => {}
        }
    }

    fn resolve(&mut self) {
        if let Some(transaction) = self.prepared.pop() {
            let at = Timestamp::from_bits(self.twin.next_time().bits() - 1);
            let decision = if self.rng.random_bool(0.8) {
                Decision::Committed(at)
            } else {
                Decision::Aborted
            };
            self.propose(ShardOperation::Resolve {
                transaction,
                decision,
            });
        }
    }

    fn next_repack_operation(&mut self) -> RepackOperation {
        let status = self.subject.state.segments();
        match (&status.repack, self.rng.random_range(0..50)) {
            (_, 0) => RepackOperation::Abort,
            (_, 1) => RepackOperation::Commit,
            (None, _) | (_, 2) => {
                let cuts = [9, 32, 50, 51, 128, 144, 200]
                    .into_iter()
                    .filter(|_| self.rng.random_bool(0.5));
                begin(&[0].into_iter().chain(cuts).chain([256]).collect::<Vec<_>>())
            }
            (Some(repack), ..25) if repack.is_copied => RepackOperation::Commit,
            (Some(_), size) if size % 2 == 0 => RepackOperation::BulkStep {
                bytes: size * 12,
                run_bytes: 200,
            },
            (Some(_), size) => RepackOperation::Step { bytes: size * size },
        }
    }

    fn repack(&mut self, operation: RepackOperation) {
        let is_commit = operation == RepackOperation::Commit;
        let entry = self.subject.shard_entry(ShardOperation::Repack(operation));
        self.twin.propose(ShardOperation::Advance { to: Timestamp::ZERO });
        self.subject.store.sync().unwrap();
        let before = self.subject.state.segments();
        let lost = self.subject.apply(&entry);
        (self.crash)(&self.subject.store);
        self.subject.reopen();
        assert_eq!(self.subject.state.segments(), before);
        assert_eq!(self.subject.apply(&entry), lost);
        self.backlog.push(entry);
        match lost {
            EntryResult::Shard(ShardOutcome::Done(_)) if is_commit => {
                self.commits += 1;
                self.compare();
            }
            EntryResult::Shard(ShardOutcome::Done(_) | ShardOutcome::Conflict) => {}
            other => panic!("{other:?}"),
        }
    }

    fn compare(&mut self) {
        assert_eq!(contents(&*self.subject.store), contents(&*self.twin.store));
        assert_eq!(read_all(&self.subject.state), read_all(&self.twin.state));
        // Point reads show that the records are also in the right segments.
        for number in 0..12 {
            let get = |collection: &str| Request::Get {
                collection: collection.parse().unwrap(),
                ids: vec![format!("d{number}").parse().unwrap()],
            };
            let get_key = Request::GetKey {
                namespace: "n".parse().unwrap(),
                key: format!("k{number}").parse().unwrap(),
            };
            for request in [get("orders"), get("plain"), get_key] {
                assert_eq!(
                    self.subject.state.handle_read(&request),
                    self.twin.state.handle_read(&request)
                );
            }
        }
        for retry in mem::take(&mut self.requests) {
            self.command(retry);
        }
        for transaction in mem::take(&mut self.decided) {
            self.propose(ShardOperation::Abort { transaction });
        }
    }

    fn catch_up(&mut self) {
        self.follower
            .state
            .apply_entries(APPLY_VERSION, &mem::take(&mut self.backlog))
            .unwrap();
        assert_eq!(
            replicated(&*self.follower.store),
            replicated(&*self.subject.store)
        );
        assert_eq!(read_all(&self.follower.state), read_all(&self.twin.state));
    }

    fn send_snapshot(&mut self) {
        for (number, chunk) in (0..).zip(chunks(&self.subject.state.snapshot(), 2000)) {
            stage(&*self.follower.store, GROUP, 1, number, &chunk).unwrap();
        }
        self.follower.state = install(&self.follower.store, GROUP).unwrap();
        self.backlog.clear();
    }
}

/// Returns the number of commits.
#[expect(clippy::print_stdout, reason = "a failure shows its seed")]
fn run<S: OrderedStore>(seed: u8, store: S, crash: fn(&S)) -> usize {
    println!("seed {seed}");
    let mut run = Run {
        rng: StdRng::seed_from_u64(seed.into()),
        twin: Replica::on(MemoryStore::default()),
        subject: Replica::on(store),
        crash,
        follower: Replica::on(MemoryStore::default()),
        backlog: Vec::new(),
        requests: Vec::new(),
        prepared: Vec::new(),
        decided: Vec::new(),
        commits: 0,
    };
    let mut runner = TestRunner::new_with_rng(
        Config::default(),
        TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]),
    );
    let log = script(150).new_tree(&mut runner).unwrap().current();
    let first_repack = log.len() / 4;
    for (number, command) in log.into_iter().filter_map(|entry| entry.command).enumerate() {
        run.scripted(command);
        if number == 0 {
            // The unique view accepts writes only once it is built.
            run.command(Operation::BuildView {
                database: shard(0, 8).database,
                view: 2.into(),
                documents: Vec::new(),
                is_last: true,
            });
        }
        run.unscripted();
        if number >= first_repack {
            let operation = run.next_repack_operation();
            run.repack(operation);
        }
    }
    run.repack(RepackOperation::Step { bytes: u32::MAX });
    run.repack(RepackOperation::Commit);
    while !run.prepared.is_empty() {
        run.resolve();
    }
    run.compare();
    run.catch_up();
    run.commits
}

fn run_plain(seed: u8) -> usize {
    run(seed, MemoryStore::default(), MemoryStore::crash)
}

fn run_encrypted(seed: u8) -> usize {
    run(
        seed,
        encrypted(MemoryStore::default()),
        |store: &EncryptedStore<_>| store.inner().crash(),
    )
}

#[test]
fn repacked_shard_matches_its_twin() {
    assert!((0..SEEDS).map(run_plain).sum::<usize>() > SEEDS.into());
}

#[test]
fn encrypted_shard_matches_its_twin() {
    assert!((SEEDS..2 * SEEDS).map(run_encrypted).sum::<usize>() > SEEDS.into());
}

#[test]
#[ignore = "takes a minute; run it after a change to repacks"]
fn repacked_shard_matches_its_twin_for_all_seeds() {
    assert!((0..=u8::MAX).map(run_plain).sum::<usize>() > 256);
}

#[cfg(feature = "mistakes")]
#[test]
fn comparison_detects_the_seeded_bugs() {
    use pliantdb_storage::internal::shard::seeded_bugs::{SeededBug, inject};

    for bug in [
        SeededBug::MirrorSkipsPuts,
        SeededBug::MirrorSkipsDeletes,
        SeededBug::RepackDropsIntents,
        SeededBug::OutcomesToFirstOutput,
        SeededBug::RepackKeepsInputs,
    ] {
        inject(Some(bug));
        assert!(
            (0..SEEDS).any(|seed| std::panic::catch_unwind(|| run_plain(seed)).is_err()),
            "{bug:?}"
        );
    }
    inject(None);
}
