//! Reads a whole replica in slices: first its contents at one log position, for a digest, and then its files.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use pliantdb_core::{ViewId, ViewPolicy};
use xxhash_rust::xxh3::Xxh3;

use super::GroupState;
use crate::error::StorageError;
use crate::layout::{keys, location};
use crate::store::key_prefixes::Space;
use crate::store::{Cursor, Holds, KeyRange, OrderedStore, Snapshot, StoreError};

/// The scrub of one replica.
pub struct Scrub<S: OrderedStore> {
    /// `None` once it is read, because a snapshot keeps overwritten data on disk.
    contents: Option<Contents<S>>,
    /// The ranges whose files are still to be verified.
    files: VecDeque<KeyRange>,
    hasher: Xxh3,
    bytes: u64,
}

/// The records that a backup would contain. Replicas at one log position must agree on them.
struct Contents<S: OrderedStore> {
    snapshot: S::Kept,
    unread: VecDeque<KeyRange>,
    /// The views whose entries come from the log. Old data also has node-local entries among them.
    eager_views: BTreeSet<ViewId>,
}

/// A replica's contents, in short.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct Digest {
    pub hash: u128,
    /// The size of the keys and values.
    pub bytes: u64,
}

/// The result of [`Scrub::advance`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubSlice {
    pub bytes: usize,
    /// Set by the last slice.
    pub digest: Option<Digest>,
}

impl<S: OrderedStore> GroupState<S> {
    /// Starts a scrub at the applied position.
    pub fn scrub(&self) -> Scrub<S> {
        let mut snapshot = S::keep(Arc::clone(&self.store) as Arc<dyn Holds<S>>);
        snapshot.restrict(self.extent.keys().collect());
        let (segments, views) = (&self.stored.segments, &self.stored.metadata.views);
        let unread = segments
            .iter()
            .flat_map(|segment| keys::backed_up_ranges(segments.database(), segment));
        let eager_views = views
            .iter()
            .filter(|view| view.definition.policy != ViewPolicy::Lazy);
        let files = self
            .extent
            .keys()
            .chain(location::possible_local_ranges(self.extent))
            .chain([KeyRange::prefixed(&keys::group(self.group))]);
        Scrub {
            contents: Some(Contents {
                snapshot,
                unread: unread.collect(),
                eager_views: eager_views.map(|view| view.id).collect(),
            }),
            files: files.collect(),
            hasher: Xxh3::new(),
            bytes: 0,
        }
    }
}

impl<S: OrderedStore> Contents<S> {
    fn is_compared(&self, key: &[u8]) -> bool {
        !keys::is_in(key, &[Space::Entries, Space::Emitted, Space::Owners])
            || keys::view_of(key).is_some_and(|(_, view)| self.eager_views.contains(&view))
    }

    /// Passes the records of the next `limit` bytes to `visit`, and returns the bytes that it has read.
    fn read(&mut self, limit: usize, mut visit: impl FnMut(&[u8], &[u8])) -> Result<usize, StoreError> {
        let mut bytes = 0;
        while let Some(KeyRange { start, end }) = self.unread.pop_front() {
            let mut cursor = self.snapshot.scan_bulk(KeyRange {
                start,
                end: end.clone(),
            })?;
            while let Some((key, value)) = cursor.entry() {
                if bytes >= limit {
                    let start = key.to_vec();
                    self.unread.push_front(KeyRange { start, end });
                    return Ok(bytes);
                }
                bytes += key.len() + value.len();
                if self.is_compared(key) {
                    visit(key, value);
                }
                cursor.advance()?;
            }
        }
        Ok(bytes)
    }
}

impl<S: OrderedStore> Scrub<S> {
    /// Reads about `limit` more bytes, and at least one record.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the replica is damaged. The scrub cannot continue after any error.
    pub fn advance(&mut self, store: &S, limit: usize) -> Result<ScrubSlice, StorageError> {
        let (limit, mut bytes) = (limit.max(1), 0);
        if let Some(contents) = &mut self.contents {
            bytes = contents.read(limit, |key, value| {
                for part in [key, value] {
                    self.hasher.update(&(part.len() as u64).to_be_bytes());
                    self.hasher.update(part);
                    self.bytes += part.len() as u64;
                }
            })?;
        }
        self.contents.take_if(|contents| contents.unread.is_empty());
        while bytes < limit
            && let Some(range) = self.files.pop_front()
        {
            bytes += self.verify(store, range, limit - bytes)?;
        }
        let digest = self.files.is_empty().then(|| Digest {
            hash: self.hasher.digest128(),
            bytes: self.bytes,
        });
        Ok(ScrubSlice { bytes, digest })
    }

    /// The digest's reads are not enough, because a cached block hides damage to its file.
    fn verify(&mut self, store: &S, range: KeyRange, limit: usize) -> Result<usize, StoreError> {
        // Most ranges are empty, and a verification opens the store a second time.
        let is_empty = store.snapshot().scan_bulk(range.clone())?.entry().is_none();
        let Some(repair) = store.repair().filter(|_| !is_empty) else {
            return Ok(0);
        };
        let verified = repair.verify(range.clone(), limit)?;
        if let Some(start) = verified.next {
            self.files.push_front(KeyRange { start, ..range });
        }
        Ok(verified.bytes)
    }
}
