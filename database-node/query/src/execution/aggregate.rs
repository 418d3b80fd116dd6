//! Groups documents. Each shard aggregates its own, and the coordinator merges the groups.
//!
//! If related documents are needed, the shards form *subgroups*: they also group by the fields that lead to those. The
//! coordinator then looks them up once per subgroup (eager aggregation; Yan and Larson, 1995).

use std::collections::BTreeMap;

use pliantdb_core::Error;
use serde::{Deserialize, Serialize};

use crate::execution::accumulator::Accumulator;
use crate::execution::call::Arguments;
use crate::execution::evaluation::Evaluation;
use crate::execution::protocol::{Output, Partial, Selection, check_intermediate};
use crate::limits::MAX_RELATED;
use crate::planning::aggregation::Aggregation;
use crate::planning::filter::Filter;
use crate::planning::sort;
use crate::schema::definition::FieldType;
use crate::values::derived::{FieldNames, Getter};
use crate::values::json::{self, Doc, Value};
use crate::values::key::{self, Key};
use crate::values::path::{FieldPath, ID};

/// The values of the keys as JSON, and the state of each measure.
///
/// A subgroup has a null for each related key, and two more values: an id and a body that stand for all its documents. The state
/// of a related measure only counts them.
type Group = (Vec<String>, Vec<Accumulator>);

/// A member of a subgroup's body: why one of its documents cannot be aggregated. A row rule that reads relations may still hide
/// the subgroup, so only the coordinator can report it.
const FAILURE_MEMBER: &str = "$pliantdb.failure";

/// `column` is the name of a key or of a measure.
fn failure(column: &str, doc: &Doc<'_>, reason: &str) -> String {
    match doc.id {
        "" => format!(
            "{column} cannot be computed, because {reason}; declare the field's type, so that the schema status lists the documents"
        ),
        id => format!(
            "{column} cannot be computed for the document {id:?}, because {reason}; fix the document, the parameters or the expression"
        ),
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Groups {
    groups: BTreeMap<Key, Group>,
    bytes: usize,
}

impl Groups {
    /// Carries the result of [`Output::Count`].
    pub(crate) fn of_counts(counts: Vec<u64>) -> Self {
        let states = counts.into_iter().map(Accumulator::counting).collect();
        Self {
            groups: [(Key::new(), (Vec::new(), states))].into(),
            bytes: 0,
        }
    }

    pub(crate) fn counts(&self) -> impl Iterator<Item = u64> {
        self.groups
            .values()
            .flat_map(|(_, states)| states)
            .map(|state| state.count)
    }

    /// `add` returns by how many bytes it grew the states.
    fn update(
        &mut self,
        key: &[u8],
        create: impl FnOnce() -> Group,
        add: impl FnOnce(&mut [Accumulator]) -> usize,
    ) -> Result<(), Error> {
        if let Some((_, states)) = self.groups.get_mut(key) {
            self.bytes += add(states);
        } else {
            let (values, mut states) = create();
            self.bytes += 2 * key.len() + size_of_val(states.as_slice()) + add(&mut states);
            self.groups.insert(key.to_vec(), (values, states));
        }
        check_intermediate(self.bytes)
    }
}

/// Builds the groups of one call.
pub(crate) struct Grouper<'a> {
    aggregation: &'a Aggregation,
    /// Each with whether it reads relations.
    keys: Vec<(Getter<'a>, bool)>,
    measures: Vec<(Getter<'a>, bool)>,
    /// The fields that tell subgroups apart.
    subgroup: Option<&'a FieldNames>,
    pub(crate) groups: Groups,
    buffer: Key,
}

impl<'a> Grouper<'a> {
    pub(crate) fn new(
        aggregation: &'a Aggregation,
        arguments: &Arguments,
        subgroup: Option<&'a FieldNames>,
    ) -> Self {
        let mut keys: Vec<_> = aggregation
            .paths()
            .map(|path| (path.bind(arguments), path.reads_relations()))
            .collect();
        Self {
            measures: keys.split_off(aggregation.keys.len()),
            keys,
            aggregation,
            subgroup,
            groups: Groups::default(),
            buffer: Key::new(),
        }
    }

    /// The keys that this stage computes, with their names.
    fn keys_of(&self, is_related: bool) -> impl Iterator<Item = (&str, &Getter<'a>)> {
        let named = self.aggregation.keys.iter().zip(&self.keys);
        named
            .filter(move |(_, (_, other))| *other == is_related)
            .map(|((name, _), (getter, _))| (name.as_str(), getter))
    }

    /// The distinct members of the key that is an array, if this stage has one.
    fn members(&self, doc: &Doc<'_>, is_related: bool) -> Result<Option<Vec<String>>, String> {
        let Some((name, array)) = self.keys_of(is_related).find(|(_, key)| key.path.is_multiple()) else {
            return Ok(None);
        };
        let members = array
            .try_values(doc)
            .map_err(|reason| failure(name, doc, &reason))?;
        let members = members
            .into_iter()
            .map(|json| (key::of(&Value::of(&json), array.path.is_timestamp()), json));
        Ok(Some(members.collect::<BTreeMap<_, _>>().into_values().collect()))
    }

    /// Adds a document on its shard.
    pub(crate) fn add(&mut self, doc: &Doc<'_>) -> Result<(), Error> {
        match self.members(doc, false) {
            Ok(Some(members)) => members.iter().try_for_each(|member| self.add_with(doc, member)),
            Ok(None) => self.add_with(doc, ""),
            Err(failure) => self.fail(doc, failure),
        }
    }

    /// Fails now, or adds a subgroup that makes the coordinator fail unless it is hidden.
    fn fail(&mut self, doc: &Doc<'_>, failure: String) -> Result<(), Error> {
        let Some(fields) = self.subgroup else {
            return Err(Error::Invalid(failure));
        };
        let projected = doc.project(fields);
        let create = || {
            let mut body = Doc::new(doc.id, &projected).fields;
            body.set(FAILURE_MEMBER, json::quote(&failure));
            let values = self.keys.iter().map(|_| "null".to_owned());
            (
                values.chain([doc.id.to_owned(), body.to_json()]).collect(),
                self.aggregation.empty_states(),
            )
        };
        // No other key starts with this byte. Documents with the same lookups are hidden together.
        let id = if fields.contains(ID) { doc.id } else { "" };
        let key = [&[0xff], projected.as_bytes(), id.as_bytes()].concat();
        self.groups.update(&key, create, |_| failure.len())
    }

    fn add_with(&mut self, doc: &Doc<'_>, member: &str) -> Result<(), Error> {
        self.buffer.clear();
        let keys = self.aggregation.keys.iter().zip(&self.keys);
        for ((name, _), (getter, _)) in keys.filter(|(_, (_, is_related))| !is_related) {
            let mut encode =
                |value: &Value<'_>| key::encode(value, getter.path.is_timestamp(), &mut self.buffer);
            if getter.path.is_multiple() {
                encode(&Value::of(member));
            } else if let Err(reason) = getter.visit_value(doc, encode) {
                return self.fail(doc, failure(name, doc, &reason));
            }
        }
        for name in self.subgroup.into_iter().flatten() {
            let text = if name == ID {
                Some(doc.id)
            } else {
                doc.fields.get(name)
            };
            key::encode(
                &Value::String(text.unwrap_or_default().into()),
                false,
                &mut self.buffer,
            );
        }
        let create = || {
            let values = self.keys.iter().map(|(getter, is_related)| match () {
                () if *is_related => "null".to_owned(),
                () if getter.path.is_multiple() => member.to_owned(),
                () => getter.json(doc),
            });
            let example = self
                .subgroup
                .into_iter()
                .flat_map(|fields| [doc.id.to_owned(), doc.project(fields)]);
            (values.chain(example).collect(), self.aggregation.empty_states())
        };
        let mut failed = None;
        self.groups.update(&self.buffer, create, |states| {
            let mut bytes = 0;
            for ((state, (getter, is_related)), measure) in states
                .iter_mut()
                .zip(&self.measures)
                .zip(&self.aggregation.measures)
            {
                if *is_related {
                    state.count += 1;
                } else {
                    match state.add(measure.function, getter, doc, 1) {
                        Ok(more) => bytes += more,
                        Err(reason) => failed = Some(failure(&measure.name, doc, &reason)),
                    }
                }
            }
            bytes
        })?;
        failed.map_or(Ok(()), |failure| self.fail(doc, failure))?;
        self.check_count()
    }

    /// Adds a shard's group or subgroup. `doc` has the lookups of the related keys and measures.
    fn merge(&mut self, (values, partial): &Group, doc: &Doc<'_>) -> Result<(), Error> {
        if let Some(Value::String(failure)) = doc.fields.get(FAILURE_MEMBER).map(Value::of) {
            return Err(Error::Invalid(failure.into_owned()));
        }
        let members = self.members(doc, true).map_err(Error::Invalid)?;
        for member in members.unwrap_or_else(|| vec![String::new()]) {
            let values = self.keys.iter().zip(&self.aggregation.keys).zip(values).map(
                |(((getter, is_related), (name, _)), json)| match () {
                    () if !is_related => Ok(json.clone()),
                    () if getter.path.is_multiple() => Ok(member.clone()),
                    () => match getter.try_values(doc) {
                        Ok(mut values) => Ok(values.pop().unwrap_or_else(|| "null".to_owned())),
                        Err(reason) => Err(Error::Invalid(failure(name, doc, &reason))),
                    },
                },
            );
            let values = values.collect::<Result<Vec<_>, _>>()?;
            let key: Key = self
                .keys
                .iter()
                .zip(&values)
                .flat_map(|((getter, _), json)| key::of(&Value::of(json), getter.path.is_timestamp()))
                .collect();
            let mut failed = None;
            self.groups.update(
                &key,
                || (values, self.aggregation.empty_states()),
                |states| {
                    let measures = self.measures.iter().zip(&self.aggregation.measures);
                    states
                        .iter_mut()
                        .zip(partial)
                        .zip(measures)
                        .map(|((state, more), ((getter, is_related), measure))| {
                            let grown = if *is_related {
                                state.add(measure.function, getter, doc, more.count)
                            } else {
                                state.merge(more, measure.function)
                            };
                            grown.unwrap_or_else(|reason| {
                                failed = Some(Error::Invalid(failure(&measure.name, doc, &reason)));
                                0
                            })
                        })
                        .sum()
                },
            )?;
            failed.map_or(Ok(()), Err)?;
        }
        self.check_count()
    }

    fn check_count(&self) -> Result<(), Error> {
        if self.subgroup.is_none() && self.groups.groups.len() > MAX_RELATED {
            return Err(Error::Invalid(format!(
                "the result has more than {MAX_RELATED} groups; narrow it with a condition, or group by other fields"
            )));
        }
        Ok(())
    }
}

impl Evaluation<'_> {
    /// The items of an aggregate as JSON, by their sort order.
    pub(crate) fn groups(&self) -> Result<BTreeMap<Vec<u8>, String>, Error> {
        let (query, arguments) = (self.query, self.session.arguments);
        let aggregation = query
            .aggregation
            .as_ref()
            .ok_or_else(Error::unexpected_response)?;
        let related = || aggregation.paths().filter(|path| path.reads_relations());
        let groups = if query.is_local() && related().next().is_none() {
            self.merge(
                aggregation,
                &self.session.partials(query, Selection::default())?,
                &Filter::default(),
            )?
        } else {
            self.search(None, &|strategy, filter| {
                let mut fields = filter.deferred_inputs();
                fields.extend(related().flat_map(FieldPath::inputs));
                let output = if fields.is_empty() {
                    Output::Whole
                } else {
                    Output::Fields(fields)
                };
                let partials = self.partials(query, Selection::default(), strategy, output)?;
                partials
                    .map(|partials| self.merge(aggregation, &partials, filter))
                    .transpose()
            })?
        };
        Ok(aggregation.items(groups, arguments))
    }

    fn merge(
        &self,
        aggregation: &Aggregation,
        partials: &[Partial],
        filter: &Filter<'_>,
    ) -> Result<Groups, Error> {
        let groups = || partials.iter().flat_map(|partial| partial.groups.groups.values());
        let docs = groups().map(|(values, _)| match values.get(aggregation.keys.len()..) {
            Some([id, body]) => Doc::compact(id, body),
            _ => Doc::default(),
        });
        let (groups, mut docs) = self.retain(&filter.deferred, groups().collect(), docs.collect())?;
        self.attach(aggregation.paths(), &mut docs)?;
        let mut grouper = Grouper::new(aggregation, self.session.arguments, None);
        groups
            .into_iter()
            .zip(&docs)
            .try_for_each(|(group, doc)| grouper.merge(group, doc))?;
        Ok(grouper.groups)
    }
}

impl Aggregation {
    fn empty_states(&self) -> Vec<Accumulator> {
        vec![Accumulator::default(); self.measures.len()]
    }

    fn items(&self, mut groups: Groups, arguments: &Arguments) -> BTreeMap<Vec<u8>, String> {
        if self.keys.is_empty() {
            groups
                .groups
                .entry(Key::new())
                .or_insert_with(|| (Vec::new(), self.empty_states()));
        }
        let columns: Vec<_> = self.columns().collect();
        let having = self.having.as_ref().map(|having| having.bind(arguments));
        let item = |(key, (mut values, states)): (Key, Group)| {
            values.extend(
                self.measures
                    .iter()
                    .zip(states)
                    .map(|(measure, state)| state.result(measure.function)),
            );
            if let Some(having) = &having {
                let mut group = Doc::default();
                for (position, json) in values.iter().enumerate() {
                    group.fields.set(&position.to_string(), json.as_str());
                }
                having.holds(&group).then_some(())?;
            }
            let mut order = Vec::new();
            for (position, descends) in &self.sort {
                let (json, (_, field)) = values.get(*position).zip(columns.get(*position))?;
                let is_timestamp = field
                    .as_ref()
                    .is_some_and(|field| field.kind == FieldType::Timestamp);
                sort::append(&mut order, &key::of(&Value::of(json), is_timestamp), *descends);
            }
            order.extend(key);
            Some((
                order,
                json::object(columns.iter().map(|(name, _)| *name).zip(values)),
            ))
        };
        groups.groups.into_iter().filter_map(item).collect()
    }
}
