//! Compiles the endpoints that read.

use std::sync::Arc;

use super::rules::{Context, THROUGH};
use super::{Operation, check_limit};
use crate::error::{At, SchemaError, choices, ensure};
use crate::expression::{Variables, syntax};
use crate::limits::MAX_INCLUDE_DEPTH;
use crate::planning::aggregation::Aggregation;
use crate::planning::projection::Projection;
use crate::planning::query::Query;
use crate::planning::sort::Sort;
use crate::schema::collection::Collection;
use crate::schema::definition;
use crate::schema::relation::Relation;
use crate::values::path::{FieldPath, ID, Shape};

/// The documents at one level of a result.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) query: Arc<Query>,
    pub(crate) projection: Projection,
    pub(crate) computed: Vec<(String, FieldPath)>,
    pub(crate) includes: Vec<Include>,
}

#[derive(Debug)]
pub(crate) struct Include {
    pub(crate) name: String,
    pub(crate) relation: Relation,
    /// Finds the links of a many-to-many relation.
    pub(crate) link: Option<Arc<Query>>,
    pub(crate) node: Node,
    pub(crate) limit: Option<usize>,
}

pub(super) fn aggregate(
    context: &Context<'_>,
    endpoint: &definition::Endpoint,
) -> Result<Operation, SchemaError> {
    let query = context.query(
        context.at,
        context.root,
        (endpoint.filter.as_deref(), None),
        &endpoint.parameters,
    )?;
    let aggregation = Aggregation::compile(endpoint, context.shape(context.root), context.at)?;
    let mut includes = includes(context, context.at, context.root, &endpoint.include, 0)?;
    for Include { name, relation, .. } in &mut includes {
        let (at, local) = (
            format!("{}.include.{name}", context.at),
            &mut relation.link.as_mut().unwrap_or(&mut relation.target).local,
        );
        ensure(
            aggregation.position(name).is_err(),
            &at,
            "a key or an aggregate has the same name; rename that",
        )?;
        let key = aggregation
            .keys
            .iter()
            .find(|(column, path)| path == local && (!path.is_id || column == ID));
        let (column, _) = key
            .ok_or_else(|| {
                format!("a group can include only the relations of its keys; add {local} to groupBy")
            })
            .at(&at)?;
        (local.segments, local.array_at) = (vec![column.clone()], None);
    }
    context.require_extended(aggregation.is_extended() || !includes.is_empty());
    Ok(Operation::Aggregate(
        context.served(Query {
            aggregation: Some(aggregation),
            ..query
        })?,
        includes,
    ))
}

pub(super) fn documents(context: &Context<'_>, endpoint: &definition::Endpoint) -> Result<Node, SchemaError> {
    let definition::Endpoint {
        filter,
        include,
        select,
        compute,
        sort,
        ..
    } = endpoint.clone();
    let root = definition::Include {
        filter,
        include,
        select,
        compute,
        sort,
        ..definition::Include::default()
    };
    let node = node(context, context.at, (context.root, None), &root, 0)?;
    ensure(
        !endpoint.total || node.query.budget.is_some() || node.query.is_narrowed(),
        format_args!("{}.total", context.at),
        format_args!(
            "counting would read all of {}; add a condition on an indexed field that is not optional, or allow a scan with fallback: {{scan: {{maxDocuments: 10000}}}}",
            context.root.name
        ),
    )?;
    Ok(node)
}

/// Moves `author.name` from `select` to an include of `author`, and returns the fields that remain.
fn split_selection(
    context: &Context<'_>,
    collection: &Collection,
    definition: &definition::Include,
) -> (Vec<String>, Vec<definition::Include>) {
    let (mut fields, mut includes) = (Vec::new(), definition.include.clone());
    // Computed fields and includes are always returned, so naming them is harmless.
    for path in definition
        .select
        .iter()
        .filter(|path| !definition.compute.contains_key(*path))
    {
        let (name, rest) = path
            .split_once('.')
            .map_or((path.as_str(), None), |(name, rest)| (name, Some(rest)));
        if !collection.definition.relations.contains_key(name) {
            fields.push(path.clone());
            continue;
        }
        let is_new = includes.iter().all(|include| include.relation != name);
        context.require_extended(is_new || rest.is_some());
        includes.extend(is_new.then(|| definition::Include {
            relation: name.to_owned(),
            ..definition::Include::default()
        }));
        let is_whole = definition.select.iter().any(|other| other == name);
        for include in includes
            .iter_mut()
            .filter(|include| include.relation == name && !(is_whole && include.select.is_empty()))
        {
            include.select.extend(rest.map(str::to_owned));
        }
    }
    fields.extend((!definition.select.is_empty()).then(|| ID.to_owned()));
    (fields, includes)
}

pub(super) fn node(
    context: &Context<'_>,
    at: &str,
    (collection, join): (&Arc<Collection>, Option<&FieldPath>),
    definition: &definition::Include,
    depth: usize,
) -> Result<Node, SchemaError> {
    ensure(
        depth <= MAX_INCLUDE_DEPTH,
        at,
        format_args!("includes can be nested at most {MAX_INCLUDE_DEPTH} levels deep"),
    )?;
    let shape = context.shape(collection);
    let query = context.query(
        at,
        collection,
        (definition.filter.as_deref(), definition.rule.as_deref()),
        &context.endpoint.parameters,
    )?;
    let (select, included) = split_selection(context, collection, definition);
    let (variables, mut computed) = (
        Variables {
            doc: Some(shape),
            params: Some(&context.endpoint.parameters),
        },
        Vec::new(),
    );
    for (name, source) in &definition.compute {
        let at = format!("{at}.compute.{name}");
        let is_taken = name == ID
            || shape.fields.contains_key(name)
            || included.iter().any(|include| include.relation == *name);
        ensure(
            !is_taken,
            &at,
            "a field or an include has this name; choose another",
        )?;
        ensure(
            !name.is_empty() && !name.starts_with(['$', '-']) && !name.contains('.'),
            &at,
            "a name cannot be empty, start with $ or -, or contain a dot; choose another",
        )?;
        computed.push((
            name.clone(),
            syntax::parse(source)
                .and_then(|tree| FieldPath::compute(&tree, variables))
                .at(&at)?,
        ));
    }
    let sort = Sort::parse(&definition.sort, shape, &computed).at(format_args!("{at}.sort"))?;
    Ok(Node {
        query: context.served(Query {
            sort,
            join: join.cloned(),
            ..query
        })?,
        includes: includes(context, at, collection, &included, depth)?,
        projection: Projection::parse(&select, Shape { scope: None, ..shape })
            .at(format_args!("{at}.select"))?,
        computed,
    })
}

fn includes(
    context: &Context<'_>,
    at: &str,
    collection: &Arc<Collection>,
    definitions: &[definition::Include],
    depth: usize,
) -> Result<Vec<Include>, SchemaError> {
    let mut includes = Vec::<Include>::new();
    for include in definitions {
        let (name, relations) = (&include.relation, &collection.definition.relations);
        let unknown = || {
            format!(
                "the collection {} has no relation {name:?}; {}",
                collection.name,
                choices(relations.keys())
            )
        };
        let relation = relations
            .get(name)
            .ok_or_else(unknown)
            .at(format_args!("{at}.include"))?;
        let (relation, at) = (
            Relation::compile(context.compiler, collection, name, relation)?,
            format!("{at}.include.{name}"),
        );
        ensure(
            includes.iter().all(|other| other.name != *name),
            &at,
            "it is included twice; merge the two",
        )?;
        check_limit(include.limit, &at)?;
        if include.rule.as_ref().is_some_and(|rule| rule.trim() != "true") {
            let target = relation.target.collection.name.clone();
            context
                .restricted_includes
                .borrow_mut()
                .insert(at.clone(), target);
        }
        let link = relation.link.as_ref().map(|link| {
            let query = context.query(
                &format!("{at}{THROUGH}"),
                &link.collection,
                (None, None),
                &context.endpoint.parameters,
            )?;
            context.served(Query {
                join: Some(link.foreign.clone()),
                ..query
            })
        });
        let node = node(
            context,
            &at,
            (&relation.target.collection, Some(&relation.target.foreign)),
            include,
            depth + 1,
        )?;
        includes.push(Include {
            name: name.clone(),
            link: link.transpose()?,
            relation,
            node,
            limit: include.limit,
        });
    }
    Ok(includes)
}
