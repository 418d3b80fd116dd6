//! A simple comparison becomes a set of keys, which an index can serve and which is cheap to test.

use cel::common::ast::{Expr, LiteralValue, operators};
use cel::{IdedExpr, Value as Cel};

use crate::execution::call::Arguments;
use crate::expression::tree::{self, Loop, segments};
use crate::expression::{Expression, Variables, syntax, values};
use crate::planning::filter::Constraint;
use crate::schema::index::Index;
use crate::values::json::Doc;
use crate::values::key::{self, Key, KeySet};
use crate::values::path::FieldPath;

/// Compares a field with a value that does not depend on the document.
#[derive(Debug, Clone)]
pub(crate) struct Comparison {
    pub(crate) path: FieldPath,
    operator: Operator,
    operand: Expression,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Operator {
    Equal,
    NotEqual,
    Below {
        or_equal: bool,
    },
    Above {
        or_equal: bool,
    },
    In,
    StartsWith,
    /// The array has every member of a list.
    HasAll,
}

/// How much a comparison narrows an index, from most to least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Selectivity {
    Point,
    Points,
    Range,
    None,
}

/// Compiles an expression if it does not read the document.
pub(super) fn constant(tree: &IdedExpr, variables: Variables<'_>) -> Option<Expression> {
    Expression::compile(
        tree,
        Variables {
            doc: None,
            ..variables
        },
    )
    .ok()
}

impl Comparison {
    pub(super) fn recognize(tree: &IdedExpr, variables: Variables<'_>) -> Option<Self> {
        let shape = variables.doc?;
        let indexed = |tree: &IdedExpr, is_multiple: bool| {
            let mut paths = shape.indexes.iter().flat_map(Index::query_paths);
            paths
                .find(|path| {
                    path.derived.is_some()
                        && path.is_multiple() == is_multiple
                        && path.top() == tree::print(tree)
                })
                .cloned()
        };
        let field = |tree: &IdedExpr| {
            indexed(tree, false).or_else(|| shape.resolve(segments(tree, "doc")?, false).ok())
        };
        let members = |array: &IdedExpr, rest: Vec<String>| {
            let Some(array) = segments(array, "doc") else {
                return indexed(array, true).filter(|_| rest.is_empty());
            };
            let array_at = Some(array.len());
            // `in` also finds the keys of an object, so the field must be a declared array.
            shape
                .resolve([array, rest].concat(), true)
                .ok()
                .filter(|path| path.array_at == array_at)
        };
        let compare = |path: Option<FieldPath>, operator, operand: &IdedExpr| {
            Some(Self {
                path: path.filter(|path| !path.is_composite())?,
                operator,
                operand: constant(operand, variables)?,
            })
        };
        let boolean = |value: bool| syntax::node(Expr::Literal(LiteralValue::Boolean(value.into())));
        if let Some(Loop {
            name,
            range: array,
            variable,
            predicate,
            ..
        }) = Loop::of(tree).filter(|_| field(tree).is_none())
        {
            let (left, right) = match (name, tree::operation(predicate?)?) {
                (operators::EXISTS, (operators::EQUALS, [left, right])) => (left, right),
                (operators::ALL, (operators::IN, [member, list]))
                    if segments(member, variable)?.is_empty() =>
                {
                    return compare(indexed(list, true), Operator::HasAll, array);
                }
                _ => return None,
            };
            let sides = [(left, right), (right, left)].into_iter();
            let mut found = sides.filter_map(|(member, operand)| {
                compare(
                    members(array, segments(member, variable)?),
                    Operator::Equal,
                    operand,
                )
            });
            return found.next();
        }
        let (Expr::Call(call), None) = (&tree.expr, field(tree)) else {
            return compare(field(tree), Operator::Equal, &boolean(true));
        };
        let (operator, mirrored) = match (
            call.func_name.as_str(),
            call.target.as_deref(),
            call.args.as_slice(),
        ) {
            (operators::LOGICAL_NOT, None, [only]) => {
                return compare(field(only), Operator::Equal, &boolean(false));
            }
            ("startsWith", Some(target), [prefix]) => {
                return compare(field(target), Operator::StartsWith, prefix);
            }
            (operators::IN, None, [left, right]) => {
                return compare(field(left), Operator::In, right)
                    .or_else(|| compare(members(right, Vec::new()), Operator::Equal, left));
            }
            (operators::EQUALS, ..) => (Operator::Equal, Operator::Equal),
            (operators::NOT_EQUALS, ..) => (Operator::NotEqual, Operator::NotEqual),
            (name @ (operators::LESS | operators::LESS_EQUALS), ..) => {
                let or_equal = name == operators::LESS_EQUALS;
                (Operator::Below { or_equal }, Operator::Above { or_equal })
            }
            (name @ (operators::GREATER | operators::GREATER_EQUALS), ..) => {
                let or_equal = name == operators::GREATER_EQUALS;
                (Operator::Above { or_equal }, Operator::Below { or_equal })
            }
            _ => return None,
        };
        let [left, right] = call.args.as_slice() else {
            return None;
        };
        compare(field(left), operator, right).or_else(|| compare(field(right), mirrored, left))
    }

    /// CEL accepts a search for a number among strings, which never finds anything.
    pub(super) fn check_members(&self) -> Result<(), String> {
        let operands = match (self.operator, self.operand.example()) {
            (Operator::In, Some(Cel::List(members))) => members.to_vec(),
            (Operator::Equal, Some(value)) => vec![value],
            _ => Vec::new(),
        };
        let Some(field) = &self.path.field else {
            return Ok(());
        };
        match operands
            .iter()
            .find(|operand| !values::can_equal(operand, &values::example(field)))
        {
            Some(operand) => Err(format!(
                "{} has the type {}, so it never equals a value of type {}",
                self.path,
                field.kind,
                operand.type_of()
            )),
            None => Ok(()),
        }
    }

    pub(crate) fn selectivity(&self) -> Selectivity {
        match self.operator {
            Operator::Equal | Operator::HasAll => Selectivity::Point,
            Operator::In => Selectivity::Points,
            Operator::Below { .. } | Operator::Above { .. } | Operator::StartsWith => Selectivity::Range,
            Operator::NotEqual => Selectivity::None,
        }
    }

    pub(crate) fn constraint(&self, keys: KeySet) -> Constraint<'_> {
        Constraint {
            path: &self.path,
            selectivity: self.selectivity(),
            keys,
        }
    }

    /// The matching keys, or `None` if only CEL can compare with the operand.
    pub(super) fn keys(&self, arguments: &Arguments) -> Option<KeySet> {
        match (self.operator, self.operand.evaluate(arguments, &Doc::default())) {
            (_, Err(_)) => Some(KeySet::default()),
            (Operator::HasAll, Ok(Cel::List(members))) => {
                // Only one member selects the index entries, and CEL tests them all. A long word is likely to be rare.
                let keys = members
                    .iter()
                    .map(|member| self.key(member))
                    .collect::<Option<Vec<_>>>()?;
                Some(KeySet::points(vec![keys.into_iter().max_by_key(Vec::len)?]))
            }
            (_, Ok(operand)) => self.compare(&operand),
        }
    }

    /// An expression of unknown type indexes its timestamps as strings.
    fn key(&self, operand: &Cel) -> Option<Key> {
        let is_untyped = self.path.derived.is_some() && self.path.field.is_none();
        values::to_key(operand).filter(|_| !(is_untyped && matches!(operand, Cel::Timestamp(_))))
    }

    fn compare(&self, operand: &Cel) -> Option<KeySet> {
        let key = match (self.operator, operand) {
            (Operator::In, Cel::List(members)) => {
                return members
                    .iter()
                    .map(|member| self.key(member))
                    .collect::<Option<_>>()
                    .map(KeySet::points);
            }
            (Operator::StartsWith, Cel::String(prefix)) => return Some(KeySet::prefixed(prefix)),
            _ => self.key(operand)?,
        };
        let bound = |is_after: bool| {
            if is_after {
                key::successor(&key)
            } else {
                key.clone()
            }
        };
        Some(match (self.operator, key::comparable(&key)) {
            (Operator::Equal, _) => KeySet::points(vec![key]),
            (Operator::NotEqual, _) => KeySet::except(key),
            (Operator::Below { or_equal }, Some((start, _))) => KeySet(vec![(start, bound(or_equal))]),
            (Operator::Above { or_equal }, Some((_, end))) => KeySet(vec![(bound(!or_equal), end)]),
            _ => KeySet::default(),
        })
    }
}
