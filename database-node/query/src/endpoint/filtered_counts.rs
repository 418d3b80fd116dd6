//! Refuses a write step that decides on related documents of which a row rule hides some.
//!
//! `size(doc.bookings) < doc.seats` must count every booking, but `size(doc.bookings) > 0` may mean the caller's own. Only the
//! author knows, and both can be stated: a step's `rule` sees all documents, and a filter can repeat the row rule.

use super::Step;
use crate::error::SchemaError;
use crate::expression::Expression;
use crate::planning::comparison::Selectivity;
use crate::planning::condition::{Condition, Form};
use crate::planning::lookup::{Lookup, Reduction};
use crate::planning::query::Query;
use crate::values::key::KeySet;

/// `rule` is the one that a `rule` of the step would replace.
pub(super) fn refuse(step: &Step, rule: Option<&str>) -> Result<(), SchemaError> {
    let refusal = |key: &str, (query, hiding): (&Query, &Condition), alternative: String| {
        SchemaError::new(
            format!("{}.{key}", step.at),
            format!(
                "it depends on all related documents of {}, but the row rule {:?} hides some of them; {alternative}to use only the visible ones, repeat the rule in a filter, as in filter(x, {})",
                query.collection.name,
                hiding.source,
                hiding.source.replace("doc.", "x."),
            ),
        )
    };
    for condition in &step.scope.conditions {
        if let Some(found) = hidden(step, &condition.expression, Use::Condition) {
            let both = rule.map_or(condition.source.clone(), |rule| {
                format!("({rule}) && ({})", condition.source)
            });
            let alternative =
                format!("to use all, move the condition to the step's rule, as in rule: {both:?}; ");
            return Err(refusal("where", found, alternative));
        }
    }
    step.set.iter().try_for_each(|(name, value)| {
        hidden(step, value, Use::Value).map_or(Ok(()), |found| {
            Err(refusal(&format!("set.{name}"), found, String::new()))
        })
    })
}

#[derive(Clone, Copy, PartialEq)]
enum Use {
    /// A hidden document may make it false.
    Condition,
    /// A hidden document may make it null.
    Value,
    /// It selects what is counted.
    Counted,
}

/// The first lookup whose hidden documents matter, and the rule that hides them.
fn hidden<'e>(step: &Step, expression: &'e Expression, usage: Use) -> Option<(&'e Query, &'e Condition)> {
    expression.fields().find_map(|path| {
        path.lookups().into_iter().find_map(|(_, lookup)| {
            let needs_all = match (&lookup.reduction, usage) {
                (Reduction::Exists, Use::Condition) => expression.relies_on_absence(path, true),
                (Reduction::One(_), Use::Condition | Use::Value) => expression.relies_on_absence(path, false),
                _ => true,
            };
            hidden_in(
                step,
                lookup,
                if needs_all { Use::Counted } else { Use::Condition },
            )
        })
    })
}

fn hidden_in<'l>(step: &Step, lookup: &'l Lookup, usage: Use) -> Option<(&'l Query, &'l Condition)> {
    let queries = || lookup.hops.iter().map(|hop| hop.query.as_ref());
    let own = queries().filter(|_| usage == Use::Counted).find_map(|query| {
        let hiding = query.hidden_by.iter().find(|rule| !is_shared(step, rule))?;
        Some((query, hiding))
    });
    let conditions = queries().flat_map(|query| &query.conditions);
    let mut conditions = conditions
        .map(|condition| &condition.expression)
        .chain(&lookup.correlated);
    let mut values = lookup
        .reduction
        .path()
        .into_iter()
        .flat_map(|path| path.lookups());
    own.or_else(|| conditions.find_map(|condition| hidden(step, condition, usage)))
        .or_else(|| values.find_map(|(_, inner)| hidden_in(step, inner, usage)))
}

/// Whether a rule holds for the step's own document too, and puts it in one partition with its related documents, as that of a
/// tenant does. A rule on `user.id` does so only if no endpoint can show the document to another user.
fn is_shared(step: &Step, rule: &Condition) -> bool {
    let declared = step.collection.definition.rule.as_deref().unwrap_or_default();
    let user_fields = rule.user_fields();
    let reads_id = user_fields.iter().any(|field| field == "id");
    let is_partition = match &rule.form {
        Form::Comparison(comparison) => {
            let constraint = comparison.constraint(KeySet::default());
            constraint.selectivity <= Selectivity::Points && !constraint.path.is_multiple()
        }
        Form::SemiJoin(_) => true,
        Form::Union(_) | Form::Opaque => !rule.reads_document(),
    };
    is_partition
        && step.rules.iter().any(|own| {
            own.implies(rule)
                && !user_fields.is_empty()
                && (!reads_id || !rule.reads_document() || declared.contains(&own.source))
        })
}
