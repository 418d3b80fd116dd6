//! An in-memory database with any number of shards, whose indexes need not be built.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use pliantdb_core::{
    APPLY_VERSION, Body, Change, ChangeAction, CollectionName, Error, Order, Precondition, Revision, Subslot,
    Timestamp, ViewName,
};
use pliantdb_query::{
    Call, Definition, Endpoint, Location, Parameters, Partial, RawDocument, Read, Reader, Record, Replay,
    Scan, ScanCheck, Schema, SchemaErrors, Store, User, Writes,
};
use serde_json::{Value, json};

/// Keys and document ids.
type Entries = BTreeSet<(Vec<u8>, String)>;

pub(crate) fn compile(source: &str) -> Result<Schema, SchemaErrors> {
    let definition = Definition::parse(source)?;
    let version = json!({"definition": definition, "is_extended": true, "epochs": {}, "oldest": 1});
    Schema::compile(
        &serde_json::from_value::<Record>(json!({"current": version})).unwrap(),
        1,
    )
}

pub(crate) fn user(id: &str) -> User {
    User {
        id: Some(id.to_owned()),
        ..User::default()
    }
}

pub(crate) fn endpoint<'s>(schema: &'s Schema, name: &str) -> &'s Endpoint {
    schema.route(None, &[name.to_owned()]).unwrap().unwrap().0
}

pub(crate) fn prepare(schema: &Schema, name: &str, parameters: &Value, user: &User) -> Result<Call, Error> {
    let parameters = Parameters {
        text: Vec::new(),
        json: Some(Body::of(parameters).unwrap()),
    };
    let (endpoint, _) = schema
        .route(parameters.version().unwrap(), &[name.to_owned()])?
        .unwrap();
    endpoint
        .call(schema, &parameters, user, 0)
        .map_err(Error::invalid)
}

/// Those of a page's items.
pub(crate) fn ids(page: &Value) -> String {
    page["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item["id"].as_str().unwrap())
        .collect::<Vec<_>>()
        .join(" ")
}

#[derive(Default)]
struct Shard {
    number: u16,
    examined: Cell<usize>,
    documents: BTreeMap<CollectionName, BTreeMap<String, String>>,
    /// Entries and their ids. An index that is not built is missing.
    views: BTreeMap<(CollectionName, ViewName), Entries>,
}

pub(crate) struct Memory<'a> {
    schema: &'a Schema,
    shards: Vec<Shard>,
    reads: Cell<usize>,
}

fn raw<'a>(id: &'a str, body: &'a str) -> RawDocument<'a> {
    RawDocument {
        id,
        revision: Revision::at(Timestamp::ZERO),
        body,
    }
}

impl<'a> Memory<'a> {
    pub(crate) fn new(
        schema: &'a Schema,
        shards: usize,
        has_indexes: bool,
        documents: &[(&str, String, Value)],
    ) -> Self {
        let mut shards: Vec<_> = (0..)
            .take(shards)
            .map(|number| Shard {
                number,
                ..Shard::default()
            })
            .collect();
        let views = if has_indexes { schema.views() } else { Vec::new() };
        for shard in &mut shards {
            shard.views.extend(
                views
                    .iter()
                    .map(|view| ((view.collection.clone(), view.name.clone()), BTreeSet::new())),
            );
        }
        for (position, (collection, id, body)) in documents.iter().enumerate() {
            let (collection, body, count): (CollectionName, _, _) =
                (collection.parse().unwrap(), body.to_string(), shards.len());
            let shard = &mut shards[position % count];
            for ((_, view), entries) in shard
                .views
                .iter_mut()
                .filter(|((other, _), _)| *other == collection)
            {
                let keys = schema
                    .entries(&collection, raw(id, &body), [view].into_iter())
                    .remove(0);
                if let Some(map) = schema.index_mapper(&collection, view) {
                    let mut mapped = Vec::new();
                    map(raw("previous", "{}"), &mut mapped);
                    map(raw(id, &body), &mut mapped);
                    assert_eq!(mapped, keys, "{view}: {body}");
                }
                entries.extend(
                    keys.into_iter()
                        .map(|entry| ([&entry.key, id.as_bytes()].concat(), id.clone())),
                );
            }
            shard
                .documents
                .entry(collection)
                .or_default()
                .insert(id.clone(), body);
        }
        Self {
            schema,
            shards,
            reads: Cell::new(0),
        }
    }

    /// Runs a computation as a cluster's coordinator does.
    pub(crate) fn replay<T>(&self, compute: impl Fn(&Replay) -> T) -> T {
        let mut replay = Replay::default();
        loop {
            match replay.run(Some(self.schema), &compute) {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(read) => replay.insert(&read, self.read(&read).unwrap()),
            }
        }
    }

    /// The documents of a collection, by id.
    pub(crate) fn documents(&self, collection: &str) -> Value {
        let all = self
            .contents()
            .into_iter()
            .filter(|((name, _), _)| name == collection);
        all.map(|((_, id), body)| (id, body)).collect()
    }

    fn contents(&self) -> BTreeMap<(String, String), Value> {
        let collections = self.shards.iter().flat_map(|shard| &shard.documents);
        collections
            .flat_map(|(name, documents)| {
                documents
                    .iter()
                    .map(move |(id, body)| ((name.to_string(), id.clone()), body.parse().unwrap()))
            })
            .collect()
    }

    /// The transaction of one call, which generates the id `new`.
    pub(crate) fn plan(&self, call: &Call) -> Result<Writes, Error> {
        let calls = std::slice::from_ref(call);
        let new_id = |_| "new".parse().unwrap();
        self.schema
            .plan_writes(calls, (self, APPLY_VERSION), &new_id)
            .into_single()
    }

    /// Commits the calls in as few transactions as possible. Generated ids start with `prefix`.
    pub(crate) fn write(&mut self, calls: &[Call], prefix: &str) -> Vec<Result<Value, Error>> {
        let mut responses = Vec::new();
        while responses.len() < calls.len() {
            let done = responses.len();
            let new_id =
                |(call, step): (usize, usize)| format!("{prefix}-{}-{step}", done + call).parse().unwrap();
            let planned = self.replay(|reader| {
                self.schema
                    .plan_writes(&calls[done..], (reader, APPLY_VERSION), &new_id)
            });
            let committed = self.commit(planned.changes);
            responses.extend(
                planned
                    .responses
                    .into_iter()
                    .map(|response| Ok(committed.clone().and(response)?.read().unwrap())),
            );
        }
        responses
    }

    /// Panics if a precondition fails, because there is no other writer.
    fn commit(&mut self, changes: Vec<Change>) -> Result<(), Error> {
        let (changes, _) = self
            .schema
            .rewrite(changes, &|_| panic!("an id is missing"), Some(self))?;
        let (mut contents, mut changed) = (self.contents(), BTreeSet::new());
        for Change { collection, action } in changes {
            let (ChangeAction::Put { id, precondition, .. }
            | ChangeAction::Delete { id, precondition }
            | ChangeAction::Check { id, precondition }) = &action
            else {
                panic!("{action:?}")
            };
            if let ChangeAction::Put { body, .. } = &action
                && ScanCheck::is_collection(&collection)
            {
                let shard = &self.shards[usize::from(ScanCheck::slots(id).unwrap().start.slot())];
                assert!(precondition.holds(ScanCheck::decode(body).unwrap().revision(shard).ok()));
                continue;
            }
            let address = (collection.to_string(), id.to_string());
            let holds = match precondition {
                Precondition::None => true,
                Precondition::Revision(_) if changed.contains(&address) => false,
                other => contents.contains_key(&address) != (*other == Precondition::Absent),
            };
            assert!(holds, "{action:?}");
            match action {
                ChangeAction::Put { body, .. } => contents.insert(address.clone(), body.read().unwrap()),
                ChangeAction::Delete { .. } => contents.remove(&address),
                _ => continue,
            };
            changed.insert(address);
        }
        let documents: Vec<_> = contents
            .iter()
            .map(|((name, id), body)| (name.as_str(), id.clone(), body.clone()))
            .collect();
        *self = Self::new(
            self.schema,
            self.shards.len(),
            !self.shards[0].views.is_empty(),
            &documents,
        );
        Ok(())
    }

    /// The reads so far, and the documents that they examined.
    pub(crate) fn cost(&self) -> (usize, usize) {
        (
            self.reads.get(),
            self.shards.iter().map(|shard| shard.examined.get()).sum(),
        )
    }

    pub(crate) fn call(&self, endpoint: &str, parameters: &Value, user: &User) -> Result<Value, Error> {
        let call = prepare(self.schema, endpoint, parameters, user)?;
        Ok(self.schema.run_read(&call, self)?.read().unwrap())
    }

    /// The items of all pages.
    pub(crate) fn all(&self, endpoint: &str, parameters: &Value) -> Vec<Value> {
        let (mut parameters, mut items) = (parameters.clone(), Vec::new());
        loop {
            let page = self.call(endpoint, &parameters, &User::default()).unwrap();
            items.extend(page["items"].as_array().unwrap().iter().cloned());
            if page["next"].is_null() {
                return items;
            }
            parameters["after"] = page["next"].clone();
        }
    }
}

impl Reader for Memory<'_> {
    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error> {
        self.reads.update(|reads| reads + 1);
        let location = self.schema.locate(read)?;
        let is_called = |shard: &&Shard| match &location {
            Location::Documents(_, ids) if shard.number == 0 => !ids.is_empty(),
            Location::Documents(collection, ids) => shard
                .documents
                .get(collection)
                .is_some_and(|stored| ids.iter().any(|id| stored.contains_key(id.as_str()))),
            other => !other.is_empty(),
        };
        // As between nodes.
        let read = postcard::from_bytes(&postcard::to_stdvec(read).unwrap()).unwrap();
        let partial = |shard| {
            Ok(
                postcard::from_bytes(&postcard::to_stdvec(&self.schema.read(&read, shard)?).unwrap())
                    .unwrap(),
            )
        };
        self.shards
            .iter()
            .filter(is_called)
            .map(|shard| partial(shard as &dyn Store))
            .collect()
    }
}

impl Store for Shard {
    fn is_ready(&self, collection: &CollectionName, view: &ViewName) -> bool {
        self.views.contains_key(&(collection.clone(), view.clone()))
    }

    fn slots(&self, _: Option<&[String]>) -> Option<Range<Subslot>> {
        Some(self.number.into()..(self.number + 1).into())
    }

    fn scan(
        &self,
        collection: &CollectionName,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(RawDocument<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let Some(documents) = self.documents.get(collection) else {
            return Ok(());
        };
        let entries = |view: &ViewName, test: &dyn Fn(&[u8]) -> bool| {
            self.views[&(collection.clone(), view.clone())]
                .iter()
                .filter(|(entry, _)| test(entry))
                .map(|(_, id)| id.as_str())
                .collect()
        };
        let (mut ids, order): (Vec<&str>, _) = match scan {
            Scan::Id(id) => (vec![id.as_str()], None),
            Scan::All { order, after } => {
                let follows = |id: &&str| {
                    order.zip(after).is_none_or(|(order, after)| {
                        if order == Order::Ascending {
                            *id > after
                        } else {
                            *id < after
                        }
                    })
                };
                (
                    documents.keys().map(String::as_str).filter(follows).collect(),
                    order,
                )
            }
            Scan::Entries {
                view,
                start,
                end,
                key,
                order,
            } => {
                let is_within = |entry: &[u8]| start <= entry && entry < end;
                let has_key = |entry: &[u8]| entry.starts_with(key.unwrap_or_default());
                (entries(view, &|entry| is_within(entry) && has_key(entry)), order)
            }
            Scan::Owner { view, key } => (entries(view, &|entry| entry.starts_with(key)), None),
        };
        // Also backwards if any order will do, so that no caller relies on one.
        if order != Some(Order::Ascending) {
            ids.reverse();
        }
        for (id, body) in ids.into_iter().filter_map(|id| documents.get_key_value(id)) {
            self.examined.update(|examined| examined + 1);
            if !visit(raw(id, body))? {
                break;
            }
        }
        Ok(())
    }
}
