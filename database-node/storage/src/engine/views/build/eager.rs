//! Builds an eager or unique view, whose entries are replicated.

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, sync_channel};

use pliantdb_core::{DatabaseName, Error, IndexedDocument, Operation, Outcome, ViewPolicy};

use super::{SegmentBuild, Turn, build_error};
use crate::engine::Engine;
use crate::engine::views::ingestion::Ingestion;
use crate::engine::views::update::BATCH_BYTES;
use crate::engine::views::{ResolvedView, ViewRuntime, Views, store_result};
use crate::engine::writes::MAX_WRITE_BYTES;
use crate::error::StorageError;
use crate::layout::segment::Segment;
use crate::layout::{checkpoints, keys};
use crate::machine::replay_rules::ONLINE_BUILDS_VERSION;
use crate::store::key_prefixes::Space;
use crate::store::{OrderedStore, SequentialReader, Snapshot};

/// Maximum number of documents that one command adds to a view.
const DOCUMENTS_PER_COMMAND: usize = 2048;
/// The same for a unique view. Across shards, such a command locks its documents and keys.
const UNIQUE_DOCUMENTS_PER_COMMAND: usize = 512;

/// What a build keeps between its turns.
#[derive(Default)]
pub(in crate::engine::views) struct EagerBuild {
    /// Only committed progress. A turn that fails leaves it unchanged.
    segments: BTreeMap<Segment, SegmentBuild>,
    /// Set once an ingestion has failed, because the next one would probably waste its work too.
    skips_ingestion: bool,
}

impl<S: OrderedStore> Views<'_, S> {
    /// Returns whether all documents are indexed.
    pub(super) fn continue_eager_build(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        runtime: &ViewRuntime,
        turn: &Turn<'_>,
    ) -> Result<bool, Error> {
        let (mut build, snapshot) = (runtime.eager_build.lock(), self.engine.store.snapshot());
        let (mut segments, mut stored) = (Vec::new(), Vec::new());
        // Commands name documents by id, so a repack that commits after the snapshot does not affect them.
        for segment in store_result(view.state.at(&snapshot))?.segments.iter() {
            let mut progress = match build.segments.get(&segment) {
                Some(progress) => progress.clone(),
                None => self.fail_if_corrupt(view, SegmentBuild::new(&snapshot, view, segment))?,
            };
            let checkpoint = store_result(checkpoints::read(
                &snapshot,
                view.state.entry.id,
                segment,
                view.id,
            ))?;
            stored.push(checkpoint.as_ref().map(|checkpoint| checkpoint.position.clone()));
            // Another leader, or an earlier process, may have come further.
            if let Some(checkpoint) = checkpoint.filter(|other| other.position > progress.checkpoint.position)
            {
                progress.checkpoint = checkpoint;
            }
            segments.push(progress);
        }
        let documents = segments
            .iter()
            .map(|progress| progress.checkpoint.documents)
            .sum();
        runtime.documents.store(documents, Ordering::Relaxed);
        if build.segments.is_empty() {
            tracing::info!(database = %name, view = %view.record.definition.name, documents, "Building a view");
        }

        let mut commands = Commands::new(self.engine, name, view);
        let mut ingestion = Ingestion::new(self.engine, name, view, runtime, &snapshot, turn);
        for progress in &mut segments {
            while !progress.is_finished() && !turn.is_over() {
                match ingestion.as_mut().filter(|ingestion| {
                    !build.skips_ingestion && ingestion.is_worthwhile(&snapshot, progress.segment)
                }) {
                    Some(ingestion) => build.skips_ingestion = !ingestion.run(&snapshot, progress),
                    None => self.index(&snapshot, progress, &mut commands, runtime, turn)?,
                }
            }
        }
        drop(snapshot);
        commands.finish()?;

        let is_finished = segments.iter().all(SegmentBuild::is_finished);
        let checkpoints: Vec<_> = (segments.iter().zip(stored))
            .filter(|(progress, stored)| progress.checkpoint.position > stored.clone().unwrap_or_default())
            .map(|(progress, _)| progress.checkpoint.clone())
            .collect();
        build.segments = segments
            .into_iter()
            .map(|progress| (progress.segment, progress))
            .collect();
        if is_finished {
            self.rebuild_partials(view)?;
        } else if self.engine.apply_version() >= ONLINE_BUILDS_VERSION {
            let (database, view) = (name.clone(), view.id);
            let operation = Operation::CheckpointView {
                database,
                view,
                checkpoints,
            };
            self.engine.propose(operation).map_err(build_error)?;
        }
        Ok(is_finished)
    }

    /// Maps a segment's documents until the turn is over.
    fn index(
        &self,
        snapshot: &impl Snapshot,
        progress: &mut SegmentBuild,
        commands: &mut Commands<'_, S>,
        runtime: &ViewRuntime,
        turn: &Turn<'_>,
    ) -> Result<(), Error> {
        let view = commands.view;
        let mut documents = self.fail_if_corrupt(view, progress.remaining(snapshot, view))?;
        let mut emitted = SequentialReader::new(snapshot);
        let mut key = keys::view(view.state.entry.id, progress.segment, Space::Emitted, view.id, 0);
        let prefix_length = key.len();
        while !turn.is_over() {
            let next = self.fail_if_corrupt(view, documents.next())?;
            progress.advance(next.as_ref().map(|document| &document.id));
            let Some(document) = next else { break };
            key.truncate(prefix_length);
            key.extend_from_slice(document.id.as_str().as_bytes());
            // A write or an interrupted turn may have indexed the document.
            if store_result(emitted.get(&key, prefix_length))?.is_none() {
                commands.add(IndexedDocument {
                    entries: view.entries_of(&document)?,
                    id: document.id,
                    revision: document.revision,
                })?;
            }
            runtime.documents.fetch_add(1, Ordering::Relaxed);
            turn.count_document()?;
        }
        Ok(())
    }
}

/// Proposes a turn's documents in batches. The next batch is mapped while the previous one is written.
struct Commands<'a, S> {
    engine: &'a Engine<S>,
    name: &'a DatabaseName,
    view: &'a ResolvedView,
    documents: Vec<IndexedDocument>,
    bytes: usize,
    in_flight: Option<Receiver<Result<Outcome, StorageError>>>,
}

impl<'a, S: OrderedStore> Commands<'a, S> {
    fn new(engine: &'a Engine<S>, name: &'a DatabaseName, view: &'a ResolvedView) -> Self {
        Self {
            engine,
            name,
            view,
            documents: Vec::new(),
            bytes: 0,
            in_flight: None,
        }
    }

    fn add(&mut self, document: IndexedDocument) -> Result<(), Error> {
        // The view started empty, so a document without entries needs no command.
        if document.entries.is_empty() {
            return Ok(());
        }
        let bytes = document
            .entries
            .iter()
            .map(|entry| entry.key.len() + entry.value.len());
        let bytes = document.id.as_str().len() + bytes.sum::<usize>();
        // Such a document could not be written again either.
        if bytes > MAX_WRITE_BYTES {
            return Err(self.view.failed(format!(
                "the entries of the document {} have {bytes} bytes, but the maximum is {MAX_WRITE_BYTES}",
                document.id
            )));
        }
        self.bytes += bytes;
        self.documents.push(document);
        let capacity = match self.view.record.definition.policy {
            ViewPolicy::Unique => UNIQUE_DOCUMENTS_PER_COMMAND,
            ViewPolicy::Eager | ViewPolicy::Lazy => DOCUMENTS_PER_COMMAND,
        };
        if self.documents.len() == capacity || self.bytes > BATCH_BYTES {
            self.submit()?;
        }
        Ok(())
    }

    fn submit(&mut self) -> Result<(), Error> {
        self.wait()?;
        self.bytes = 0;
        let operation = Operation::BuildView {
            database: self.name.clone(),
            view: self.view.id,
            documents: mem::take(&mut self.documents),
            is_last: false,
        };
        let (done, outcome) = sync_channel(1);
        let done = Box::new(move |result| drop(done.send(result)));
        self.engine.submit(operation, done).map_err(build_error)?;
        self.in_flight = Some(outcome);
        Ok(())
    }

    fn wait(&mut self) -> Result<(), Error> {
        let Some(outcome) = self.in_flight.take() else {
            return Ok(());
        };
        let outcome = outcome.recv().unwrap_or(Err(StorageError::Closed));
        outcome.map(drop).map_err(build_error)
    }

    /// Returns once all documents are committed.
    fn finish(mut self) -> Result<(), Error> {
        if !self.documents.is_empty() {
            self.submit()?;
        }
        self.wait()
    }
}
