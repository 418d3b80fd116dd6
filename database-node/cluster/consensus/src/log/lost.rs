//! Writes lost in a forced failover. They are saved from the removed replica's log until an administrator discards
//! them.

use std::fmt;
use std::str::FromStr;

use pliantdb_core::{Command, DocumentAction, GroupId, Operation, Order, WriteAction};
use pliantdb_storage::internal::shard::ShardCommand;
use pliantdb_storage::internal::store::{
    Batch, Cursor as _, KeyRange, OrderedStore, Snapshot as _, StoreError,
};
use raft::eraftpb::{Entry, EntryType};

use super::keys;
use crate::ids::Incarnation;
use crate::wire::payload::Payload;

/// Identifies a lost write on a node by group, incarnation and log index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LostWriteId([u8; 32]);

impl LostWriteId {
    fn from_key(key: &[u8]) -> Option<Self> {
        key.get(1..)?.try_into().ok().map(Self)
    }

    /// The write's key and its immediate successor.
    fn keys(self) -> [Vec<u8>; 2] {
        [&[][..], &[0]].map(|end| [&[keys::LOST], &self.0[..], end].concat())
    }
}

/// Formats the id as 64 hexadecimal digits.
impl fmt::Display for LostWriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A string that is not a valid [`LostWriteId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the id of a lost write must be 64 hexadecimal digits, as listed by the node")]
pub struct InvalidLostWriteId;

impl FromStr for LostWriteId {
    type Err = InvalidLostWriteId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = |text: &str| u128::from_str_radix(text, 16).map_err(|_| InvalidLostWriteId);
        let is_valid = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let (first, second) = text
            .split_at_checked(32)
            .filter(|_| is_valid)
            .ok_or(InvalidLostWriteId)?;
        let halves = [digits(first)?.to_be_bytes(), digits(second)?.to_be_bytes()];
        halves
            .as_flattened()
            .try_into()
            .map(Self)
            .map_err(|_| InvalidLostWriteId)
    }
}

/// Whether an operation is a client write that may change data, as opposed to internal maintenance or a pure check.
fn is_write(operation: Operation) -> bool {
    match operation.into_write() {
        Some((_, WriteAction::Transact(changes))) => {
            let mut actions = changes.iter().map(|change| &change.action);
            actions.any(|action| *action != DocumentAction::Check)
        }
        Some((_, WriteAction::ChangeKey { .. })) => true,
        None => false,
    }
}

/// Decodes an entry's command. A shard's part of a transaction becomes a transaction of its own.
fn decode(entry: &[u8]) -> Result<Option<Command>, Box<dyn std::error::Error>> {
    Ok(match Payload::decode(entry)? {
        Some(Payload::Command(bytes)) => Some(postcard::from_bytes(&bytes)?),
        Some(Payload::ShardCommand(bytes)) => {
            let ShardCommand {
                version,
                timestamp,
                operation,
            } = postcard::from_bytes(&bytes)?;
            operation.into_write().map(|operation| Command {
                version,
                timestamp,
                operation,
            })
        }
        _ => None,
    })
}

/// Adds the client writes in a log tail to a batch, so that they outlive the replica.
pub(crate) fn save_lost(batch: &mut Batch, group: GroupId, incarnation: Incarnation, tail: &[Entry]) {
    let entries = tail
        .iter()
        .filter(|entry| entry.get_entry_type() == EntryType::EntryNormal);
    for entry in entries {
        if decode(&entry.data).is_ok_and(|command| command.is_some_and(|command| is_write(command.operation)))
        {
            batch.put(keys::lost(group, incarnation, entry.index), &entry.data);
        }
    }
}

/// Reads the saved lost writes that follow `after`, in id order. Returns about `limit` bytes, and at least one write if
/// any exists.
///
/// # Errors
/// Any [`StoreError`].
pub fn read_lost(
    store: &impl OrderedStore,
    after: Option<LostWriteId>,
    limit: usize,
) -> Result<Vec<(LostWriteId, Command)>, StoreError> {
    let mut range = KeyRange::prefixed(&[keys::LOST]);
    if let Some(after) = after {
        let [_, next] = after.keys();
        range.start = next;
    }
    let snapshot = store.snapshot();
    let mut cursor = snapshot.scan(range, Order::Ascending)?;
    let (mut found, mut bytes) = (Vec::new(), 0);
    while let Some((key, value)) = cursor.entry()
        && bytes < limit
    {
        bytes += value.len();
        let corrupt =
            |error: &dyn fmt::Display| StoreError::Corrupt(format!("cannot decode a lost write: {error}"));
        let at = LostWriteId::from_key(key).ok_or_else(|| corrupt(&"the key has an invalid length"))?;
        found.extend(
            decode(value)
                .map_err(|error| corrupt(&error))?
                .map(|command| (at, command)),
        );
        cursor.advance()?;
    }
    Ok(found)
}

/// Adds to a batch the deletion of lost writes up to and including `until`. Only writes of the same group and
/// incarnation are deleted, because others may be new and not reviewed yet.
pub fn discard_lost(batch: &mut Batch, until: LostWriteId) {
    let [mut start, end] = until.keys();
    start.truncate(start.len() - size_of::<u64>());
    batch.delete_range(KeyRange {
        start,
        end: Some(end),
    });
}

#[cfg(test)]
mod tests {
    use pliantdb_core::{DatabaseName, KeyAction, Timestamp};
    use pliantdb_storage::internal::store::{Durability, MemoryStore};

    use super::*;
    use crate::wire::raft::WireEntry;

    fn entry(index: u64, payload: &Payload) -> Entry {
        let payload = payload.encode();
        WireEntry {
            term: 1,
            is_membership: false,
            payload: payload.into(),
        }
        .into_raft(index)
    }

    fn write(index: u64) -> Entry {
        let database = DatabaseName::default_database();
        let operation = Operation::ChangeKey {
            database,
            namespace: "a".parse().unwrap(),
            key: "b".parse().unwrap(),
            action: KeyAction::Increment { by: 1.into() },
        };
        command(index, operation)
    }

    fn command(index: u64, operation: Operation) -> Entry {
        let command = Command::new(Timestamp::from_bits(index), operation);
        entry(index, &Payload::Command(postcard::to_stdvec(&command).unwrap()))
    }

    #[test]
    fn lost_writes_are_kept_until_discarded() {
        let store = MemoryStore::default();
        let database = DatabaseName::default_database();
        let internal = command(4, Operation::ForgetRequests { database, before: 1 });
        let tail = [
            entry(1, &Payload::Epoch(Default::default())),
            write(2),
            write(3),
            internal,
        ];
        let mut batch = Batch::default();
        save_lost(&mut batch, GroupId::new(4), Incarnation::FIRST, &tail);
        save_lost(&mut batch, GroupId::new(5), Incarnation::FIRST, &[write(9)]);
        store.write(&batch, Durability::Synced).unwrap();

        let read = |after, limit| {
            let read = read_lost(&store, after, limit).unwrap();
            let commands: Vec<_> = read.iter().map(|(_, command)| command.timestamp.bits()).collect();
            (commands, read.last().map(|(at, _)| *at))
        };
        assert_eq!(read(None, usize::MAX).0, [2, 3, 9]);
        let (first, at) = read(None, 1);
        assert_eq!(first, [2]);
        let at = at.unwrap().to_string().parse().unwrap();
        let (rest, last) = read(Some(at), usize::MAX);
        assert_eq!(rest, [3, 9]);

        let discard = |until| {
            let mut batch = Batch::default();
            discard_lost(&mut batch, until);
            store.write(&batch, Durability::Synced).unwrap();
        };
        discard(last.unwrap());
        assert_eq!(
            read(None, usize::MAX).0,
            [2, 3],
            "the writes of the other group remain"
        );
        discard(at);
        assert_eq!(read(None, usize::MAX).0, [3]);
    }

    #[test]
    fn malformed_ids_are_rejected() {
        for text in ["", "12", &"x".repeat(64), &"+".repeat(64), &"ä".repeat(32)] {
            assert_eq!(text.parse::<LostWriteId>(), Err(InvalidLostWriteId), "{text}");
        }
    }
}
