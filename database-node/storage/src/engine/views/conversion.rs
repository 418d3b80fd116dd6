//! Rewrites stored documents after a migration. This is the build of a view without entries, which gives it a progress
//! report and an end that all shards agree on.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pliantdb_core::{
    Change, ChangeAction, DatabaseName, DocumentId, Error, Precondition, Request, Schematic,
};
use pliantdb_query::Schema;

use super::build::SegmentDocuments;
use super::{ResolvedView, ViewRuntime, Views, store_result};
use crate::engine::writes;
use crate::layout::catalog::StoredDatabase;
use crate::layout::segment::Segment;
use crate::store::OrderedStore;

/// A batch fails if one of its documents was written meanwhile, so it is small.
const BATCH_DOCUMENTS: usize = 128;
const BATCH_BYTES: usize = 1 << 20;
/// The documents that one batch may skip.
const BATCH_SCANNED: usize = 4096;
/// Other maintenance gets its turn after this time.
const TIME_SLICE: Duration = Duration::from_millis(500);

/// How far this process has converted a collection. Starting again only costs reads.
#[derive(Default)]
pub(super) struct ConversionCursor {
    /// The active segments, which the next two fields refer to.
    segments: Vec<Segment>,
    segments_done: usize,
    /// The last document done in the first unfinished segment.
    after: Option<DocumentId>,
    last_run: Option<Instant>,
}

impl<S: OrderedStore> Views<'_, S> {
    /// Converts as many documents as the rate allows since the last call. Returns whether the shard is finished.
    pub(super) fn convert(
        &self,
        name: &DatabaseName,
        state: &StoredDatabase,
        view: &ResolvedView,
        schema: &Schema,
        runtime: &ViewRuntime,
    ) -> Result<bool, Error> {
        let (mut cursor, started) = (runtime.conversion.lock(), Instant::now());
        let elapsed = cursor
            .last_run
            .map_or(1.0, |last| last.elapsed().as_secs_f64().min(1.0));
        let mut budget =
            (f64::from(schema.conversion_rate(self.engine.log_clock.now_ms())) * elapsed) as usize;
        if budget > 0 {
            cursor.last_run = Some(started);
        }
        while budget > 0 && started.elapsed() < TIME_SLICE {
            let (snapshot, collection) = (self.engine.store.snapshot(), &view.record.definition.collection);
            let current = store_result(state.at(&snapshot))?;
            if cursor.segments != current.segments.active() {
                // A repack has mixed finished and unfinished documents.
                (cursor.segments, cursor.segments_done, cursor.after) =
                    (current.segments.active().to_vec(), 0, None);
                runtime.reset_progress();
            }
            let Some(&segment) = cursor.segments.get(cursor.segments_done) else {
                return Ok(true);
            };
            let mut documents = store_result(SegmentDocuments::scan_after(
                &snapshot,
                view,
                segment,
                cursor.after.as_ref(),
            ))?;
            let (mut changes, mut bytes, mut scanned, mut last) = (Vec::new(), 0, 0, None);
            while changes.len() < budget.min(BATCH_DOCUMENTS)
                && bytes < BATCH_BYTES
                && scanned < BATCH_SCANNED
            {
                let document = store_result(documents.next())?;
                last = document.as_ref().map(|document| document.id.clone());
                let Some(mut document) = document else { break };
                scanned += 1;
                if schema.settle(collection, &mut document) {
                    bytes += document.body.as_str().len();
                    let action = ChangeAction::Put {
                        id: document.id,
                        body: document.body,
                        precondition: Precondition::Revision(document.revision),
                    };
                    changes.push(Change {
                        collection: collection.clone(),
                        action,
                    });
                }
            }
            budget -= changes.len();
            if !changes.is_empty() {
                // It bypasses validation, because a document that did not fit before must be converted too.
                self.engine.propose(writes::operation(
                    name,
                    state,
                    (&Schematic::default(), Some(schema)),
                    Request::Transact(changes),
                    None,
                )?)?;
            }
            runtime.documents.fetch_add(scanned as u64, Ordering::Relaxed);
            cursor.segments_done += usize::from(last.is_none());
            cursor.after = last;
        }
        Ok(false)
    }
}
