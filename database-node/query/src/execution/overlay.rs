//! Shows the earlier steps of a write to its related reads.

use std::collections::BTreeMap;
use std::rc::Rc;

use pliantdb_core::{Body, Document, Revision, Timestamp};

use crate::execution::protocol::{Partial, Row};
use crate::execution::rewrite::Address;
use crate::planning::filter::Filter;
use crate::planning::query::Query;
use crate::values::json::Doc;
use crate::values::key::Key;

/// The bodies that earlier steps wrote, or `None` where they deleted.
pub(crate) type Written = BTreeMap<Address, Option<Rc<str>>>;

pub(crate) struct Overlay<'a> {
    pub(crate) written: &'a Written,
}

fn address(query: &Query, row: &Row) -> Address {
    (query.collection.name.clone(), row.document.id.clone())
}

impl<'a> Overlay<'a> {
    pub(crate) fn new(written: &'a Written) -> Self {
        Self { written }
    }

    pub(crate) fn has_written(&self, query: &Query, row: &Row) -> bool {
        self.written.contains_key(&address(query, row))
    }

    /// Removes the written documents from the shards' results, and adds the matching ones as if one more shard had them.
    pub(crate) fn apply(
        &self,
        query: &Query,
        filter: &Filter<'_>,
        keys: &[Key],
        partials: &mut Vec<Partial>,
    ) {
        for rows in partials.iter_mut().flat_map(|partial| &mut partial.rows) {
            rows.retain(|row| !self.has_written(query, row));
        }
        let (sort, mut rows) = (
            query.sort_for(filter).unwrap_or_default(),
            vec![Vec::new(); keys.len().max(1)],
        );
        for ((collection, id), body) in self.written {
            let Some(body) = body.as_deref().filter(|_| *collection == query.collection.name) else {
                continue;
            };
            let doc = Doc::new(id.as_str(), body);
            if !filter.matches(&doc, &mut Vec::new()) {
                continue;
            }
            let document = Document {
                id: id.clone(),
                revision: Revision::at(Timestamp::ZERO),
                body: Body::from_checked(body.to_owned()),
            };
            for list in query.lists_of(&doc, keys) {
                if let Some(rows) = rows.get_mut(list) {
                    rows.push(Row::new(sort.order_of(&doc), document.clone()));
                }
            }
        }
        partials.push(Partial {
            rows,
            ..Partial::default()
        });
    }
}
