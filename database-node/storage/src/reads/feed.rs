//! Reads the change feed in commit order.

use pliantdb_core::{
    ChangedDocument, ChangesPage, CommittedTransaction, Error, FeedCursor, FeedStart, Order, Timestamp,
};

use crate::layout::catalog::DatabaseMetadata;
use crate::layout::keys;
use crate::layout::records::{self, corrupt};
use crate::layout::segment_map::SegmentMap;
use crate::reads::merge::MergedScan;
use crate::store::key_prefixes::Space;
use crate::store::{KeyRange, Snapshot, StoreError};

/// A commit timestamp and changes, each with its number in the transaction.
pub(crate) type NumberedTransaction = (Timestamp, Vec<(u32, ChangedDocument)>);

/// An iterator over a database's transactions after a given timestamp.
pub(crate) struct Changes<'s, S: Snapshot + 's>(MergedScan<'s, S>);

impl<'s, S: Snapshot> Changes<'s, S> {
    pub(crate) fn after(
        snapshot: &'s S,
        segments: &SegmentMap,
        after: Timestamp,
    ) -> Result<Self, StoreError> {
        let bases = segments
            .iter()
            .map(|segment| keys::space(segments.database(), segment, Space::Changes, 0));
        let first = after.bits().saturating_add(1).to_be_bytes();
        let range_of = |base: &[u8]| KeyRange {
            start: [base, &first].concat(),
            ..KeyRange::prefixed(base)
        };
        MergedScan::scan(snapshot, bases, range_of, Order::Ascending).map(Self)
    }

    /// Returns the next transaction, with all of its changes in these segments.
    pub(crate) fn next(&mut self) -> Result<Option<CommittedTransaction>, StoreError> {
        Ok(self.next_numbered()?.map(without_numbers))
    }

    fn next_numbered(&mut self) -> Result<Option<NumberedTransaction>, StoreError> {
        let mut transaction: Option<NumberedTransaction> = None;
        while let Some((key, value)) = self.0.entry()? {
            let (timestamp, number) = key
                .first_chunk()
                .zip(key.last_chunk())
                .ok_or_else(|| corrupt("change", "its key is truncated"))?;
            let timestamp = Timestamp::from_bits(u64::from_be_bytes(*timestamp));
            let (current, changes) = transaction.get_or_insert_with(|| (timestamp, Vec::new()));
            if *current != timestamp {
                break;
            }
            changes.push((u32::from_be_bytes(*number), records::decode_change(value)?));
            self.0.advance()?;
        }
        Ok(transaction)
    }
}

fn without_numbers((timestamp, changes): NumberedTransaction) -> CommittedTransaction {
    CommittedTransaction {
        timestamp,
        changes: changes.into_iter().map(|(_, change)| change).collect(),
    }
}

/// Reads up to `limit` transactions starting at `from`. The snapshot includes all commits up to `now`.
pub(crate) fn read(
    snapshot: &impl Snapshot,
    segments: &SegmentMap,
    metadata: &DatabaseMetadata,
    from: &FeedStart,
    now: Timestamp,
    limit: usize,
) -> Result<ChangesPage, Error> {
    let transactions = read_numbered(snapshot, segments, metadata, from, limit)?;
    let after = start(from, metadata.changes_from).unwrap_or(now);
    Ok(page(
        segments.database().get(),
        transactions,
        now.max(after),
        limit,
    ))
}

/// The timestamp after which a page starts. `None` for [`FeedStart::Now`].
pub(crate) fn start(from: &FeedStart, changes_from: Timestamp) -> Option<Timestamp> {
    match from {
        FeedStart::Oldest => Some(Timestamp::from_bits(changes_from.bits().saturating_sub(1))),
        FeedStart::Now => None,
        FeedStart::After(cursor) => Some(cursor.after()),
    }
}

pub(crate) fn read_numbered(
    snapshot: &impl Snapshot,
    segments: &SegmentMap,
    metadata: &DatabaseMetadata,
    from: &FeedStart,
    limit: usize,
) -> Result<Vec<NumberedTransaction>, Error> {
    if let FeedStart::After(cursor) = from
        && cursor.database() != segments.database().get()
    {
        return Err(Error::CursorExpired);
    }
    let Some(after) = start(from, metadata.changes_from) else {
        return Ok(Vec::new());
    };
    // A commit at exactly `changes_from` is still retained.
    if after.bits().saturating_add(1) < metadata.changes_from.bits() {
        return Err(Error::CursorExpired);
    }
    let transactions = Changes::after(snapshot, segments, after).and_then(|mut changes| {
        std::iter::from_fn(|| changes.next_numbered().transpose())
            .take(limit.max(1))
            .collect()
    });
    transactions.map_err(|error| Error::Storage(error.to_string()))
}

/// Builds a page. Unless it is full, `transactions` are all that committed up to `now`.
pub(crate) fn page(
    database: u32,
    transactions: Vec<NumberedTransaction>,
    now: Timestamp,
    limit: usize,
) -> ChangesPage {
    // After a full page, more transactions may precede `now`. A page may also include commits later than `now`.
    let last = transactions.last().map_or(now, |(timestamp, _)| *timestamp);
    let next = if transactions.len() >= limit.max(1) {
        last
    } else {
        now.max(last)
    };
    ChangesPage {
        next: FeedCursor::new(database, next),
        transactions: transactions.into_iter().map(without_numbers).collect(),
    }
}
