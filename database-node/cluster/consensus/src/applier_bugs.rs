//! Seeded state machine bugs, injected by altering entries before they are applied.

use std::cell::Cell;

use pliantdb_core::{Operation, Timestamp};
use pliantdb_storage::internal::shard::Entry;

use crate::seeded_bugs::{SeededBug, has};

thread_local! {
    static WALL: Cell<u64> = const { Cell::new(0) };
}

/// Returns the entries as the active seeded bug would apply them.
pub(crate) fn alter_entries(entries: &[Entry], skew_ms: u64) -> Vec<Entry> {
    let mut entries = entries.to_vec();
    for command in entries.iter_mut().filter_map(|entry| entry.log.command.as_mut()) {
        if has(SeededBug::ApplyWithWallClock) {
            let bits = command.timestamp.bits() + (skew_ms << 16);
            command.timestamp = Timestamp::from_bits(bits);
        }
        if has(SeededBug::RetryAppliedTwice)
            && let Operation::Once { database, write, .. } = &command.operation
        {
            command.operation = Operation::write(database.clone(), write.clone(), None);
        }
    }
    entries
}
