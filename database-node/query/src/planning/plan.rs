//! Chooses how to find a query's documents. An apply plans every combination of optional conditions; a call repeats the
//! choice among the indexes that are built.

use std::borrow::Cow;
use std::cmp::Reverse;

use pliantdb_core::{DocumentId, Key as _, Order};

use crate::planning::comparison::Selectivity;
use crate::planning::filter::Constraint;
use crate::planning::sort::{Cursor, Sort};
use crate::schema::collection::Collection;
use crate::schema::index::{Index, TUPLE_START};
use crate::schema::shard_key;
use crate::values::key::{self, Key, KeyRange, KeySet};
use crate::values::path::FieldPath;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Source<'a> {
    /// Reads documents by id.
    Ids,
    /// Reads the ranges that the constraints on its first `used` fields select.
    Index { index: &'a Index, used: usize },
    /// Reads the whole collection.
    Scan,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan<'a> {
    pub(crate) source: Source<'a>,
    /// The direction in which the source has the wanted order, so that a full page ends the query.
    pub(crate) order: Option<Order>,
}

/// What the planner knows about a query.
#[derive(Clone, Copy)]
pub(crate) struct Constraints<'c, 'a>(pub(crate) &'c [Constraint<'a>]);

impl<'c, 'a> Constraints<'c, 'a> {
    fn on(self, path: &FieldPath) -> impl Iterator<Item = &'c Constraint<'a>> {
        self.0.iter().filter(move |constraint| constraint.path == path)
    }

    pub(crate) fn selectivity(self, path: &FieldPath) -> Selectivity {
        self.on(path)
            .map(|constraint| constraint.selectivity)
            .min()
            .unwrap_or(Selectivity::None)
    }

    pub(crate) fn is_fixed(self, path: &FieldPath) -> bool {
        self.selectivity(path) == Selectivity::Point
    }

    /// The keys that a field may have. Different members of an array can satisfy different constraints.
    pub(crate) fn keys(self, path: &FieldPath) -> Cow<'c, KeySet> {
        let sets = self
            .on(path)
            .take(if path.is_multiple() { 1 } else { usize::MAX });
        sets.map(|constraint| Cow::Borrowed(&constraint.keys))
            .reduce(|all, keys| Cow::Owned(all.intersection(&keys)))
            .unwrap_or_default()
    }

    /// The only values that a field may have, if they are listed.
    fn points(self, path: &FieldPath) -> Option<impl Iterator<Item = Key> + use<>> {
        let keys = (self.selectivity(path) <= Selectivity::Points).then(|| self.keys(path))?;
        Some(keys.into_owned().0.into_iter().map(|(key, _)| key))
    }

    pub(crate) fn ids(self) -> Option<Vec<DocumentId>> {
        Some(
            self.points(&FieldPath::id())?
                .filter_map(|key| DocumentId::decode(&mut key.as_slice()).ok())
                .collect(),
        )
    }

    /// The prefixes of all matching ids, if the constraints list the values of the `shardBy` field.
    pub(crate) fn shard_keys(self, collection: &Collection) -> Option<Vec<String>> {
        Some(
            self.points(&collection.shard_by.as_ref()?.path)?
                .filter_map(|key| shard_key::decode(&key))
                .collect(),
        )
    }

    /// The direction in which a source that is ordered by `paths`, then by id, has the order `sort`.
    fn order(self, paths: &[FieldPath], sort: &Sort) -> Option<Order> {
        let wanted = sort.fields.iter().filter(|(path, _)| !self.is_fixed(path));
        let given = paths.iter().filter(|path| !self.is_fixed(path));
        let is_same = wanted
            .map(|(path, descends)| (path, *descends))
            .eq(given.map(|path| (path, sort.id_descends)));
        is_same.then_some(if sort.id_descends {
            Order::Descending
        } else {
            Order::Ascending
        })
    }

    /// How many leading fields of an index the constraints narrow. `None` if the index would miss or repeat documents.
    pub(crate) fn used_fields(self, index: &Index) -> Option<usize> {
        let (mut used, mut has_list) = (0, false);
        for path in &index.paths {
            match self.selectivity(path) {
                Selectivity::Point => used += 1,
                // A second list would multiply the ranges.
                Selectivity::Points if !has_list => (used, has_list) = (used + 1, true),
                Selectivity::Range => {
                    used += 1;
                    break;
                }
                Selectivity::Points | Selectivity::None => break,
            }
        }
        (!index.paths.iter().skip(used).any(FieldPath::is_multiple)).then_some(used)
    }

    /// Chooses among the indexes that are `usable`. Without `sort`, any order will do.
    pub(crate) fn plan<'p>(
        self,
        collection: &'p Collection,
        sort: Option<&Sort>,
        usable: impl Fn(&Index) -> bool,
    ) -> Plan<'p> {
        if self
            .0
            .iter()
            .any(|constraint| constraint.path.is_id && constraint.selectivity <= Selectivity::Points)
        {
            return Plan {
                source: Source::Ids,
                order: None,
            };
        }
        let order = |paths: &[FieldPath]| sort.and_then(|sort| self.order(paths, sort));
        let candidates = collection
            .indexes
            .iter()
            .filter(|index| usable(index))
            .filter_map(|index| {
                let (used, order) = (self.used_fields(index)?, order(&index.paths));
                let fixed = index
                    .paths
                    .iter()
                    .take(used)
                    .filter(|path| self.is_fixed(path))
                    .count();
                let score = (
                    index.unique && fixed == index.paths.len(),
                    fixed,
                    used,
                    order.is_some(),
                    Reverse(index.paths.len()),
                );
                (used > 0 || order.is_some()).then_some((
                    score,
                    Plan {
                        source: Source::Index { index, used },
                        order,
                    },
                ))
            });
        let best = candidates.max_by_key(|(score, _)| *score);
        best.map_or_else(
            || Plan {
                source: Source::Scan,
                order: order(&[]),
            },
            |(_, plan)| plan,
        )
    }

    /// The order of a query that declares none: that of the best index, whether or not it is built yet.
    pub(crate) fn natural_sort(self, collection: &Collection) -> Sort {
        let Source::Index { index, .. } = self.plan(collection, None, |_| true).source else {
            return Sort::default();
        };
        let fields = index.paths.iter().filter(|path| !self.is_fixed(path));
        Sort {
            fields: fields.map(|path| (path.clone(), false)).collect(),
            id_descends: false,
        }
    }

    /// The ranges of index entries to read, in ascending order.
    pub(crate) fn ranges(self, index: &Index, used: usize) -> Vec<KeyRange> {
        let mut sets = index.paths.iter().take(used).map(|path| self.keys(path));
        let Some(first) = sets.next() else {
            return vec![(vec![TUPLE_START], vec![TUPLE_START + 1])];
        };
        // Every field but the last has single keys, so the start of a range is a prefix for the next field.
        sets.fold(first.within(&[TUPLE_START]).collect(), |ranges, keys| {
            ranges.iter().flat_map(|(start, _)| keys.within(start)).collect()
        })
    }

    /// The key, if the constraints select at most one document of a unique index.
    pub(crate) fn unique_key(self, index: &Index) -> Option<Key> {
        let part = |path| self.fixed_key(path).filter(|key| key != key::NULL);
        let parts = (index.unique && !index.is_outdated())
            .then(|| index.paths.iter().map(part).collect::<Option<Vec<_>>>())??;
        Some(index.key(&parts, ""))
    }

    /// Whether each of the [`Constraints::ranges`] holds one key. A unique index appends the id to a key with a null.
    pub(crate) fn has_single_keys(self, index: &Index, used: usize) -> bool {
        let is_listed = |path| self.selectivity(path) <= Selectivity::Points;
        !index.unique && used == index.paths.len() && index.paths.iter().all(is_listed)
    }

    fn fixed_key(self, path: &FieldPath) -> Option<Key> {
        self.is_fixed(path)
            .then(|| self.keys(path).0.last().map(|(key, _)| key.clone()))?
    }

    /// The entry at a cursor, in an index that has the order `sort`.
    pub(crate) fn entry_at(self, index: &Index, sort: &Sort, cursor: &Cursor) -> Option<Key> {
        // The cursor can stem from another branch or key, with another value in a field that this pass fixes.
        let mut positions = sort.fields.iter().zip(&cursor.parts);
        if positions.any(|((path, _), part)| self.fixed_key(path).is_some_and(|key| key != *part)) {
            return None;
        }
        let from_cursor = |path: &FieldPath| {
            sort.fields
                .iter()
                .zip(&cursor.parts)
                .find(|((other, _), _)| other == path)
                .map(|(_, part)| part.clone())
        };
        let parts = index
            .paths
            .iter()
            .map(|path| self.fixed_key(path).or_else(|| from_cursor(path)));
        Some(
            [
                index
                    .key(&parts.collect::<Option<Vec<_>>>()?, &cursor.id)
                    .as_slice(),
                cursor.id.as_bytes(),
            ]
            .concat(),
        )
    }

    /// Names the index that would serve the query.
    pub(crate) fn advice(self, collection: &Collection, sort: Option<&Sort>) -> Option<String> {
        let mut narrowing: Vec<_> = self
            .0
            .iter()
            .filter(|constraint| !constraint.path.is_id && constraint.selectivity != Selectivity::None)
            .collect();
        narrowing.sort_by_key(|constraint| constraint.selectivity);
        let fixed = narrowing
            .iter()
            .filter(|constraint| constraint.selectivity == Selectivity::Point)
            .count();
        let sorted = sort.filter(|sort| {
            narrowing.len() == fixed
                && sort
                    .fields
                    .iter()
                    .all(|(_, descends)| *descends == sort.id_descends)
        });
        let sorted = sorted
            .into_iter()
            .flat_map(|sort| sort.fields.iter().map(|(path, _)| path));
        let mut paths = Vec::<&FieldPath>::new();
        for path in narrowing
            .iter()
            .take(fixed + 1)
            .map(|constraint| constraint.path)
            .chain(sorted)
            .filter(|path| path.derived.is_none())
        {
            if !paths
                .iter()
                .any(|other| *other == path || (other.is_multiple() && path.is_multiple()))
            {
                paths.push(path);
            }
        }
        let exists = collection
            .indexes
            .iter()
            .any(|index| index.paths.iter().eq(paths.iter().copied()));
        let fields: Vec<_> = paths.iter().map(ToString::to_string).collect();
        (!paths.is_empty() && !exists).then(|| {
            format!(
                "add {{fields: [{}]}} to collections.{}.indexes",
                fields.join(", "),
                collection.name
            )
        })
    }
}

impl Plan<'_> {
    /// Whether the source reads only documents with the wanted values of this field.
    pub(crate) fn narrows(&self, path: &FieldPath) -> bool {
        match self.source {
            Source::Ids => path.is_id,
            Source::Index { index, used } => index.paths.iter().take(used).any(|other| other == path),
            Source::Scan => false,
        }
    }

    pub(crate) fn narrows_any(&self) -> bool {
        matches!(self.source, Source::Ids | Source::Index { used: 1.., .. })
    }
}
