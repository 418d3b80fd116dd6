//! A query of one collection: what a shard executes for an endpoint, an include, a write step or a reference.

use std::borrow::Cow;
use std::sync::Arc;

use pliantdb_core::{Error, Refusal};

use crate::error::{SchemaError, ensure};
use crate::execution::call::Arguments;
use crate::execution::find::FIND;
use crate::execution::protocol::{Partial, Strategy};
use crate::limits::{DEFAULT_BUDGET, MAX_OPTIONAL_CONDITIONS};
use crate::planning::access::Planner;
use crate::planning::aggregation::Aggregation;
use crate::planning::comparison::Selectivity;
use crate::planning::condition::{Condition, Form};
use crate::planning::filter::{Constraint, Filter};
use crate::planning::plan::Constraints;
use crate::planning::sort::Sort;
use crate::schema::collection::Collection;
use crate::schema::index::Index;
use crate::values::json::Doc;
use crate::values::key::{Key, KeySet};
use crate::values::path::FieldPath;

#[derive(Debug)]
pub(crate) struct Query {
    /// Its path in the definition, by which nodes refer to it.
    pub(crate) name: String,
    pub(crate) collection: Arc<Collection>,
    /// Includes the row rules.
    pub(crate) conditions: Vec<Condition>,
    pub(crate) sort: Option<Sort>,
    /// The field that must equal a key of the parent document.
    pub(crate) join: Option<FieldPath>,
    pub(crate) aggregation: Option<Aggregation>,
    /// The declared scan budget.
    pub(crate) budget: Option<u64>,
    /// Whether it serves a lookup or a semi-join. Its rows then have no order, and any of them fill a limit.
    pub(crate) is_subquery: bool,
    /// The conditions of row rules that hide documents from a lookup, and that its own conditions do not repeat.
    pub(crate) hidden_by: Vec<Condition>,
}

impl Query {
    pub(crate) fn new(name: String, collection: &Arc<Collection>) -> Self {
        Self {
            name,
            collection: Arc::clone(collection),
            conditions: Vec::new(),
            sort: None,
            join: None,
            aggregation: None,
            budget: None,
            is_subquery: false,
            hidden_by: Vec::new(),
        }
    }

    /// Whether it uses an index, and its conditions are known to be quick. CEL has no cost limit, so only comparisons are.
    pub(crate) fn is_bounded(&self) -> bool {
        let is_simple = |condition: &Condition| match &condition.form {
            Form::Comparison(comparison) => comparison.path.derived.is_none(),
            _ => !condition.reads_document(),
        };
        self.budget.is_none()
            && self.conditions.iter().all(is_simple)
            && self
                .sort
                .iter()
                .flat_map(Sort::paths)
                .all(|path| path.derived.is_none())
    }

    pub(crate) fn join_constraint(&self, keys: KeySet) -> Option<Constraint<'_>> {
        self.join.as_ref().map(|path| Constraint {
            path,
            selectivity: Selectivity::Point,
            keys,
        })
    }

    pub(crate) fn filter(&self, arguments: &Arguments, strategy: Option<&Strategy>) -> Filter<'_> {
        match strategy {
            Some(strategy) => Filter::resolve(&self.conditions, arguments, &strategy.resolved),
            None => Filter::bind(&self.conditions, arguments),
        }
    }

    /// The positions of a document's join keys among the sorted `keys`. Without a join, there is one list.
    pub(crate) fn lists_of(&self, doc: &Doc<'_>, keys: &[Key]) -> Vec<usize> {
        match &self.join {
            Some(join) => join
                .keys(doc)
                .iter()
                .filter_map(|key| keys.binary_search(key).ok())
                .collect(),
            None => vec![0],
        }
    }

    pub(crate) fn max_documents(&self) -> u64 {
        self.budget.unwrap_or(DEFAULT_BUDGET)
    }

    pub(crate) fn check_budget(&self, partials: &[Partial]) -> Result<(), Error> {
        if partials.iter().map(|partial| partial.examined).sum::<u64>() > self.max_documents() {
            return Err(self.over_budget(partials.iter().any(|partial| partial.lacks_index), ""));
        }
        Ok(())
    }

    /// `others` follows the name of the collection.
    pub(crate) fn over_budget(&self, lacks_index: bool, others: &str) -> Error {
        let (name, collection, budget) = (&self.name, &self.collection.name, self.max_documents());
        if lacks_index && self.collection.indexes.iter().any(Index::is_outdated) {
            return Error::Unavailable(format!(
                "{name} needs an index of {collection}{others} that is not built or has the keys of an earlier release, and a scan exceeds {budget} documents; once all nodes are upgraded, apply the schema again to rebuild it"
            ));
        }
        if lacks_index {
            return Error::Unavailable(format!(
                "{name} needs an index of {collection}{others} that is not built, and a scan exceeds {budget} documents; retry when the schema status shows it as ready"
            ));
        }
        let advice = self.advice(&Filter::outline(&mut self.conditions.iter()));
        let advice = advice.unwrap_or_else(|| "narrow it with a condition on an indexed field".to_owned());
        let parent = if name == FIND { "" } else { "fallback.scan." };
        Refusal::OverBudget.error(format_args!("{name} examined more than {budget} documents of {collection}{others}; {advice}, or raise {parent}maxDocuments"))
    }

    /// Those of the filter, after that of the join.
    pub(crate) fn constraints<'a>(&'a self, filter: &'a Filter<'a>) -> Cow<'a, [Constraint<'a>]> {
        match self.join_constraint(KeySet::default()) {
            Some(join) => [&[join], filter.constraints.as_slice()].concat().into(),
            None => Cow::Borrowed(&filter.constraints),
        }
    }

    /// The order of the rows. An aggregate or a subquery needs none.
    pub(crate) fn sort_for(&self, filter: &Filter<'_>) -> Option<Sort> {
        let natural = || Constraints(&self.constraints(filter)).natural_sort(&self.collection);
        (self.aggregation.is_none() && !self.is_subquery).then(|| self.sort.clone().unwrap_or_else(natural))
    }

    /// The order of a call's rows.
    pub(crate) fn bound_sort(&self, arguments: &Arguments) -> Option<Sort> {
        self.sort
            .clone()
            .or_else(|| self.sort_for(&Filter::bind(&self.conditions, arguments)))
    }

    pub(crate) fn deferred_sort(&self) -> Option<&Sort> {
        self.sort.as_ref().filter(|sort| sort.is_deferred())
    }

    /// Whether the shards can filter and sort its documents without the coordinator.
    pub(crate) fn is_local(&self) -> bool {
        self.deferred_sort().is_none()
            && !self
                .conditions
                .iter()
                .any(|condition| condition.expression.reads_relations())
    }

    /// The outline of a call in which no optional condition applies.
    pub(crate) fn mandatory(&self) -> Filter<'_> {
        Filter::outline(
            &mut self
                .conditions
                .iter()
                .filter(|condition| condition.guards.is_empty()),
        )
    }

    /// Whether an index narrows every call.
    pub(crate) fn is_narrowed(&self) -> bool {
        let filter = self.mandatory();
        let planner = Planner::new(self, &filter, None);
        planner.own().plan.narrows_any() || planner.other_sides().next().is_some()
    }

    /// Names an index that would serve the query, which can be one of a related collection.
    pub(crate) fn advice(&self, filter: &Filter<'_>) -> Option<String> {
        let constraints = [&*self.constraints(filter), &filter.restrictions].concat();
        let related = filter.unresolved.iter().flat_map(|join| {
            [&join.source]
                .into_iter()
                .chain(join.link.iter().map(|link| &link.query))
        });
        let related = related
            .filter(|query| !query.is_narrowed())
            .filter_map(|query| query.advice(&query.mandatory()));
        let branches = filter
            .unions
            .iter()
            .flatten()
            .filter_map(|branch| self.advice(branch));
        let own = Constraints(&constraints).advice(&self.collection, self.sort_for(filter).as_ref());
        own.clone()
            .filter(|_| !constraints.is_empty())
            .or_else(|| related.chain(branches).next())
            .or(own)
    }

    /// Refuses a query that would scan its collection in any call, unless it declares a budget. Returns whether it is served only
    /// by a union or a semi-join in some call.
    pub(crate) fn check_served(&self) -> Result<bool, SchemaError> {
        let conditions = self
            .conditions
            .iter()
            .filter(|condition| condition.reads_document());
        let (optional, always): (Vec<_>, Vec<_>) =
            conditions.partition(|condition| !condition.guards.is_empty());
        ensure(
            optional.len() <= MAX_OPTIONAL_CONDITIONS,
            &self.name,
            format_args!(
                "it has {} optional conditions, but the limit is {MAX_OPTIONAL_CONDITIONS}",
                optional.len()
            ),
        )?;
        if self.budget.is_some() {
            return Ok(false);
        }
        let mut needs_other_side = false;
        for combination in 0..1u32 << optional.len() {
            let chosen = (0..)
                .zip(&optional)
                .filter(|(bit, _)| (combination >> bit) & 1 == 1)
                .map(|(_, condition)| condition);
            let active: Vec<&Condition> = always.iter().chain(chosen).copied().collect();
            let filter = Filter::outline(&mut active.iter().copied());
            let sort = self.sort_for(&filter);
            let planner = Planner::new(self, &filter, sort.as_ref());
            let plan = planner.own().plan;
            if plan.narrows_any() || (active.is_empty() && self.join.is_none() && plan.order.is_some()) {
                continue;
            }
            if planner.other_sides().next().is_some() {
                needs_other_side = true;
                continue;
            }
            let sources: Vec<_> = active
                .iter()
                .map(|condition| format!("({})", condition.source))
                .collect();
            let when = match (optional.is_empty(), sources.is_empty()) {
                (true, _) => String::new(),
                (false, true) => " when no optional condition applies".to_owned(),
                (false, false) => format!(" when only {} applies", sources.join(" && ")),
            };
            let advice = self.advice(&filter).unwrap_or_else(|| {
                "add a condition that compares an indexed field using ==, in, <, > or startsWith".to_owned()
            });
            return Err(SchemaError::new(
                &self.name,
                format!(
                    "no index serves this query{when}, so it would read all of {}; {advice}, or allow a scan with fallback: {{scan: {{maxDocuments: 10000}}}}",
                    self.collection.name
                ),
            ));
        }
        Ok(needs_other_side)
    }
}
