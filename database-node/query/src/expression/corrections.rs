//! Rewrites a compiled tree where the library, or a function of this crate, differs from the CEL specification.
//!
//! Index keys and migrations that were stored without these corrections keep evaluating the original tree, until an apply at
//! [`crate::CORRECTED_SCHEMA_VERSION`] replaces them. So the functions that the original tree calls must not change.

use cel::common::ast::{Expr, LiteralValue, operators};
use cel::common::types::{CelDouble, CelInt, DYN_TYPE};
use cel::common::value::CowVal;
use cel::{DeclarationError, Env, ExecutionError, IdedExpr, Value};

use super::check::Checker;
use super::{pattern, syntax, time};

/// Like `+`, but converts an `int` if the other operand is a `double`. The other operators have the same prefix.
pub(super) const MIXED_ADD: &str = "@_+_";
pub(super) const ARITHMETIC: [&str; 4] = [
    operators::ADD,
    operators::SUBSTRACT,
    operators::MULTIPLY,
    operators::DIVIDE,
];

/// Returns `None` if the tree needs no correction.
pub(super) fn apply(tree: &IdedExpr, checker: &Checker<'_>) -> Option<IdedExpr> {
    let has_arithmetic = syntax::calls(tree)
        .iter()
        .any(|call| ARITHMETIC.contains(&call.func_name.as_str()));
    let mut corrected = tree.clone();
    correct(tree, &mut corrected, has_arithmetic.then_some(checker));
    (corrected != *tree).then_some(corrected)
}

/// What the declarations say about a value.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// It is an `int` in every document, or a `double` in every document.
    FixedNumber,
    NoNumber,
    Unknown,
}

fn correct(original: &IdedExpr, copy: &mut IdedExpr, checker: Option<&Checker<'_>>) -> Kind {
    let children = syntax::children(original)
        .into_iter()
        .zip(syntax::children_mut(copy));
    let operands: Vec<_> = children
        .map(|(original, copy)| correct(original, copy, checker))
        .collect();
    let (mut is_fixed, mut wrapper) = (!operands.contains(&Kind::Unknown), None);
    if let Expr::Call(call) = &mut copy.expr {
        let literal = call.args.last().and_then(syntax::string);
        match call.func_name.as_str() {
            name if ARITHMETIC.contains(&name) && !is_fixed && !operands.contains(&Kind::NoNumber) => {
                call.func_name.insert(0, '@');
            }
            "double" | "int" | "size" => is_fixed = true,
            "@timestamp" => wrapper = Some((time::IN_UTC, None)),
            "@duration" if literal.is_none_or(time::needs_rounding) => {
                time::ROUNDED_DURATION.clone_into(&mut call.func_name);
            }
            // The library converts a whole duration.
            "getMilliseconds" if call.args.is_empty() => wrapper = Some((operators::MODULO, Some(1000))),
            "@matches" => {
                if let Some((escaped, last)) = literal
                    .and_then(pattern::escape_extensions)
                    .zip(call.args.last_mut())
                {
                    last.expr = Expr::Literal(LiteralValue::String(escaped.into()));
                }
            }
            _ => {}
        }
    }
    if let Some((function, second)) = wrapper {
        let second = second.map(|value: i64| syntax::node(Expr::Literal(LiteralValue::Int(value.into()))));
        *copy = syntax::call(
            function,
            [std::mem::take(copy)].into_iter().chain(second).collect(),
        );
    }
    // The check fails for the variable of a loop, whose type then counts as unknown.
    let known = checker.and_then(|checker| checker.check(original).ok());
    match known.as_ref().and_then(|known| known.example()) {
        _ if matches!(original.expr, Expr::List(_)) => Kind::NoNumber,
        Some(Value::Int(_) | Value::UInt(_) | Value::Float(_)) if is_fixed => Kind::FixedNumber,
        None | Some(Value::Int(_) | Value::UInt(_) | Value::Float(_)) => Kind::Unknown,
        Some(_) => Kind::NoNumber,
    }
}

fn widen<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<[CowVal<'b, 'v>; 2], ExecutionError> {
    let has_double = args.iter().any(|arg| arg.downcast_ref::<CelDouble>().is_some());
    let operands: [_; 2] = args
        .try_into()
        .map_err(|_| ExecutionError::MissingArgumentOrTarget)?;
    Ok(operands.map(|operand| match operand.downcast_ref::<CelInt>() {
        Some(value) if has_double => CowVal::owned(CelDouble::from(*value.inner() as f64)),
        _ => operand,
    }))
}

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    macro_rules! mixed {
        ($operator:expr, $as_operator:ident, $method:ident) => {{
            fn evaluate<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
                let [left, right] = widen(args)?;
                let operator = left.$as_operator().ok_or_else(|| {
                    let types = [&left, &right].map(|operand| operand.get_type().name().to_owned());
                    ExecutionError::no_such_overload($operator, types.into())
                })?;
                Ok(CowVal::Owned(operator.$method(right.as_ref())?.into_owned()))
            }
            env.add_overload(
                &format!("@{}", $operator),
                "mixed",
                vec![DYN_TYPE, DYN_TYPE],
                evaluate,
            )
        }};
    }
    mixed!(operators::ADD, as_adder, add)?;
    mixed!(operators::SUBSTRACT, as_subtractor, sub)?;
    mixed!(operators::MULTIPLY, as_multiplier, mul)?;
    mixed!(operators::DIVIDE, as_divider, div)
}
