//! The optimistic transaction of a function. It buffers the writes, and commits only if nothing that it has read has changed.

use std::collections::BTreeMap;

use pliantdb_core::{Body, Change, ChangeAction, CollectionName, Document, DocumentId, Error, Precondition};

/// The documents that one call reads or writes.
const MAX_DOCUMENTS: usize = 1000;
/// The size of the bodies that one call writes.
const MAX_WRITTEN_BYTES: usize = 8 << 20;

pub type Address = (CollectionName, DocumentId);

#[derive(Debug, Default)]
pub struct Transaction {
    entries: BTreeMap<Address, Entry>,
    written_bytes: usize,
    /// For each query, what must hold for its response to be current.
    queries: Vec<Vec<Change>>,
}

#[derive(Debug)]
struct Entry {
    /// What the first read saw, or [`Precondition::None`] if a write came first.
    read: Precondition,
    /// The new body, or `None` for a delete.
    write: Option<Option<Body>>,
}

impl Transaction {
    /// The transaction's own write of a document, if there is one.
    #[must_use]
    pub fn written(&self, address: &Address) -> Option<Option<&Body>> {
        Some(self.entries.get(address)?.write.as_ref()?.as_ref())
    }

    /// Records what the database has. Only the first read of a document counts, so a change in between is a conflict.
    ///
    /// # Errors
    /// If a limit is exceeded.
    pub fn read(&mut self, address: Address, stored: Option<&Document>) -> Result<(), Error> {
        let entry = self.entry(address)?;
        if entry.read == Precondition::None {
            entry.read = stored.map_or(Precondition::Absent, |stored| {
                Precondition::Revision(stored.revision)
            });
        }
        Ok(())
    }

    /// Records the checks of a query.
    pub fn query(&mut self, checks: Vec<Change>) {
        if !self.queries.contains(&checks) {
            self.queries.push(checks);
        }
    }

    /// Writes a document, or deletes it with `None`. A delete must follow a [`Transaction::read`].
    ///
    /// # Errors
    /// If a limit is exceeded.
    pub fn write(&mut self, address: Address, body: Option<Body>) -> Result<(), Error> {
        let size = |body: &Option<Body>| body.as_ref().map_or(0, |body| body.as_str().len());
        let added = size(&body);
        let replaced = self.entry(address)?.write.replace(body);
        self.written_bytes = self.written_bytes + added - size(&replaced.flatten());
        if self.written_bytes > MAX_WRITTEN_BYTES {
            return Err(Error::Invalid(format!(
                "the function writes more than {MAX_WRITTEN_BYTES} bytes; split the work into several calls"
            )));
        }
        Ok(())
    }

    fn entry(&mut self, address: Address) -> Result<&mut Entry, Error> {
        if self.entries.len() >= MAX_DOCUMENTS && !self.entries.contains_key(&address) {
            return Err(Error::Invalid(format!(
                "the function uses more than {MAX_DOCUMENTS} documents; split the work into several calls"
            )));
        }
        Ok(self.entries.entry(address).or_insert(Entry {
            read: Precondition::None,
            write: None,
        }))
    }

    /// Keeps only the reads, which must still hold if the function's refusal is to count.
    pub fn discard_writes(&mut self) {
        self.entries.retain(|_, entry| {
            entry.write = None;
            entry.read != Precondition::None
        });
        self.written_bytes = 0;
    }

    #[must_use]
    pub fn into_changes(self) -> Vec<Change> {
        // A query is a snapshot by itself.
        if self.entries.is_empty() && self.queries.len() == 1 {
            return Vec::new();
        }
        // All checks come first. Otherwise a write that follows from an outdated read could be rejected for good.
        let mut changes: Vec<_> = self.queries.into_iter().flatten().collect();
        let mut writes = Vec::new();
        for (
            (collection, id),
            Entry {
                read: precondition,
                write,
            },
        ) in self.entries
        {
            let change = |action| Change {
                collection: collection.clone(),
                action,
            };
            if precondition != Precondition::None {
                let id = id.clone();
                changes.push(change(ChangeAction::Check { id, precondition }));
            }
            match write {
                Some(Some(body)) => writes.push(change(ChangeAction::Put {
                    id,
                    body,
                    precondition,
                })),
                Some(None) if precondition != Precondition::Absent => {
                    writes.push(change(ChangeAction::Delete { id, precondition }));
                }
                Some(None) | None => {}
            }
        }
        changes.extend(writes);
        changes
    }
}
