//! Records what a call reads, so that its commit fails if any of it has changed. That makes calls serializable.
//!
//! A read that names its documents and finds them all depends only on their revisions. So does a test that some document
//! exists, if one does. Any other read also depends on what it did not find, and gets a [`ScanCheck`](crate::ScanCheck).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{Change, ChangeAction, Document, Error, Precondition, SCAN_CHECKS};

use crate::execution::evaluation::ALL;
use crate::execution::overlay::Written;
use crate::execution::protocol::{Output, Partial, Read, ReadKind, Reader, Row, Selection};
use crate::execution::rewrite::Address;
use crate::execution::scan_check::{Examined, SCAN_CHECK_VERSION};
use crate::planning::filter::{Constraint, Filter};
use crate::planning::plan::Constraints;
use crate::planning::query::Query;
use crate::schema::Schema;
use crate::values::key::{Key, KeySet};

#[derive(Default)]
struct Dependencies {
    documents: BTreeMap<Address, Precondition>,
    /// Those of the documents that expressions have read through relations.
    related: BTreeSet<Address>,
    /// The reads that need a scan check, by their encoding, and their traces if they were executed with one.
    scans: BTreeMap<Vec<u8>, (Read, Option<Examined>)>,
}

pub(crate) struct ReadSet<'a> {
    schema: &'a Schema,
    reader: &'a dyn Reader,
    /// Until all nodes are upgraded, only the documents that were found can be checked.
    can_trace: bool,
    dependencies: RefCell<Dependencies>,
}

/// A reader that adds its reads to a set. The call has replaced the `written` documents.
pub(crate) struct Recorder<'a> {
    set: &'a ReadSet<'a>,
    written: &'a Written,
}

fn rows(partials: &[Partial], list: usize) -> impl Iterator<Item = &Row> + Clone {
    let lists = partials.iter().filter_map(move |partial| partial.rows.get(list));
    lists.flatten()
}

fn tests_existence(query: &Query, selection: &Selection) -> bool {
    query.is_subquery && selection.limit < ALL
}

/// The constraints on the documents of one key of a join, or on all documents of another read.
fn constraints<'a>(query: &'a Query, filter: &Filter<'a>, key: Option<&Key>) -> Vec<Constraint<'a>> {
    let join = key.and_then(|key| query.join_constraint(KeySet::points(vec![key.clone()])));
    join.into_iter()
        .chain(filter.constraints.iter().cloned())
        .collect()
}

fn is_unique(query: &Query, constraints: &Constraints<'_, '_>) -> bool {
    let mut indexes = query.collection.indexes.iter();
    indexes.any(|index| constraints.unique_key(index).is_some())
}

impl<'a> ReadSet<'a> {
    pub(crate) fn new(schema: &'a Schema, reader: &'a dyn Reader, apply_version: u16) -> Self {
        Self {
            schema,
            reader,
            can_trace: apply_version >= SCAN_CHECK_VERSION,
            dependencies: RefCell::default(),
        }
    }

    pub(crate) fn recorder(&'a self, written: &'a Written) -> Recorder<'a> {
        Recorder { set: self, written }
    }

    pub(crate) fn clear(&self) {
        self.dependencies.take();
    }

    fn trace(&self, read: &Read) -> Result<(Vec<Partial>, Examined), Error> {
        let mut partials = self.reader.read(&Read {
            generation: read.generation,
            kind: ReadKind::Trace(Box::new(read.kind.clone())),
        })?;
        let examined = Examined::take(&mut partials);
        Ok((partials, examined))
    }

    /// The checks that a transaction needs besides its own preconditions. They must precede its changes: otherwise a change that
    /// was computed from an outdated read could be rejected for good, as a duplicate key is.
    pub(crate) fn checks(&self, changes: &[Change]) -> Result<Vec<Change>, Error> {
        let (
            Dependencies {
                mut documents,
                related,
                scans,
            },
            mut checks,
        ) = (self.dependencies.take(), BTreeMap::new());
        for (read, examined) in scans.into_values() {
            let Some((selection, _)) = read.kind.selection() else {
                continue;
            };
            let collection = &self.schema.query_of(selection)?.collection.name;
            let examined = match examined {
                Some(examined) => examined,
                None => self.trace(&read)?.1,
            };
            let address = |row: &Row| (collection.clone(), row.document.id.clone());
            for row in &examined.found {
                documents.insert(address(row), Precondition::Revision(row.document.revision));
            }
            for row in &examined.missing {
                documents.entry(address(row)).or_insert(Precondition::Absent);
            }
            for Row { document, .. } in examined.checks {
                checks.insert((document.id.clone(), document.body.as_str().to_owned()), document);
            }
        }
        let own: BTreeSet<_> = changes
            .iter()
            .filter_map(|change| Some((&change.collection, change.action.id()?)))
            .collect();
        documents.retain(|address, _| related.contains(address) || !own.contains(&(&address.0, &address.1)));
        let documents = documents.into_iter().map(|((collection, id), precondition)| {
            let action = ChangeAction::Check { id, precondition };
            Ok(Change { collection, action })
        });
        let scans = checks.into_values().map(|Document { id, revision, body }| {
            Ok(Change {
                collection: SCAN_CHECKS.parse()?,
                action: ChangeAction::Put {
                    id,
                    body,
                    precondition: Precondition::Revision(revision),
                },
            })
        });
        documents.chain(scans).collect()
    }
}

/// Whether a read will need a scan check whatever it finds. Tracing it at once saves a second read.
fn scans_range(query: &Query, filter: &Filter<'_>, selection: &Selection) -> bool {
    let constraints = constraints(query, filter, selection.keys.first());
    let constraints = Constraints(&constraints);
    !tests_existence(query, selection) && constraints.ids().is_none() && !is_unique(query, &constraints)
}

impl Reader for Recorder<'_> {
    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error> {
        let Some((selection, strategy)) = read.kind.selection() else {
            return self.set.reader.read(read);
        };
        let query = self.set.schema.query_of(selection)?;
        let filter = query.filter(&selection.arguments, strategy);
        if filter.is_impossible {
            return self.set.reader.read(read);
        }
        let (partials, trace) = if self.set.can_trace && scans_range(query, &filter, selection) {
            let (partials, examined) = self.set.trace(read)?;
            (partials, Some(examined))
        } else {
            (self.set.reader.read(read)?, None)
        };
        let examined: u64 = partials.iter().map(|partial| partial.examined).sum();
        // The search abandons an attempt that exceeds its cap.
        if strategy.is_none_or(|strategy| examined <= strategy.cap) {
            self.record((read, selection), (query, &filter), &partials, trace)?;
        }
        Ok(partials)
    }
}

impl Recorder<'_> {
    fn record(
        &self,
        (read, selection): (&Read, &Selection),
        (query, filter): (&Query, &Filter<'_>),
        partials: &[Partial],
        trace: Option<Examined>,
    ) -> Result<(), Error> {
        let address = |id: &_| (query.collection.name.clone(), Clone::clone(id));
        let revision = |row: &Row| {
            let document = &row.document;
            (address(&document.id), Precondition::Revision(document.revision))
        };
        let is_indexed = partials.iter().all(|partial| !partial.lacks_index);
        let is_unconditional =
            query.conditions.is_empty() && !matches!(read.kind, ReadKind::Step(_, _, Output::Count));
        let (mut documents, mut needs_trace) = (Vec::new(), false);
        for list in 0..selection.keys.len().max(1) {
            let found = rows(partials, list);
            let is_stored = |row: &&Row| !self.written.contains_key(&address(&row.document.id));
            if tests_existence(query, selection)
                && let Some(row) = found.clone().find(is_stored)
            {
                documents.push(revision(row));
                continue;
            }
            let constraints = constraints(query, filter, selection.keys.get(list));
            let (constraints, count) = (Constraints(&constraints), found.clone().count());
            documents.extend(found.map(revision));
            match constraints.ids() {
                Some(ids) if ids.len() == count => {}
                // No condition can have rejected the document, so it does not exist.
                Some(ids) if count == 0 && is_unconditional => {
                    documents.extend(ids.iter().map(|id| (address(id), Precondition::Absent)));
                }
                _ => needs_trace |= !(count == 1 && is_indexed && is_unique(query, &constraints)),
            }
        }
        let mut dependencies = self.set.dependencies.borrow_mut();
        if query.is_subquery {
            let addresses = documents.iter().map(|(address, _)| address.clone());
            dependencies.related.extend(addresses);
        }
        if needs_trace && self.set.can_trace {
            let encoded = postcard::to_stdvec(read).map_err(Error::invalid)?;
            dependencies.scans.insert(encoded, (read.clone(), trace));
        } else {
            dependencies.documents.extend(documents);
        }
        Ok(())
    }
}
