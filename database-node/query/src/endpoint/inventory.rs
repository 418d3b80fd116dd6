//! Collects everything that an endpoint reads, also through the relations in its expressions.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::audience::attributes;
use super::{Include, Node, Operation, StepKind};
use crate::error::SchemaError;
use crate::expression::Expression;
use crate::planning::condition::{Condition, Form};
use crate::planning::query::Query;
use crate::planning::sort::Sort;
use crate::values::derived::Derived;
use crate::values::path::FieldPath;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Role {
    /// That of the endpoint, an include or a step.
    Declared,
    Lookup,
    /// Runs only if the planner starts from the related side.
    SemiJoin,
}

#[derive(Debug, Default)]
pub(crate) struct Inventory {
    /// That of `from` comes first.
    pub(crate) queries: Vec<Arc<Query>>,
    /// One per query.
    pub(crate) roles: Vec<Role>,
    pub(crate) reads_user: bool,
    pub(crate) user_attributes: BTreeSet<String>,
    pub(crate) reads_now: bool,
    /// Whether an expression or a path is an [extended part](crate::Definition::extended_part).
    pub(crate) is_extended: bool,
}

impl Inventory {
    pub(super) fn of(operation: &Operation) -> Self {
        let mut inventory = Self::default();
        match operation {
            Operation::Documents(node) => inventory.node(node),
            Operation::Aggregate(query, includes) => {
                inventory.query(query, Role::Declared);
                inventory.includes(includes);
            }
            Operation::Write(steps, returning) => {
                for step in steps {
                    match &step.kind {
                        StepKind::Insert(id) => id.iter().for_each(|id| inventory.expression(id)),
                        StepKind::Upsert(id) => inventory.expression(id),
                        StepKind::Update | StepKind::Delete | StepKind::Get => {
                            inventory.query(&step.scope, Role::Declared);
                        }
                    }
                    step.rules
                        .iter()
                        .for_each(|rule| inventory.expression(&rule.expression));
                    step.set.iter().for_each(|(_, value)| inventory.expression(value));
                }
                if let Some(returning) = returning {
                    inventory.node(&returning.node);
                }
            }
            Operation::Function => inventory.user_attributes.extend(attributes(&[])),
            Operation::Faulty(_) => {}
        }
        inventory
    }

    pub(super) fn check_lookups_are_served(&self) -> Result<(), SchemaError> {
        let queries = self.queries.iter().zip(&self.roles);
        let mut lookups = queries.filter(|(_, role)| **role == Role::Lookup);
        lookups.try_for_each(|(query, _)| query.check_served().map(drop))
    }

    fn node(&mut self, node: &Node) {
        self.query(&node.query, Role::Declared);
        node.computed.iter().for_each(|(_, path)| self.path(path));
        self.includes(&node.includes);
    }

    fn includes(&mut self, includes: &[Include]) {
        for include in includes {
            include
                .link
                .iter()
                .for_each(|link| self.query(link, Role::Declared));
            self.node(&include.node);
        }
    }

    fn query(&mut self, query: &Arc<Query>, role: Role) {
        if let Some((_, known)) = self
            .queries
            .iter()
            .zip(&mut self.roles)
            .find(|(other, _)| other.name == query.name)
        {
            if role != Role::SemiJoin {
                *known = role;
            }
            return;
        }
        self.queries.push(Arc::clone(query));
        self.roles.push(role);
        query.conditions.iter().for_each(|condition| match query.join {
            // It always starts from its parents, so it runs no semi-join.
            Some(_) => self.expression(&condition.expression),
            None => self.condition(condition),
        });
        query
            .sort
            .iter()
            .flat_map(Sort::paths)
            .for_each(|path| self.path(path));
        if let Some(aggregation) = &query.aggregation {
            aggregation.paths().for_each(|path| self.path(path));
            aggregation
                .having
                .iter()
                .for_each(|having| self.expression(having));
        }
    }

    fn condition(&mut self, condition: &Condition) {
        self.expression(&condition.expression);
        match &condition.form {
            Form::SemiJoin(join) => {
                self.query(&join.source, Role::SemiJoin);
                join.link
                    .iter()
                    .for_each(|link| self.query(&link.query, Role::SemiJoin));
            }
            Form::Union(branches) => branches.iter().flatten().for_each(|part| self.condition(part)),
            Form::Comparison(_) | Form::Opaque => {}
        }
    }

    fn expression(&mut self, expression: &Expression) {
        self.reads_user |= expression.reads_user();
        let paths = expression.user_paths();
        self.user_attributes
            .extend(paths.iter().flat_map(|path| attributes(path)));
        self.reads_now |= expression.reads_now();
        self.is_extended |= expression.is_extended();
        expression.fields().for_each(|path| self.path(path));
    }

    fn path(&mut self, path: &FieldPath) {
        self.is_extended |= path.derived.is_some();
        match path.derived.as_deref() {
            None => {}
            Some(Derived::Expression(expression)) => self.expression(expression),
            Some(Derived::Lookup(lookup)) => {
                lookup
                    .hops
                    .iter()
                    .for_each(|hop| self.query(&hop.query, Role::Lookup));
                lookup
                    .correlated
                    .iter()
                    .for_each(|condition| self.expression(condition));
                lookup
                    .outer
                    .iter()
                    .chain(lookup.reduction.path())
                    .for_each(|path| self.path(path));
            }
        }
    }
}
