//! Where the documents of a read or a call are, so that a database with several shards calls only those that have them.
//!
//! Async tasks call these methods. If the expressions are expensive, the location is unknown, which is always correct.

use std::ops::Range;

use pliantdb_core::{CollectionName, DocumentId, Error, Subslot, ViewName};

use crate::endpoint::{Step, StepKind};
use crate::execution::call::Call;
use crate::execution::protocol::{RawDocument, Read, ReadKind, Scan, Selection, Store};
use crate::meter;
use crate::planning::comparison::Selectivity;
use crate::planning::filter::{Constraint, Filter};
use crate::planning::plan::{Constraints, Source};
use crate::planning::query::Query;
use crate::schema::Schema;
use crate::schema::shard_key::id_prefix;
use crate::values::json::Doc;
use crate::values::key::KeySet;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Documents(CollectionName, Vec<DocumentId>),
    /// The slots that these bytes hash to.
    ShardKeys(Vec<Vec<u8>>),
    /// The documents that have these keys of a unique index.
    UniqueKeys(CollectionName, ViewName, Vec<Vec<u8>>),
    Anywhere,
}

impl Location {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Documents(_, ids) => ids.is_empty(),
            Self::ShardKeys(keys) | Self::UniqueKeys(_, _, keys) => keys.is_empty(),
            Self::Anywhere => false,
        }
    }

    fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::Documents(collection, mut ids), Self::Documents(_, more)) => {
                ids.extend(more);
                Self::Documents(collection, ids)
            }
            (Self::ShardKeys(mut keys), Self::ShardKeys(more)) => {
                keys.extend(more);
                Self::ShardKeys(keys)
            }
            (Self::UniqueKeys(collection, view, mut keys), Self::UniqueKeys(_, other, more))
                if view == other =>
            {
                keys.extend(more);
                Self::UniqueKeys(collection, view, keys)
            }
            _ => Self::Anywhere,
        }
    }
}

impl Query {
    pub(crate) fn locate(&self, constraints: &[Constraint<'_>]) -> Location {
        let constraints = Constraints(constraints);
        if let Some(keys) = constraints.shard_keys(&self.collection) {
            return Location::ShardKeys(keys.into_iter().map(String::into_bytes).collect());
        }
        match constraints
            .plan(&self.collection, None, |index| index.unique)
            .source
        {
            Source::Ids => Location::Documents(
                self.collection.name.clone(),
                constraints.ids().unwrap_or_default(),
            ),
            Source::Index { index, .. } if let Some(key) = constraints.unique_key(index) => {
                Location::UniqueKeys(self.collection.name.clone(), index.view.clone(), vec![key])
            }
            Source::Index { .. } | Source::Scan => Location::Anywhere,
        }
    }
}

impl Schema {
    /// Covers every document that a read can return.
    ///
    /// # Errors
    /// If the read is for another schema.
    pub fn locate(&self, read: &Read) -> Result<Location, Error> {
        meter::briefly(|| self.locate_kind(&read.kind)).unwrap_or(Ok(Location::Anywhere))
    }

    fn locate_kind(&self, read: &ReadKind) -> Result<Location, Error> {
        let (selection, strategy) = match read {
            // The next owner of a unique key can be in any shard.
            ReadKind::Trace(read) => {
                return Ok(match self.locate_kind(read)? {
                    Location::UniqueKeys(..) => Location::Anywhere,
                    location => location,
                });
            }
            ReadKind::Stored(collection, ids) => {
                return Ok(Location::Documents(collection.clone(), ids.clone()));
            }
            ReadKind::SelectOwned(selection, ids) => {
                return Ok(Location::Documents(
                    self.query_of(selection)?.collection.name.clone(),
                    ids.clone(),
                ));
            }
            ReadKind::Find(..) | ReadKind::Holders(..) => return Ok(Location::Anywhere),
            ReadKind::Select(selection) => (selection, None),
            ReadKind::Step(selection, strategy, _) => (selection, Some(strategy)),
        };
        let query = self.query_of(selection)?;
        let mut filter = query.filter(&selection.arguments, strategy);
        if filter.is_impossible && strategy.is_some() {
            return Ok(Location::ShardKeys(Vec::new()));
        }
        filter.constraints.extend(
            filter
                .restrictions
                .into_iter()
                .filter(|restriction| !restriction.path.is_multiple()),
        );
        let unjoined = query.locate(&filter.constraints);
        if query.join.is_none() || unjoined != Location::Anywhere {
            return Ok(unjoined);
        }
        let joined = selection.keys.iter().map(|key| {
            let join = query.join_constraint(KeySet::points(vec![key.clone()]));
            query.locate(&Vec::from_iter(
                join.into_iter().chain(filter.constraints.iter().cloned()),
            ))
        });
        Ok(joined.reduce(Location::union).unwrap_or(unjoined))
    }

    /// Documents whose shards have all that a call reads, if its parameters name them. They need not exist.
    #[must_use]
    pub fn documents_of(&self, call: &Call) -> Option<(CollectionName, Vec<DocumentId>)> {
        let endpoint = self.called(call).ok().filter(|endpoint| !endpoint.is_write())?;
        let [query] = endpoint.queries() else {
            return None;
        };
        match meter::briefly(|| query.locate(&Filter::bind(&query.conditions, &call.arguments).constraints))?
        {
            Location::Documents(collection, ids) if !ids.is_empty() => Some((collection, ids)),
            // An id without a colon is its own shard key.
            Location::ShardKeys(keys) if !keys.is_empty() => {
                let ids = keys.iter().map(|key| str::from_utf8(key).ok()?.parse().ok());
                Some((query.collection.name.clone(), ids.collect::<Option<_>>()?))
            }
            _ => None,
        }
    }

    fn first_overwrite(&self, call: &Call) -> Option<&Step> {
        self.steps(call).ok()?.iter().find(|step| step.overwrites())
    }

    /// Identifies what a call updates or deletes first: the document's id, or else the values that the step's condition fixes.
    /// Concurrent calls with the same key are likely to conflict.
    #[must_use]
    pub fn contention_key(&self, call: &Call) -> Option<Vec<u8>> {
        meter::briefly(|| self.overwritten_key(call))?
    }

    fn overwritten_key(&self, call: &Call) -> Option<Vec<u8>> {
        let step = self.first_overwrite(call)?;
        if let StepKind::Upsert(id) = &step.kind {
            return Some(step.id(id, &call.arguments).ok()??.as_str().into());
        }
        let query = &step.scope;
        let constraints = Filter::bind(&query.conditions, &call.arguments).constraints;
        if let Some(ids) = Constraints(&constraints).ids() {
            return Some(ids.first()?.as_str().into());
        }
        let fixed = constraints
            .into_iter()
            .filter(|constraint| constraint.selectivity == Selectivity::Point);
        let values = fixed
            .flat_map(|constraint| constraint.keys.0)
            .flat_map(|(key, _)| key);
        let values: Vec<u8> = values.collect();
        (!values.is_empty()).then(|| [query.collection.name.as_str().as_bytes(), &values].concat())
    }

    #[must_use]
    pub fn only_inserts(&self, call: &Call) -> bool {
        self.steps(call)
            .is_ok_and(|steps| steps.iter().all(|step| !step.overwrites()))
    }

    /// Where a call that writes should run. Calls with the same [`Schema::contention_key`] get the same location.
    #[must_use]
    pub fn home(&self, call: &Call) -> Option<Location> {
        meter::briefly(|| self.first_write(call))?
    }

    /// The shard key of a call's home or of its first query, and whether it is a value of `shardBy`.
    #[must_use]
    pub fn shard_key(&self, call: &Call) -> Option<(Vec<u8>, bool)> {
        let location = if call.is_write() {
            self.home(call)?
        } else {
            let query = self.called(call).ok()?.queries().first()?;
            meter::briefly(|| query.locate(&Filter::bind(&query.conditions, &call.arguments).constraints))?
        };
        match location {
            Location::Documents(collection, ids) => {
                let (id, is_prefixed) = (ids.first()?.as_str(), self.shard_field(&collection).is_some());
                Some((if is_prefixed { id_prefix(id) } else { id }.into(), is_prefixed))
            }
            Location::ShardKeys(keys) => Some((keys.into_iter().next()?, true)),
            Location::UniqueKeys(..) | Location::Anywhere => None,
        }
    }

    fn first_write(&self, call: &Call) -> Option<Location> {
        let locate = |step: &Step| {
            Some(match &step.kind {
                StepKind::Upsert(id) => Location::Documents(
                    step.collection.name.clone(),
                    vec![step.id(id, &call.arguments).ok()??],
                ),
                _ => step
                    .scope
                    .locate(&Filter::bind(&step.scope.conditions, &call.arguments).constraints),
            })
        };
        match self.first_overwrite(call).and_then(locate) {
            located @ Some(Location::Documents(..) | Location::ShardKeys(_)) => located,
            _ => self
                .overwritten_key(call)
                .map(|key| Location::ShardKeys(vec![key]))
                .or_else(|| self.first_insert(call)),
        }
    }

    /// What the first step of a call inserts: a given id, a value of `shardBy`, or else a key of a unique index.
    fn first_insert(&self, call: &Call) -> Option<Location> {
        let step = self.steps(call).ok()?.first()?;
        let StepKind::Insert(id) = &step.kind else {
            return None;
        };
        if let Some(id) = id.as_ref().and_then(|id| step.id(id, &call.arguments).ok()?) {
            return Some(Location::Documents(step.collection.name.clone(), vec![id]));
        }
        if let Some((shard_by, body)) = step.shard_field(&call.arguments) {
            return Some(Location::ShardKeys(vec![
                id_prefix(&shard_by.value(&Doc::new("", &body))?).into(),
            ]));
        }
        let index = step.collection.indexes.iter().find(|index| index.unique)?;
        let merged = step.merged(&call.arguments, "{}").ok()?;
        let body = step
            .assign(&call.arguments, Doc::new("", &merged), &Doc::default(), true)
            .ok()?;
        // A key with a null includes the id, which is not known yet.
        let [keys, other] = ["", "other"].map(|id| index.keys(&Doc::new(id, &body)));
        (keys == other).then(|| Location::UniqueKeys(step.collection.name.clone(), index.view.clone(), keys))
    }

    /// Whether a read usually examines so few documents that it needs no thread of its own.
    #[must_use]
    pub fn is_quick(&self, read: &Read) -> bool {
        let traced = if let ReadKind::Trace(read) = &read.kind {
            read
        } else {
            &read.kind
        };
        let selection = match traced {
            ReadKind::Stored(..) => return true,
            ReadKind::Find(..) | ReadKind::Holders(..) | ReadKind::Trace(_) => return false,
            ReadKind::Select(selection)
            | ReadKind::SelectOwned(selection, _)
            | ReadKind::Step(selection, ..) => selection,
        };
        self.query_of(selection)
            .is_ok_and(|query| query.is_bounded() && query.aggregation.is_none())
    }

    pub(crate) fn query_of(&self, selection: &Selection) -> Result<&Query, Error> {
        Ok(self.model(Some(selection.version))?.query(&selection.query)?)
    }
}

impl Read {
    /// Saves the shards a search for the documents that have the read's [`Location::UniqueKeys`].
    #[must_use]
    pub fn with_owners(self, owners: Vec<DocumentId>) -> Self {
        match self.kind {
            // A join would have to match each owner to its key.
            ReadKind::Select(selection) if selection.keys.is_empty() => Self {
                kind: ReadKind::SelectOwned(selection, owners),
                ..self
            },
            _ => self,
        }
    }
}

/// A store that answers the lookup of a unique key with given documents.
pub(crate) struct KnownOwners<'s> {
    pub(crate) store: &'s dyn Store,
    pub(crate) owners: &'s [DocumentId],
}

impl Store for KnownOwners<'_> {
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
        match scan {
            Scan::Owner { .. } => self
                .owners
                .iter()
                .try_for_each(|id| self.store.scan(collection, Scan::Id(id), visit)),
            scan => self.store.scan(collection, scan, visit),
        }
    }
}
