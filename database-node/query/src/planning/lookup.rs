//! Each use of a relation outside `include` compiles to a *lookup*: a subquery with one value per document.

use std::sync::Arc;

use cel::IdedExpr;

use crate::endpoint::rules::Context;
use crate::expression::{Expression, Variables, tree};
use crate::limits::MAX_INCLUDE_DEPTH;
use crate::planning::condition::Condition;
use crate::planning::query::Query;
use crate::schema::collection::Collection;
use crate::schema::definition::{Field, FieldType, Fields};
use crate::schema::model::Compiler;
use crate::schema::relation::{Join, Relation};
use crate::values::derived::Derived;
use crate::values::path::{FieldPath, Shape};

#[derive(Debug)]
pub(crate) struct Lookup {
    /// The last one has the conditions that concern only the related documents.
    pub(crate) hops: Vec<Hop>,
    /// The conditions that also read the outer document.
    pub(crate) correlated: Vec<Expression>,
    /// The fields of the outer document, which `correlated` and `reduction` get as parameters.
    pub(crate) outer: Vec<FieldPath>,
    pub(crate) reduction: Reduction,
}

#[derive(Debug)]
pub(crate) struct Hop {
    pub(crate) join: Join,
    pub(crate) query: Arc<Query>,
}

/// Makes one value of the related documents.
#[derive(Debug)]
pub(crate) enum Reduction {
    Exists,
    ExistsOne,
    Count,
    All(FieldPath),
    One(FieldPath),
    /// In the order of the ids.
    List(FieldPath),
}

impl Reduction {
    pub(crate) fn path(&self) -> Option<&FieldPath> {
        match self {
            Self::Exists | Self::ExistsOne | Self::Count => None,
            Self::All(path) | Self::One(path) | Self::List(path) => Some(path),
        }
    }

    /// The value without any related document, as JSON.
    pub(crate) fn empty(&self) -> &'static str {
        match self {
            Self::Exists | Self::ExistsOne => "false",
            Self::Count => "0",
            Self::All(_) => "true",
            Self::One(_) => "null",
            Self::List(_) => "[]",
        }
    }
}

impl Lookup {
    pub(crate) fn into_path(self, name: String) -> FieldPath {
        let optional = |path: &FieldPath| {
            path.field.clone().map(|field| Field {
                required: false,
                ..field
            })
        };
        let field = match &self.reduction {
            Reduction::Exists | Reduction::ExistsOne | Reduction::All(_) => {
                Some(Field::of(FieldType::Boolean).into_required())
            }
            Reduction::Count => Some(Field::of(FieldType::Integer).into_required()),
            Reduction::One(path) => optional(path),
            Reduction::List(path) => Some(Field {
                items: optional(path).map(Box::new),
                ..Field::of(FieldType::Array).into_required()
            }),
        };
        FieldPath::derive(name, field, Derived::Lookup(Box::new(self)))
    }

    /// What the coordinator reads of each related document.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &FieldPath> {
        self.correlated
            .iter()
            .flat_map(Expression::fields)
            .chain(self.reduction.path())
    }
}

/// What an expression needs in order to read relations.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    pub(crate) compiler: &'a Compiler,
    /// The endpoint. A collection's rule is also checked without one.
    pub(crate) context: Option<&'a Context<'a>>,
    /// A row rule sees all related documents. Otherwise rules would recurse, and hiding a ban would lift it.
    pub(crate) is_rule: bool,
    /// The relations that lead here.
    pub(crate) depth: usize,
}

/// The relations that a path starts with.
pub(crate) struct Chain<'a> {
    /// That of the last collection.
    pub(crate) scope: Scope<'a>,
    pub(crate) target: &'a Arc<Collection>,
    pub(crate) joins: Vec<Join>,
    pub(crate) is_list: bool,
    /// The segments after the last relation.
    pub(crate) rest: Vec<String>,
}

impl<'a> Scope<'a> {
    pub(crate) fn shape(self, collection: &'a Collection) -> Shape<'a> {
        let shape = collection.shape(&self.compiler.warnings);
        Shape {
            scope: Some(self),
            warnings: shape.warnings.filter(|_| !self.is_rule),
            ..shape
        }
    }

    /// Queries with the same name are the same.
    pub(crate) fn query(
        self,
        collection: &'a Arc<Collection>,
        join: Option<&FieldPath>,
        filters: &[IdedExpr],
        params: Option<&Fields>,
    ) -> Result<Arc<Query>, String> {
        let variables = Variables {
            doc: Some(self.shape(collection)),
            params,
        };
        let conditions = filters
            .iter()
            .map(|filter| Condition::compile(filter, tree::print(filter), variables));
        let mut conditions = conditions.collect::<Result<Vec<_>, _>>()?;
        let mut parts = vec![collection.name.to_string()];
        parts.extend(join.map(|path| format!("by {path}")));
        parts.extend(conditions.iter().map(|condition| condition.source.clone()));
        let (at, kind) = (
            self.context.map_or("", |context| context.at),
            if self.is_rule { "rule" } else { "related" },
        );
        let mut hidden_by = Vec::new();
        if let Some(context) = self.context.filter(|_| !self.is_rule) {
            context.looked_up.borrow_mut().insert(collection.name.clone());
            let rules = context.rules(at, collection, None);
            let rules = rules.map_err(|error| error.to_string())?;
            let hides = |rule: &&Condition| {
                rule.source.trim() != "true" && !conditions.iter().any(|own| own.implies(rule))
            };
            hidden_by.extend(rules.iter().filter(hides).cloned());
            conditions.extend(rules);
        }
        Ok(Arc::new(Query {
            conditions,
            hidden_by,
            join: join.cloned(),
            is_subquery: true,
            budget: self.context.and_then(Context::budget),
            ..Query::new(format!("{at}.{kind}({})", parts.join(", ")), collection)
        }))
    }
}

impl<'a> Chain<'a> {
    /// `None` if the path starts with no relation, or relations cannot be read here.
    pub(crate) fn of(shape: Shape<'a>, mut segments: &[String]) -> Result<Option<Self>, String> {
        let Some((mut scope, owner)) = shape.scope.zip(shape.collection.parse().ok()) else {
            return Ok(None);
        };
        let (mut target, mut joins, mut is_list) = (scope.compiler.collection(&owner)?, Vec::new(), false);
        while let Some((name, rest)) = segments.split_first()
            && let Some(definition) = target.definition.relations.get(name)
        {
            scope.depth += 1;
            if scope.depth > MAX_INCLUDE_DEPTH {
                return Err(format!(
                    "{name} is more than {MAX_INCLUDE_DEPTH} relations away; declare a more direct relation"
                ));
            }
            let relation = Relation::compile(scope.compiler, target, name, definition)
                .map_err(|error| error.to_string())?;
            is_list |= !relation.is_to_one();
            joins.extend(relation.link.into_iter().chain([relation.target]));
            (target, segments) = (scope.compiler.collection(&definition.collection)?, rest);
        }
        Ok((!joins.is_empty()).then(|| Self {
            scope,
            target,
            joins,
            is_list,
            rest: segments.to_vec(),
        }))
    }

    pub(crate) fn hops(&self, filters: &[IdedExpr], params: Option<&Fields>) -> Result<Vec<Hop>, String> {
        let hop = |(number, join): (usize, &Join)| {
            let filters = if number == self.joins.len() { filters } else { &[] };
            Ok(Hop {
                query: self
                    .scope
                    .query(&join.collection, Some(&join.foreign), filters, params)?,
                join: join.clone(),
            })
        };
        (1..).zip(&self.joins).map(hop).collect()
    }

    /// A field of the related document. With `members`, also of each document of a list.
    pub(crate) fn field(&self, segments: &[String], members: bool) -> Result<FieldPath, String> {
        let relation = segments
            .get(..segments.len() - self.rest.len())
            .unwrap_or_default()
            .join(".");
        if self.is_list && !members {
            return Err(format!(
                "{relation} is a list of related documents; in an expression, use size(doc.{relation}), or exists, all or map, as in doc.{relation}.map(x, x.id)"
            ));
        }
        if self.rest.is_empty() {
            return Err(format!(
                "{relation} is a relation; name one of its fields, as in {relation}.id, or return it with include"
            ));
        }
        let path = self
            .scope
            .shape(self.target)
            .resolve(self.rest.clone(), members)?;
        let name = tree::print(&tree::select("doc", segments.to_vec()));
        let (name, reduction) = if self.is_list || path.is_multiple() {
            (name + "[]", Reduction::List(path))
        } else {
            (name, Reduction::One(path))
        };
        let path = Lookup {
            hops: self.hops(&[], None)?,
            correlated: Vec::new(),
            outer: Vec::new(),
            reduction,
        }
        .into_path(name);
        Ok(if members { path.into_members() } else { path })
    }
}
