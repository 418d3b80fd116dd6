//! A copy-on-write ordered map.

use std::ops::Bound;
use std::sync::Arc;

use crate::store::KeyRange;

/// A leaf that grows beyond this many entries is split.
const MAX_LEAF_ENTRIES: usize = 64;

type Leaf = Vec<(Arc<[u8]>, Arc<[u8]>)>;

/// An ordered map of byte strings that is cheap to clone. Clones share all data. A change copies only the list of
/// leaves and the affected leaf, so with `n` entries the first change after a clone copies `n / 64` pointers.
#[derive(Debug, Clone, Default)]
pub(super) struct Map {
    /// No leaf is empty.
    leaves: Arc<Vec<Arc<Leaf>>>,
}

/// A position between two entries, given as the leaf and index of the next entry. The end is one past the last entry of
/// the last leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    leaf: usize,
    entry: usize,
}

fn first(leaf: &Leaf) -> &[u8] {
    leaf.first().map_or(&[], |(key, _)| key)
}

fn find(leaf: &Leaf, key: &[u8]) -> Result<usize, usize> {
    leaf.binary_search_by(|(found, _)| found.as_ref().cmp(key))
}

impl Map {
    /// The index of the only leaf that can contain `key`.
    fn leaf_of(&self, key: &[u8]) -> usize {
        self.leaves
            .partition_point(|leaf| first(leaf) <= key)
            .saturating_sub(1)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let leaf = self.leaves.get(self.leaf_of(key))?;
        let (_, value) = leaf.get(find(leaf, key).ok()?)?;
        Some(value)
    }

    pub(super) fn insert(&mut self, key: &[u8], value: &[u8]) {
        let index = self.leaf_of(key);
        let leaves = Arc::make_mut(&mut self.leaves);
        let Some(leaf) = leaves.get_mut(index) else {
            leaves.push(Arc::new(vec![(key.into(), value.into())]));
            return;
        };
        let leaf = Arc::make_mut(leaf);
        match find(leaf, key) {
            Ok(found) => leaf
                .iter_mut()
                .skip(found)
                .take(1)
                .for_each(|entry| entry.1 = value.into()),
            Err(position) => leaf.insert(position, (key.into(), value.into())),
        }
        if leaf.len() > MAX_LEAF_ENTRIES {
            // Split the last leaf unevenly, so that sequential inserts leave full leaves.
            let is_last_of_all = index + 1 == leaves.len();
            let Some(leaf) = leaves.get_mut(index).map(Arc::make_mut) else {
                return;
            };
            let middle = if is_last_of_all {
                MAX_LEAF_ENTRIES
            } else {
                MAX_LEAF_ENTRIES / 2
            };
            let rest = leaf.split_off(middle);
            leaves.insert(index + 1, Arc::new(rest));
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        let index = self.leaf_of(key);
        let found = self.leaves.get(index).and_then(|leaf| find(leaf, key).ok());
        let Some(found) = found else { return };
        let leaves = Arc::make_mut(&mut self.leaves);
        let Some(leaf) = leaves.get_mut(index).map(Arc::make_mut) else {
            return;
        };
        leaf.remove(found);
        if leaf.is_empty() {
            leaves.remove(index);
        }
    }

    /// Removes the keys in `start..end`.
    pub(super) fn remove_range(&mut self, start: &[u8], end: Option<&[u8]>) {
        let from = self.position(Bound::Included(start));
        let to = self.position(end.map_or(Bound::Unbounded, Bound::Excluded));
        if from >= to {
            return;
        }
        let leaves = Arc::make_mut(&mut self.leaves);
        if from.leaf == to.leaf {
            if let Some(leaf) = leaves.get_mut(from.leaf).map(Arc::make_mut) {
                leaf.drain(from.entry..to.entry);
            }
        } else {
            if let Some(leaf) = leaves.get_mut(to.leaf).map(Arc::make_mut) {
                leaf.drain(..to.entry);
            }
            if let Some(leaf) = leaves.get_mut(from.leaf).map(Arc::make_mut) {
                leaf.truncate(from.entry);
            }
            leaves.drain(from.leaf + 1..to.leaf);
        }
        leaves.retain(|leaf| !leaf.is_empty());
    }

    /// The start and end positions of a range.
    pub(super) fn positions(&self, range: &KeyRange) -> (Position, Position) {
        let end = range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        (self.position(Bound::Included(&range.start)), self.position(end))
    }

    /// The position before `key`, whether or not it exists. The end if unbounded.
    fn position(&self, key: Bound<&[u8]>) -> Position {
        let (Bound::Included(key) | Bound::Excluded(key)) = key else {
            return Position {
                leaf: self.leaves.len(),
                entry: 0,
            };
        };
        let leaf = self.leaf_of(key);
        let entry = self.leaves.get(leaf).map_or(0, |leaf| match find(leaf, key) {
            Ok(entry) | Err(entry) => entry,
        });
        self.normalize(Position { leaf, entry })
    }

    /// Moves a position at the end of a leaf to the start of the next leaf.
    fn normalize(&self, position: Position) -> Position {
        match self.leaves.get(position.leaf) {
            Some(leaf) if position.entry >= leaf.len() => Position {
                leaf: position.leaf + 1,
                entry: 0,
            },
            _ => position,
        }
    }

    /// The entry after a position.
    pub(super) fn entry(&self, position: Position) -> Option<(&[u8], &[u8])> {
        let (key, value) = self.leaves.get(position.leaf)?.get(position.entry)?;
        Some((key, value))
    }

    /// The position one entry later.
    pub(super) fn next(&self, position: Position) -> Position {
        self.normalize(Position {
            entry: position.entry + 1,
            ..position
        })
    }

    /// The position one entry earlier. The first position maps to itself.
    pub(super) fn previous(&self, position: Position) -> Position {
        match (position.entry.checked_sub(1), position.leaf.checked_sub(1)) {
            (Some(entry), _) => Position { entry, ..position },
            (None, Some(leaf)) => Position {
                leaf,
                entry: self
                    .leaves
                    .get(leaf)
                    .map_or(0, |leaf| leaf.len().saturating_sub(1)),
            },
            (None, None) => position,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Change {
        Insert(u16, u8),
        Remove(u16),
        RemoveRange(u16, Option<u16>),
        Copy,
    }

    fn change() -> impl Strategy<Value = Change> {
        prop_oneof![
            20 => (0..500u16, any::<u8>()).prop_map(|(key, value)| Change::Insert(key, value)),
            6 => (0..500u16).prop_map(Change::Remove),
            1 => (0..500u16, prop::option::weighted(0.9, 0..500u16)).prop_map(|(from, to)| Change::RemoveRange(from, to)),
            1 => Just(Change::Copy),
        ]
    }

    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    fn check(map: &Map, model: &Model) {
        let range = KeyRange::prefixed(b"");
        let (mut position, end) = map.positions(&range);
        let mut entries = Vec::new();
        while position < end {
            let (key, value) = map.entry(position).unwrap();
            entries.push((key.to_vec(), value.to_vec()));
            position = map.next(position);
        }
        assert_eq!(entries, model.clone().into_iter().collect::<Vec<_>>());
        assert!(
            map.leaves
                .iter()
                .all(|leaf| !leaf.is_empty() && leaf.len() <= MAX_LEAF_ENTRIES)
        );
        for (key, value) in model {
            assert_eq!(map.get(key), Some(value.as_slice()));
        }
    }

    proptest! {
        #[test]
        fn matches_a_btree_map_and_clones_are_independent(changes in prop::collection::vec(change(), 0..400)) {
            let (mut map, mut model) = (Map::default(), Model::new());
            let mut copies = Vec::new();
            for change in changes {
                let bytes = |key: u16| key.to_be_bytes().to_vec();
                match change {
                    Change::Insert(key, value) => {
                        map.insert(&bytes(key), &[value]);
                        model.insert(bytes(key), vec![value]);
                    }
                    Change::Remove(key) => {
                        map.remove(&bytes(key));
                        model.remove(&bytes(key));
                    }
                    Change::RemoveRange(from, to) => {
                        let to = to.map(bytes);
                        map.remove_range(&bytes(from), to.as_deref());
                        model.retain(|key, _| *key < bytes(from) || to.as_ref().is_some_and(|to| key >= to));
                    }
                    Change::Copy => copies.push((map.clone(), model.clone())),
                }
            }
            check(&map, &model);
            for (map, model) in copies {
                check(&map, &model);
            }
        }
    }
}
