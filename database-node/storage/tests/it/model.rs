//! Model-based test of the state machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use pliantdb_core::{
    APPLY_VERSION, Body, ChangeOutcome, Command, DEDUPLICATION_WINDOW, DatabaseName, DocumentAction,
    DocumentChange, Operation, Outcome, Precondition, Rejection, RequestId, Revision, SlotCount, Timestamp,
    WriteAction,
};
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::machine::{CommandResult, StateMachine};
use pliantdb_storage::internal::store::{MemoryStore, OrderedStore};
use proptest::prelude::*;

use crate::store::rocks;

/// A symbolic precondition, resolved once the revisions are known.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Condition {
    Nothing,
    Absent,
    Exists,
    Current,
    Stale,
}

#[derive(Debug, Clone)]
pub(crate) enum Step {
    Create(usize),
    Put(usize, usize, usize, Condition),
    Delete(usize, usize, usize, Condition),
    /// A put or delete with this request number, applied at most once.
    Once(u64, Box<Step>),
    Forget(usize, u64),
}

pub(crate) fn step() -> impl Strategy<Value = Step> {
    let condition = || {
        prop_oneof![
            3 => Just(Condition::Nothing),
            1 => Just(Condition::Absent),
            1 => Just(Condition::Exists),
            2 => Just(Condition::Current),
            1 => Just(Condition::Stale),
        ]
    };
    let write = || {
        prop_oneof![
            2 => (0..3usize, 0..2usize, 0..4usize, condition()).prop_map(|(d, c, i, w)| Step::Put(d, c, i, w)),
            1 => (0..3usize, 0..2usize, 0..4usize, condition()).prop_map(|(d, c, i, w)| Step::Delete(d, c, i, w)),
        ]
    };
    prop_oneof![
        2 => (0..3usize).prop_map(Step::Create),
        6 => write(),
        9 => (0..REQUESTS, write()).prop_map(|(request, write)| Step::Once(request, Box::new(write))),
        1 => (0..3usize, 0..1_600_000u64).prop_map(|(database, before)| Step::Forget(database, before)),
    ]
}

/// The number of request ids and their spacing in milliseconds, chosen so that some are expired and some in the future.
const REQUESTS: u64 = 6;
const REQUEST_SPACING_MS: u64 = 250_000;
/// The clock advance per step, in milliseconds.
const STEP_MS: u64 = 20_000;

type DocumentKey = (usize, usize, usize);

/// Which databases exist, and which revision each document has.
#[derive(Default)]
struct Model {
    databases: [bool; 3],
    documents: BTreeMap<DocumentKey, Revision>,
    remembered: BTreeMap<(DatabaseName, RequestId), Outcome>,
}

fn slots() -> SlotCount {
    SlotCount::try_from(3).unwrap()
}

fn name(database: usize) -> DatabaseName {
    ["a", "b", "c"][database].parse().unwrap()
}

fn change(
    (_, collection, id): DocumentKey,
    precondition: Precondition,
    action: DocumentAction,
) -> DocumentChange {
    DocumentChange {
        collection: ["x", "x.y"][collection].parse().unwrap(),
        id: ["1", "1/2", "é", "10"][id].parse().unwrap(),
        precondition,
        action,
    }
}

fn transact(key: DocumentKey, precondition: Precondition, action: DocumentAction) -> Operation {
    Operation::Transact {
        database: name(key.0),
        changes: vec![change(key, precondition, action)],
    }
}

/// The command for each step, with the result that the model predicts.
pub(crate) fn script(steps: &[Step]) -> Vec<(Command, CommandResult)> {
    let mut model = Model::default();
    let mut script = Vec::new();
    for (n, step) in steps.iter().enumerate() {
        let timestamp =
            Timestamp::from_bits(Timestamp::at_millis(n as u64 * STEP_MS).bits() + 1000 + 3 * n as u64);
        let (operation, result) = model.step(step, Revision::at(timestamp));
        script.push((Command::new(timestamp, operation), result));
    }
    script
}

impl Model {
    fn step(&mut self, step: &Step, revision: Revision) -> (Operation, CommandResult) {
        match *step {
            Step::Create(database) => {
                let taken = std::mem::replace(&mut self.databases[database], true);
                let name = name(database);
                let result = if taken {
                    Err(Rejection::DatabaseExists {
                        database: name.clone(),
                    })
                } else {
                    Ok(Outcome::Done)
                };
                (Operation::CreateDatabase { name, slots: slots() }, result)
            }
            Step::Put(database, collection, id, condition) => {
                let key = (database, collection, id);
                // Use `Create` as a write with a generated id does, where the document cannot exist.
                let is_new = id < 2
                    && matches!(condition, Condition::Nothing | Condition::Absent)
                    && !self.documents.contains_key(&key);
                let (precondition, holds) = self.check(key, condition);
                let result = holds.map(|current| {
                    self.documents.insert(key, revision);
                    Outcome::Transacted(vec![ChangeOutcome::Written {
                        id: change(key, precondition, DocumentAction::Check).id,
                        revision,
                        created: current.is_none(),
                    }])
                });
                let body = Body::parse(revision.timestamp().bits().to_string().into_bytes()).unwrap();
                let emitted = Vec::new();
                let action = if is_new {
                    DocumentAction::Create { body, emitted }
                } else {
                    DocumentAction::Put { body, emitted }
                };
                (transact(key, precondition, action), result)
            }
            Step::Delete(database, collection, id, condition) => {
                let key = (database, collection, id);
                let (precondition, holds) = self.check(key, condition);
                let result = holds.and_then(|_| {
                    let DocumentChange { collection, id, .. } =
                        change(key, precondition, DocumentAction::Delete);
                    self.documents
                        .remove(&key)
                        .ok_or(Rejection::UnknownDocument { collection, id })?;
                    Ok(Outcome::Transacted(vec![ChangeOutcome::Deleted]))
                });
                (transact(key, precondition, DocumentAction::Delete), result)
            }
            Step::Once(request, ref write) => {
                let before = self.documents.clone();
                let (write, result) = self.step(write, revision);
                let Operation::Transact { database, changes } = write else {
                    unreachable!()
                };
                let id = RequestId::new(request * REQUEST_SPACING_MS, request.into());
                let key = (database.clone(), id);
                let now = revision.timestamp().millis();
                let is_expired = u128::from(now.abs_diff(id.millis())) > DEDUPLICATION_WINDOW.as_millis();
                let (result, is_applied) = match (result, self.remembered.get(&key)) {
                    (Err(unknown @ Rejection::UnknownDatabase { .. }), _) => (Err(unknown), false),
                    _ if is_expired => (Err(Rejection::RequestExpired { id, now }), false),
                    (_, Some(outcome)) => (Ok(outcome.clone()), false),
                    (result, None) => (result, true),
                };
                match &result {
                    Ok(outcome) if is_applied => drop(self.remembered.insert(key, outcome.clone())),
                    _ => self.documents = before,
                }
                let write = WriteAction::Transact(changes);
                (Operation::write(database, write, Some(id)), result)
            }
            Step::Forget(database, before) => {
                // Expired requests are rejected anyway, so forgetting them has no visible effect.
                let result = if self.databases[database] {
                    Ok(Outcome::Done)
                } else {
                    Err(Rejection::UnknownDatabase {
                        database: name(database),
                    })
                };
                let database = name(database);
                (Operation::ForgetRequests { database, before }, result)
            }
        }
    }

    fn check(
        &self,
        key: DocumentKey,
        condition: Condition,
    ) -> (Precondition, Result<Option<Revision>, Rejection>) {
        let current = self.documents.get(&key).copied();
        let never = Revision::at(Timestamp::from_bits(1));
        let (precondition, holds) = match condition {
            Condition::Nothing => (Precondition::None, true),
            Condition::Absent => (Precondition::Absent, current.is_none()),
            Condition::Exists => (Precondition::Exists, current.is_some()),
            Condition::Current => (
                Precondition::Revision(current.unwrap_or(never)),
                current.is_some(),
            ),
            Condition::Stale => (Precondition::Revision(never), false),
        };
        let result = if !self.databases[key.0] {
            Err(Rejection::UnknownDatabase {
                database: name(key.0),
            })
        } else if holds {
            Ok(current)
        } else {
            Err(Rejection::PreconditionFailed {
                id: change(key, precondition, DocumentAction::Check).id,
                wanted: precondition,
                current,
            })
        };
        (precondition, result)
    }
}

/// Applies the script in batches, cycling through `sizes`.
pub(crate) fn run<S: OrderedStore>(store: S, script: &[(Command, CommandResult)], sizes: &[usize]) -> Arc<S> {
    let store = Arc::new(store);
    let mut machine = StateMachine::open(Arc::clone(&store)).unwrap();
    let mut rest = script;
    for size in sizes.iter().cycle() {
        let (batch, after) = rest.split_at((*size).min(rest.len()));
        let commands = batch
            .iter()
            .map(|(command, _)| command.clone())
            .collect::<Vec<_>>();
        let expected = batch.iter().map(|(_, result)| result.clone()).collect::<Vec<_>>();
        assert_eq!(machine.apply(&commands).unwrap(), expected);
        rest = after;
        if rest.is_empty() {
            break;
        }
        if *size == 1 {
            // Reopen, to check that all state is in the store.
            machine = StateMachine::open(Arc::clone(&store)).unwrap();
        }
    }
    assert_eq!(machine.applied().index, script.len() as u64);
    store
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    #[test]
    fn behaves_like_the_model(
        steps in prop::collection::vec(step(), 1..80),
        sizes in prop::collection::vec(1..10usize, 1..4),
    ) {
        let script = script(&steps);
        run(MemoryStore::default(), &script, &sizes);
        let directory = tempfile::tempdir().unwrap();
        run(rocks(directory.path()), &script, &sizes);
    }
}

#[test]
fn rejects_inapplicable_commands_without_changes() {
    let store = Arc::new(MemoryStore::default());
    let mut machine = StateMachine::open(Arc::clone(&store)).unwrap();
    let create = |at, database| {
        let operation = Operation::CreateDatabase {
            name: name(database),
            slots: SlotCount::default(),
        };
        Command::new(Timestamp::from_bits(at), operation)
    };
    machine.apply(&[create(5, 0)]).unwrap();
    let before = (crate::store::everything(&*store), machine.applied());

    let unknown = Command {
        version: APPLY_VERSION + 1,
        ..create(7, 2)
    };
    let error = machine.apply(&[create(6, 1), unknown]).unwrap_err();
    assert_eq!(
        error,
        StorageError::UnknownApplyVersion {
            found: APPLY_VERSION + 1,
            supported: APPLY_VERSION
        }
    );
    let none = Command {
        version: 0,
        ..create(6, 1)
    };
    let error = machine.apply(&[none]).unwrap_err();
    assert!(
        matches!(error, StorageError::UnknownApplyVersion { found: 0, .. }),
        "{error}"
    );
    let error = machine.apply(&[create(6, 1), create(6, 2)]).unwrap_err();
    assert!(matches!(error, StorageError::TimestampOrder { .. }), "{error}");
    assert_eq!((crate::store::everything(&*store), machine.applied()), before);
    assert_eq!(machine.apply(&[]), Ok(vec![]));
    assert_eq!(machine.apply(&[create(6, 1)]), Ok(vec![Ok(Outcome::Done)]));
}
