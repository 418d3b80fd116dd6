//! Executes lookups. One read per relation serves all documents.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::Error;

use crate::execution::call::Arguments;
use crate::execution::evaluation::{ALL, Evaluation, docs_of};
use crate::execution::protocol::{Row, Strategy, check_intermediate};
use crate::planning::lookup::{Hop, Lookup, Reduction};
use crate::planning::related_list::outer_parameter;
use crate::values::json::{self, Doc, Object};
use crate::values::key::Key;
use crate::values::path::FieldPath;

/// Many documents can share a long list, which is read once. The pairs may exceed the budget by this factor.
const PAIRS_PER_DOCUMENT: u64 = 10;

type Keys = BTreeSet<Key>;

fn union(keys: &[Keys]) -> Keys {
    keys.iter().flatten().cloned().collect()
}

impl Evaluation<'_> {
    /// Adds the values of the lookups that the paths need to each document.
    pub(crate) fn attach<'p>(
        &self,
        paths: impl IntoIterator<Item = &'p FieldPath>,
        docs: &mut [Doc<'_>],
    ) -> Result<(), Error> {
        let lookups: BTreeMap<_, _> = paths.into_iter().flat_map(FieldPath::lookups).collect();
        lookups
            .into_iter()
            .try_for_each(|(name, lookup)| self.attach_one(name, lookup, docs))
    }

    fn attach_one(&self, name: &str, lookup: &Lookup, docs: &mut [Doc<'_>]) -> Result<(), Error> {
        self.attach(&lookup.outer, docs)?;
        let (first, last) = lookup
            .hops
            .first()
            .zip(lookup.hops.last())
            .ok_or_else(Error::unexpected_response)?;
        // Documents with the same inputs get the same value.
        let mut by_inputs = BTreeMap::<_, Vec<_>>::new();
        for doc in docs {
            let outer: Vec<_> = lookup.outer.iter().map(|path| path.json(doc)).collect();
            by_inputs
                .entry((Vec::from_iter(first.join.keys(doc)), outer))
                .or_default()
                .push(doc);
        }
        let mut keys: Vec<Keys> = by_inputs
            .keys()
            .map(|(keys, _)| keys.iter().cloned().collect())
            .collect();
        for (hop, next) in lookup.hops.iter().zip(lookup.hops.iter().skip(1)) {
            let found = self.join(&hop.query, union(&keys), ALL, &next.join.local.inputs())?;
            let onward = |rows: Vec<&Row>| {
                rows.iter()
                    .flat_map(|row| next.join.keys(&Doc::of(&row.document)))
                    .collect()
            };
            keys = self
                .distribute(&found, &std::mem::take(&mut keys))?
                .map(onward)
                .collect();
        }
        let has_duplicates = last.join.foreign.is_multiple() && keys.iter().any(|keys| keys.len() > 1);
        let values = match lookup.reduction {
            Reduction::Count
                if lookup.correlated.is_empty()
                    && last.query.is_local()
                    && !has_duplicates
                    && self.overlay.is_none() =>
            {
                self.count(last, &keys)?
            }
            _ => self.reduce(
                lookup,
                last,
                &keys,
                by_inputs.keys().map(|(_, outer)| outer.as_slice()).collect(),
            )?,
        };
        check_intermediate(
            by_inputs
                .values()
                .zip(&values)
                .map(|(docs, json)| docs.len() * json.len())
                .sum(),
        )?;
        for (docs, json) in by_inputs.into_values().zip(values) {
            docs.into_iter()
                .for_each(|doc| doc.fields.set(name, json.clone()));
        }
        Ok(())
    }

    /// The rows of each set of keys.
    fn distribute<'r>(
        &self,
        found: &'r BTreeMap<Key, Vec<Row>>,
        keys: &'r [Keys],
    ) -> Result<impl Iterator<Item = Vec<&'r Row>> + use<'r>, Error> {
        let pairs: usize = keys
            .iter()
            .flatten()
            .filter_map(|key| found.get(key))
            .map(Vec::len)
            .sum();
        if pairs as u64 / PAIRS_PER_DOCUMENT > self.query.max_documents() {
            return Err(self.over_budget());
        }
        Ok(keys
            .iter()
            .map(|keys| keys.iter().filter_map(|key| found.get(key)).flatten().collect()))
    }

    /// Lets the shards count, instead of sending the documents.
    fn count(&self, hop: &Hop, keys: &[Keys]) -> Result<Vec<String>, Error> {
        let (all, mut by_key) = (union(keys), BTreeMap::new());
        if !all.is_empty() {
            let counts = self.counts(
                &hop.query,
                all.iter().cloned().collect(),
                &Strategy::capped(self.remaining()),
            )?;
            by_key.extend(all.into_iter().zip(counts.ok_or_else(|| self.over_budget())?));
        }
        Ok(keys
            .iter()
            .map(|keys| {
                keys.iter()
                    .filter_map(|key| by_key.get(key))
                    .sum::<u64>()
                    .to_string()
            })
            .collect())
    }

    fn reduce(
        &self,
        lookup: &Lookup,
        hop: &Hop,
        keys: &[Keys],
        outer: Vec<&[String]>,
    ) -> Result<Vec<String>, Error> {
        let limit = match lookup.reduction {
            Reduction::Exists if lookup.correlated.is_empty() => 1,
            _ => ALL,
        };
        let found = self.join(
            &hop.query,
            union(keys),
            limit,
            &lookup.paths().flat_map(FieldPath::inputs).collect(),
        )?;
        let mut docs = docs_of(found.values().flatten());
        self.attach(lookup.paths(), &mut docs)?;
        let by_id: BTreeMap<_, _> = docs.iter().map(|doc| (doc.id, doc)).collect();
        let bind = |outer: &[String]| {
            let arguments = self.with_outer(lookup, outer);
            let conditions: Vec<_> = lookup
                .correlated
                .iter()
                .map(|condition| condition.bind(&arguments))
                .collect();
            (
                conditions,
                lookup.reduction.path().map(|path| path.bind(&arguments)),
            )
        };
        let (shared, mut bytes) = (bind(&[]), 0);
        let value = |(rows, outer): (Vec<&Row>, &[String])| {
            let own = (!outer.is_empty()).then(|| bind(outer));
            let (conditions, getter) = own.as_ref().unwrap_or(&shared);
            let ids: BTreeSet<_> = rows.iter().map(|row| row.document.id.as_str()).collect();
            let mut related = ids
                .iter()
                .filter_map(|id| by_id.get(id))
                .filter(|doc| conditions.iter().all(|condition| condition.holds(doc)));
            let mut values = related
                .clone()
                .flat_map(|doc| getter.iter().flat_map(|getter| getter.values(doc)));
            let json = match lookup.reduction {
                Reduction::Exists => related.next().is_some().to_string(),
                Reduction::ExistsOne => (related.count() == 1).to_string(),
                Reduction::Count => related.count().to_string(),
                Reduction::All(_) => values.all(|json| json == "true").to_string(),
                Reduction::One(_) => {
                    let json = values.next().unwrap_or_else(|| "null".to_owned());
                    bytes += json.len();
                    json
                }
                Reduction::List(_) => json::array(values.take_while(|json| {
                    bytes += json.len();
                    check_intermediate(bytes).is_ok()
                })),
            };
            check_intermediate(bytes).map(|()| json)
        };
        self.distribute(&found, keys)?.zip(outer).map(value).collect()
    }

    fn with_outer(&self, lookup: &Lookup, values: &[String]) -> Arguments {
        let arguments = self.session.arguments;
        let mut params = Object::parse(&arguments.params).unwrap_or_default();
        for (path, json) in lookup.outer.iter().zip(values) {
            params.set(&outer_parameter(path), json.as_str());
        }
        Arguments {
            params: params.to_json(),
            user: arguments.user.clone(),
            now: arguments.now,
        }
    }
}
