//! Lets a commit verify that a scan would still find the same documents, and no others.
//!
//! A shard *traces* a read: it lists the ranges that it scanned, and hashes the ids and revisions in them. The result travels
//! as a put into [`SCAN_CHECKS`], whose precondition is that hash. The state machine stores nothing for it. It scans the ranges
//! again, and rejects the transaction if the hash differs. It evaluates no expression, so all releases reach the same result.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use pliantdb_core::key::{encoded_length, prefix_end};
use pliantdb_core::{
    Body, CollectionName, Document, DocumentId, Error, Order, Revision, SCAN_CHECKS, Subslot, Timestamp,
    ViewName,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::execution::protocol::{Partial, RawDocument, Row, Scan, Store};
use crate::schema::index::TUPLE_START;
use crate::schema::shard_key::id_prefix;
use crate::values::json;

/// The apply version from which every node can trace a read and verify the result.
pub const SCAN_CHECK_VERSION: u16 = 12;

/// A check that needs more locks takes the one of its whole collection instead.
const MAX_LOCKS: usize = 1000;

/// The scans of one read on one shard. Logs contain it, so its fields are the encoding.
#[derive(Debug, Serialize, Deserialize)]
pub struct ScanCheck {
    collection: CollectionName,
    scans: Vec<CheckedScan>,
    /// A change that can alter the scans has one of these among its [`ScanCheck::locks_of_change`].
    locks: BTreeSet<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
struct CheckedScan {
    source: Source,
    shard_keys: Option<Vec<String>>,
    order: Order,
    /// The number of documents after which the query stopped reading.
    limit: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Source {
    Documents {
        after: Option<String>,
    },
    Entries {
        view: ViewName,
        start: Vec<u8>,
        end: Vec<u8>,
        key: Option<Vec<u8>>,
    },
}

fn lock(collection: &CollectionName, name: &[u8]) -> u64 {
    xxh3_64_with_seed(name, xxh3_64(collection.as_str().as_bytes()))
}

/// The prefixes of an index key that end after one of its fields.
fn field_prefixes(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut end = 1;
    std::iter::from_fn(move || {
        end += encoded_length(key.get(end..).filter(|_| key.first() == Some(&TUPLE_START))?)?;
        key.get(..end)
    })
}

/// A hash of the documents of consecutive scans.
#[derive(Default)]
struct Digest(u64);

impl Digest {
    fn add(&mut self, document: RawDocument<'_>) {
        let revision = document.revision.timestamp().bits().to_le_bytes();
        self.0 = xxh3_64_with_seed(&revision, xxh3_64_with_seed(document.id.as_bytes(), self.0));
    }

    fn end_scan(&mut self) {
        self.0 = xxh3_64_with_seed(&[], self.0);
    }

    fn revision(&self) -> Revision {
        Revision::at(Timestamp::from_bits(self.0))
    }
}

impl CheckedScan {
    /// `None` for the lookup of an id. A scan without an order gets one, so that its first documents are defined.
    fn of(scan: Scan<'_>, shard_keys: Option<&[String]>) -> Option<Self> {
        let entries = |view: &ViewName, start: &[u8], end: &[u8], key: Option<&[u8]>| Source::Entries {
            view: view.clone(),
            start: start.to_vec(),
            end: end.to_vec(),
            key: key.map(<[u8]>::to_vec),
        };
        let (source, order) = match scan {
            Scan::Id(_) => return None,
            Scan::All { order, after } => {
                let after = order.and(after).map(str::to_owned);
                (Source::Documents { after }, order)
            }
            Scan::Entries {
                view,
                start,
                end,
                key,
                order,
            } => (entries(view, start, end, key), order),
            // An id follows the key, and no id contains this byte.
            Scan::Owner { view, key } => (entries(view, key, &[key, &[0xff]].concat(), Some(key)), None),
        };
        Some(Self {
            source,
            shard_keys: shard_keys.map(<[String]>::to_vec),
            order: order.unwrap_or(Order::Ascending),
            limit: None,
        })
    }

    fn run(
        &self,
        collection: &CollectionName,
        store: &dyn Store,
        visit: &mut dyn FnMut(RawDocument<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let order = Some(self.order);
        let scan = match &self.source {
            Source::Documents { after } => Scan::All {
                order,
                after: after.as_deref(),
            },
            Source::Entries {
                view,
                start,
                end,
                key,
            } => Scan::Entries {
                view,
                start,
                end,
                key: key.as_deref(),
                order,
            },
        };
        store.scan_slots(collection, self.shard_keys.as_deref(), scan, visit)
    }

    /// The locks that stop a document from entering the range: those of the fields that all its keys share, or else of its
    /// shard keys, or else of the collection.
    fn locks(&self, collection: &CollectionName) -> Vec<u64> {
        if let Source::Entries { start, end, .. } = &self.source
            && let Some(shared) = field_prefixes(start)
                .filter(|prefix| prefix_end(prefix.to_vec()).is_some_and(|after| *end <= after))
                .last()
        {
            return vec![lock(collection, shared)];
        }
        match &self.shard_keys {
            Some(keys) => keys.iter().map(|key| lock(collection, key.as_bytes())).collect(),
            None => vec![lock(collection, &[])],
        }
    }
}

impl ScanCheck {
    /// Whether the puts into a collection are checks.
    #[must_use]
    pub fn is_collection(collection: &CollectionName) -> bool {
        collection.as_str() == SCAN_CHECKS
    }

    /// The subslots that the check with this id concerns.
    #[must_use]
    pub fn slots(id: &DocumentId) -> Option<Range<Subslot>> {
        let mut codes = id
            .as_str()
            .split('-')
            .map(|code| code.parse().ok().map(Subslot::from_code));
        Some(codes.next()??..codes.next()??)
    }

    /// The id of the same check for other subslots.
    #[must_use]
    pub fn with_slots(id: &DocumentId, slots: &Range<Subslot>) -> Option<DocumentId> {
        Self::id(slots, id.as_str().rsplit('-').next()?).ok()
    }

    fn id(slots: &Range<Subslot>, name: impl std::fmt::Display) -> Result<DocumentId, Error> {
        let id = format!("{}-{}-{name}", slots.start.code(), slots.end.code());
        id.parse().map_err(Error::invalid)
    }

    #[must_use]
    pub fn decode(body: &Body) -> Option<Self> {
        postcard::from_bytes(&STANDARD_NO_PAD.decode(body.as_str().trim_matches('"')).ok()?).ok()
    }

    fn encode(&self) -> Result<Body, Error> {
        let bytes = postcard::to_stdvec(self).map_err(Error::invalid)?;
        Ok(Body::from_checked(json::quote(&STANDARD_NO_PAD.encode(bytes))))
    }

    /// Scans again. The result equals the check's precondition unless a document in the ranges was added, changed or removed.
    ///
    /// # Errors
    /// Those of `store`.
    pub fn revision(&self, store: &dyn Store) -> Result<Revision, Error> {
        let mut digest = Digest::default();
        for scan in &self.scans {
            let mut count = 0;
            scan.run(&self.collection, store, &mut |document| {
                digest.add(document);
                count += 1;
                Ok(Some(count) != scan.limit)
            })?;
            digest.end_scan();
        }
        Ok(digest.revision())
    }

    #[must_use]
    pub fn into_locks(self) -> BTreeSet<u64> {
        self.locks
    }

    /// The locks of the checks that a change of a document can break. `keys` are its new index keys.
    pub fn locks_of_change<'k>(
        collection: &'k CollectionName,
        id: &'k DocumentId,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> impl Iterator<Item = u64> {
        let names = ["", id_prefix(id.as_str()), id.as_str()].map(str::as_bytes);
        let names = names.into_iter().chain(keys.flat_map(field_prefixes));
        names.map(|name| lock(collection, name))
    }
}

/// A store that records the scans of one read, all of which concern one collection.
pub(crate) struct Tracer<'s> {
    store: &'s dyn Store,
    trace: RefCell<Trace>,
}

#[derive(Default)]
struct Trace {
    found: Vec<Row>,
    missing: Vec<Row>,
    check: Option<(ScanCheck, Range<Subslot>)>,
    digest: Digest,
    /// Calls that scan the same range get the same id, by which they queue after a conflict.
    name: Option<u64>,
}

/// What a traced read has examined on all its shards.
#[derive(Default)]
pub(crate) struct Examined {
    /// The ids that were looked up and exist.
    pub(crate) found: Vec<Row>,
    /// The ids that a shard lacks, which may be those of another shard.
    pub(crate) missing: Vec<Row>,
    pub(crate) checks: Vec<Row>,
}

impl Examined {
    /// Leaves the results as those of a read without a trace.
    pub(crate) fn take(partials: &mut [Partial]) -> Self {
        let mut examined = Self::default();
        for partial in partials {
            for list in [&mut examined.checks, &mut examined.missing, &mut examined.found] {
                list.extend(partial.rows.pop().into_iter().flatten());
            }
        }
        examined
    }
}

fn row(id: DocumentId, revision: Revision, body: Body) -> Row {
    Row::new(Vec::new(), Document { id, revision, body })
}

impl<'s> Tracer<'s> {
    pub(crate) fn new(store: &'s dyn Store) -> Self {
        Self {
            store,
            trace: RefCell::default(),
        }
    }

    /// Appends the trace to the result of the read. [`Examined::take`] removes it again.
    pub(crate) fn append_to(self, mut partial: Partial) -> Result<Partial, Error> {
        let (trace, mut checks) = (self.trace.into_inner(), Vec::new());
        if let Some((mut check, slots)) = trace.check {
            if check.locks.len() > MAX_LOCKS {
                check.locks = [lock(&check.collection, &[])].into();
            }
            let id = ScanCheck::id(&slots, trace.name.unwrap_or_default())?;
            checks.push(row(id, trace.digest.revision(), check.encode()?));
        }
        partial.rows.extend([trace.found, trace.missing, checks]);
        Ok(partial)
    }

    fn look_up(
        &self,
        collection: &CollectionName,
        id: &DocumentId,
        visit: &mut dyn FnMut(RawDocument<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut revision = None;
        self.store.scan(collection, Scan::Id(id), &mut |document| {
            revision = Some(document.revision);
            visit(document)
        })?;
        let (mut trace, body) = (self.trace.borrow_mut(), Body::from_checked("0".to_owned()));
        match revision {
            Some(revision) => trace.found.push(row(id.clone(), revision, body)),
            None => trace
                .missing
                .push(row(id.clone(), Revision::at(Timestamp::ZERO), body)),
        }
        Ok(())
    }
}

impl Store for Tracer<'_> {
    fn is_ready(&self, collection: &CollectionName, view: &ViewName) -> bool {
        self.store.is_ready(collection, view)
    }

    fn slots(&self, shard_keys: Option<&[String]>) -> Option<Range<Subslot>> {
        self.store.slots(shard_keys)
    }

    fn scan(
        &self,
        collection: &CollectionName,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(RawDocument<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.scan_slots(collection, None, scan, visit)
    }

    fn scan_slots(
        &self,
        collection: &CollectionName,
        shard_keys: Option<&[String]>,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(RawDocument<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        if let Scan::Id(id) = scan {
            return self.look_up(collection, id, visit);
        }
        let Some((mut scan, slots)) = CheckedScan::of(scan, shard_keys).zip(self.slots(shard_keys)) else {
            return Ok(());
        };
        let (trace, locks) = (&mut *self.trace.borrow_mut(), scan.locks(collection));
        let (check, covered) = trace.check.get_or_insert_with(|| {
            let check = ScanCheck {
                collection: collection.clone(),
                scans: Vec::new(),
                locks: BTreeSet::new(),
            };
            (check, slots.clone())
        });
        *covered = covered.start.min(slots.start)..covered.end.max(slots.end);
        trace.name = trace.name.or(locks.first().copied());
        check.locks.extend(locks);
        let (mut count, mut wants_more) = (0, true);
        scan.run(collection, self.store, &mut |document| {
            trace.digest.add(document);
            check.locks.insert(lock(collection, document.id.as_bytes()));
            count += 1;
            wants_more = visit(document)?;
            Ok(wants_more)
        })?;
        trace.digest.end_scan();
        scan.limit = (!wants_more).then_some(count);
        check.scans.push(scan);
        Ok(())
    }
}
