//! Restores random histories of a sharded database, and compares the results with snapshots.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{
    DocumentAction, Emitted, IndexedDocument, Key, Listing, Operation, Request, RequestId, Response, Subslot,
    Timestamp, ViewEntry, ViewId,
};
use pliantdb_storage::internal::shard::{
    Decision, Plan, ShardOperation, TransactionId, Votes, operation_slot,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::script::views;
use super::super::{at, shard};
use super::{Base, Node, SLOTS, put, subslot, transact, untrimmed};

struct History {
    node: Node,
    rng: StdRng,
    decisions: BTreeMap<TransactionId, Decision>,
    archive: Vec<u8>,
    archived_until: Timestamp,
}

/// The view indexes the length of the body.
fn entries(length: usize) -> Vec<ViewEntry> {
    vec![ViewEntry {
        key: (length as i64).encoded(),
        value: b"1".to_vec(),
    }]
}

impl History {
    fn new(seed: u64) -> Self {
        let mut history = Self {
            node: Node::in_memory(1),
            rng: StdRng::seed_from_u64(seed),
            decisions: BTreeMap::new(),
            archive: Vec::new(),
            archived_until: Timestamp::ZERO,
        };
        history.node.split(3.into());
        history.node.split(6.into());
        history.replace_view();
        history.resolve_all();
        // Some transactions are unresolved when the archive starts.
        for _ in 0..6 {
            history.change_documents();
        }
        history.archived_until = history.node.start_archive(u64::MAX);
        history
    }

    fn step(&mut self) {
        let index = self.rng.random_range(0..self.node.shards.len());
        let database = shard(0, SLOTS).database;
        match self.rng.random_range(0..40) {
            0..12 => self.change_documents(),
            12..25 => self.resolve_one(index),
            25..32 => self.build_view(index),
            32..34 => self.archive(),
            34 => {
                let boundaries = &self.node.shards[index].segments().boundaries;
                self.node
                    .split(boundaries[self.rng.random_range(0..boundaries.len() - 1)]);
            }
            35 => self.node.merge(index),
            36 => self.replace_view(),
            37 => {
                self.node.now_ms += 60 * 60 * 1000;
                let before = self.node.now();
                self.node
                    .write(index, Operation::TrimChanges { database, before });
            }
            _ => self.resolve_all(),
        }
        self.advance();
    }

    /// Continues a shard's repack, or starts one, which may replace the running one.
    fn repack(&mut self) {
        let index = self.rng.random_range(0..self.node.shards.len());
        let (range, running) = (
            self.node.shards[index].shard().range(),
            self.node.shards[index].segments().repack.clone(),
        );
        let boundaries = if let Some(repack) = running.filter(|_| self.rng.random_bool(0.95)) {
            repack.boundaries
        } else {
            let cuts = (0..3)
                .map(|_| subslot(self.rng.random_range(0..256)))
                .filter(|cut| range.contains(cut));
            Vec::from_iter(BTreeSet::<Subslot>::from_iter(
                cuts.chain([range.start, range.end]),
            ))
        };
        self.node.advance_repack(index, &boundaries, 500);
    }

    fn advance(&mut self) {
        for index in 0..self.node.shards.len() {
            self.node
                .propose(index, ShardOperation::Advance { to: Timestamp::ZERO });
        }
    }

    fn view(&self, index: usize) -> ViewId {
        self.node.shards[index].metadata().last_view.unwrap()
    }

    fn change_documents(&mut self) {
        let mut changes = Vec::new();
        for group in 0..self.rng.random_range(1..4) {
            let bytes = self.rng.random_range(0..20_usize);
            let emitted = Emitted {
                view: self.view(0),
                entries: entries(bytes + 2),
            };
            let mut change = put(
                &format!("{group}-{}", self.rng.random_range(0..3)),
                bytes,
                vec![emitted],
            );
            if self.rng.random_bool(0.15) {
                change.action = DocumentAction::Delete;
            }
            changes.push(change);
        }
        let aborts = self.rng.random_bool(0.1);
        self.execute(transact(changes), aborts);
    }

    fn replace_view(&mut self) {
        self.resolve_all();
        let operation = Operation::DefineSchema {
            database: shard(0, SLOTS).database,
            schema: "shop".parse().unwrap(),
            views: views(self.node.now_ms)[..1].to_vec(),
        };
        self.execute(operation, false);
    }

    /// Indexes all of a shard's documents, including the locked ones.
    fn build_view(&mut self, index: usize) {
        let request = Request::List {
            collection: "orders".parse().unwrap(),
            listing: Listing::default(),
        };
        let Ok(Response::Page(page)) = self.node.shards[index].handle_read(&request) else {
            panic!("the documents cannot be listed");
        };
        let documents = page.documents.into_iter().map(|document| IndexedDocument {
            entries: entries(document.body.as_str().len()),
            id: document.id,
            revision: document.revision,
        });
        let operation = Operation::BuildView {
            database: shard(0, SLOTS).database,
            view: self.view(index),
            documents: documents.collect(),
            is_last: false,
        };
        self.node.write(index, operation);
    }

    /// Leaves the intents of a transaction unresolved.
    fn execute(&mut self, operation: Operation, aborts: bool) {
        let node = &mut self.node;
        let state = node.shards[0].state();
        let home = node.shard_of(operation_slot(&state, &operation).unwrap_or_default());
        let map: Vec<_> = node
            .shards
            .iter()
            .map(|state| (state.shard().range(), state.group()))
            .collect();
        let plan = Plan::new(
            &operation,
            node.shards[home].shard(),
            &state,
            BTreeMap::new(),
            &map,
        );
        if plan.participants.is_empty() {
            node.write(home, operation);
            return;
        }
        let transaction = TransactionId {
            home: plan.home_slot,
            id: RequestId::new(node.now_ms, 0),
        };
        let mut votes = Votes::default();
        for (group, part) in plan.participants {
            let index = map.iter().position(|(_, other)| *other == group).unwrap();
            votes.add(node.propose(index, ShardOperation::Prepare { transaction, part }));
        }
        let decision = match votes.commit(transaction, plan.home, None) {
            Some(commit) if !aborts => votes.conclude(node.propose(home, commit)).decision,
            _ => Decision::Aborted,
        };
        self.decisions.insert(transaction, decision);
    }

    fn intents(&self, index: usize) -> Vec<TransactionId> {
        let locks = self.node.shards[index].monitor().status().locks;
        locks.transactions().map(|(transaction, _)| transaction).collect()
    }

    fn resolve_one(&mut self, index: usize) {
        let intents = self.intents(index);
        if !intents.is_empty() {
            let transaction = intents[self.rng.random_range(0..intents.len())];
            let decision = self.decisions[&transaction];
            self.node.propose(
                index,
                ShardOperation::Resolve {
                    transaction,
                    decision,
                },
            );
        }
    }

    fn resolve_all(&mut self) {
        for index in 0..self.node.shards.len() {
            while !self.intents(index).is_empty() {
                self.resolve_one(index);
            }
        }
    }

    fn archive(&mut self) {
        let resolved = self
            .node
            .shards
            .iter()
            .map(|state| state.monitor().status().resolved());
        let until = resolved.min().unwrap();
        if until > self.archived_until {
            self.archive
                .extend(self.node.read_archive(self.archived_until, until).unwrap());
            self.node.trim_archive(until);
            self.archived_until = until;
        }
    }

    fn finish(&mut self) {
        self.resolve_all();
        self.advance();
        self.archive();
    }
}

#[test]
fn any_base_and_the_archive_yield_any_later_state() {
    let (compared, _) = restore_histories(20, false);
    assert!(compared > 300, "only {compared} states were compared");
}

#[test]
fn any_base_and_the_archive_yield_any_later_state_across_repacks() {
    let (_, repacked) = restore_histories(12, true);
    assert!(
        repacked > 60,
        "only {repacked} states had another layout than their base"
    );
}

/// Returns how many states were compared, and how many of those had another layout than their base.
fn restore_histories(seeds: u64, repacks: bool) -> (usize, usize) {
    let (mut compared, mut repacked) = (0, 0);
    for seed in 0..seeds {
        let (mut history, mut open, mut states) = (History::new(seed), Vec::new(), Vec::new());
        for _ in 0..60 {
            let time = at(history.node.now_ms + history.rng.random_range(0..4_u64));
            open.push((history.node.open_snapshots(), time));
            if repacks {
                history.repack();
            }
            history.step();
            // A snapshot is lost if its shard or the views change before it is resolved.
            let sealed = open.extract_if(.., |(parts, time)| parts.iter().all(|part| part.seal(*time)));
            states.extend(sealed.map(|(parts, time)| Base::read(&parts, time)));
        }
        history.finish();
        states.sort_by_key(|state: &Base| state.at);
        for (number, state) in states.iter().enumerate() {
            let base = &states[history.rng.random_range(0..=number)];
            let mut restored = base.restore(&history.archive, state.at);
            if base.layout != state.layout {
                // This fails if a record is in the wrong segment.
                restored.repack(&state.layout.boundaries);
                repacked += 1;
            }
            let case = format!("seed {seed}, from {:?} to {:?}", base.at, state.at);
            assert_eq!(*restored.shards[0].metadata(), state.metadata, "{case}");
            assert_eq!(
                restored.records(),
                untrimmed(state.records(), &state.metadata),
                "{case}"
            );
            restored.check_counts();
            compared += 1;
        }
        assert_eq!(history.node.records_in(&[15]), [], "seed {seed}");
    }
    (compared, repacked)
}

#[test]
fn a_schema_change_that_a_merge_resolves_is_restored() {
    let mut history = History::new(0);
    history.resolve_all();
    let time = history.node.now();
    history.advance();
    let parts = history.node.open_snapshots();
    assert!(parts.iter().all(|part| part.seal(time)));
    for _ in 0..20 {
        history.change_documents();
        history.resolve_all();
    }
    assert_ne!(history.node.records_in(&[4]), []);
    history.replace_view();
    history.resolve_one(2);
    history.node.merge(2);
    history.node.merge(1);
    assert_eq!(history.node.shards.len(), 1);
    history.finish();
    let restored = Base::read(&parts, time).restore(&history.archive, history.archived_until);
    assert_eq!(restored.records(), history.node.records());
    assert_eq!(restored.shards[0].metadata(), history.node.shards[0].metadata());
}
