//! Keeps references intact, in the transaction that would break them.
//!
//! A write checks that each referenced document exists, and rewrites that document's *guard*: a hidden document with the
//! same id, and so in the same shard. A delete looks for referencing documents in a snapshot, and requires the guard to be
//! as it was in that snapshot. So whichever of the two commits second fails, and is retried.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{
    Body, ChangeAction, CollectionName, Document, DocumentId, Error, Precondition, Refusal, shorten,
};

use crate::error::{Violation, Violations};
use crate::execution::call::Arguments;
use crate::execution::cascade::{Cascade, OwnWrites};
use crate::execution::protocol::Reader;
use crate::execution::rewrite::{Address, Rewrite};
use crate::execution::session::Session;
use crate::limits::MAX_RELATED;
use crate::schema::Schema;
use crate::schema::collection::{Collection, Reference};
use crate::schema::definition::OnDelete;
use crate::schema::model::{Model, reference_query};
use crate::schema::relation::key_of_id;
use crate::values::json::{self, Doc, Value};

/// A reference, with the collection and the model that declare it.
#[derive(Clone, Copy)]
pub(crate) struct Referrer<'a> {
    pub(crate) model: &'a Model,
    pub(crate) collection: &'a Collection,
    pub(crate) reference: &'a Reference,
}

impl Schema {
    pub(crate) fn referrers<'a>(&'a self, target: &'a CollectionName) -> impl Iterator<Item = Referrer<'a>> {
        self.owned_collections()
            .flat_map(move |(model, collection)| {
                let references = collection
                    .references
                    .iter()
                    .filter(move |reference| reference.target == *target);
                references.map(move |reference| Referrer {
                    model,
                    collection,
                    reference,
                })
            })
            .chain(
                self.added_referrers()
                    .filter(move |referrer| referrer.reference.target == *target),
            )
    }

    /// The documents that refer to `ids`, up to `limit` for each id.
    pub(super) fn referencing(
        &self,
        reader: &dyn Reader,
        referrer: Referrer<'_>,
        ids: &BTreeSet<DocumentId>,
        limit: usize,
    ) -> Result<Vec<Document>, Error> {
        let Referrer {
            model,
            collection,
            reference,
        } = referrer;
        let session = Session {
            schema: self,
            reader,
            version: model.version(),
            arguments: &Arguments::default(),
        };
        let keys = ids
            .iter()
            .filter_map(|id| key_of_id(id.as_str(), &reference.path))
            .collect();
        let found = session.joined(model.query(&reference_query(collection, reference))?, keys, limit)?;
        // The limit may have hidden some.
        if limit > MAX_RELATED && found.values().any(|rows| rows.len() >= limit) {
            return Err(too_many());
        }
        Ok(found.into_values().flatten().map(|row| row.document).collect())
    }
}

impl Reference {
    /// The ids that a document holds, valid or not.
    pub(crate) fn ids(&self, doc: &Doc<'_>) -> Vec<String> {
        let mut ids = Vec::new();
        self.path.visit(doc, &mut |json| {
            ids.extend(Value::of(json).into_id().map(String::from));
        });
        ids
    }

    pub(crate) fn dangling(&self, id: &str) -> Violation {
        let message = format!(
            "references the document {:?} of {}, which does not exist; create that one first",
            shorten(id),
            self.target
        );
        Violation::new(self.path.to_string(), message)
    }

    /// The body without its references to these documents.
    pub(super) fn cleared(&self, body: &str, ids: &BTreeSet<DocumentId>) -> Body {
        let mut fields = Doc::new("", body).fields;
        let is_kept = |member: &&str| {
            Value::of(member)
                .into_id()
                .and_then(|id| id.parse().ok())
                .is_none_or(|id| !ids.contains(&id))
        };
        let value = match fields.get(self.path.top()) {
            Some(members) if self.path.is_multiple() => {
                json::array(json::members(members).into_iter().filter(is_kept))
            }
            _ => "null".to_owned(),
        };
        fields.set(self.path.top(), value);
        Body::from_checked(fields.to_json())
    }
}

impl Rewrite<'_> {
    pub(crate) fn follow_deletes_and_check_references(&mut self) -> Result<(), Error> {
        // Documents that a delete changes keep their other references, valid or not.
        let own: Vec<_> = self
            .written
            .iter()
            .filter_map(|(address, body)| Some((address.clone(), body.clone()?)))
            .collect();
        self.follow_deletes()?;
        self.check_references(&own)
    }

    fn check_references(&mut self, written: &[(Address, Body)]) -> Result<(), Error> {
        let schema = self.schema;
        let mut links = Vec::new();
        for (address, body) in written {
            let collection = schema
                .owner(&address.0)
                .and_then(|model| model.collections.get(&address.0));
            let Some(collection) = collection.filter(|collection| !collection.references.is_empty()) else {
                continue;
            };
            let doc = Doc::new(address.1.as_str(), body.as_str());
            for reference in &collection.references {
                links.extend(reference.ids(&doc).into_iter().map(|id| (address, reference, id)));
            }
        }
        links.extend(self.added_links(written)?);
        let target = |reference: &Reference, id: &str| {
            Some((reference.target.clone(), id.parse::<DocumentId>().ok()?))
        };
        let targets: BTreeSet<Address> = links
            .iter()
            .filter_map(|(_, reference, id)| target(reference, id))
            .collect();
        // The first attempt reads nothing. If one of its checks fails, the next finds out which.
        let stored = self
            .has_reader()
            .then(|| self.stored(targets.clone()))
            .transpose()?;
        let exists = |target: Address| {
            self.written.get(&target).map_or(
                stored.as_ref().is_none_or(|stored| stored.contains_key(&target)),
                Option::is_some,
            )
        };
        let mut dangling = links
            .iter()
            .filter(|(_, reference, id)| !target(reference, id).is_some_and(exists))
            .peekable();
        if let Some(((collection, id), ..)) = dangling.peek().copied() {
            let of_document = dangling.filter(|(address, ..)| address.0 == *collection && address.1 == *id);
            let mut violations: Vec<_> = of_document
                .map(|(_, reference, id)| reference.dangling(id))
                .collect();
            violations.dedup_by(|one, other| one.field == other.field);
            return Err(Violations(violations).into_error(collection, id));
        }
        for (collection, id) in targets {
            let guard = ChangeAction::Put {
                id: id.clone(),
                body: Body::from_checked("0".to_owned()),
                precondition: Precondition::None,
            };
            self.add(schema.guard_collection(&collection)?, guard);
            self.add(
                collection,
                ChangeAction::Check {
                    id,
                    precondition: Precondition::Exists,
                },
            );
        }
        Ok(())
    }

    /// The deleted documents of the collections that have references to them.
    fn deleted_targets(&self) -> BTreeMap<CollectionName, BTreeSet<DocumentId>> {
        let mut deleted = BTreeMap::<CollectionName, BTreeSet<DocumentId>>::new();
        for ((collection, id), body) in &self.written {
            if body.is_none() && self.schema.referrers(collection).next().is_some() {
                deleted.entry(collection.clone()).or_default().insert(id.clone());
            }
        }
        deleted
    }

    fn add_cascading_deletes(&mut self) -> Result<(), Error> {
        let (schema, reader) = (self.schema, self.reader()?);
        let own: OwnWrites = self
            .written
            .iter()
            .map(|(address, body)| (address.clone(), body.is_none()))
            .collect();
        let found = match reader.as_replay() {
            Some(replay) => replay.follow_cascade(schema, own)?,
            None => {
                let mut cascade = Cascade::new(schema, own);
                cascade.advance(schema, reader)?;
                cascade.found
            }
        };
        for ((collection, id), revision) in found {
            self.written.insert((collection.clone(), id.clone()), None);
            let precondition = Precondition::Revision(revision);
            self.add(collection, ChangeAction::Delete { id, precondition });
        }
        Ok(())
    }

    fn follow_deletes(&mut self) -> Result<(), Error> {
        if self.deleted_targets().is_empty() {
            return Ok(());
        }
        let (schema, own_count) = (self.schema, self.changes.len());
        self.add_cascading_deletes()?;
        let deleted = self.deleted_targets();
        // These concern only the documents that no cascade deletes.
        let mut cleared = BTreeMap::<Address, Document>::new();
        for (target, ids) in &deleted {
            for referrer in schema
                .referrers(target)
                .filter(|referrer| referrer.reference.on_delete != OnDelete::Cascade)
                .filter(|referrer| !schema.clears_in_next_version(*referrer))
            {
                self.restrict_or_clear(referrer, ids, &mut cleared)?;
            }
        }
        // A document that is being migrated has members that queries do not show.
        let stored = self.stored(
            cleared
                .keys()
                .filter(|(collection, _)| schema.open_migration(collection).is_some())
                .cloned()
                .collect(),
        )?;
        for (address, Document { id, revision, body }) in cleared {
            let migrated = schema.open_migration(&address.0).zip(stored.get(&address));
            let migrated = migrated.and_then(|(migration, stored)| {
                migration.store_old(&Doc::new(id.as_str(), body.as_str()), Some(stored.body.as_str()))
            });
            self.add(
                address.0,
                ChangeAction::Put {
                    id,
                    body: migrated.map_or(body, Body::from_checked),
                    precondition: Precondition::Revision(revision),
                },
            );
        }
        self.clear_added_references(&deleted)?;
        self.check_size(own_count)?;
        for (target, ids) in deleted {
            let guards = schema.guard_collection(&target)?;
            let stored = self.stored(ids.iter().map(|id| (guards.clone(), id.clone())).collect())?;
            for id in ids {
                let action = match stored.get(&(guards.clone(), id.clone())) {
                    Some(guard) => ChangeAction::Delete {
                        id,
                        precondition: Precondition::Revision(guard.revision),
                    },
                    None => ChangeAction::Check {
                        id,
                        precondition: Precondition::Absent,
                    },
                };
                self.add(guards.clone(), action);
            }
        }
        Ok(())
    }

    fn restrict_or_clear(
        &self,
        referrer: Referrer<'_>,
        ids: &BTreeSet<DocumentId>,
        cleared: &mut BTreeMap<Address, Document>,
    ) -> Result<(), Error> {
        let (collection, reference) = (&referrer.collection.name, referrer.reference);
        let is_restricted = reference.on_delete == OnDelete::Restrict;
        let written = self
            .written
            .keys()
            .filter(|(other, _)| other == collection)
            .count();
        for document in self.schema.referencing(
            self.reader()?,
            referrer,
            ids,
            written + if is_restricted { 1 } else { MAX_RELATED + 1 },
        )? {
            let address = (collection.clone(), document.id.clone());
            if self.written.contains_key(&address) {
                continue;
            }
            if is_restricted {
                // The error names no id, because a cascade reaches documents that the caller may not read.
                return Err(Refusal::Referenced.error(format_args!(
                    "cannot delete a document of {}, because documents of {collection} refer to it in {} with onDelete: Restrict; delete or change them first",
                    reference.target, reference.path
                )));
            }
            let document = cleared.entry(address).or_insert(document);
            document.body = reference.cleared(document.body.as_str(), ids);
        }
        Ok(())
    }

    fn check_size(&self, own_count: usize) -> Result<(), Error> {
        if self.changes.len() - own_count > MAX_RELATED {
            Err(too_many())
        } else {
            Ok(())
        }
    }
}

pub(super) fn too_many() -> Error {
    Error::Invalid(format!(
        "the delete would change more than {MAX_RELATED} referencing documents, so nothing was changed; delete those first, in smaller transactions"
    ))
}
