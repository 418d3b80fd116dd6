//! Reads the documents that a build must process.

use pliantdb_core::{Body, BuildCheckpoint, BuildPosition, Document, DocumentId, Order};
use pliantdb_query::RawDocument;

use crate::engine::views::ResolvedView;
use crate::layout::records::corrupt;
use crate::layout::segment::Segment;
use crate::layout::{keys, records};
use crate::store::{Cursor, KeyRange, Snapshot, StoreError};

/// The progress of a build in one segment.
#[derive(Clone)]
pub(in crate::engine::views) struct SegmentBuild {
    pub(in crate::engine::views) segment: Segment,
    pub(super) checkpoint: BuildCheckpoint,
    /// The last id when this process began. Later ones belong to writes during the build, which could otherwise prolong it forever.
    last: Option<DocumentId>,
}

impl SegmentBuild {
    pub(super) fn new(
        snapshot: &impl Snapshot,
        view: &ResolvedView,
        segment: Segment,
    ) -> Result<Self, StoreError> {
        let base = prefix(view, segment);
        let mut documents = SegmentDocuments {
            base: base.len(),
            cursor: snapshot.scan(KeyRange::prefixed(&base), Order::Descending)?,
        };
        Ok(Self {
            segment,
            checkpoint: BuildCheckpoint {
                slots: segment.range(),
                position: BuildPosition::Start,
                documents: 0,
            },
            last: documents.next_with(|_| ())?.map(|(id, ())| id),
        })
    }

    pub(super) fn is_finished(&self) -> bool {
        self.checkpoint.position == BuildPosition::End
    }

    /// The documents that the build has not processed.
    pub(in crate::engine::views) fn remaining<'s, S: Snapshot>(
        &self,
        snapshot: &'s S,
        view: &ResolvedView,
    ) -> Result<SegmentDocuments<S::Cursor<'s>>, StoreError> {
        let base = prefix(view, self.segment);
        let successor = |id: &DocumentId| [base.as_slice(), id.as_str().as_bytes(), &[0]].concat();
        let end = self.last.as_ref().map_or_else(|| base.clone(), successor);
        let start = match &self.checkpoint.position {
            BuildPosition::Start => base.clone(),
            BuildPosition::After(id) => successor(id),
            BuildPosition::End => end.clone(),
        };
        Ok(SegmentDocuments {
            base: base.len(),
            cursor: snapshot.scan_bulk(KeyRange {
                start,
                end: Some(end),
            })?,
        })
    }

    /// Moves past the next of the [remaining](Self::remaining) documents, or to the end if there is none.
    pub(in crate::engine::views) fn advance(&mut self, next: Option<&DocumentId>) {
        self.checkpoint.documents += u64::from(next.is_some());
        self.checkpoint.position = next.cloned().map_or(BuildPosition::End, BuildPosition::After);
    }
}

fn prefix(view: &ResolvedView, segment: Segment) -> Vec<u8> {
    keys::collection(
        view.state.entry.id,
        segment,
        &view.record.definition.collection,
        0,
    )
}

/// Iterates over the documents of a view's collection in one segment.
pub(in crate::engine::views) struct SegmentDocuments<C> {
    base: usize,
    cursor: C,
}

impl<C: Cursor> SegmentDocuments<C> {
    pub(in crate::engine::views) fn scan_after<'s, S: Snapshot<Cursor<'s> = C>>(
        snapshot: &'s S,
        view: &ResolvedView,
        segment: Segment,
        after: Option<&DocumentId>,
    ) -> Result<Self, StoreError> {
        let base = prefix(view, segment);
        let range = KeyRange::listed(&base, "", after.map(DocumentId::as_str), Order::Ascending);
        Ok(Self {
            base: base.len(),
            cursor: snapshot.scan_bulk(range)?,
        })
    }

    pub(in crate::engine::views) fn next(&mut self) -> Result<Option<Document>, StoreError> {
        let next = self.next_with(|stored| (stored.revision, Body::from_checked(stored.body.to_owned())))?;
        Ok(next.map(|(id, (revision, body))| Document { id, revision, body }))
    }

    /// Passes the next document to `read` without copying it.
    pub(in crate::engine::views) fn next_with<T>(
        &mut self,
        read: impl FnOnce(RawDocument<'_>) -> T,
    ) -> Result<Option<(DocumentId, T)>, StoreError> {
        let Some((key, value)) = self.cursor.entry() else {
            return Ok(None);
        };
        let id = str::from_utf8(key.get(self.base..).unwrap_or_default());
        let id: DocumentId = id
            .map_err(|error| corrupt("document", error))?
            .parse()
            .map_err(|error| corrupt("document", error))?;
        let (revision, body) = records::split_document(value)?;
        let body = simdutf8::compat::from_utf8(body).map_err(|error| corrupt("document", error))?;
        let result = read(RawDocument {
            id: id.as_str(),
            revision,
            body,
        });
        self.cursor.advance()?;
        Ok(Some((id, result)))
    }
}
