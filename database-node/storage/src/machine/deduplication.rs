//! Write deduplication by request id.

use pliantdb_core::{
    Body, DEDUPLICATION_WINDOW, DatabaseName, KeyAction, KeyOutcome, KeyStatus, Outcome, Rejection,
    RequestId, Timestamp, WriteAction,
};

use super::{Applier, replay_rules};
use crate::error::StorageError;
use crate::layout::{keys, records};
use crate::store::OrderedStore;

/// How long request ids are remembered, in milliseconds.
pub(crate) const DEDUP_WINDOW_MS: u64 = DEDUPLICATION_WINDOW.as_millis() as u64;

/// The value in `write`, if `outcome` shows that it became the key's value.
fn written_value<'w>(outcome: &KeyOutcome, write: &'w WriteAction) -> Option<&'w Body> {
    match (outcome.status, write) {
        (
            KeyStatus::Created | KeyStatus::Updated,
            WriteAction::ChangeKey {
                action: KeyAction::Set { value, .. },
                ..
            },
        ) => Some(value),
        _ => None,
    }
}

/// Completes a stored outcome from the repeated request.
fn restore_value(mut outcome: Outcome, write: &WriteAction) -> Outcome {
    if let Outcome::Key(key) = &mut outcome
        && key.current.is_none()
    {
        key.current = written_value(key, write).cloned();
    }
    outcome
}

impl<S: OrderedStore> Applier<'_, S> {
    /// Applies a write unless its request id has already been applied. Returns the original outcome in either case.
    pub(super) fn apply_once(
        &mut self,
        database: &DatabaseName,
        id: RequestId,
        write: &WriteAction,
        time: Timestamp,
    ) -> Result<Outcome, StorageError> {
        let state = self.database(database)?;
        let slot = keys::slot_of_request(&state, write);
        let request = slot.map(|slot| keys::request(&state, id, slot));
        if let Some(request) = &request {
            self.scope.extent(state.entry).check(request)?;
        }
        let now = time.millis();
        // Applies even if the id is still stored: the result must not depend on whether it has been purged yet.
        if id.millis().abs_diff(now) > DEDUP_WINDOW_MS {
            return Err(Rejection::RequestExpired { id, now }.into());
        }
        if let Some(request) = &request
            && let Some(outcome) = self.pending.get(request, records::decode_outcome)?
        {
            return Ok(restore_value(outcome, write));
        }
        let outcome = match write {
            WriteAction::Transact(changes) => Outcome::Transacted(self.transact(&state, changes, time)?),
            WriteAction::ChangeKey {
                namespace,
                key,
                action,
            } => Outcome::Key(self.change_key(&state, namespace, key, action, time)?),
        };
        if let Some(request) = request {
            let slot = slot.filter(|_| replay_rules::records_subslot(self.version));
            let record = match &outcome {
                Outcome::Key(key)
                    if replay_rules::compacts_request_records(self.version)
                        && written_value(key, write).is_some() =>
                {
                    let previous = key.previous.clone();
                    let compact = KeyOutcome {
                        status: key.status,
                        previous,
                        current: None,
                    };
                    records::encode_outcome(&Outcome::Key(compact), slot)
                }
                outcome => records::encode_outcome(outcome, slot),
            };
            self.pending.put(request, record?);
        }
        Ok(outcome)
    }

    /// Purges request ids older than `before` (in milliseconds), but only those old enough to be rejected as expired.
    pub(super) fn forget_requests(
        &mut self,
        database: &DatabaseName,
        before: u64,
        time: Timestamp,
    ) -> Result<(), StorageError> {
        let state = self.database(database)?;
        let before = before.min(time.millis().saturating_sub(DEDUP_WINDOW_MS));
        for segment in state.segments.iter() {
            self.pending
                .delete_range(keys::requests_before(state.entry.id, segment, before));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pliantdb_core::access::Accounts;
    use pliantdb_core::{
        APPLY_VERSION, Body, Command, DocumentAction, DocumentChange, Expiry, GroupId, KeyAction,
        KeyCondition, Number, Operation, Order, Precondition, SlotCount,
    };

    use super::*;
    use crate::layout::catalog::{DatabaseEntry, DatabaseId, DatabaseMetadata, StoredDatabase};
    use crate::layout::segment::Segment;
    use crate::layout::segment_map::SegmentMap;
    use crate::machine::{CommandResult, Scope, StateMachine};
    use crate::store::key_prefixes::Space;
    use crate::store::{Cursor, MemoryStore, Snapshot};

    const START: u64 = 1_000_000;

    /// A state machine that gives each command a unique timestamp.
    struct Machine {
        store: Arc<MemoryStore>,
        machine: StateMachine<MemoryStore>,
        commands: u64,
    }

    fn name() -> DatabaseName {
        DatabaseName::default_database()
    }

    impl Machine {
        fn new() -> Self {
            let store = Arc::new(MemoryStore::default());
            let mut machine = Self {
                machine: StateMachine::open(Arc::clone(&store)).unwrap(),
                store,
                commands: 0,
            };
            let (name, slots) = (name(), SlotCount::default());
            machine
                .apply(0, Operation::CreateDatabase { name, slots })
                .unwrap();
            machine
        }

        fn command(&mut self, millis: u64, operation: Operation) -> Command {
            self.commands += 1;
            let time = Timestamp::from_bits(Timestamp::at_millis(millis).bits() + self.commands);
            Command::new(time, operation)
        }

        fn apply(&mut self, millis: u64, operation: Operation) -> CommandResult {
            let command = self.command(millis, operation);
            self.machine.apply(&[command]).unwrap().remove(0)
        }

        /// The number of stored request ids.
        fn remembered(&self) -> usize {
            let id = DatabaseId::FIRST;
            let snapshot = self.store.snapshot();
            let mut cursor = snapshot.scan(keys::database_range(id), Order::Ascending).unwrap();
            let mut count = 0;
            while let Some((key, _)) = cursor.entry() {
                count += usize::from(keys::is_in(key, &[Space::Requests]));
                cursor.advance().unwrap();
            }
            count
        }
    }

    fn increment(id: RequestId) -> Operation {
        let write = WriteAction::ChangeKey {
            namespace: "n".parse().unwrap(),
            key: "k".parse().unwrap(),
            action: KeyAction::Increment {
                by: Number::Integer(1),
            },
        };
        Operation::write(name(), write, Some(id))
    }

    fn sum(result: CommandResult) -> String {
        match result.unwrap() {
            Outcome::Key(outcome) => outcome.current.unwrap().as_str().to_owned(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn deduplicates_within_a_batch() {
        let mut machine = Machine::new();
        let (first, second) = (RequestId::new(START, 1), RequestId::new(START, 2));
        let operations = [first, second, first, second, first].map(increment);
        let commands = operations.map(|operation| machine.command(START, operation));
        let results = machine.machine.apply(&commands).unwrap();
        assert_eq!(
            results.into_iter().map(sum).collect::<Vec<_>>(),
            ["1", "2", "1", "2", "1"]
        );
        assert_eq!(
            sum(machine.apply(START, increment(first))),
            "1",
            "the next batch sees them too"
        );
        assert_eq!(machine.remembered(), 2);
    }

    #[test]
    fn window_is_exact_to_the_millisecond_at_both_ends() {
        for (created, is_accepted) in [
            (START - DEDUP_WINDOW_MS - 1, false),
            (START - DEDUP_WINDOW_MS, true),
            (START + DEDUP_WINDOW_MS, true),
            (START + DEDUP_WINDOW_MS + 1, false),
        ] {
            let mut machine = Machine::new();
            let id = RequestId::new(created, 7);
            let result = machine.apply(START, increment(id));
            if is_accepted {
                assert_eq!(sum(result), "1");
            } else {
                assert_eq!(result, Err(Rejection::RequestExpired { id, now: START }));
            }
            assert_eq!(machine.remembered(), usize::from(is_accepted));
        }
    }

    #[test]
    fn purges_only_expired_request_ids() {
        let mut machine = Machine::new();
        let ids = [1, 2, 3].map(|at| RequestId::new(at * START, 7));
        for id in ids {
            assert!(machine.apply(id.millis(), increment(id)).is_ok());
        }
        let (database, now) = (name(), 3 * START + 1);
        let forget = |before| Operation::ForgetRequests {
            database: database.clone(),
            before,
        };
        assert_eq!(machine.apply(now, forget(2 * START)), Ok(Outcome::Done));
        assert_eq!(machine.remembered(), 2, "ids at or after the cutoff stay");
        assert_eq!(machine.apply(now, forget(u64::MAX)), Ok(Outcome::Done));
        assert_eq!(machine.remembered(), 1, "the last id is not old enough");
        assert_eq!(sum(machine.apply(now, increment(ids[2]))), "3");
        for id in [ids[0], ids[1]] {
            assert_eq!(
                machine.apply(now, increment(id)),
                Err(Rejection::RequestExpired { id, now })
            );
        }
    }

    #[test]
    fn rejected_and_empty_writes_are_not_remembered() {
        let mut machine = Machine::new();
        let change = |action| DocumentChange {
            collection: "c".parse().unwrap(),
            id: "1".parse().unwrap(),
            precondition: Precondition::None,
            action,
        };
        let id = RequestId::new(START, 7);
        let delete = || {
            let write = WriteAction::Transact(vec![change(DocumentAction::Delete)]);
            Operation::write(name(), write, Some(id))
        };
        assert!(matches!(
            machine.apply(START, delete()),
            Err(Rejection::UnknownDocument { .. })
        ));
        assert_eq!(machine.remembered(), 0);
        let put = || {
            let (body, emitted) = (Body::parse(b"1".to_vec()).unwrap(), Vec::new());
            WriteAction::Transact(vec![change(DocumentAction::Put { body, emitted })])
        };
        machine
            .apply(START, Operation::write(name(), put(), None))
            .unwrap();
        for _ in 0..2 {
            assert!(machine.apply(START, delete()).is_ok());
        }
        assert_eq!(machine.remembered(), 1);
        let nothing = Operation::write(
            name(),
            WriteAction::Transact(Vec::new()),
            Some(RequestId::new(START, 8)),
        );
        assert_eq!(machine.apply(START, nothing), Ok(Outcome::Transacted(Vec::new())));
        assert_eq!(machine.remembered(), 1);
        // Request ids are deleted with their database.
        machine
            .apply(START, Operation::DeleteDatabase { name: name() })
            .unwrap();
        assert_eq!(machine.remembered(), 0);
    }

    #[test]
    fn request_record_omits_the_set_value_from_version_2() {
        let body = |json: &str| Body::parse(json.as_bytes().to_vec()).unwrap();
        let set = |json: &str| WriteAction::ChangeKey {
            namespace: "n".parse().unwrap(),
            key: "k".parse().unwrap(),
            action: KeyAction::Set {
                value: body(json),
                expiry: Expiry::Never,
                condition: KeyCondition::Always,
            },
        };
        let updated = |current| {
            Outcome::Key(KeyOutcome {
                status: KeyStatus::Updated,
                previous: Some(body("1")),
                current,
            })
        };
        for (version, stored) in [(1, Some(body("2"))), (2, None)] {
            let machine = Machine::new();
            let (catalog, accounts) = (machine.machine.catalog.read(), Accounts::default());
            let entry = catalog.get(&name()).unwrap().entry;
            let scope = Scope::Shard {
                group: GroupId::new(1),
                extent: entry.into(),
            };
            let (store, applied) = (machine.store.as_ref(), machine.machine.applied());
            let mut applier = Applier::new(store, scope, APPLY_VERSION, &catalog, &accounts, applied);
            let mut millis = START;
            let mut apply = |json, id| {
                millis += 1;
                let command = Command {
                    version,
                    timestamp: Timestamp::at_millis(millis),
                    operation: Operation::write(name(), set(json), id),
                };
                applier.apply_command(&command).unwrap().unwrap()
            };
            let id = RequestId::new(START, 7);
            apply("1", None);
            assert_eq!(apply("2", Some(id)), updated(Some(body("2"))));
            apply("3", None);
            assert_eq!(
                apply("2", Some(id)),
                updated(Some(body("2"))),
                "the replay at version {version}"
            );
            let state = catalog.stored(&name()).unwrap();
            let key = keys::request(state, id, keys::slot_of_request(state, &set("2")).unwrap());
            let record = applier.pending.get(&key, records::decode_outcome).unwrap();
            assert_eq!(record, Some(updated(stored)), "the record at version {version}");
        }
    }

    #[test]
    fn outcome_is_stored_in_the_slot_of_the_first_document() {
        let entry = DatabaseEntry {
            id: DatabaseId::FIRST,
            slots: SlotCount::default(),
        };
        let id = RequestId::new(START, 7);
        let change = |id: &str| DocumentChange {
            collection: "c".parse().unwrap(),
            id: id.parse().unwrap(),
            precondition: Precondition::None,
            action: DocumentAction::Check,
        };
        let originals = SegmentMap::new(entry.into(), Vec::new(), Vec::new()).unwrap();
        let state = StoredDatabase::new(originals, DatabaseMetadata::default());
        let write = WriteAction::Transact(vec![change("a"), change("b")]);
        let key = keys::request(&state, id, keys::slot_of_request(&state, &write).unwrap());
        let slot = entry.slots.slot_of(b"a").get().to_be_bytes();
        assert_eq!(key, [&[0, 0, 0, 1], &slot[..], &[11], &id.to_bytes()].concat());
        let slot = Segment::original(entry.slots.slot_of(b"a").get());
        let range = |millis| keys::requests_before(entry.id, slot, millis);
        assert!(range(START).end.is_some_and(|end| end <= key));
        assert!(range(START + 1).end.is_some_and(|end| end > key) && range(START).start < key);
    }
}
