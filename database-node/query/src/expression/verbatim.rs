//! Writes a result as JSON, in which the values that the expression only copies keep their original form. A CEL value has
//! lost that form: the date `1990-05-17` is an instant, and an object has a null for each missing field.

use std::collections::{BTreeMap, HashMap};

use cel::common::ast::{ComprehensionExpr, Expr, operators};
use cel::{Context, IdedExpr, Value};

use super::corrections::MIXED_ADD;
use super::{cost, resolve, syntax, values};
use crate::meter::{self, BYTES_PER_STEP};
use crate::values::json::{self, Object};

pub(super) struct Verbatim<'a> {
    pub(super) context: &'a Context<'a, 'static>,
    /// The JSON of the variables.
    pub(super) originals: HashMap<&'a str, &'a str>,
}

impl Verbatim<'_> {
    /// Whether a value's original form can differ from its normalized one. An integer is always written without a fraction.
    pub(super) fn can_differ(value: &Value) -> bool {
        matches!(
            value,
            Value::Timestamp(_) | Value::Float(_) | Value::List(_) | Value::Map(_)
        )
    }

    pub(super) fn json(&self, tree: &IdedExpr) -> Option<String> {
        let (before, value) = (meter::bytes(), self.value(tree)?);
        let json = Self::can_differ(&value)
            .then(|| self.copy(tree, &value))
            .flatten()
            .or_else(|| values::to_json(&value).ok())?;
        // An original can be much longer than its value, as a number with many digits is.
        meter::release_to(before);
        meter::spend(json.len() / BYTES_PER_STEP, json.len()).ok()?;
        Some(json)
    }

    fn value(&self, tree: &IdedExpr) -> Option<Value> {
        let before = meter::bytes();
        meter::start_loop();
        let value = resolve(self.context, tree).ok();
        meter::release_to(before);
        value
    }

    /// Returns `None` if the tree computes a new value.
    fn copy(&self, tree: &IdedExpr, value: &Value) -> Option<String> {
        let field = |object, name: &str| Object::parse(&self.json(object)?)?.get(name).map(str::to_owned);
        let all = |trees: &[IdedExpr]| {
            trees
                .iter()
                .map(|tree| self.json(tree))
                .collect::<Option<Vec<_>>>()
        };
        match &tree.expr {
            Expr::Ident(name) => self.originals.get(name.as_str()).map(|json| (*json).to_owned()),
            Expr::Select(select) => field(&select.operand, &select.field),
            Expr::List(list) => all(&list.elements).map(json::array),
            Expr::Map(_) => {
                let mut members = BTreeMap::new();
                for [name, value] in syntax::children(tree).as_chunks().0 {
                    let Value::String(name) = self.value(name)? else {
                        return None;
                    };
                    members.insert(name, self.json(value)?);
                }
                Some(json::object(
                    members.iter().map(|(name, json)| (name.as_str(), json)),
                ))
            }
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::Call(call) => match (call.func_name.as_str(), call.args.as_slice()) {
                (name, [inner, ..]) if cost::is_transparent(name) => self.copy(inner, value),
                (operators::CONDITIONAL, [condition, then, otherwise]) => {
                    self.json(if self.value(condition)? == Value::Bool(true) {
                        then
                    } else {
                        otherwise
                    })
                }
                (operators::ADD | MIXED_ADD, lists) if matches!(value, Value::List(_)) => {
                    Some(concatenate(&all(lists)?))
                }
                (operators::INDEX, [container, index]) => match self.value(index)? {
                    Value::String(name) => field(container, &name),
                    Value::Int(position) => json::members(&self.json(container)?)
                        .get(usize::try_from(position).ok()?)
                        .map(|json| (*json).to_owned()),
                    _ => None,
                },
                _ => None,
            },
            _ => None,
        }
    }

    /// Each step of `filter` and `map` appends to a list, so a step that starts with an empty one yields its own share.
    fn comprehension(&self, comprehension: &ComprehensionExpr) -> Option<String> {
        let Value::List(members) = self.value(&comprehension.iter_range)? else {
            return None;
        };
        let range = self.json(&comprehension.iter_range)?;
        let share = |(member, original): (&Value, &str)| {
            let mut context = self.context.new_inner_scope();
            context.add_variable_from_value(&comprehension.iter_var, member.clone());
            context.add_variable_from_value(&comprehension.accu_var, Vec::<Value>::new());
            let mut originals = self.originals.clone();
            originals.insert(&comprehension.iter_var, original);
            Verbatim {
                context: &context,
                originals,
            }
            .json(&comprehension.loop_step)
        };
        let shares: Option<Vec<_>> = members.iter().zip(json::members(&range)).map(share).collect();
        Some(concatenate(&shares?))
    }
}

fn concatenate(lists: &[String]) -> String {
    json::array(lists.iter().flat_map(|list| json::members(list)))
}
