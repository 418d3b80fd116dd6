//! Snapshots of a database that one engine has all slots of.

use std::sync::{Arc, LazyLock, Mutex};
use std::thread;

use pliantdb_core::{CollectionName, DatabaseName, Error};
use pliantdb_query::{Partial, Read, Reader};

use crate::engine::Engine;
use crate::engine::point_in_time::PointInTime;
use crate::layout::{counts, keys};
use crate::reads::declared::limit::Limit;
use crate::reads::declared::part::Part;
use crate::resources::workers::Job;
use crate::store::{OrderedStore, Snapshot};

/// The parts of a wide read. Their number does not depend on the load, so that sums always round the same way.
static PARTS: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, |cores| cores.get().min(4)));
/// Held by the one read that runs on several threads. Concurrent reads keep the cores busy anyway.
static SPARE_CORES: Mutex<()> = Mutex::new(());

fn open<S: OrderedStore, T: Snapshot>(
    engine: &Engine<S>,
    name: &DatabaseName,
    take: impl FnOnce() -> T,
) -> Result<(PointInTime, T), Error> {
    let state = engine.state(name)?;
    let (snapshot, captured) = engine.take_snapshot(state.entry.id, take)?;
    let is_current = engine.catalog.read().is_current(name, &state);
    let point = if is_current {
        // Only lazy views need the snapshot's exact timestamp, and declared schemas have none.
        PointInTime::with_state(&snapshot, (state, captured.synced), captured)
    } else {
        PointInTime::new(&snapshot, name, state.entry.id, captured)
    };
    Ok((point?, snapshot))
}

pub(crate) struct LocalReader<S: OrderedStore> {
    snapshot: S::Kept,
    point: PointInTime,
}

impl<S: OrderedStore> LocalReader<S> {
    /// A snapshot of the whole database. Fails with [`Error::Closed`] on one of several shards.
    pub(crate) fn new(engine: &Engine<S>, name: &DatabaseName) -> Result<Self, Error> {
        if !engine.is_whole(name)? {
            return Err(Error::Closed);
        }
        let (point, snapshot) = open(engine, name, || S::keep(Arc::<S>::clone(&engine.store)))?;
        Ok(Self { snapshot, point })
    }

    /// The number of documents, as far as the counters know it.
    fn counted(&self, collection: &CollectionName) -> i64 {
        let segments = &self.point.state.segments;
        let tallies = segments.iter().filter_map(|segment| {
            counts::read(
                &self.snapshot,
                &keys::collection(segments.database(), segment, collection, 0),
            )
            .ok()?
        });
        tallies.map(|tally| tally.documents).sum()
    }
}

impl<S: OrderedStore> Reader for LocalReader<S> {
    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error> {
        let Self { snapshot, point } = self;
        let run = |part| point.read_part(part, snapshot, read, &Limit::blocking());
        let schema = point.declared.as_ref();
        if !schema.is_some_and(|schema| schema.is_wide(read, |collection| self.counted(collection))) {
            return Ok(vec![run(Part::WHOLE)?]);
        }
        let job = &Job::current();
        let spare_cores = job
            .as_ref()
            .is_none_or(Job::is_unrestricted)
            .then(|| SPARE_CORES.try_lock().ok())
            .flatten();
        let run_apart = |part| match job.clone() {
            Some(job) => job.run(|| run(part)).unwrap_or(Err(Error::TimedOut)),
            None => run(part),
        };
        thread::scope(|scope| {
            let start = |(number, part)| {
                let spawn = || {
                    thread::Builder::new()
                        .spawn_scoped(scope, move || run_apart(part))
                        .ok()
                };
                (part, (number > 0 && spare_cores.is_some()).then(spawn).flatten())
            };
            let parts: Vec<_> = Part::all(*PARTS).enumerate().map(start).collect();
            let partials = parts.into_iter().map(|(part, thread)| match thread {
                Some(thread) => {
                    Job::release_current();
                    thread
                        .join()
                        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                }
                // The limits must not depend on whether cores are spare.
                None => pliantdb_query::meter::separately(|| run(part))?,
            });
            let partials = partials.collect();
            // After an error, the scope still waits for the other threads.
            Job::release_current();
            partials
        })
    }
}

/// Fails rather than read from the disk or work for long.
pub(crate) struct InlineReader<'e, S: OrderedStore> {
    snapshot: S::Snapshot<'e>,
    point: PointInTime,
    /// All reads share it.
    limit: Limit,
}

impl<'e, S: OrderedStore> InlineReader<'e, S> {
    pub(crate) fn new(engine: &'e Engine<S>, name: &DatabaseName) -> Result<Self, Error> {
        let (point, snapshot) = open(engine, name, || engine.store.snapshot_cached())?;
        Ok(Self {
            snapshot,
            point,
            limit: Limit::inline(),
        })
    }

    pub(crate) fn has_exceeded_bytes(&self) -> bool {
        self.limit.has_exceeded_bytes()
    }
}

impl<S: OrderedStore> Reader for InlineReader<'_, S> {
    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error> {
        Ok(vec![self.point.read_declared(
            &self.snapshot,
            read,
            &self.limit,
        )?])
    }
}
