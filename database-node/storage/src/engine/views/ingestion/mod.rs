//! Builds a view on a standalone store by sorting and ingesting, which bypasses the WAL and the memtable.
//!
//! A run is a range of documents whose entries fit in memory. Its ingestion has the same effect as their `BuildView`
//! commands, so commands can continue the build after any run, and after a crash.

#[cfg(test)]
mod crash_tests;
mod table;
#[cfg(test)]
mod tests;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pliantdb_core::{DatabaseName, Error, ViewPolicy};
use pliantdb_query::{RawDocument, meter};

use self::table::{Append, CHUNK_BYTES};
use super::build::{SegmentBuild, Turn};
use super::{ResolvedView, ViewRuntime, store_result};
use crate::engine::Engine;
use crate::engine::writer::Writer;
use crate::engine::writer::ingestion::{EMITTED_TABLE, ENTRIES_TABLE, TableSource, remove_tables};
use crate::layout::segment::Segment;
use crate::layout::{counts, keys, records};
use crate::machine::views::numbered;
use crate::store::key_prefixes::Space;
use crate::store::{Batch, OrderedStore, SequentialReader, Snapshot, Tables};

/// A segment with fewer documents is not worth a flush and two table files.
const MIN_DOCUMENTS: u64 = 16_384;
/// Larger entries may belong in blob files, which ingestion does not create.
const MAX_DOCUMENT_BYTES: usize = 32 << 10;
/// The memory that an entry needs beyond its key and value: in the batch, in the sort and for the Bloom filter.
const ENTRY_OVERHEAD: usize = 64;
/// A run may take this long even if its turn is shorter, because each costs a flush and later compactions.
const MIN_RUN_TIME: Duration = Duration::from_secs(1);
/// How long a run waits for compaction to catch up.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const STALL_BACKOFF: Duration = Duration::from_millis(20);

/// The part of a view build that uses ingestion.
pub(super) struct Ingestion<'a, S> {
    store: &'a S,
    tables: &'a dyn Tables,
    writer: &'a Writer,
    view: &'a ResolvedView,
    runtime: &'a ViewRuntime,
    turn: &'a Turn<'a>,
    source: TableSource,
}

impl<'a, S: OrderedStore> Ingestion<'a, S> {
    /// `None` if only commands can build the view.
    pub(super) fn new(
        engine: &'a Engine<S>,
        name: &DatabaseName,
        view: &'a ResolvedView,
        runtime: &'a ViewRuntime,
        snapshot: &impl Snapshot,
        turn: &'a Turn<'a>,
    ) -> Option<Self> {
        let (definition, segments) = (&view.record.definition, &view.state.segments);
        // Only commands claim unique keys, mark partials as stale and mirror into a repack. System collections have no
        // change log, which the validation needs.
        if definition.policy != ViewPolicy::Eager
            || definition.reduces
            || !segments.filling().is_empty()
            || pliantdb_query::is_system_collection(&definition.collection)
        {
            return None;
        }
        let read_at = engine.scope.applied_at(snapshot).ok()?;
        Some(Self {
            store: engine.store.as_ref(),
            writer: engine.local.standalone()?,
            tables: engine.store.tables()?,
            view,
            runtime,
            turn,
            source: TableSource {
                database: name.clone(),
                collection: definition.collection.clone(),
                view: view.id,
                segments: segments.clone(),
                valid_at: read_at,
                read_at,
            },
        })
    }

    pub(super) fn is_worthwhile(&self, snapshot: &impl Snapshot, segment: Segment) -> bool {
        let collection = keys::collection(self.view.state.entry.id, segment, &self.source.collection, 0);
        matches!(counts::read(snapshot, &collection), Ok(Some(tally)) if tally.documents.unsigned_abs() >= MIN_DOCUMENTS)
    }

    /// Indexes the next documents of a segment. Returns `false` if commands must do so instead. They also report any lasting error.
    pub(super) fn run(&mut self, snapshot: &impl Snapshot, progress: &mut SegmentBuild) -> bool {
        let (processed, mut advanced) = (self.runtime.documents.load(Ordering::Relaxed), progress.clone());
        let run = self.ingest_run(snapshot, &mut advanced);
        remove_tables(self.store);
        match &run {
            Ok(()) => *progress = advanced,
            Err(error) => {
                tracing::debug!(database = %self.source.database, view = %self.view.record.definition.name, %error, "View build continues without ingestion");
                self.runtime.documents.store(processed, Ordering::Relaxed);
            }
        }
        run.is_ok()
    }

    fn ingest_run(&mut self, snapshot: &impl Snapshot, progress: &mut SegmentBuild) -> Result<(), Error> {
        let segment = progress.segment;
        let entries = table::write(self.store, self.tables, EMITTED_TABLE, |append| {
            self.map_run(snapshot, progress, append)
        })?;
        if entries.is_empty() {
            return Ok(());
        }
        self.check(entries.size())?;
        table::write(self.store, self.tables, ENTRIES_TABLE, |append| {
            table::append_sorted(&entries, self.prefix(segment, Space::Entries).len(), append)
        })?;
        drop(entries);
        let start = Instant::now();
        while self.store.is_near_write_stall() {
            if start.elapsed() > STALL_TIMEOUT || !(self.turn.keep_running)() {
                return Err(Error::Busy);
            }
            std::thread::sleep(STALL_BACKOFF);
        }
        // The writer thread repeats the flush and the validation while writes wait, but only for the latest commits.
        store_result(self.store.make_room())?;
        self.check(0)?;
        Ok(self.writer.ingest(self.source.clone())?)
    }

    /// Appends a run's emitted records, which are already in order. Returns its unsorted entries.
    fn map_run(
        &mut self,
        snapshot: &impl Snapshot,
        progress: &mut SegmentBuild,
        append: Append<'_>,
    ) -> Result<Batch, Error> {
        let segment = progress.segment;
        let mut documents = store_result(progress.remaining(snapshot, self.view))?;
        let mut indexed = SequentialReader::new(snapshot);
        let [mut entry_key, mut emitted_key] =
            [Space::Entries, Space::Emitted].map(|space| self.prefix(segment, space));
        let (prefix_length, capacity) = (entry_key.len(), self.tables.sort_bytes());
        let (mut entries, mut emitted) = (Batch::default(), Batch::default());
        // Growing would copy the run. Unused capacity does not become resident.
        entries.reserve(capacity / ENTRY_OVERHEAD, capacity);
        let (view, mut mapped) = (self.view, Vec::new());
        let definition = &view.record.definition;
        let mapper = view
            .declared
            .as_ref()
            .and_then(|schema| schema.index_mapper(&definition.collection, &definition.name));
        while entries.size() + ENTRY_OVERHEAD * entries.len() < capacity {
            let next = match &mapper {
                Some(map) => {
                    let map = |stored: RawDocument<'_>| meter::limited(|| map(stored, &mut mapped));
                    match store_result(documents.next_with(map))? {
                        Some((id, Err(error))) => {
                            return Err(view.failed(format_args!("document {id:?}: {error}")));
                        }
                        next => next.map(|(id, _)| (id, None)),
                    }
                }
                None => store_result(documents.next())?.map(|document| (document.id.clone(), Some(document))),
            };
            progress.advance(next.as_ref().map(|(id, _)| id));
            let Some((id, unmapped)) = next else { break };
            self.turn.count_document()?;
            emitted_key.truncate(prefix_length);
            emitted_key.extend_from_slice(id.as_str().as_bytes());
            if store_result(indexed.get(&emitted_key, prefix_length))?.is_some() {
                // A write or an interrupted build has already indexed the document.
                mapped.clear();
            } else if let Some(document) = unmapped {
                mapped = view.entries_of(&document)?;
            }
            if mapped
                .iter()
                .map(|entry| entry.key.len() + entry.value.len())
                .sum::<usize>()
                > MAX_DOCUMENT_BYTES
            {
                return Err(self
                    .view
                    .failed(format_args!("the entries of {id} are too large to ingest")));
            }
            let view_keys: Vec<&[u8]> = mapped.iter().map(|entry| entry.key.as_slice()).collect();
            for (suffix, entry) in numbered(view_keys.iter().copied(), &id).zip(&mapped) {
                entry_key.truncate(prefix_length);
                entry_key.extend_from_slice(&suffix);
                entries.put(&entry_key, &entry.value);
            }
            if !view_keys.is_empty() {
                emitted.put(&emitted_key, store_result(records::encode_emitted(&view_keys))?);
            }
            if emitted.size() >= CHUNK_BYTES {
                self.check(emitted.size())?;
                append(table::take_chunk(&mut emitted))?;
            }
            self.runtime.documents.fetch_add(1, Ordering::Relaxed);
            if self.turn.start.elapsed() >= self.turn.length.max(MIN_RUN_TIME) {
                break;
            }
        }
        append(emitted)?;
        Ok(entries)
    }

    /// Fails if the disk has no space for `bytes`, or if the run is already outdated.
    fn check(&mut self, bytes: usize) -> Result<(), Error> {
        self.writer
            .disk
            .check_write(self.store.unflushed(), bytes, false)?;
        Ok(self.source.revalidate(&self.store.snapshot())?)
    }

    fn prefix(&self, segment: Segment, space: Space) -> Vec<u8> {
        keys::view(self.view.state.entry.id, segment, space, self.view.id, 0)
    }
}
