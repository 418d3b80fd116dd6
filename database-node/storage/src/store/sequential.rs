//! Point reads of keys that mostly ascend, served by one cursor.

use pliantdb_core::Order;

use super::{Cursor, KeyRange, Snapshot, StoreError};

/// A seek costs about as much as this many steps.
const MAX_STEPS: usize = 8;
/// A step loads a value, so a seek is cheaper than stepping over values of this size.
const MAX_SKIPPED_BYTES: usize = 16 << 10;

/// Reads keys in any order. It is several times faster than [`Snapshot::get`] if each key closely follows the last.
pub(crate) struct SequentialReader<'s, S: Snapshot + 's> {
    snapshot: &'s S,
    /// The cursor is at the first key of the range, whose start is the last key that was read.
    position: Option<(S::Cursor<'s>, KeyRange)>,
}

impl<'s, S: Snapshot> SequentialReader<'s, S> {
    pub(crate) fn new(snapshot: &'s S) -> Self {
        Self {
            snapshot,
            position: None,
        }
    }

    /// Returns the value of `key`. The cursor stays among the keys that share its first `prefix_length` bytes.
    pub(crate) fn get(&mut self, key: &[u8], prefix_length: usize) -> Result<Option<&[u8]>, StoreError> {
        if !self.step_to(key)? {
            let range = KeyRange {
                start: key.to_vec(),
                ..KeyRange::prefixed(key.get(..prefix_length).unwrap_or(key))
            };
            self.position = Some((self.snapshot.scan(range.clone(), Order::Ascending)?, range));
        }
        let entry = self.position.as_ref().and_then(|(cursor, _)| cursor.entry());
        Ok(entry.filter(|(found, _)| *found == key).map(|(_, value)| value))
    }

    /// Moves the cursor to the first key at or after `key`. Returns `false` if that needs a seek.
    fn step_to(&mut self, key: &[u8]) -> Result<bool, StoreError> {
        let is_ahead =
            |range: &KeyRange| *range.start <= *key && range.end.as_deref().is_none_or(|end| key < end);
        let Some((cursor, range)) = self.position.as_mut().filter(|(_, range)| is_ahead(range)) else {
            return Ok(false);
        };
        key.clone_into(&mut range.start);
        for step in 0..MAX_STEPS {
            match cursor.entry().filter(|(found, _)| *found < key) {
                None => return Ok(true),
                Some((_, value)) if step > 0 && value.len() > MAX_SKIPPED_BYTES => break,
                Some(_) => cursor.advance()?,
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::store::{Batch, Durability, MemoryStore, OrderedStore};

    proptest! {
        #[test]
        fn agrees_with_point_reads(
            stored in vec(vec(0..4u8, 1..4), 0..60),
            runs in vec(vec(vec(0..4u8, 1..4), 0..20), 1..4),
            prefix_length in 0..3usize,
        ) {
            let (store, mut batch) = (MemoryStore::default(), Batch::default());
            for key in &stored {
                batch.put(key, key);
            }
            store.write(&batch, Durability::Synced).unwrap();
            let snapshot = store.snapshot();
            let mut reader = SequentialReader::new(&snapshot);
            for mut run in runs {
                run.sort();
                for key in run {
                    let expected = stored.contains(&key).then_some(key.as_slice());
                    prop_assert_eq!(reader.get(&key, prefix_length).unwrap(), expected);
                }
            }
        }
    }
}
