//! Checks stored documents against a schema: before it is applied, and for what no view tracks.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use pliantdb_core::{
    CollectionName, Document, DocumentId, Error, Key as _, Listing, Order, Request, Response, Revision,
    Timestamp, ViewName, ViewPolicy,
};
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_128;

use super::hazards::Hazards;
use super::listing::{self, Budget};
use super::{Check, Failure, Host, InvalidDocument, Report, Sample, State, Status, ViewState};
use crate::error::{SchemaError, Violation, ensure};
use crate::execution::protocol::RawDocument;
use crate::meter;
use crate::schema::Schema;
use crate::schema::collection::Collection;
use crate::schema::index::Index;
use crate::schema::views::INVALID_VIEW;
use crate::values::json::Doc;

const SAMPLES: usize = 3;
/// Keeps the referenced documents of one lookup below the response limit.
const LOOKUP_IDS: usize = 64;
/// How long a status reads documents. The operator's request times out after 5 s.
const STATUS_TIME: Duration = Duration::from_secs(2);

/// Adds invalid documents and samples to the report. Refuses duplicates in a new unique index, a lossy migration and
/// [`Hazards`].
pub(super) fn run(
    host: &dyn Host,
    (old, status): (Option<&Schema>, &Status),
    new: &Schema,
    report: &mut Report,
) -> Result<(), Failure> {
    // The builds have checked the documents of a migration that this apply confirms.
    let is_confirmed =
        |name| old.is_some_and(|old| old.open_migration(name).is_some()) && new.record.next.is_none();
    let (before, mut changed) = (
        old.filter(|_| status.state != State::Failed)
            .map(Schema::views)
            .unwrap_or_default(),
        new.views(),
    );
    changed.retain(|view| !before.contains(view));
    for (_, collection) in new
        .owned_collections()
        .filter(|(_, collection)| !is_confirmed(&collection.name))
    {
        let name = &collection.name;
        let views = || changed.iter().filter(|view| view.collection == *name);
        let unique: Vec<_> = views()
            .filter(|view| view.policy == ViewPolicy::Unique)
            .filter_map(|view| new.index(name, &view.name))
            .collect();
        if unique.is_empty() && views().all(|view| view.name.as_str() != INVALID_VIEW) {
            continue;
        }
        let (mut inspection, hazards) = (
            Inspection::new(host, new, collection, unique)?,
            Hazards::of(old, new, name),
        );
        inspection.check.complete = listing::visit(
            host,
            old,
            (name, Order::Ascending),
            Budget::Documents,
            &mut |documents| {
                inspection.page(documents, &hazards)?;
                inspection
                    .duplicate
                    .take()
                    .map_or(Ok(()), |error| Err(error.into()))
            },
        )?;
        let Inspection { check, samples, .. } = inspection;
        if !check.complete {
            hazards.refuse_unchecked()?;
        }
        check.loss().map_or(Ok(()), Err)?;
        report
            .invalid
            .extend((check.count > 0 || !check.complete).then_some(check));
        report.samples.extend(samples);
    }
    Ok(())
}

/// Adds the duplicates of failed unique indexes, and the dangling references that an open migration adds.
pub(super) fn add_untracked(host: &dyn Host, schema: &Schema, status: &mut Status) -> Result<(), Failure> {
    let deadline = Budget::Until(Instant::now() + STATUS_TIME);
    for (_, collection) in schema.owned_collections() {
        let name = &collection.name;
        let has_failed = |index: &&Index| {
            status.indexes.iter().any(|progress| {
                progress.state == ViewState::Failed
                    && progress.collection == *name
                    && progress.name == index.to_string()
            })
        };
        let indexes = schema
            .models()
            .filter_map(|model| model.collections.get(name))
            .flat_map(|version| &version.indexes);
        let unique: Vec<_> = indexes.filter(|index| index.unique).filter(has_failed).collect();
        let adds_reference = || {
            schema
                .added_referrers()
                .any(|referrer| referrer.collection.name == *name)
        };
        if unique.is_empty() && (status.state == State::Building || !adds_reference()) {
            continue;
        }
        let mut inspection = Inspection::new(host, schema, collection, unique)?;
        inspection.check.complete = listing::visit(
            host,
            Some(schema),
            (name, Order::Ascending),
            deadline,
            &mut |documents| inspection.page(documents, &Hazards::default()),
        )?;
        let mut check = inspection.check;
        for tracked in status
            .invalid
            .extract_if(.., |tracked| tracked.collection == *name)
        {
            check.include(tracked);
        }
        status
            .invalid
            .extend((check.count > 0 || !check.complete).then_some(check));
    }
    Ok(())
}

/// `shardBy` decides where documents are stored. The state machine repeats this check atomically.
pub(super) fn check_resharded_are_empty(
    host: &dyn Host,
    old: Option<&Schema>,
    new: &Schema,
) -> Result<(), Failure> {
    for name in new.changed_shard_fields(old) {
        let (collection, listing) = (
            name.clone(),
            Listing {
                limit: 1,
                ..Listing::default()
            },
        );
        let Response::Page(page) = host.execute(Request::List { collection, listing })? else {
            return Err(Error::unexpected_response().into());
        };
        let [from, to] = [old, Some(new)].map(|schema| {
            schema
                .and_then(|schema| schema.describe_shard_by(name))
                .unwrap_or_else(|| "none".to_owned())
        });
        let message = if new.owner(name).is_some() {
            format!(
                "it cannot change from {from} to {to}, because {name} has documents; delete them first, or declare a new collection and copy them to it"
            )
        } else {
            format!(
                "{name} has documents, which only its declaration can locate; stop its writers and delete them before you remove it or roll it back"
            )
        };
        ensure(
            page.documents.is_empty() && page.too_large.is_none(),
            format_args!("collections.{name}.shardBy"),
            message,
        )?;
    }
    Ok(())
}

struct Inspection<'a> {
    host: &'a dyn Host,
    schema: &'a Schema,
    /// In the newest version that has it, and the number of that version.
    collection: (&'a Collection, u32),
    invalid: ViewName,
    unique: Vec<&'a Index>,
    /// By the position of a unique index and the hash of a key.
    owners: HashMap<(usize, u128), DocumentId>,
    /// The first one.
    duplicate: Option<SchemaError>,
    check: Check,
    samples: Vec<Sample>,
}

impl<'a> Inspection<'a> {
    fn new(
        host: &'a dyn Host,
        schema: &'a Schema,
        owned: &'a Collection,
        unique: Vec<&'a Index>,
    ) -> Result<Self, Error> {
        let newest = schema.newest();
        Ok(Self {
            host,
            schema,
            collection: match newest.collections.get(&owned.name) {
                Some(collection) => (collection, newest.version()),
                None => (owned, schema.current().version()),
            },
            invalid: INVALID_VIEW.parse()?,
            unique,
            owners: HashMap::new(),
            duplicate: None,
            check: Check::new(&owned.name),
            samples: Vec::new(),
        })
    }

    fn page(&mut self, documents: &[Document], hazards: &Hazards<'_>) -> Result<(), Failure> {
        let (collection, version) = self.collection;
        let name = &collection.name;
        // A listing has already converted them.
        let stored = documents.iter().map(|document| RawDocument {
            revision: Revision::at(Timestamp::from_bits(u64::MAX)),
            ..document.into()
        });
        let bodies: Vec<_> = stored
            .map(|stored| (stored, self.schema.body_in(version, name, stored)))
            .collect();
        let docs: Vec<_> = bodies
            .iter()
            .map(|(stored, body)| Doc::new(stored.id, body))
            .collect();
        let existing = collection.references.iter().map(|reference| {
            self.existing(&reference.target, docs.iter().flat_map(|doc| reference.ids(doc)))
        });
        let existing = existing.collect::<Result<Vec<_>, _>>()?;
        for ((document, (stored, _)), doc) in documents.iter().zip(&bodies).zip(&docs) {
            hazards.check(doc)?;
            let invalid = self
                .schema
                .entries(name, *stored, [&self.invalid].into_iter())
                .pop();
            let invalid = invalid.and_then(|mut entries| entries.pop());
            let views = self.unique.iter().map(|index| &index.view);
            // If an index exceeds a limit, its build fails and names the document.
            let entries = meter::limited(|| self.schema.entries(name, *stored, views)).unwrap_or_default();
            let mut errors: Vec<Violation> = invalid
                .as_ref()
                .and_then(|entry| serde_json::from_slice(&entry.value).ok())
                .unwrap_or_default();
            let mut others = Vec::new();
            for (position, entries) in entries.into_iter().enumerate() {
                others.extend(
                    entries
                        .iter()
                        .filter_map(|entry| self.claim(position, &entry.key, &document.id)),
                );
            }
            for (reference, existing) in collection.references.iter().zip(&existing) {
                let dangling = reference.ids(doc).into_iter().find(|id| !existing.contains(id));
                others.extend(dangling.map(|id| reference.dangling(&id)));
            }
            for other in others {
                if errors.iter().all(|error| error.field != other.field) {
                    errors.push(other);
                }
            }
            if !errors.is_empty() {
                self.check.add(InvalidDocument {
                    id: document.id.clone(),
                    errors,
                    loses_data: invalid.is_some_and(|entry| entry.key == false.encoded()),
                });
            }
            if self.samples.len() < SAMPLES && self.schema.open_migration(name).is_some() {
                self.sample(&document.id, *stored);
            }
        }
        Ok(())
    }

    fn existing(
        &self,
        collection: &CollectionName,
        ids: impl Iterator<Item = String>,
    ) -> Result<BTreeSet<String>, Error> {
        let ids: Vec<DocumentId> = ids
            .filter_map(|id| id.parse().ok())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect();
        let mut existing = BTreeSet::new();
        let mut chunks: Vec<_> = ids.chunks(LOOKUP_IDS).collect();
        while let Some(ids) = chunks.pop() {
            match self.host.execute(Request::Get {
                collection: collection.clone(),
                ids: ids.to_vec(),
            }) {
                Ok(Response::Documents(found)) => {
                    existing.extend(found.iter().map(|document| document.id.to_string()));
                }
                Err(Error::DocumentsTooLarge { .. }) if ids.len() > 1 => chunks.extend(ids.chunks(1)),
                other => return Err(other.err().unwrap_or_else(Error::unexpected_response)),
            }
        }
        Ok(existing)
    }

    /// Reports a key that an earlier document has.
    fn claim(&mut self, position: usize, key: &[u8], id: &DocumentId) -> Option<Violation> {
        let other = self
            .owners
            .entry((position, xxh3_128(key)))
            .or_insert_with(|| id.clone());
        let index = self.unique.get(position).filter(|_| other != id)?;
        self.duplicate.get_or_insert_with(|| {
            SchemaError::new(
                format!("collections.{}.indexes", self.collection.0.name),
                format!("the documents {other:?} and {id:?} have the same key in the {index}; change one of them, or remove unique"),
            )
        });
        Some(Violation::new(
            index.fields().join(", "),
            format!("has the same key in the {index} as the document {other:?}"),
        ))
    }

    fn sample(&mut self, id: &DocumentId, stored: RawDocument<'_>) {
        let collection = self.collection.0.name.clone();
        let [before, after] = [self.schema.current(), self.schema.newest()]
            .map(|model| self.schema.body_in(model.version(), &collection, stored));
        if after != before
            && let (Ok(before), Ok(after)) = (
                RawValue::from_string(before.into_owned()),
                RawValue::from_string(after.into_owned()),
            )
        {
            self.samples.push(Sample {
                collection,
                id: id.clone(),
                before,
                after,
            });
        }
    }
}
