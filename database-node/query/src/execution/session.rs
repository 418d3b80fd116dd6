//! Sends the reads of one call, and merges the shards' rows.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::Error;

use crate::execution::call::Arguments;
use crate::execution::protocol::{Partial, Read, ReadKind, Reader, Row, Selection};
use crate::planning::query::Query;
use crate::planning::sort::Cursor;
use crate::schema::Schema;
use crate::values::key::Key;

/// The reads of one call, all from one snapshot.
pub(crate) struct Session<'a> {
    pub(crate) schema: &'a Schema,
    pub(crate) reader: &'a dyn Reader,
    pub(crate) version: u32,
    pub(crate) arguments: &'a Arguments,
}

impl Session<'_> {
    pub(super) fn send(
        &self,
        query: &Query,
        selection: Selection,
        kind: impl FnOnce(Selection) -> ReadKind,
    ) -> Result<Vec<Partial>, Error> {
        let selection = Selection {
            version: self.version,
            query: query.name.clone(),
            arguments: self.arguments.clone(),
            ..selection
        };
        self.reader.read(&Read {
            generation: self.schema.generation(),
            kind: kind(selection),
        })
    }

    /// Executes a query that [is local](Query::is_local).
    pub(super) fn partials(&self, query: &Query, selection: Selection) -> Result<Vec<Partial>, Error> {
        debug_assert!(query.is_local(), "{}", query.name);
        let partials = self.send(query, selection, ReadKind::Select)?;
        query.check_budget(&partials).map(|()| partials)
    }

    fn lists(&self, query: &Query, selection: Selection) -> Result<Vec<Vec<Row>>, Error> {
        let limit = selection.limit;
        Ok(merge(self.partials(query, selection)?, limit))
    }

    pub(crate) fn rows(&self, query: &Query, after: Option<Cursor>, limit: usize) -> Result<Vec<Row>, Error> {
        Ok(self
            .lists(
                query,
                Selection {
                    after,
                    limit,
                    ..Selection::default()
                },
            )?
            .pop()
            .unwrap_or_default())
    }

    pub(crate) fn joined(
        &self,
        query: &Query,
        keys: BTreeSet<Key>,
        limit: usize,
    ) -> Result<BTreeMap<Key, Vec<Row>>, Error> {
        if keys.is_empty() {
            return Ok(BTreeMap::new());
        }
        let lists = self.lists(
            query,
            Selection {
                keys: keys.iter().cloned().collect(),
                limit,
                ..Selection::default()
            },
        )?;
        Ok(keys.into_iter().zip(lists).collect())
    }
}

/// The first rows of each key, or a single list.
pub(super) fn merge(partials: Vec<Partial>, limit: usize) -> Vec<Vec<Row>> {
    let mut partials = partials.into_iter();
    let mut merged = partials.next().map(|first| first.rows).unwrap_or_default();
    for partial in partials {
        merged.resize_with(partial.rows.len(), Vec::new);
        merged
            .iter_mut()
            .zip(partial.rows)
            .for_each(|(rows, more)| rows.extend(more));
    }
    for rows in &mut merged {
        rows.sort_by(|one, other| one.order.cmp(&other.order));
        rows.truncate(limit);
    }
    merged
}
