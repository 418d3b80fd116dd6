//! Shows how an endpoint is executed.

use std::fmt;

use pliantdb_core::{ApiName, CollectionName};
use serde::Serialize;

use crate::endpoint::inventory::Role;
use crate::endpoint::{Endpoint, Include, Node, Operation};
use crate::planning::access::{Pass, Planner, Side};
use crate::planning::comparison::Selectivity;
use crate::planning::condition::{Condition, Form};
use crate::schema::group_keys;

use crate::planning::fan_out::FanOut;
use crate::planning::filter::Filter;
use crate::planning::plan::{Constraints, Source};
use crate::planning::query::Query;

/// The plans of an endpoint when all its optional conditions apply and all indexes are built.
#[derive(Debug, Clone, Serialize)]
pub struct Explanation {
    endpoint: ApiName,
    version: u32,
    /// Its route, its steps and the form of its response.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    details: Vec<Detail>,
    queries: Vec<QueryPlan>,
    /// Why the endpoint is disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// How one collection is read, once all indexes are built.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct QueryPlan {
    /// The query's path in the definition.
    query: String,
    collection: CollectionName,
    /// `id`, `index`, `union` or `scan`.
    access: &'static str,
    index: Option<Vec<String>>,
    /// The conditions that narrow the documents to read.
    index_conditions: Vec<String>,
    /// The conditions that are tested on each document read.
    residual_filter: Vec<String>,
    sort: Vec<String>,
    sorts_in_memory: bool,
    max_documents: u64,
    /// At most.
    shards_touched: usize,
    shards: usize,
    fan_out: FanOut,
    #[serde(skip_serializing_if = "Option::is_none")]
    suggestion: Option<String>,
    /// The other sides that it can start from, and what it computes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    details: Vec<Detail>,
}

#[derive(Debug, Clone, Serialize)]
struct Detail {
    kind: &'static str,
    value: String,
}

impl Endpoint {
    /// `shards` is the number of the database's shards.
    #[must_use]
    pub fn explain(&self, shards: usize) -> Explanation {
        let queries = self.queries();
        Explanation {
            endpoint: self.name.clone(),
            version: self.version,
            details: overview(self),
            error: self.check_usable().err().map(|error| error.to_string()),
            queries: queries
                .iter()
                .zip(&self.inventory.roles)
                .map(|(query, role)| explain(self, query, *role, shards))
                .collect(),
        }
    }
}

fn overview(endpoint: &Endpoint) -> Vec<Detail> {
    let (definition, mut details) = (&endpoint.definition, Vec::new());
    let mut add = |kind, value| details.push(Detail { kind, value });
    if let Some(method) = definition.method {
        add("route", format!("{} {}", method.as_str(), endpoint.path()));
    }
    for (step, source) in endpoint.steps().iter().zip(&definition.write) {
        let parts = [
            Some(step.collection.name.to_string()),
            source.id.as_ref().map(|id| format!("id {id}")),
            source.merge.as_ref().map(|patch| format!("merges {patch}")),
            source.limit.map(|limit| format!("limit {limit}")),
        ];
        add(
            step.kind.name(),
            Vec::from_iter(parts.into_iter().flatten()).join(", "),
        );
    }
    if let Operation::Write(_, Some(returning)) = &endpoint.operation {
        add("returning", format!("the documents of write[{}]", returning.step));
    }
    if definition.single {
        add("single", "one item, or 404".to_owned());
    }
    if definition.live {
        let collections = endpoint.actions().into_iter().map(|(_, name)| name.as_str());
        add(
            "live",
            format!(
                "runs again after a write to {}",
                Vec::from_iter(collections).join(", ")
            ),
        );
    }
    details
}

fn explain(endpoint: &Endpoint, query: &Query, role: Role, shards: usize) -> QueryPlan {
    let mut plan = QueryPlan::new(query, shards);
    let filter = Filter::outline(&mut query.conditions.iter());
    let constraints = query.constraints(&filter);
    plan.fan_out = endpoint.fan_out(query, Constraints(&constraints));
    plan.shards_touched = match plan.fan_out {
        FanOut::One => 1,
        FanOut::Two => shards.min(2),
        FanOut::PerKey | FanOut::All => shards,
    };
    plan.suggestion = query.shard_by_candidate(Constraints(&constraints)).map(|field| format!("set collections.{}.shardBy to {field} to call one shard per value, if the field has many values and never changes", query.collection.name));
    let mut add = |kind, value: &str| {
        plan.details.push(Detail {
            kind,
            value: value.to_owned(),
        });
    };
    match role {
        Role::Declared => {}
        Role::Lookup => add("lookup", "one read for all parent documents"),
        Role::SemiJoin => add("semi-join", "replaces the lookup if this side is more selective"),
    }
    let node = match &endpoint.operation {
        Operation::Documents(root) => node_of(root, query),
        Operation::Write(_, Some(returning)) => node_of(&returning.node, query),
        Operation::Aggregate(_, includes) => included_node(includes, query),
        _ => None,
    };
    for (name, path) in node.iter().flat_map(|node| &node.computed) {
        add("compute", &format!("{name}: {path}"));
    }
    if endpoint
        .queries()
        .first()
        .is_some_and(|root| root.name == query.name)
    {
        let definition = &endpoint.definition;
        for entry in &definition.group_by {
            add(
                "group by",
                &group_keys::named(entry)
                    .map_or_else(|| entry.clone(), |(name, source)| format!("{name}: {source}")),
            );
        }
        for (name, source) in &definition.aggregate {
            add("aggregate", &format!("{name}: {source}"));
        }
        definition.having.iter().for_each(|having| add("having", having));
        if definition.total {
            add("total", "counts all matches");
        }
    }
    plan
}

fn node_of<'n>(node: &'n Node, query: &Query) -> Option<&'n Node> {
    (node.query.name == query.name)
        .then_some(node)
        .or_else(|| included_node(&node.includes, query))
}

fn included_node<'n>(includes: &'n [Include], query: &Query) -> Option<&'n Node> {
    includes.iter().find_map(|include| node_of(&include.node, query))
}

fn describe(passes: &[Pass<'_>]) -> String {
    let sources = passes.iter().map(|pass| match pass.plan.source {
        Source::Ids => "id".to_owned(),
        Source::Index { index, .. } => index.to_string(),
        Source::Scan => "scan".to_owned(),
    });
    sources.collect::<Vec<_>>().join(" and ")
}

fn narrows(condition: &Condition, passes: &[Pass<'_>]) -> bool {
    match &condition.form {
        Form::Comparison(comparison) => {
            comparison.selectivity() != Selectivity::None
                && passes.iter().all(|pass| pass.plan.narrows(&comparison.path))
        }
        Form::SemiJoin(join) => {
            join.is_served
                && passes
                    .iter()
                    .all(|pass| pass.keys.is_some() && pass.plan.narrows(&join.back.foreign))
        }
        Form::Union(branches) => {
            passes
                .last()
                .is_some_and(|last| last.branches.len() == branches.len())
                && branches
                    .iter()
                    .zip(passes.chunks(1))
                    .all(|(branch, pass)| branch.iter().any(|part| narrows(part, pass)))
        }
        Form::Opaque => false,
    }
}

impl QueryPlan {
    /// For a query that calls every shard.
    pub(crate) fn new(query: &Query, shards: usize) -> Self {
        let filter = Filter::outline(&mut query.conditions.iter());
        let sort = query.sort_for(&filter);
        let planner = Planner::new(query, &filter, sort.as_ref());
        let mut sides = Vec::new();
        if query.is_local() || planner.own().is_direct() {
            let side = planner.preferred();
            sides.extend(planner.passes(side).map(|passes| (side, passes)));
        } else {
            sides.extend(planner.other_sides());
            let own = planner.own();
            sides.extend(
                (sides.is_empty() || own.plan.narrows_any() || own.plan.order.is_some())
                    .then(|| (Side::Own, vec![own])),
            );
        }
        let mut sides = sides.into_iter();
        let (side, passes) = sides.next().unwrap_or_default();
        let union = matches!(side, Side::Union(_)).then(|| Detail {
            kind: "union of",
            value: describe(&passes),
        });
        let alternatives = sides.map(|(_, passes)| Detail {
            kind: "alternative",
            value: describe(&passes) + ", if it examines fewer documents",
        });
        let (narrowing, residual): (Vec<_>, Vec<_>) = query
            .conditions
            .iter()
            .partition(|condition| narrows(condition, &passes));
        let sources = |conditions: Vec<&Condition>| {
            conditions
                .iter()
                .map(|condition| condition.source.clone())
                .collect::<Vec<_>>()
        };
        let (mut index_conditions, mut residual_filter) = (sources(narrowing), sources(residual));
        if let Some(join) = &query.join {
            (if planner.own().plan.narrows(join) {
                &mut index_conditions
            } else {
                &mut residual_filter
            })
            .insert(0, format!("doc.{join} matches the parent document"));
        }
        let (access, index) = match passes.first().map(|pass| pass.plan.source) {
            _ if union.is_some() => ("union", None),
            Some(Source::Ids) => ("id", None),
            Some(Source::Index { index, .. }) => ("index", Some(index.fields())),
            Some(Source::Scan) | None => ("scan", None),
        };
        let signed = |name: String, descends: bool| if descends { format!("-{name}") } else { name };
        let fields = sort.iter().flat_map(|sort| {
            sort.fields
                .iter()
                .map(|(path, descends)| signed(path.to_string(), *descends))
                .chain([signed("id".to_owned(), sort.id_descends)])
        });
        let has_one_id = query
            .constraints(&filter)
            .iter()
            .any(|constraint| constraint.path.is_id && constraint.selectivity == Selectivity::Point);
        Self {
            query: query.name.clone(),
            collection: query.collection.name.clone(),
            access,
            index,
            index_conditions,
            residual_filter,
            sort: fields.collect(),
            sorts_in_memory: sort.is_some()
                && passes.iter().any(|pass| pass.plan.order.is_none())
                && !has_one_id,
            max_documents: query.max_documents(),
            shards_touched: shards,
            fan_out: FanOut::All,
            suggestion: None,
            shards,
            details: union.into_iter().chain(alternatives).collect(),
        }
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (version {})", self.endpoint, self.version)?;
        if let Some(error) = &self.error {
            write!(f, "\n{error}")?;
        }
        for Detail { kind, value } in &self.details {
            write!(f, "\n  {kind:17} {value}")?;
        }
        self.queries.iter().try_for_each(|plan| write!(f, "\n{plan}"))
    }
}

impl fmt::Display for QueryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let access = match (&self.index, self.access) {
            (Some(fields), _) => format!("by the index [{}]", fields.join(", ")),
            (None, "id") => "by id".to_owned(),
            (None, "union") => "by a union".to_owned(),
            (None, _) => "by a scan".to_owned(),
        };
        write!(f, "{}: reads {} {access}", self.query, self.collection)?;
        let sort = self.sort.join(", ") + if self.sorts_in_memory { " (in memory)" } else { "" };
        for (label, value) in [
            ("index conditions", self.index_conditions.join(" && ")),
            ("residual filter", self.residual_filter.join(" && ")),
            ("sort", sort),
        ] {
            write!(
                f,
                "\n  {label:17} {}",
                if value.is_empty() { "none" } else { &value }
            )?;
        }
        write!(
            f,
            "\n  {:17} {} documents\n  {:17} {} of {}",
            "budget", self.max_documents, "shards", self.shards_touched, self.shards
        )?;
        if self.fan_out == FanOut::PerKey && self.shards > 1 {
            write!(f, " at most: only those of its keys")?;
        }
        if let Some(suggestion) = &self.suggestion {
            write!(f, "\n  {:17} {suggestion}", "suggestion")?;
        }
        self.details
            .iter()
            .try_for_each(|Detail { kind, value }| write!(f, "\n  {kind:17} {value}"))
    }
}
