//! Finds the documents that `onDelete: Cascade` deletes, one level at a time.
//!
//! Each level needs a read, and a cascade can be thousands of levels deep. So its state can outlive a failed read, and a
//! [`crate::Replay`] resumes it there.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{CollectionName, Document, DocumentId, Error, Revision};

use crate::execution::protocol::Reader;
use crate::execution::references::too_many;
use crate::execution::rewrite::Address;
use crate::limits::MAX_RELATED;
use crate::schema::Schema;
use crate::schema::definition::OnDelete;

/// The documents that a transaction writes itself, and whether it deletes them.
pub(super) type OwnWrites = BTreeMap<Address, bool>;

pub(super) struct Cascade {
    generation: u64,
    own: OwnWrites,
    /// The documents that the cascade deletes, in the order in which it found them.
    pub(super) found: Vec<(Address, Revision)>,
    /// The addresses in `found`.
    seen: BTreeSet<Address>,
    /// The deleted documents that have not been part of a level yet.
    pending: BTreeMap<CollectionName, BTreeSet<DocumentId>>,
    level: Option<Level>,
    /// Kept because the read that caused it is not repeated.
    failure: Option<Error>,
}

/// Deleted documents of one collection, whose referencing documents are being read.
struct Level {
    target: CollectionName,
    ids: BTreeSet<DocumentId>,
    /// How many of the references to `target` have been followed.
    followed: usize,
}

impl Cascade {
    pub(super) fn new(schema: &Schema, own: OwnWrites) -> Self {
        let mut pending = BTreeMap::<CollectionName, BTreeSet<DocumentId>>::new();
        for ((collection, id), _) in own.iter().filter(|(_, is_deleted)| **is_deleted) {
            pending.entry(collection.clone()).or_default().insert(id.clone());
        }
        Self {
            generation: schema.generation(),
            own,
            found: Vec::new(),
            seen: BTreeSet::new(),
            pending,
            level: None,
            failure: None,
        }
    }

    pub(super) fn uses(&self, schema: &Schema) -> bool {
        self.generation == schema.generation()
    }

    pub(super) fn starts_from(&self, own: &OwnWrites) -> bool {
        self.own == *own
    }

    /// Follows the remaining levels. After [`Error::Busy`], the next call continues with the read that failed.
    pub(super) fn advance(&mut self, schema: &Schema, reader: &dyn Reader) -> Result<(), Error> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        loop {
            if let Err(error) = self.finish_level(schema, reader) {
                self.failure = (error != Error::Busy).then(|| error.clone());
                return Err(error);
            }
            let Some((target, ids)) = self.pending.pop_first() else {
                return Ok(());
            };
            self.level = Some(Level {
                target,
                ids,
                followed: 0,
            });
        }
    }

    fn finish_level(&mut self, schema: &Schema, reader: &dyn Reader) -> Result<(), Error> {
        let Some(Level {
            target,
            ids,
            followed,
        }) = &mut self.level
        else {
            return Ok(());
        };
        let cascading = schema
            .referrers(target)
            .filter(|referrer| referrer.reference.on_delete == OnDelete::Cascade);
        for referrer in cascading.skip(*followed) {
            let collection = &referrer.collection.name;
            for Document { id, revision, .. } in schema.referencing(reader, referrer, ids, MAX_RELATED + 1)? {
                let address = (collection.clone(), id.clone());
                if !self.own.contains_key(&address) && self.seen.insert(address.clone()) {
                    self.pending.entry(collection.clone()).or_default().insert(id);
                    self.found.push((address, revision));
                }
            }
            if self.found.len() > MAX_RELATED {
                return Err(too_many());
            }
            *followed += 1;
        }
        Ok(())
    }
}
