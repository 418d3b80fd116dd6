//! Reads documents from a snapshot for declared queries.

use std::time::{Duration, Instant};

use pliantdb_core::{CollectionName, DatabaseName, DocumentId, Error, Order, ViewId, ViewName};
use pliantdb_query::{Partial, RawDocument, Read, Reader, Scan, Schema, Store};

use crate::catalog::ViewState;
use crate::engine::Engine;
use crate::error::StorageError;
use crate::keys::{self, Space};
use crate::merge::MergedScan;
use crate::point_in_time::PointInTime;
use crate::records::{self, corrupt};
use crate::store::{KeyRange, OrderedStore, Snapshot, StoreError};

/// How long one shard works on one query. A budget in documents does not bound the cost of large documents.
const TIME_LIMIT: Duration = Duration::from_secs(30);

type Visit<'v> = &'v mut dyn FnMut(RawDocument<'_>) -> Result<bool, Error>;

fn failed(error: StoreError) -> Error {
    StorageError::from(error).into()
}

fn text(bytes: &[u8]) -> Result<&str, Error> {
    str::from_utf8(bytes).map_err(|error| failed(corrupt("document", error)))
}

impl PointInTime {
    /// Executes this shard's part of a read. `snapshot` must be the one that this was created from.
    pub(crate) fn read_declared(&self, snapshot: &impl Snapshot, read: &Read) -> Result<Partial, Error> {
        let schema = self.declared.as_ref().ok_or_else(Schema::moved)?;
        schema.read(
            read,
            &SnapshotStore {
                snapshot,
                point: self,
                started: Instant::now(),
            },
        )
    }
}

/// A snapshot of a database that one engine has all slots of.
pub(super) struct LocalReader<'e, S: OrderedStore> {
    snapshot: S::Snapshot<'e>,
    point: PointInTime,
}

impl<'e, S: OrderedStore> LocalReader<'e, S> {
    pub(super) fn new(engine: &'e Engine<S>, name: &DatabaseName) -> Result<Self, Error> {
        let database = engine.entry(name)?.id;
        let (snapshot, captured) = engine.take_snapshot(database, || engine.store.snapshot())?;
        Ok(Self {
            point: PointInTime::new(&snapshot, name, database, captured)?,
            snapshot,
        })
    }
}

impl<S: OrderedStore> Reader for LocalReader<'_, S> {
    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error> {
        Ok(vec![self.point.read_declared(&self.snapshot, read)?])
    }
}

struct SnapshotStore<'a, S> {
    snapshot: &'a S,
    point: &'a PointInTime,
    started: Instant,
}

impl<S: Snapshot> SnapshotStore<'_, S> {
    fn view(&self, collection: &CollectionName, name: &ViewName) -> Option<ViewId> {
        self.point
            .state
            .makeup
            .view(collection, name)
            .filter(|view| view.state == ViewState::Ready)
            .map(|view| view.id)
    }

    fn visit(&self, id: &str, value: &[u8], visit: Visit<'_>) -> Result<bool, Error> {
        if self.started.elapsed() > TIME_LIMIT {
            return Err(Error::Invalid(format!(
                "the query was stopped after {TIME_LIMIT:?}; add an index, or simplify its conditions"
            )));
        }
        let (revision, body) = records::split_document(value).map_err(failed)?;
        visit(RawDocument {
            id,
            revision,
            body: text(body)?,
        })
    }

    fn document(
        &self,
        collection: &CollectionName,
        id: &DocumentId,
        visit: Visit<'_>,
    ) -> Result<bool, Error> {
        let key = keys::document(self.point.state.entry, collection, id);
        // The node's other shards share the store.
        if self.point.extent.check(&key).is_err() {
            return Ok(true);
        }
        self.snapshot
            .get(&key, |value| self.visit(id.as_str(), value, visit))
            .map_err(failed)?
            .unwrap_or(Ok(true))
    }

    fn documents(
        &self,
        collection: &CollectionName,
        order: Option<Order>,
        after: Option<&str>,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        let (extent, direction) = (self.point.extent, order.unwrap_or_default());
        let bases: Vec<_> = extent
            .slots()
            .map(|slot| keys::collection(extent.database.id, slot, collection, 0))
            .collect();
        // Without an order, one slot after another is faster than a merge.
        for bases in bases.chunks(if order.is_some() { usize::MAX } else { 1 }) {
            let range = |base: &[u8]| KeyRange::listed(base, "", order.and(after), direction);
            let mut scan =
                MergedScan::scan(self.snapshot, bases.iter().cloned(), range, direction).map_err(failed)?;
            while let Some((id, value)) = scan.entry().map_err(failed)? {
                if !self.visit(text(id)?, value, visit)? {
                    return Ok(());
                }
                scan.advance().map_err(failed)?;
            }
        }
        Ok(())
    }

    fn entries(
        &self,
        collection: &CollectionName,
        view: ViewId,
        range: KeyRange,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        let extent = self.point.extent;
        let bases = extent
            .slots()
            .map(|slot| keys::view(extent.database.id, slot, Space::Entries, view, 0));
        let within = |base: &[u8]| KeyRange {
            start: [base, &range.start].concat(),
            end: range.end.as_ref().map(|end| [base, end].concat()),
        };
        let mut scan = MergedScan::scan(self.snapshot, bases, within, order).map_err(failed)?;
        while let Some((entry, _)) = scan.entry().map_err(failed)? {
            let id = keys::split_entry(entry).and_then(|(_, id)| str::from_utf8(id).ok()?.parse().ok());
            if !self.document(
                collection,
                &id.ok_or_else(|| failed(corrupt("entry", "it has no id")))?,
                visit,
            )? {
                break;
            }
            scan.advance().map_err(failed)?;
        }
        Ok(())
    }
}

impl<S: Snapshot> Store for SnapshotStore<'_, S> {
    fn is_ready(&self, collection: &CollectionName, view: &ViewName) -> bool {
        self.view(collection, view).is_some()
    }

    fn scan(&self, collection: &CollectionName, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), Error> {
        let id_of = |view| self.view(collection, view).ok_or_else(Schema::moved);
        match scan {
            Scan::Id(id) => self.document(collection, id, visit).map(drop),
            Scan::All { order, after } => self.documents(collection, order, after, visit),
            Scan::Entries {
                view,
                start,
                end,
                order,
            } => {
                let range = KeyRange {
                    start: start.to_vec(),
                    end: Some(end.to_vec()),
                };
                self.entries(collection, id_of(view)?, range, order.unwrap_or_default(), visit)
            }
            // The record of a key's owner is in the key's slot, which may be in another shard than the document.
            Scan::Owner { view, key } if !self.point.extent.is_whole() => self.entries(
                collection,
                id_of(view)?,
                KeyRange::prefixed(key),
                Order::Ascending,
                visit,
            ),
            Scan::Owner { view, key } => {
                let owner = self.snapshot.get(
                    &keys::owner(self.point.state.entry, id_of(view)?, key),
                    records::decode_owner,
                );
                owner
                    .and_then(Option::transpose)
                    .map_err(failed)?
                    .map_or(Ok(()), |id| self.document(collection, &id, visit).map(drop))
            }
        }
    }
}
