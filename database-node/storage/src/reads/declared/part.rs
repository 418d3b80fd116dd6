//! Divides a read among threads. Every document belongs to one part, which the query treats as a shard.
//!
//! The division depends only on the data, so that a sum always rounds the same way.

use pliantdb_core::Order;
use xxhash_rust::xxh3::xxh3_64;

use crate::store::{Cursor, KeyRange, Snapshot, StoreError};

/// A stripe has the keys with one prefix. The prefix grows until there are this many stripes, by at most this many bytes.
const MIN_STRIPES: usize = 8;
const MAX_DEPTH: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Part {
    number: usize,
    count: usize,
}

impl Part {
    pub(crate) const WHOLE: Self = Self { number: 0, count: 1 };

    pub(crate) fn all(count: usize) -> impl Iterator<Item = Self> {
        (0..count).map(move |number| Self { number, count })
    }

    /// For documents that are read one by one.
    pub(super) fn has(self, id: &str) -> bool {
        // The lowest and the highest bits decide the shard.
        self == Self::WHOLE || (xxh3_64(id.as_bytes()) >> 24) % self.count as u64 == self.number as u64
    }

    /// This part's share of a scan, in ascending order.
    pub(super) fn stripes(
        self,
        snapshot: &impl Snapshot,
        range: KeyRange,
    ) -> Result<Vec<KeyRange>, StoreError> {
        if self == Self::WHOLE {
            return Ok(vec![range]);
        }
        let first_key = |range: &KeyRange, order| {
            let cursor = snapshot.scan(range.clone(), order)?;
            Ok::<_, StoreError>(cursor.entry().map(|(key, _)| key.to_vec()))
        };
        let ends = first_key(&range, Order::Ascending)?.zip(first_key(&range, Order::Descending)?);
        let Some((first, last)) = ends else {
            return Ok(Vec::new());
        };
        let shared = first
            .iter()
            .zip(&last)
            .take_while(|(one, other)| one == other)
            .count();
        let mut stripes = Vec::new();
        for length in shared + 1..=shared + MAX_DEPTH {
            stripes.clear();
            let mut rest = range.clone();
            while let Some(key) = first_key(&rest, Order::Ascending)? {
                let end = match key.get(..length) {
                    Some(prefix) => KeyRange::prefixed(prefix).end,
                    None => Some([key.as_slice(), &[0]].concat()),
                };
                let Some(end) = end.filter(|end| *end <= last) else {
                    break;
                };
                stripes.push(KeyRange {
                    start: key,
                    end: Some(end.clone()),
                });
                rest.start = end;
            }
            stripes.push(rest);
            if stripes.len() >= MIN_STRIPES {
                break;
            }
        }
        Ok(stripes
            .into_iter()
            .skip(self.number)
            .step_by(self.count)
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::store::{Batch, Durability, MemoryStore, OrderedStore};

    fn divide(keys: &BTreeSet<Vec<u8>>, prefix: &[u8], count: usize) -> Vec<Vec<Vec<u8>>> {
        let (store, mut batch) = (MemoryStore::default(), Batch::default());
        for key in keys {
            batch.put(key, key);
        }
        store.write(&batch, Durability::Synced).unwrap();
        let snapshot = store.snapshot();
        let scan = |part: Part| {
            let mut found = Vec::new();
            for stripe in part.stripes(&snapshot, KeyRange::prefixed(prefix)).unwrap() {
                let mut cursor = snapshot.scan(stripe, Order::Ascending).unwrap();
                while let Some((key, _)) = cursor.entry() {
                    found.push(key.to_vec());
                    cursor.advance().unwrap();
                }
            }
            found
        };
        Part::all(count).map(scan).collect()
    }

    proptest! {
        #[test]
        fn every_key_is_in_one_part(keys in btree_set(vec(0..3u8, 1..12), 0..40), count in 1..5usize) {
            let mut found = divide(&keys, &[1], count).concat();
            found.sort();
            prop_assert_eq!(found, keys.into_iter().filter(|key| key.starts_with(&[1])).collect::<Vec<_>>());
        }
    }

    #[test]
    fn random_and_numbered_ids_are_divided_evenly() {
        let forms: [fn(u64) -> String; 3] = [
            |number| format!("{:016x}", xxh3_64(&number.to_be_bytes())),
            |number| format!("order-{number}"),
            |number| format!("c{number:07}"),
        ];
        for form in forms {
            let keys = (0..1000).map(|number| form(number).into_bytes()).collect();
            for part in divide(&keys, b"", 2) {
                assert!((400..=600).contains(&part.len()), "{}: {}", form(1), part.len());
            }
        }
    }
}
