//! Rewrites a client's transaction for a declared schema: adds defaults, validates, converts between the versions of a
//! migration, and appends the changes that keep references intact.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{
    Body, Change, ChangeAction, CollectionName, Document, DocumentId, Error, Precondition, Rejection,
    Response, Revision, ViewName,
};

use crate::error::{Violation, Violations};
use crate::execution::protocol::{Read, ReadKind, Reader};
use crate::meter;
use crate::migration::NEXT_MEMBER;
use crate::schema::Schema;
use crate::schema::collection::not_an_object;
use crate::schema::validation::fill_defaults;
use crate::schema::views::is_guard_collection;
use crate::values::json::{Doc, Object};

/// A member of a written body that names the version of its shape. It is not stored.
pub const VERSION_MEMBER: &str = "$schemaVersion";

pub(crate) type Address = (CollectionName, DocumentId);

/// What a rewrite added to a transaction.
#[derive(Debug, Default)]
pub struct Additions {
    /// The number of the client's changes, or `None` if nothing was added.
    own_count: Option<usize>,
    added: Vec<(DocumentId, Precondition)>,
    /// The client's preconditions that equal an added one and fail. A rejection names no collection, so it matches both.
    failing: Vec<(DocumentId, Precondition)>,
    is_preliminary: bool,
}

#[derive(Debug)]
pub enum Conclusion {
    Done(Result<Response, Error>),
    /// An added precondition failed. Rewrite the transaction again, with a reader.
    Conflict,
}

impl Additions {
    /// Whether the changes only prepare for the client's, which follow in the next attempt. They must not take the request's id.
    #[must_use]
    pub fn is_preliminary(&self) -> bool {
        self.is_preliminary
    }

    /// Hides the added changes from the client.
    #[must_use]
    pub fn conclude(&self, result: Result<Response, Error>) -> Conclusion {
        Conclusion::Done(match result {
            Ok(_) | Err(Error::Rejected(Rejection::PreconditionFailed { .. })) if self.is_preliminary => {
                return Conclusion::Conflict;
            }
            Ok(Response::Transacted(mut outcomes)) => {
                outcomes.truncate(self.own_count.unwrap_or(usize::MAX));
                Ok(Response::Transacted(outcomes))
            }
            Err(Error::Rejected(Rejection::PreconditionFailed { ref id, wanted, .. }))
                if self.added.contains(&(id.clone(), wanted))
                    && !self.failing.contains(&(id.clone(), wanted)) =>
            {
                return Conclusion::Conflict;
            }
            result => result,
        })
    }
}

/// A transaction that is being rewritten.
pub(crate) struct Rewrite<'a> {
    pub(crate) schema: &'a Schema,
    reader: Option<&'a dyn Reader>,
    pub(crate) changes: Vec<Change>,
    /// The stored body of each declared document after the changes so far, or `None` if it is deleted.
    pub(crate) written: BTreeMap<Address, Option<Body>>,
    added: Vec<(DocumentId, Precondition)>,
}

fn precondition_of(action: &ChangeAction) -> Option<(DocumentId, Precondition)> {
    match action {
        ChangeAction::Insert { id, .. } => Some((id.clone()?, Precondition::Absent)),
        ChangeAction::Put { id, precondition, .. }
        | ChangeAction::Delete { id, precondition }
        | ChangeAction::Check { id, precondition } => Some((id.clone(), *precondition)),
    }
}

/// A precondition as the client sent it.
struct OwnPrecondition {
    address: Address,
    wanted: Precondition,
    /// Whether an earlier change writes the document, so that the stored one says nothing about the precondition.
    follows_write: bool,
}

fn own_preconditions(changes: &[Change]) -> Vec<OwnPrecondition> {
    let (mut written, mut own) = (BTreeSet::new(), Vec::new());
    for change in changes {
        let Some((id, wanted)) = precondition_of(&change.action) else {
            continue;
        };
        let address = (change.collection.clone(), id);
        let follows_write = written.contains(&address);
        if !matches!(change.action, ChangeAction::Check { .. }) {
            written.insert(address.clone());
        }
        if wanted != Precondition::None {
            own.push(OwnPrecondition {
                address,
                wanted,
                follows_write,
            });
        }
    }
    own
}

impl Schema {
    /// Whether [`Schema::rewrite`] must read the database.
    #[must_use]
    pub fn needs_reader(&self, changes: &[Change]) -> bool {
        changes.iter().any(|change| match change.action {
            ChangeAction::Delete { .. } => self.referrers(&change.collection).next().is_some(),
            ChangeAction::Put { .. } => self.replaced(change).is_some(),
            ChangeAction::Insert { .. } | ChangeAction::Check { .. } => false,
        })
    }

    /// The document that a put replaces, if a migration makes it necessary to read it.
    fn replaced(&self, change: &Change) -> Option<Address> {
        let ChangeAction::Put { id, .. } = &change.action else {
            return None;
        };
        (self.versions_differ(&change.collection) || self.ambiguous_revision(change).is_some())
            .then(|| (change.collection.clone(), id.clone()))
    }

    /// The revision that a put requires, if the client may have read it in the old version, before the confirmation.
    fn ambiguous_revision(&self, change: &Change) -> Option<Revision> {
        let ChangeAction::Put {
            precondition: Precondition::Revision(revision),
            body,
            ..
        } = &change.action
        else {
            return None;
        };
        let names_version =
            || Object::parse(body.as_str()).is_some_and(|fields| fields.get(VERSION_MEMBER).is_some());
        (self.is_migrating(&change.collection)
            && self
                .unconverted(*revision)
                .is_some_and(|conversion| conversion.is_confirmed)
            && !names_version())
        .then_some(*revision)
    }

    /// Converts a document whose revision stands for two shapes. That fails the put's precondition, so the client reads again.
    /// Otherwise a body in the old shape would be stored as converted.
    fn conversion_before(&self, change: &Change, stored: &BTreeMap<Address, Document>) -> Option<Change> {
        let revision = self.ambiguous_revision(change)?;
        let mut document = stored
            .get(&self.replaced(change)?)
            .filter(|document| document.revision == revision)?
            .clone();
        self.settle(&change.collection, &mut document).then(|| Change {
            collection: change.collection.clone(),
            action: ChangeAction::Put {
                id: document.id,
                body: document.body,
                precondition: Precondition::Revision(revision),
            },
        })
    }

    /// `new_id` returns the id of the insert at a position. With a reader, it also finds out which references are missing.
    ///
    /// # Errors
    /// [`Error::OtherType`] for an invalid document, [`Error::Refused`] for a restricted delete, and the errors of `reader`.
    pub fn rewrite(
        &self,
        changes: Vec<Change>,
        new_id: &dyn Fn(u32) -> DocumentId,
        reader: Option<&dyn Reader>,
    ) -> Result<(Vec<Change>, Additions), Error> {
        self.rewrite_with_failed(changes, new_id, reader, &[])
    }

    /// Like [`Schema::rewrite`], and also enforces the unique indexes whose build has `failed`. That needs a reader.
    ///
    /// # Errors
    /// Also [`Rejection::NotUnique`].
    pub fn rewrite_with_failed(
        &self,
        changes: Vec<Change>,
        new_id: &dyn Fn(u32) -> DocumentId,
        reader: Option<&dyn Reader>,
        failed: &[(&CollectionName, &ViewName)],
    ) -> Result<(Vec<Change>, Additions), Error> {
        meter::limited(|| self.rewrite_changes(changes, new_id, reader, failed))?
    }

    fn rewrite_changes(
        &self,
        changes: Vec<Change>,
        new_id: &dyn Fn(u32) -> DocumentId,
        reader: Option<&dyn Reader>,
        failed: &[(&CollectionName, &ViewName)],
    ) -> Result<(Vec<Change>, Additions), Error> {
        let own_count = Some(changes.len());
        // Without a reader, an ambiguous rejection counts as a conflict, and the next attempt has one.
        let own = reader.map_or_else(Vec::new, |_| own_preconditions(&changes));
        let mut rewrite = Rewrite {
            schema: self,
            reader,
            changes: Vec::with_capacity(changes.len()),
            written: BTreeMap::new(),
            added: Vec::new(),
        };
        let stored = rewrite.stored(
            changes
                .iter()
                .filter_map(|change| self.replaced(change))
                .collect(),
        )?;
        if let Some(conversion) = changes
            .iter()
            .find_map(|change| self.conversion_before(change, &stored))
        {
            return Ok((
                vec![conversion],
                Additions {
                    is_preliminary: true,
                    ..Additions::default()
                },
            ));
        }
        for (position, mut change) in (0..).zip(changes) {
            if is_guard_collection(&change.collection) {
                return Err(Error::Invalid(format!(
                    "the collection {} is reserved for references; write to another",
                    change.collection
                )));
            }
            if self.owner(&change.collection).is_some() {
                rewrite.change(&mut change, &stored, || new_id(position))?;
            }
            rewrite.changes.push(change);
        }
        rewrite.follow_deletes_and_check_references()?;
        for (collection, view) in failed {
            rewrite.refuse_duplicates(collection, view)?;
        }
        let failing = rewrite.failing_among_added(own)?;
        Ok((
            rewrite.changes,
            Additions {
                own_count,
                added: rewrite.added,
                failing,
                is_preliminary: false,
            },
        ))
    }

    /// Validates a body, and returns it as it is stored. `previous` is the stored body that it replaces.
    fn admit(
        &self,
        collection: &CollectionName,
        id: &DocumentId,
        body: &Body,
        previous: Option<&Body>,
    ) -> Result<Body, Error> {
        let invalid = |violation: Violation| Violations::from(violation).into_error(collection, id);
        let mut doc = Doc {
            id: id.as_str(),
            fields: Object::parse(body.as_str()).ok_or_else(|| invalid(not_an_object()))?,
        };
        if doc.fields.get_with_null(NEXT_MEMBER).is_some() {
            return Err(invalid(Violation::new(
                NEXT_MEMBER,
                "is reserved for migrations; remove it",
            )));
        }
        let version = doc.fields.remove(VERSION_MEMBER).map(|json| {
            json.parse()
                .map_err(|_| invalid(Violation::new(VERSION_MEMBER, "must be a version such as 1")))
        });
        let version = version.transpose()?;
        let model = version
            .map(|version| self.model(Some(version)))
            .transpose()?
            .filter(|model| model.collections.contains_key(collection));
        let model = model
            .or(self.owner(collection))
            .ok_or_else(Error::unexpected_response)?;
        let declared = model
            .collections
            .get(collection)
            .ok_or_else(Error::unexpected_response)?;
        let is_changed = fill_defaults(&declared.definition.fields, &mut doc.fields) || version.is_some();
        let violations = declared.admit(&doc);
        if !violations.is_empty() {
            return Err(Violations(violations).into_error(collection, id));
        }
        let previous = previous.map(Body::as_str);
        let stored = match self.open_migration(collection) {
            Some(migration) if model.version() != self.current().version() => {
                Some(migration.store_new(&doc, previous).map_err(invalid)?)
            }
            Some(migration) => {
                let stored = migration.store_old(&doc, previous);
                migration
                    .refuse_new_loss(&doc, stored.as_deref(), previous)
                    .map_err(invalid)?;
                stored
            }
            None => None,
        };
        let stored = match stored.or_else(|| is_changed.then(|| doc.fields.to_json())) {
            // Defaults and migrations can nest a value more deeply.
            Some(json) => Body::try_from(json).map_err(Error::invalid)?,
            None => body.clone(),
        };
        let violations = self.violations_in_other_version(
            model.version(),
            collection,
            id.as_str(),
            stored.as_str(),
            previous,
        );
        if !violations.is_empty() {
            return Err(Violations(violations).into_error(collection, id));
        }
        Ok(stored)
    }
}

impl<'a> Rewrite<'a> {
    pub(crate) fn has_reader(&self) -> bool {
        self.reader.is_some()
    }

    pub(crate) fn reader(&self) -> Result<&'a dyn Reader, Error> {
        self.reader.ok_or_else(|| Error::invalid("this write must read related documents, so it cannot be prepared in advance; execute it as a request"))
    }

    /// Reads the documents that exist.
    pub(crate) fn stored(&self, addresses: BTreeSet<Address>) -> Result<BTreeMap<Address, Document>, Error> {
        let (mut by_collection, mut found) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
        for (collection, id) in addresses {
            by_collection.entry(collection).or_default().push(id);
        }
        for (collection, ids) in by_collection {
            let partials = self.reader()?.read(&Read {
                generation: self.schema.generation(),
                kind: ReadKind::Stored(collection.clone(), ids),
            })?;
            let documents = partials
                .into_iter()
                .flat_map(|partial| partial.rows)
                .flatten()
                .map(|row| row.document);
            found.extend(documents.map(|document| ((collection.clone(), document.id.clone()), document)));
        }
        Ok(found)
    }

    /// Reads only the documents whose precondition equals an added one.
    fn failing_among_added(
        &self,
        mut own: Vec<OwnPrecondition>,
    ) -> Result<Vec<(DocumentId, Precondition)>, Error> {
        if own.is_empty() {
            return Ok(Vec::new());
        }
        let mut added = BTreeMap::<_, Vec<_>>::new();
        for (id, wanted) in &self.added {
            added.entry(id).or_default().push(*wanted);
        }
        own.retain(|own| {
            added
                .get(&own.address.1)
                .is_some_and(|added| added.contains(&own.wanted))
        });
        let stored = self.stored(own.iter().map(|own| own.address.clone()).collect())?;
        own.retain(|own| {
            own.follows_write
                || !own
                    .wanted
                    .holds(stored.get(&own.address).map(|document| document.revision))
        });
        Ok(own.into_iter().map(|own| (own.address.1, own.wanted)).collect())
    }

    /// Appends a change that the client did not ask for.
    pub(crate) fn add(&mut self, collection: CollectionName, action: ChangeAction) {
        self.added.extend(precondition_of(&action));
        self.changes.push(Change { collection, action });
    }

    fn change(
        &mut self,
        change: &mut Change,
        stored: &BTreeMap<Address, Document>,
        new_id: impl FnOnce() -> DocumentId,
    ) -> Result<(), Error> {
        let collection = &change.collection;
        let (id, body) = match &mut change.action {
            ChangeAction::Check { .. } => return Ok(()),
            ChangeAction::Delete { id, .. } => (id.clone(), None),
            ChangeAction::Insert { id, body } => {
                let id = id.get_or_insert_with(|| self.schema.complete_id(collection, new_id(), body));
                *body = self.schema.admit(collection, id, body, None)?;
                (id.clone(), Some(body.clone()))
            }
            ChangeAction::Put {
                id,
                body,
                precondition,
            } => {
                let address = (collection.clone(), id.clone());
                let (earlier, current) = (self.written.get(&address), stored.get(&address));
                let previous = earlier.map_or(current.map(|current| &current.body), Option::as_ref);
                *body = self.schema.admit(collection, id, body, previous)?;
                // The new body carries over the other version's fields, so it is only valid for the revision that was read.
                let is_open = *precondition == Precondition::None
                    || (*precondition == Precondition::Exists && current.is_some());
                if earlier.is_none() && is_open && self.schema.open_migration(collection).is_some() {
                    *precondition = current.map_or(Precondition::Absent, |current| {
                        Precondition::Revision(current.revision)
                    });
                    self.added.push((id.clone(), *precondition));
                }
                (id.clone(), Some(body.clone()))
            }
        };
        self.written.insert((collection.clone(), id), body);
        Ok(())
    }
}
