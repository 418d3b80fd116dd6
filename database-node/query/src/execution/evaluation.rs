//! The coordinator's part of a query: it sends the steps to the shards, and filters and sorts by related documents.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::Error;

use crate::execution::overlay::Overlay;
use crate::execution::protocol::{Output, Partial, ReadKind, Row, Selection, Strategy, check_intermediate};
use crate::execution::session::{Session, merge};
use crate::planning::condition::Condition;
use crate::planning::filter::Filter;
use crate::planning::query::Query;
use crate::planning::sort::{Cursor, Sort};
use crate::schema::model::id_query;
use crate::values::derived::FieldNames;
use crate::values::json::{Doc, Value};
use crate::values::key::{self, Key};
use crate::values::path::FieldPath;

/// As a limit: every row.
pub(crate) const ALL: usize = u32::MAX as usize;

/// One query with its related reads, which all count towards its budget.
pub(crate) struct Evaluation<'a> {
    pub(crate) session: &'a Session<'a>,
    pub(crate) query: &'a Query,
    pub(crate) overlay: Option<&'a Overlay<'a>>,
    pub(super) examined: Cell<u64>,
    lacks_index: Cell<bool>,
}

pub(crate) fn docs_of<'r>(rows: impl IntoIterator<Item = &'r Row>) -> Vec<Doc<'r>> {
    rows.into_iter()
        .map(|row| Doc::compact(row.document.id.as_str(), row.document.body.as_str()))
        .collect()
}

impl<'a> Evaluation<'a> {
    pub(crate) fn new(session: &'a Session<'a>, query: &'a Query, overlay: Option<&'a Overlay<'a>>) -> Self {
        Self {
            session,
            query,
            overlay,
            examined: Cell::new(0),
            lacks_index: Cell::new(false),
        }
    }

    pub(super) fn remaining(&self) -> u64 {
        self.query.max_documents().saturating_sub(self.examined.get())
    }

    pub(super) fn over_budget(&self) -> Error {
        self.query
            .over_budget(self.lacks_index.get(), " and its relations")
    }

    /// `None` if the shards exceed the strategy's cap.
    pub(super) fn partials(
        &self,
        query: &Query,
        selection: Selection,
        strategy: &Strategy,
        output: Output,
    ) -> Result<Option<Vec<Partial>>, Error> {
        let partials = self.session.send(query, selection, |selection| {
            ReadKind::Step(selection, strategy.clone(), output)
        })?;
        self.lacks_index
            .update(|lacks| lacks || partials.iter().any(|partial| partial.lacks_index));
        let examined: u64 = partials.iter().map(|partial| partial.examined).sum();
        if examined > strategy.cap {
            return Ok(None);
        }
        self.examined.update(|before| before + examined);
        Ok(Some(partials))
    }

    /// The first rows of each key, or a single list. They have `fields`, and those of the deferred conditions and sort order.
    pub(super) fn candidates(
        &self,
        (query, filter): (&Query, &Filter<'_>),
        selection: Selection,
        strategy: &Strategy,
        fields: Option<&FieldNames>,
    ) -> Result<Option<Vec<Vec<Row>>>, Error> {
        let output = fields.map_or(Output::Whole, |fields| {
            let sorted = query.deferred_sort().into_iter().flat_map(Sort::paths);
            Output::Fields(
                sorted
                    .flat_map(FieldPath::inputs)
                    .chain(filter.deferred_inputs())
                    .chain(fields.iter().cloned())
                    .collect(),
            )
        });
        let limit = selection
            .limit
            .saturating_add(self.overlay.map_or(0, |overlay| overlay.written.len()));
        let Some(mut partials) = self.partials(
            query,
            Selection {
                limit,
                ..selection.clone()
            },
            strategy,
            output,
        )?
        else {
            return Ok(None);
        };
        if let Some(overlay) = self.overlay {
            overlay.apply(query, filter, &selection.keys, &mut partials);
        }
        let lists = merge(partials, selection.limit);
        check_intermediate(
            lists
                .iter()
                .flatten()
                .map(|row| row.document.body.as_str().len())
                .sum(),
        )?;
        Ok(Some(lists))
    }

    /// The matches of each key, or of a query without a join.
    pub(super) fn counts(
        &self,
        query: &Query,
        keys: Vec<Key>,
        strategy: &Strategy,
    ) -> Result<Option<Vec<u64>>, Error> {
        let mut counts = vec![0; keys.len().max(1)];
        let partials = self.partials(
            query,
            Selection {
                keys,
                ..Selection::default()
            },
            strategy,
            Output::Count,
        )?;
        for partial in partials.iter().flatten() {
            counts
                .iter_mut()
                .zip(partial.groups.counts())
                .for_each(|(count, more)| *count += more);
        }
        Ok(partials.map(|_| counts))
    }

    /// Keeps the items whose documents satisfy all conditions.
    pub(crate) fn retain<'d, T>(
        &self,
        conditions: &[&Condition],
        mut items: Vec<T>,
        mut docs: Vec<Doc<'d>>,
    ) -> Result<(Vec<T>, Vec<Doc<'d>>), Error> {
        for Condition { expression, .. } in conditions {
            // A lookup can have the same name in `where` as in a row rule, which sees more. So each condition gets its own values.
            self.attach(expression.fields(), &mut docs)?;
            let bound = expression.bind(self.session.arguments);
            (items, docs) = items
                .into_iter()
                .zip(docs)
                .filter(|(_, doc)| bound.holds(doc))
                .unzip();
        }
        Ok((items, docs))
    }

    /// Like [`Evaluation::retain`], for documents that no shard has filtered.
    pub(super) fn satisfying<'d>(
        &self,
        conditions: &[Condition],
        mut docs: Vec<Doc<'d>>,
    ) -> Result<Vec<Doc<'d>>, Error> {
        let filter = Filter::bind(conditions, self.session.arguments);
        docs.retain(|doc| filter.matches(doc, &mut Vec::new()));
        // The copies get the values of lookups, which a response must not contain.
        Ok(self.retain(&filter.deferred, docs.clone(), docs)?.0)
    }

    /// Applies the deferred conditions and sort order.
    pub(super) fn refine(
        &self,
        filter: &Filter<'_>,
        sort: Option<&Sort>,
        lists: Vec<Vec<Row>>,
    ) -> Result<Vec<Vec<Row>>, Error> {
        if filter.deferred.is_empty() && sort.is_none() {
            return Ok(lists);
        }
        let rows = lists
            .iter()
            .enumerate()
            .flat_map(|(list, rows)| rows.iter().map(move |row| (list, row)));
        let (rows, mut docs) =
            self.retain(&filter.deferred, rows.collect(), docs_of(lists.iter().flatten()))?;
        let paths = || sort.into_iter().flat_map(Sort::paths);
        self.attach(paths(), &mut docs)?;
        let getters: Vec<_> = paths().map(|path| path.bind(self.session.arguments)).collect();
        let (mut refined, mut order_bytes) = (vec![Vec::new(); lists.len()], 0);
        for ((list, row), doc) in rows.into_iter().zip(&docs) {
            let mut row = row.clone();
            if let Some(sort) = sort {
                let parts = getters
                    .iter()
                    .map(|getter| key::of(&Value::of(&getter.json(doc)), getter.path.is_timestamp()));
                let position = Cursor {
                    parts: parts.collect(),
                    id: doc.id.to_owned(),
                };
                (row.order, row.position) = (sort.order(&position), Some(Box::new(position)));
                order_bytes += row.order.len();
                check_intermediate(order_bytes)?;
            }
            refined
                .get_mut(list)
                .ok_or_else(Error::unexpected_response)?
                .push(row);
        }
        for rows in &mut refined {
            rows.sort_by(|one, other| one.order.cmp(&other.order));
        }
        Ok(refined)
    }

    /// The first `limit` rows of each key, with at least `fields`. `None` if the shards examine more than `cap` documents.
    pub(super) fn try_join(
        &self,
        query: &Query,
        keys: BTreeSet<Key>,
        (limit, cap): (usize, u64),
        fields: &FieldNames,
    ) -> Result<Option<BTreeMap<Key, Vec<Row>>>, Error> {
        let (filter, sort) = (
            Filter::bind(&query.conditions, self.session.arguments),
            query.deferred_sort(),
        );
        if keys.is_empty() || filter.is_impossible {
            return Ok(Some(BTreeMap::new()));
        }
        let selection = Selection {
            keys: keys.iter().cloned().collect(),
            limit: if filter.deferred.is_empty() && sort.is_none() {
                limit
            } else {
                ALL
            },
            ..Selection::default()
        };
        let Some(lists) =
            self.candidates((query, &filter), selection, &Strategy::capped(cap), Some(fields))?
        else {
            return Ok(None);
        };
        let mut lists = self.refine(&filter, sort, lists)?;
        lists.iter_mut().for_each(|rows| rows.truncate(limit));
        Ok(Some(keys.into_iter().zip(lists).collect()))
    }

    pub(super) fn join(
        &self,
        query: &Query,
        keys: BTreeSet<Key>,
        limit: usize,
        fields: &FieldNames,
    ) -> Result<BTreeMap<Key, Vec<Row>>, Error> {
        self.try_join(query, keys, (limit, self.remaining()), fields)?
            .ok_or_else(|| self.over_budget())
    }

    /// The whole documents of an include.
    pub(crate) fn joined(&self, keys: BTreeSet<Key>, limit: usize) -> Result<BTreeMap<Key, Vec<Row>>, Error> {
        if self.query.is_local() && self.overlay.is_none() {
            return self.session.joined(self.query, keys, limit);
        }
        let mut found = self.join(self.query, keys, limit, &FieldNames::new())?;
        self.complete(found.values_mut().flatten().collect())?;
        Ok(found)
    }

    /// Replaces some fields of each row's document with all of them.
    pub(super) fn complete(&self, mut rows: Vec<&mut Row>) -> Result<(), Error> {
        if let Some(overlay) = self.overlay {
            // A written document is whole already, and newer than the stored one.
            rows.retain(|row| !overlay.has_written(self.query, row));
        }
        let key = |row: &Row| key::of(&Value::String(row.document.id.as_str().into()), false);
        let found = self.session.joined(
            &id_query(&self.query.collection),
            rows.iter().map(|row| key(row)).collect(),
            1,
        )?;
        for row in rows {
            if let Some(whole) = found.get(&key(row)).and_then(|rows| rows.first()) {
                row.document = whole.document.clone();
            }
        }
        Ok(())
    }
}
