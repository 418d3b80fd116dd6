//! Reads the change feed in commit order.

use pliantdb_core::{
    ChangesPage, CommittedTransaction, DatabaseName, Error, FeedCursor, FeedStart, Order, Timestamp,
};

use crate::catalog::{DatabaseEntry, DatabaseMetadata};
use crate::keys::{self, Space};
use crate::merge::MergedScan;
use crate::records::{self, corrupt};
use crate::store::{KeyRange, Snapshot, StoreError};

/// An iterator over a database's transactions after a given timestamp.
pub(crate) struct Changes<'s, S: Snapshot + 's>(MergedScan<'s, S>);

impl<'s, S: Snapshot> Changes<'s, S> {
    pub(crate) fn after(
        snapshot: &'s S,
        database: DatabaseEntry,
        after: Timestamp,
    ) -> Result<Self, StoreError> {
        let bases = database
            .slots
            .slots()
            .map(|slot| keys::space(database.id, slot, Space::Changes, 0));
        let first = after.bits().saturating_add(1).to_be_bytes();
        let range_of = |base: &[u8]| KeyRange {
            start: [base, &first].concat(),
            ..KeyRange::prefixed(base)
        };
        MergedScan::scan(snapshot, bases, range_of, Order::Ascending).map(Self)
    }

    /// Returns the next complete transaction.
    pub(crate) fn next(&mut self) -> Result<Option<CommittedTransaction>, StoreError> {
        let mut transaction: Option<CommittedTransaction> = None;
        while let Some((key, value)) = self.0.entry()? {
            let timestamp = key
                .split_first_chunk()
                .ok_or_else(|| corrupt("change", "its key is truncated"))?
                .0;
            let timestamp = Timestamp::from_bits(u64::from_be_bytes(*timestamp));
            let transaction = transaction.get_or_insert_with(|| CommittedTransaction {
                timestamp,
                changes: Vec::new(),
            });
            if transaction.timestamp != timestamp {
                break;
            }
            transaction.changes.push(records::decode_change(value)?);
            self.0.advance()?;
        }
        Ok(transaction)
    }
}

/// Reads up to `limit` transactions starting at `from`. The snapshot includes all commits up to `now`.
pub(crate) fn read(
    snapshot: &impl Snapshot,
    name: &DatabaseName,
    database: DatabaseEntry,
    metadata: &DatabaseMetadata,
    from: &FeedStart,
    now: Timestamp,
    limit: usize,
) -> Result<ChangesPage, Error> {
    let after = match from {
        FeedStart::Oldest => Timestamp::from_bits(metadata.changes_from.bits().saturating_sub(1)),
        FeedStart::Now => {
            let next = FeedCursor::new(database.id.get(), now);
            let transactions = Vec::new();
            return Ok(ChangesPage { transactions, next });
        }
        FeedStart::After(cursor) if cursor.database() != database.id.get() => {
            return Err(Error::invalid(format_args!(
                "the cursor {cursor} belongs to another database, or to an earlier database named {name:?}"
            )));
        }
        FeedStart::After(cursor) => cursor.after(),
    };
    page(snapshot, database, metadata, after, now, limit)
}

/// Reads up to `limit` transactions after `after`. The snapshot includes all commits up to `now`.
fn page(
    snapshot: &impl Snapshot,
    database: DatabaseEntry,
    metadata: &DatabaseMetadata,
    after: Timestamp,
    now: Timestamp,
    limit: usize,
) -> Result<ChangesPage, Error> {
    // A commit at exactly `changes_from` is still retained.
    if after.bits().saturating_add(1) < metadata.changes_from.bits() {
        return Err(Error::CursorExpired);
    }
    let read = || {
        let mut changes = Changes::after(snapshot, database, after)?;
        let mut transactions = Vec::new();
        while transactions.len() < limit.max(1) {
            match changes.next()? {
                Some(transaction) => transactions.push(transaction),
                None => break,
            }
        }
        Ok::<_, StoreError>(transactions)
    };
    let transactions = read().map_err(|error| Error::Storage(error.to_string()))?;
    // After a full page, more transactions may precede `now`. A page may also include commits later than `now`.
    let last = transactions.last().map_or(after, |last| last.timestamp);
    let next = if transactions.len() >= limit.max(1) {
        last
    } else {
        now.max(last)
    };
    Ok(ChangesPage {
        next: FeedCursor::new(database.id.get(), next),
        transactions,
    })
}
