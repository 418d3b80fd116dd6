//! Refuses a call that omits a parameter, if a condition would then select unintended documents.
//!
//! An omitted parameter is null, and so is a missing field. So `doc.token == params.token` would match every document without a
//! token.

use std::collections::BTreeMap;
use std::sync::Arc;

use cel::common::ast::operators;

use super::Operation;
use super::inventory::{Inventory, Role};
use crate::error::Violation;
use crate::execution::call::Arguments;
use crate::expression::{Expression, Input, Operand};
use crate::planning::condition::{Condition, Form};
use crate::planning::query::Query;
use crate::schema::definition::Fields;
use crate::values::json::Doc;
use crate::values::path::FieldPath;

#[derive(Debug, Default)]
pub(crate) struct Omissions {
    /// The optional parameters that a condition cannot do without, and the reason.
    needed: BTreeMap<String, (FieldPath, String)>,
    /// The steps in which every condition is optional, with the guards of each condition.
    optional_steps: Vec<(String, Vec<Vec<Expression>>)>,
}

impl Omissions {
    pub(super) fn of(operation: &Operation, inventory: &Inventory, parameters: &Fields) -> Self {
        let mut omissions = Self::default();
        for (query, role) in inventory.queries.iter().zip(&inventory.roles) {
            let step = match operation {
                Operation::Write(steps, _) => steps.iter().find(|step| step.at == query.name),
                _ => None,
            };
            // The test for null usually stands outside the loop over a relation.
            let tests = match role {
                Role::Declared => std::slice::from_ref(query),
                Role::Lookup => &inventory.queries,
                Role::SemiJoin => continue,
            };
            for condition in &query.conditions {
                omissions.add_comparisons((query, condition), tests, parameters, step.is_some());
            }
            if let Some(step) = step {
                // The row rules come last. They leave all of the caller's documents, as do other conditions on the user.
                let own = query.conditions.iter().rev().skip(step.rules.len());
                omissions.add_step(
                    &step.at,
                    own.filter(|condition| !condition.expression.reads_user()),
                );
            }
        }
        omissions
    }

    /// `tests` are the queries in which a test for null counts.
    fn add_comparisons(
        &mut self,
        (query, condition): (&Query, &Condition),
        tests: &[Arc<Query>],
        parameters: &Fields,
        is_write: bool,
    ) {
        // A test for null shows that the author expects the omission.
        let is_tested = |parameter: &FieldPath| {
            let conditions = tests.iter().flat_map(|query| &query.conditions);
            conditions.flat_map(|condition| condition.expression.equalities()).any(|pair| {
                matches!(pair, (_, Operand::Input(Input::Parameter(tested)), Operand::Null) if parameter.segments.starts_with(&tested.segments))
            })
        };
        for pair in condition.expression.equalities() {
            let (operator, parameter, field) = match pair {
                (
                    operator,
                    Operand::Input(Input::Parameter(parameter)),
                    Operand::Input(Input::Field(field)),
                ) => (operator, parameter, Some(field)),
                (operator, Operand::Input(Input::Parameter(parameter)), Operand::Part) => {
                    (operator, parameter, None)
                }
                _ => continue,
            };
            // A search by any of several required fields needs only one of its parameters.
            let is_alternative = !is_write && matches!(condition.form, Form::Union(_));
            let is_present = field.is_some_and(|field| {
                field.is_id || (is_alternative && is_required(&query.collection.definition.fields, field))
            });
            let field = field.map_or("the compared value".to_owned(), ToString::to_string);
            let matched = match operator {
                _ if is_required(parameters, parameter) || is_tested(parameter) => continue,
                operators::NOT_EQUALS if is_write => "has",
                operators::EQUALS | operators::IN if !is_present => "lacks",
                _ => continue,
            };
            let reason = format!(
                "is required, because {} would otherwise match every document that {matched} {field}; give a value",
                query.name
            );
            self.needed
                .entry(parameter.to_string())
                .or_insert((parameter.clone(), reason));
        }
    }

    fn add_step<'c>(&mut self, at: &str, conditions: impl Iterator<Item = &'c Condition>) {
        let guards: Vec<Vec<_>> = conditions.map(|condition| condition.guards.clone()).collect();
        if !guards.is_empty() && guards.iter().all(|guards| !guards.is_empty()) {
            self.optional_steps.push((at.to_owned(), guards));
        }
    }

    pub(crate) fn violations(&self, arguments: &Arguments) -> Vec<Violation> {
        if self.needed.is_empty() && self.optional_steps.is_empty() {
            return Vec::new();
        }
        let parameters = Doc::new("", &arguments.params);
        let is_null = |parameter: &FieldPath| parameter.json(&parameters) == "null";
        let needed = self.needed.iter().filter(|(_, (path, _))| is_null(path));
        let needed = needed.map(|(name, (_, reason))| Violation::new(name, reason));
        let skipped_by = |guards: &Vec<Expression>| {
            let holding = guards
                .iter()
                .filter(|guard| guard.bind(arguments).holds(&Doc::default()));
            let parameter = holding
                .flat_map(Expression::parameters)
                .find(|path| is_null(path));
            parameter.map(ToString::to_string)
        };
        let unconditional = self.optional_steps.iter().filter_map(|(at, conditions)| {
            let names: Vec<_> = conditions.iter().rev().map(skipped_by).collect::<Option<_>>()?;
            Some(Violation::new(
                names.first()?,
                format!(
                    "is required, because {at} would otherwise match every document that the caller may change; give {}",
                    names.join(" or ")
                ),
            ))
        });
        needed.chain(unconditional).collect()
    }
}

fn is_required(fields: &Fields, path: &FieldPath) -> bool {
    let innermost = path.segments.iter().try_fold(fields, |fields, name| {
        fields
            .get(name)
            .filter(|field| field.required)
            .map(|field| &field.fields)
    });
    // The id of an earlier step is always set.
    innermost.is_some() || path.top().starts_with('$')
}
