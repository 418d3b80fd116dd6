//! Executes a query on one shard: it filters, sorts, limits and aggregates there.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{Body, CollectionName, Document, DocumentId, Error, Key as _, Order};

use crate::execution::aggregate::{Grouper, Groups};
use crate::execution::protocol::{
    Output, Partial, RawDocument, Read, ReadKind, Row, Scan, Selection, Store, Strategy, check_intermediate,
    too_large,
};
use crate::execution::scan_check::Tracer;
use crate::limits::MAX_RESULT_BYTES;
use crate::meter;
use crate::planning::access::{Pass, Planner, Side};
use crate::planning::filter::Filter;
use crate::planning::location::KnownOwners;
use crate::planning::plan::{Constraints, Source};
use crate::planning::query::Query;
use crate::planning::sort::Sort;
use crate::schema::Schema;
use crate::schema::index::{Index, TUPLE_END};
use crate::values::json::Doc;
use crate::values::key::{Key, KeySet};

/// The lookups of this many keys take several times as long as starting a thread.
const WIDE_KEYS: usize = 16;
/// The same for a scan.
const WIDE_DOCUMENTS: i64 = 2000;

impl Schema {
    /// Whether a read is worth dividing among threads. An aggregate has no page that every part would fill.
    #[must_use]
    pub fn is_wide(&self, read: &Read, documents_in: impl FnOnce(&CollectionName) -> i64) -> bool {
        let (selection, has_many_keys) = match &read.kind {
            ReadKind::Step(selection, strategy, _) => (
                selection,
                strategy.side != Side::Own && strategy.resolved.values().any(|keys| keys.len() >= WIDE_KEYS),
            ),
            ReadKind::Select(selection) => (selection, false),
            _ => return false,
        };
        self.query_of(selection).is_ok_and(|query| {
            query.aggregation.is_some()
                && (has_many_keys
                    || (query.budget.is_some() && documents_in(&query.collection.name) >= WIDE_DOCUMENTS))
        })
    }

    /// Executes a read on one shard.
    ///
    /// # Errors
    /// [`Schema::moved`], [`Error::Invalid`] or [`Error::Refused`] if a limit is exceeded, and the errors of `store`.
    pub fn read(&self, read: &Read, store: &dyn Store) -> Result<Partial, Error> {
        self.check_generation(read.generation)?;
        meter::limited(|| self.execute(&read.kind, store))?
    }

    fn execute(&self, read: &ReadKind, store: &dyn Store) -> Result<Partial, Error> {
        let (collection, ids) = match read {
            ReadKind::Trace(read) => {
                let tracer = Tracer::new(store);
                let partial = self.execute(read, &tracer)?;
                return tracer.append_to(partial);
            }
            ReadKind::Select(selection) => {
                return self.query_of(selection)?.select(self, selection, None, store);
            }
            ReadKind::SelectOwned(selection, owners) => {
                return self.query_of(selection)?.select(
                    self,
                    selection,
                    None,
                    &KnownOwners { store, owners },
                );
            }
            ReadKind::Step(selection, strategy, output) => {
                return self
                    .query_of(selection)?
                    .select(self, selection, Some((strategy, output)), store);
            }
            ReadKind::Find(selection, collection, find) => {
                return find
                    .compile(self, collection)?
                    .select(self, selection, None, store);
            }
            ReadKind::Holders(collection, view, keys, limit) => {
                return self.holders((collection, view), keys, *limit, store);
            }
            ReadKind::Stored(collection, ids) => (collection, ids),
        };
        let mut rows = Vec::new();
        for id in ids {
            store.scan(collection, Scan::Id(id), &mut |stored| {
                let document = Document {
                    id: id.clone(),
                    revision: stored.revision,
                    body: Body::from_checked(stored.body.to_owned()),
                };
                rows.push(Row::new(Vec::new(), document));
                Ok(true)
            })?;
        }
        Ok(Partial {
            rows: vec![rows],
            ..Partial::default()
        })
    }
}

impl Query {
    fn select(
        &self,
        schema: &Schema,
        selection: &Selection,
        step: Option<(&Strategy, &Output)>,
        store: &dyn Store,
    ) -> Result<Partial, Error> {
        let (strategy, output) = (
            step.map(|(strategy, _)| strategy),
            step.map_or(&Output::Whole, |(_, output)| output),
        );
        let filter = self.filter(&selection.arguments, strategy);
        let sort = self
            .sort_for(&filter)
            .filter(|sort| !sort.is_deferred() && *output != Output::Count);
        let ideal = Planner::new(self, &filter, sort.as_ref());
        let side = strategy.map_or_else(|| ideal.preferred(), |strategy| strategy.side);
        let is_ready =
            |index: &Index| !index.is_outdated() && store.is_ready(&self.collection.name, &index.view);
        let mut passes = ideal.passes(side).unwrap_or_else(|| vec![ideal.own()]);
        let lacks_index = passes
            .iter()
            .any(|pass| matches!(pass.plan.source, Source::Index { index, .. } if !is_ready(index)));
        if lacks_index {
            let planner = Planner {
                usable: &is_ready,
                ..ideal
            };
            passes = planner.passes(side).unwrap_or_else(|| vec![planner.own()]);
        }
        let (by_id, lists) = (
            Sort::default(),
            self.join.as_ref().map_or(1, |_| selection.keys.len()),
        );
        let sort = sort.as_ref().unwrap_or(&by_id);
        let mut run = Run {
            query: self,
            schema,
            selection,
            store,
            output,
            filter: &filter,
            after: selection.after.as_ref().map(|cursor| sort.order(cursor)),
            sort,
            rows: vec![BTreeMap::new(); lists],
            counts: vec![0; if *output == Output::Count { lists } else { 0 }],
            grouper: self
                .aggregation
                .as_ref()
                .map(|aggregation| Grouper::new(aggregation, &selection.arguments, output.fields())),
            examined: 0,
            cap: strategy.map_or(self.max_documents(), |strategy| strategy.cap),
            bytes: 0,
            order_bytes: 0,
            buffer: Vec::with_capacity(64),
            shard_keys: None,
            seen: None,
        };
        for pass in passes.iter_mut().filter(|_| !filter.is_impossible) {
            run.pass(pass)?;
        }
        if run.examined > run.cap {
            // The coordinator of a step may have another side to try.
            return strategy
                .map(|_| Partial {
                    examined: run.examined,
                    lacks_index,
                    ..Partial::default()
                })
                .ok_or_else(|| self.over_budget(lacks_index, ""));
        }
        // Every shard fills its own page, so their sum would make the budget depend on their number.
        let has_full_page = passes.iter().all(|pass| pass.plan.order.is_some())
            && run.rows.iter().any(|rows| rows.len() >= selection.limit);
        let is_lookup = strategy.is_some() && self.join.is_some();
        let rows = run.rows.into_iter().map(|rows| {
            rows.into_iter()
                .map(|(order, document)| Row::new(order, document))
                .collect()
        });
        Ok(Partial {
            rows: rows.collect(),
            groups: match output {
                Output::Count => Groups::of_counts(run.counts),
                _ => run.grouper.map(|grouper| grouper.groups).unwrap_or_default(),
            },
            examined: if has_full_page && !is_lookup {
                0
            } else {
                run.examined
            },
            lacks_index,
        })
    }
}

struct Run<'a> {
    query: &'a Query,
    schema: &'a Schema,
    selection: &'a Selection,
    store: &'a dyn Store,
    output: &'a Output,
    filter: &'a Filter<'a>,
    sort: &'a Sort,
    after: Option<Vec<u8>>,
    /// The best rows so far, for each key.
    rows: Vec<BTreeMap<Vec<u8>, Document>>,
    counts: Vec<u64>,
    grouper: Option<Grouper<'a>>,
    examined: u64,
    cap: u64,
    bytes: usize,
    /// Counted apart from the page, because a computed sort key can be larger than its document.
    order_bytes: usize,
    buffer: Vec<u8>,
    /// Those of the current read.
    shard_keys: Option<Vec<String>>,
    /// The ids so far, if several keys of the current pass can lead to one document.
    seen: Option<BTreeSet<String>>,
}

impl Run<'_> {
    fn pass(&mut self, pass: &mut Pass<'_>) -> Result<(), Error> {
        self.seen = pass
            .keys
            .and(pass.constraints.first())
            .filter(|first| first.path.is_multiple())
            .map(|_| BTreeSet::new());
        match (&self.query.join, pass.keys) {
            (Some(join), _) if pass.plan.narrows(join) => self
                .selection
                .keys
                .iter()
                .enumerate()
                .try_for_each(|(list, key)| self.read_key(pass, key, list)),
            // One read serves all keys, so no page ends it.
            (Some(_), _) => {
                pass.plan.order = None;
                pass.constraints.to_mut().remove(0);
                self.read(pass, None)
            }
            (None, Some(keys)) => keys.0.iter().try_for_each(|(key, _)| self.read_key(pass, key, 0)),
            (None, None) => self.read(pass, Some(0)),
        }
    }

    fn read_key(&mut self, pass: &mut Pass<'_>, key: &Key, list: usize) -> Result<(), Error> {
        // Without another constraint, the key is the id to read.
        if matches!(pass.plan.source, Source::Ids) && pass.constraints.len() == 1 {
            self.shard_keys = None;
            return DocumentId::decode(&mut key.as_slice())
                .map_or(Ok(()), |id| self.scan(Scan::Id(&id), pass, Some(list)).map(drop));
        }
        if let Some(first) = pass.constraints.to_mut().first_mut() {
            first.keys = KeySet::points(vec![key.clone()]);
        }
        self.read(pass, Some(list))
    }

    /// Reads the documents of a plan into the rows at `target`, or into those of their keys.
    fn read(&mut self, pass: &Pass<'_>, target: Option<usize>) -> Result<(), Error> {
        let (plan, constraints) = (pass.plan, Constraints(&pass.constraints));
        let (order, cursor) = (plan.order, self.selection.after.as_ref());
        self.shard_keys = constraints.shard_keys(&self.query.collection);
        match plan.source {
            Source::Scan => self
                .scan(
                    Scan::All {
                        order,
                        after: cursor.map(|cursor| cursor.id.as_str()),
                    },
                    pass,
                    target,
                )
                .map(drop),
            Source::Ids => {
                let mut ids = constraints.ids().into_iter().flatten();
                ids.try_for_each(|id| self.scan(Scan::Id(&id), pass, target).map(drop))
            }
            Source::Index { index, used } => {
                let view = &index.view;
                if let Some(key) = constraints.unique_key(index) {
                    return self.scan(Scan::Owner { view, key: &key }, pass, target).map(drop);
                }
                let at = order
                    .and(cursor)
                    .and_then(|cursor| constraints.entry_at(index, self.sort, cursor));
                let mut ranges = constraints.ranges(index, used);
                if order == Some(Order::Descending) {
                    ranges.reverse();
                }
                let has_single_keys = constraints.has_single_keys(index, used);
                for (start, end) in &ranges {
                    let key = has_single_keys.then(|| [start, &[TUPLE_END][..]].concat());
                    let (start, end) = match (&at, order) {
                        (Some(at), Some(Order::Descending)) => (start, end.min(at)),
                        (Some(at), _) => (start.max(at), end),
                        (None, _) => (start, end),
                    };
                    if start < end
                        && !self.scan(
                            Scan::Entries {
                                view,
                                start,
                                end,
                                key: key.as_deref(),
                                order,
                            },
                            pass,
                            target,
                        )?
                    {
                        break;
                    }
                }
                Ok(())
            }
        }
    }

    /// Returns whether more rows are needed.
    fn scan(&mut self, scan: Scan<'_>, pass: &Pass<'_>, target: Option<usize>) -> Result<bool, Error> {
        let (store, query, mut needs_more) = (self.store, self.query, self.examined <= self.cap);
        if needs_more {
            store.scan_slots(
                &query.collection.name,
                self.shard_keys.clone().as_deref(),
                scan,
                &mut |document| {
                    self.examined += 1;
                    needs_more = self.examined <= self.cap
                        && !(self.examine(document, pass, target)?
                            && (pass.plan.order.is_some() || query.is_subquery));
                    Ok(needs_more)
                },
            )?;
        }
        Ok(needs_more)
    }

    fn matches(&mut self, doc: &Doc<'_>, pass: &Pass<'_>) -> bool {
        self.filter.matches(doc, &mut self.buffer)
            && pass
                .branches
                .iter()
                .position(|branch| branch.matches(doc, &mut self.buffer))
                == pass.branches.len().checked_sub(1)
            && self
                .seen
                .as_mut()
                .is_none_or(|seen| seen.insert(doc.id.to_owned()))
    }

    /// Returns whether the page has no space for a document that sorts after this one.
    fn examine(
        &mut self,
        stored: RawDocument<'_>,
        pass: &Pass<'_>,
        target: Option<usize>,
    ) -> Result<bool, Error> {
        let body = self
            .schema
            .body_in(self.selection.version, &self.query.collection.name, stored);
        let doc = Doc::new(stored.id, &body);
        if !self.matches(&doc, pass) {
            return meter::check().map(|()| false);
        }
        if let Some(grouper) = &mut self.grouper {
            return grouper.add(&doc).map(|()| false);
        }
        let by_key = target
            .is_none()
            .then(|| self.query.lists_of(&doc, &self.selection.keys));
        let targets = target.into_iter().chain(by_key.into_iter().flatten());
        if *self.output == Output::Count {
            for target in targets {
                *self
                    .counts
                    .get_mut(target)
                    .ok_or_else(Error::unexpected_response)? += 1;
            }
            return Ok(false);
        }
        let order = self.sort.order_of(&doc);
        if self.after.as_ref().is_some_and(|after| order <= *after) {
            return Ok(false);
        }
        for target in targets {
            self.keep(
                target,
                &order,
                RawDocument {
                    body: &body,
                    ..stored
                },
                &doc,
            )?;
        }
        let full = target
            .and_then(|target| self.rows.get(target))
            .filter(|rows| rows.len() >= self.selection.limit);
        Ok(full
            .and_then(BTreeMap::last_key_value)
            .is_some_and(|(last, _)| *last <= order))
    }

    fn keep(
        &mut self,
        target: usize,
        order: &[u8],
        whole: RawDocument<'_>,
        doc: &Doc<'_>,
    ) -> Result<(), Error> {
        let (rows, fields) = (
            self.rows.get_mut(target).ok_or_else(Error::unexpected_response)?,
            self.output.fields(),
        );
        let size = |order: &[u8], document: &Document| {
            document.body.as_str().len() + fields.map_or(0, |_| order.len() + document.id.as_str().len())
        };
        if rows.len() >= self.selection.limit {
            let Some(last) = rows.last_entry().filter(|last| order < last.key().as_slice()) else {
                return Ok(());
            };
            self.bytes -= size(last.key(), last.get());
            self.order_bytes -= last.key().len();
            last.remove();
        }
        let document = Document {
            id: whole.id.parse().map_err(Error::invalid)?,
            revision: whole.revision,
            body: Body::from_checked(
                fields.map_or_else(|| whole.body.to_owned(), |fields| doc.project(fields)),
            ),
        };
        self.bytes += size(order, &document);
        if fields.is_none() && self.bytes > MAX_RESULT_BYTES {
            return Err(too_large());
        }
        rows.insert(order.to_vec(), document);
        self.order_bytes += order.len();
        check_intermediate(self.bytes.max(self.order_bytes))
    }
}
