//! Enforces a unique index whose build has failed, and which therefore has no entries.
//!
//! A write that gives a document a new key scans the collection for that key. It also rewrites the key's guard, and requires the
//! guard to be as it was in the scan's snapshot. So of two writes with one key, the second fails and is retried.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{
    Body, ChangeAction, CollectionName, Document, DocumentId, Error, Precondition, Rejection, Revision,
    Timestamp, ViewName,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::execution::protocol::{Partial, RawDocument, Read, ReadKind, Row, Scan, Store};
use crate::execution::rewrite::Rewrite;
use crate::meter;
use crate::schema::Schema;
use crate::schema::views::UNIQUE_GUARDS;
use crate::values::key::Key;

/// Keys share the guards of their index, which bounds their number.
const GUARDS: u64 = 256;

impl Schema {
    /// The keys of a document that another one could have too.
    fn unique_keys(
        &self,
        (collection, view): (&CollectionName, &ViewName),
        stored: RawDocument<'_>,
    ) -> Vec<Key> {
        let index = self.index(collection, view);
        let entries = self
            .entries(collection, stored, [view].into_iter())
            .into_iter()
            .flatten();
        entries
            .map(|entry| entry.key)
            .filter(|key| index.is_some_and(|index| index.can_conflict(key)))
            .collect()
    }

    /// A stored document on which the index exceeds a limit has no key. It must not block the writes to its collection, and the
    /// index cannot be built until it changes.
    fn stored_unique_keys(&self, index: (&CollectionName, &ViewName), stored: RawDocument<'_>) -> Vec<Key> {
        meter::unless_exceeded(|| self.unique_keys(index, stored)).unwrap_or_default()
    }

    /// Executes [`ReadKind::Holders`] on one shard.
    pub(super) fn holders(
        &self,
        index: (&CollectionName, &ViewName),
        keys: &BTreeSet<Key>,
        limit: usize,
        store: &dyn Store,
    ) -> Result<Partial, Error> {
        let (mut rows, all) = (
            Vec::new(),
            Scan::All {
                order: None,
                after: None,
            },
        );
        store.scan(index.0, all, &mut |stored| {
            if let Some(key) = self
                .stored_unique_keys(index, stored)
                .into_iter()
                .find(|key| keys.contains(key))
            {
                let document = Document {
                    id: stored.id.parse().map_err(Error::invalid)?,
                    revision: stored.revision,
                    body: Body::from_checked("{}".to_owned()),
                };
                rows.push(Row::new(key, document));
            }
            meter::check().map(|()| rows.len() < limit)
        })?;
        Ok(Partial {
            rows: vec![rows],
            ..Partial::default()
        })
    }
}

impl Rewrite<'_> {
    /// A document may keep a key that it already shares, so that it stays editable.
    pub(super) fn refuse_duplicates(
        &mut self,
        collection: &CollectionName,
        view: &ViewName,
    ) -> Result<(), Error> {
        let (schema, index) = (self.schema, (collection, view));
        let written = self.written.iter().filter(|((name, _), _)| name == collection);
        let stored = self.stored(written.clone().map(|(address, _)| address.clone()).collect())?;
        let duplicate = |id: &DocumentId, existing: &DocumentId| {
            Err(Rejection::NotUnique {
                collection: collection.clone(),
                view: view.clone(),
                id: id.clone(),
                existing: existing.clone(),
            }
            .into())
        };
        let (mut holders, mut claimed) = (BTreeMap::new(), BTreeSet::new());
        for (address, body) in written
            .clone()
            .filter_map(|(address, body)| Some((address, body.as_ref()?)))
        {
            let before = stored
                .get(address)
                .map(|document| schema.stored_unique_keys(index, document.into()))
                .unwrap_or_default();
            let document = RawDocument {
                id: address.1.as_str(),
                revision: Revision::at(Timestamp::from_bits(u64::MAX)),
                body: body.as_str(),
            };
            for key in schema.unique_keys(index, document) {
                let (is_new, other) = (!before.contains(&key), holders.insert(key.clone(), &address.1));
                match other {
                    Some(other) if is_new => return duplicate(&address.1, other),
                    Some(other) if claimed.contains(&key) => return duplicate(other, &address.1),
                    _ => claimed.extend(is_new.then_some(key)),
                }
            }
        }
        if !claimed.is_empty() {
            let partials = self.reader()?.read(&Read {
                generation: schema.generation(),
                kind: ReadKind::Holders(collection.clone(), view.clone(), claimed, written.count() + 1),
            })?;
            for Row { order, document, .. } in partials.into_iter().flat_map(|partial| partial.rows).flatten()
            {
                if !self
                    .written
                    .contains_key(&(collection.clone(), document.id.clone()))
                    && let Some(id) = holders.get(&order)
                {
                    return duplicate(id, &document.id);
                }
            }
        }
        // A kept key needs its guard too, because the document may lose the key before this write commits.
        let prefix = xxh3_64(format!("{collection} {view}").as_bytes());
        let guards = holders
            .keys()
            .map(|key| format!("{prefix:016x}.{}", xxh3_64(key) % GUARDS))
            .collect();
        self.rewrite_guards(&guards)
    }

    fn rewrite_guards(&mut self, ids: &BTreeSet<String>) -> Result<(), Error> {
        let collection: CollectionName = UNIQUE_GUARDS.parse()?;
        let addresses = ids
            .iter()
            .map(|id| Ok((collection.clone(), id.parse().map_err(Error::invalid)?)));
        let addresses = addresses.collect::<Result<BTreeSet<_>, Error>>()?;
        let stored = self.stored(addresses.clone())?;
        for address in addresses {
            let action = ChangeAction::Put {
                precondition: stored.get(&address).map_or(Precondition::Absent, |guard| {
                    Precondition::Revision(guard.revision)
                }),
                id: address.1,
                body: Body::from_checked("0".to_owned()),
            };
            self.add(address.0, action);
        }
        Ok(())
    }
}
