//! Enforces the references that only the new version of an open migration declares, for the writes of both versions.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{Body, ChangeAction, CollectionName, DocumentId, Error, Precondition};

use crate::error::Violations;
use crate::execution::references::Referrer;
use crate::execution::rewrite::{Address, Rewrite};
use crate::limits::MAX_RELATED;
use crate::schema::Schema;
use crate::schema::collection::Reference;
use crate::schema::definition::OnDelete;
use crate::values::json::Doc;

/// A reference, and the deleted documents that it must no longer hold.
type Clearing<'a> = (&'a Reference, &'a BTreeSet<DocumentId>);

impl Schema {
    /// The references that an open migration adds to a collection of both versions.
    pub(crate) fn added_referrers(&self) -> impl Iterator<Item = Referrer<'_>> {
        let next = self.models().skip(1);
        let all = next.flat_map(|model| {
            model.collections.values().flat_map(move |collection| {
                collection.references.iter().map(move |reference| Referrer {
                    model,
                    collection,
                    reference,
                })
            })
        });
        all.filter(
            |Referrer {
                 collection,
                 reference,
                 ..
             }| {
                let field = reference.path.top();
                let old_name = self
                    .open_migration(&collection.name)
                    .map_or(Some(field), |migration| migration.old_name(field));
                self.current()
                    .collections
                    .get(&collection.name)
                    .is_some_and(|old| {
                        !old.references.iter().any(|known| {
                            known.target == reference.target && Some(known.path.top()) == old_name
                        })
                    })
            },
        )
    }

    /// Whether a delete clears a field that documents are not stored with.
    pub(super) fn clears_in_next_version(&self, referrer: Referrer<'_>) -> bool {
        referrer.reference.on_delete == OnDelete::SetNull
            && self
                .owner(&referrer.collection.name)
                .is_some_and(|owner| owner.version() != referrer.model.version())
    }

    /// The ids that a stored body holds in the new version.
    fn added_ids(&self, reference: &Reference, (collection, id): &Address, stored: &Body) -> Vec<String> {
        let (id, stored) = (id.as_str(), stored.as_str());
        let body = self
            .open_migration(collection)
            .map_or(stored.into(), |migration| migration.upgrade(id, stored));
        reference.ids(&Doc::new(id, &body))
    }

    /// A stored body without its references to deleted documents.
    fn cleared_body(
        &self,
        (collection, id): &Address,
        stored: &Body,
        clearings: &[Clearing<'_>],
    ) -> Result<Body, Error> {
        let clear = |body| {
            clearings.iter().fold(body, |body: Body, (reference, ids)| {
                reference.cleared(body.as_str(), ids)
            })
        };
        let Some(migration) = self.open_migration(collection) else {
            return Ok(clear(stored.clone()));
        };
        let new = clear(Body::from_checked(
            migration.upgrade(id.as_str(), stored.as_str()).into_owned(),
        ));
        migration
            .store_new(&Doc::new(id.as_str(), new.as_str()), Some(stored.as_str()))
            .map(Body::from_checked)
            .map_err(|violation| Violations::from(violation).into_error(collection, id))
    }
}

impl<'a> Rewrite<'a> {
    /// The ids that written documents hold in added references. One that was dangling before the write is left out, so that the
    /// document stays editable.
    pub(super) fn added_links<'w>(
        &self,
        written: &'w [(Address, Body)],
    ) -> Result<Vec<(&'w Address, &'a Reference, String)>, Error> {
        let (schema, mut links) = (self.schema, Vec::new());
        for Referrer {
            collection,
            reference,
            ..
        } in schema.added_referrers()
        {
            for (address, body) in written.iter().filter(|((name, _), _)| *name == collection.name) {
                links.extend(
                    schema
                        .added_ids(reference, address, body)
                        .into_iter()
                        .map(|id| (address, reference, id)),
                );
            }
        }
        // A write without a reader only inserts.
        if links.is_empty() || !self.has_reader() {
            return Ok(links);
        }
        let target = |reference: &Reference, id: &str| Some((reference.target.clone(), id.parse().ok()?));
        let addresses = links
            .iter()
            .flat_map(|(address, reference, id)| [Some((*address).clone()), target(reference, id)]);
        let stored = self.stored(addresses.flatten().collect())?;
        links.retain(|(address, reference, id)| {
            target(reference, id)
                .is_some_and(|target| stored.contains_key(&target) || self.written.contains_key(&target))
                || !stored
                    .get(address)
                    .is_some_and(|previous| schema.added_ids(reference, address, &previous.body).contains(id))
        });
        Ok(links)
    }

    /// Applies `SetNull` of added references. The old version's references may have added a change of the same document.
    pub(super) fn clear_added_references(
        &mut self,
        deleted: &BTreeMap<CollectionName, BTreeSet<DocumentId>>,
    ) -> Result<(), Error> {
        let (schema, mut pending) = (self.schema, BTreeMap::<Address, Vec<Clearing<'_>>>::new());
        for referrer in schema
            .added_referrers()
            .filter(|referrer| schema.clears_in_next_version(*referrer))
        {
            let Some(ids) = deleted.get(&referrer.reference.target) else {
                continue;
            };
            for document in schema.referencing(self.reader()?, referrer, ids, MAX_RELATED + 1)? {
                let address = (referrer.collection.name.clone(), document.id);
                if !self.written.contains_key(&address) {
                    pending
                        .entry(address)
                        .or_default()
                        .push((referrer.reference, ids));
                }
            }
        }
        if pending.is_empty() {
            return Ok(());
        }
        for change in &mut self.changes {
            if let ChangeAction::Put { id, body, .. } = &mut change.action
                && let Some((address, clearings)) =
                    pending.remove_entry(&(change.collection.clone(), id.clone()))
            {
                *body = schema.cleared_body(&address, body, &clearings)?;
            }
        }
        for (address, stored) in self.stored(pending.keys().cloned().collect())? {
            let clearings = pending.remove(&address).unwrap_or_default();
            let action = ChangeAction::Put {
                body: schema.cleared_body(&address, &stored.body, &clearings)?,
                id: stored.id,
                precondition: Precondition::Revision(stored.revision),
            };
            self.add(address.0, action);
        }
        Ok(())
    }
}
